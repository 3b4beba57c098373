//! A pod's volumes on network storage: what its plan needs of them, and the threads that wait for
//! their servers in place of the worker.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use client::opener::{Opener, SecretError};
use containers::pod::Bind;
use gossip::Record;
use mounter::{Mounts, PodVolume, Share};
use records::storage_class::{ClassError, Protocol, StorageClass};
use sched::{Owner, spec};
use storage::volumes::prepare::{self, Roots};

use crate::plan::Plan;
use crate::worker::{Job, JobResult};

const STACK_BYTES: usize = 256 << 10;
/// The mount point of a task's volume. No volume of a spec can have this name.
const TASK_VOLUME: &str = "_task";

/// Why a node cannot use a storage class.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Class(#[from] ClassError),
}

/// A class's password or key, as stored in the replicated map.
#[derive(Clone, Debug)]
pub struct Credential {
    pub record: Record,
    /// As in [`Value`](crate::values::Value).
    pub pages: Vec<Record>,
    pub holders: Vec<(String, SocketAddr)>,
}

/// A volume with its class.
#[derive(Clone, Debug)]
pub struct NetworkVolume {
    pub owner: Owner,
    pub class: StorageClass,
    pub credential: Option<Credential>,
}

impl NetworkVolume {
    /// Decrypts the credential, which may take a request to other nodes.
    ///
    /// # Errors
    /// This node may not read it, or does not know the class's protocol.
    pub fn share(&self, opener: &Opener) -> Result<Share, Error> {
        let open = |own: &Credential| opener.open_record(&own.record, &own.pages, &own.holders);
        let secret = self.credential.as_ref().map(open).transpose()?.unwrap_or_default();
        Ok(Share::new(&self.class, Some(&self.owner), &secret)?)
    }

    /// Whether the server stores the host's ids, because the mount cannot be idmapped.
    pub(crate) fn stores_host_ids(&self) -> bool {
        !self.class.check().is_ok_and(Protocol::is_block)
    }
}

impl Plan {
    /// The mounts of its network volumes.
    pub(crate) fn network_mounts(&self) -> Mounts {
        mounts_of(&self.dir, &self.claim.id)
    }

    pub(crate) fn all_network_volumes(&self) -> impl Iterator<Item = &NetworkVolume> {
        self.network_volumes.values().chain(self.task.network.iter().map(|(volume, _)| volume))
    }

    pub(crate) fn task_network_bind(&self) -> Option<Bind> {
        let (volume, target) = self.task.network.as_ref()?;
        let protocol = volume.class.check().ok()?;
        Some(Bind {
            source: self.network_mounts().readable_path(TASK_VOLUME, protocol),
            subpath: None,
            target: target.clone(),
            read_only: true,
            idmap: !volume.stores_host_ids(),
            managed: false,
        })
    }

    pub(crate) fn network_binds(&self, container: &spec::Container) -> Vec<Bind> {
        let (spec, mounts) = (&self.claim.spec, self.network_mounts());
        let of = |(name, volume): (&String, &NetworkVolume)| {
            let source = |entry: &spec::Volume| (entry.name == *name).then(|| mounts.path(name));
            let binds = prepare::binds(spec, container, source);
            binds.map(|bind| Bind { idmap: !volume.stores_host_ids(), ..bind }).collect::<Vec<_>>()
        };
        self.network_volumes.iter().flat_map(of).collect()
    }

    /// What the helper is to mount.
    pub(crate) fn volumes_to_mount(
        &self,
        opener: &Opener,
        roots: Roots<'_>,
    ) -> Result<Vec<PodVolume>, Error> {
        let spec = &self.claim.spec;
        let entries =
            spec.volumes.iter().filter_map(|v| Some((v, self.network_volumes.get(&v.name)?)));
        let volume = |(entry, volume): (&spec::Volume, &NetworkVolume)| {
            let (seed, group) =
                (roots.seed(spec, entry), spec.fs_group.filter(|_| spec.writes(entry)));
            let (name, share) = (entry.name.clone(), volume.share(opener)?);
            Ok(PodVolume { name, share, seed, group, reads_all: false })
        };
        let task = self.task.network.iter().map(|(volume, _)| {
            let (name, share) = (TASK_VOLUME.to_owned(), volume.share(opener)?);
            Ok(PodVolume { name, share, seed: None, group: None, reads_all: true })
        });
        entries.map(volume).chain(task).collect()
    }
}

/// The mounts of the pod whose directory is `<run>/pods/<claim>`.
pub(crate) fn mounts_of(dir: &std::path::Path, claim: &str) -> Mounts {
    Mounts::of(dir.ancestors().nth(2).unwrap_or(dir), claim)
}

/// How a thread hands its work on. Both wait for room in their queue.
#[derive(Clone)]
pub struct Background {
    /// To the worker.
    pub submit: Arc<dyn Fn(Job) + Send + Sync>,
    /// To the worker's caller.
    pub report: Arc<dyn Fn(JobResult) + Send + Sync>,
}

impl Background {
    /// Runs `work` on a thread of its own, or here if the machine has none to spare.
    pub(crate) fn run(&self, work: impl FnOnce(&Self) + Send + 'static) {
        let (give, take) = std::sync::mpsc::channel::<Box<dyn FnOnce(&Self) + Send>>();
        let own = self.clone();
        let thread = std::thread::Builder::new().name("netfs".into()).stack_size(STACK_BYTES);
        match thread.spawn(move || take.recv().map(|work| work(&own))) {
            Ok(_) => drop(give.send(Box::new(work))),
            Err(_) => work(self),
        }
    }
}

/// Releases the mounts that belong to none of these pods: an earlier agent left them.
pub fn sweep(run: &std::path::Path, is_pod: impl Fn(&str) -> bool, background: &Background) {
    for (_, mounts) in Mounts::list(run).into_iter().filter(|(id, _)| !is_pod(id)) {
        background.run(move |_| release(&mounts, &[]));
    }
}

pub(crate) fn release(mounts: &Mounts, cgroups: &[PathBuf]) {
    if let Err(error) = mounts.release(cgroups) {
        tracing::warn!(?mounts, %error, "cannot release a pod's network volumes");
    }
}
