//! Named volumes and the move threads in a [`Rig`].

use std::path::PathBuf;

use axum::http::Method;
use client::routes;
use client::types::{CreateVolume, VolumeEpoch};
use identity::tls::{self, Caller};
use sched::Owner;
use sched::volume::{VolumeRecord, volume_key};
use storage::volumes::mark::{self, Mark, Places, Real};

use super::{Rig, spec};
use crate::moves::Mover;

/// An app that mounts these named volumes read-write. `more` goes before them.
pub(crate) fn mounting(app: &str, more: &str, sources: &[&str]) -> String {
    let (mut volumes, mut mounts) = (String::new(), Vec::new());
    for (n, source) in sources.iter().enumerate() {
        volumes += &format!("[[volume]]\nname = \"v{n}\"\nkind = \"named\"\n");
        volumes += &format!("source = \"{source}\"\n");
        mounts.push(format!("{{ volume = \"v{n}\", path = \"/v{n}\" }}"));
    }
    spec(app, &format!("{more}\n{volumes}")) + &format!("mounts = [{}]\n", mounts.join(", "))
}

impl Rig {
    /// Asks the node to create a volume, and returns its epoch.
    pub(crate) fn create_volume(
        &mut self,
        owner: &Owner,
        request: &CreateVolume,
    ) -> Result<u64, (u16, String)> {
        let path = routes::create_volume(&owner.namespace, &owner.app);
        match self.call(Method::POST, &path, Caller::Root, serde_json::to_vec(request).unwrap()) {
            (200, body) => Ok(serde_json::from_str::<VolumeEpoch>(&body).unwrap().epoch),
            refusal => Err(refusal),
        }
    }

    /// Signs a volume's record with a change.
    pub(crate) fn sign_volume(
        &mut self,
        owner: &Owner,
        change: impl FnOnce(&mut VolumeRecord),
    ) -> Result<(), (u16, String)> {
        let mut record = self.cluster().sched.volume_record(owner).cloned().unwrap_or_default();
        change(&mut record);
        self.put(&volume_key(owner), Some(record.encode()))
    }

    /// Creates and signs a volume without a size, and returns its directory.
    pub(crate) fn add_volume(&mut self, owner: &Owner) -> PathBuf {
        let epoch = self.create_volume(owner, &CreateVolume::default()).unwrap();
        self.sign_volume(owner, |record| (record.epoch, record.deleted) = (epoch, false)).unwrap();
        self.volume_dir(owner)
    }

    /// Creates the local volume `data` of a replica with one file, as its pod would.
    pub(crate) fn write_local_volume(&self, owner: &Owner) {
        let places = Places::of(&self.shared.state, owner);
        let new = Mark { epoch: 1, bytes: 64 << 20, ..Mark::default() };
        assert_eq!(mark::begin(&Real, &places, new, 1).unwrap(), None);
        std::fs::create_dir(places.home().join("data")).unwrap();
        std::fs::write(places.home().join("data/file"), "dear").unwrap();
    }

    pub(crate) fn volume_dir(&self, owner: &Owner) -> PathBuf {
        Places::of(&self.shared.state, owner).home().join(&owner.app)
    }

    pub(crate) fn mover(&self) -> Mover {
        let tls = tls::client(&self.cluster().config.credentials, "node").unwrap();
        let (state, store) = (self.shared.state.clone(), self.shared.store.clone());
        Mover {
            purger: Default::default(),
            core: self.shared.core.patient(),
            tls,
            state,
            store,
            opener: self.shared.opener.clone(),
        }
    }

    /// Acts as the move threads until all orders are done.
    pub(crate) fn run_orders(&mut self) {
        while let Ok(order) = self.moves.try_recv() {
            let mover = self.mover();
            let working = std::thread::spawn(move || mover.run(order));
            self.until("the order is done", |_| working.is_finished());
            working.join().unwrap();
        }
        self.settle();
    }
}
