//! Commands on replicated volumes, against nodes that share one record.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use client::types::{ReplicaMember, Replication, VolumeUser};
use sched::volume::{VolumeRecord, volume_key};

use super::replicated::{convert, remove, repairing_node, take_copy, take_retired, undelete};
use super::*;
use crate::finish;

const SET: u64 = 7;

#[derive(Default)]
struct Flock {
    record: VolumeRecord,
    revision: u64,
    app_runs: bool,
    has_retained: bool,
    has_lost_copies: bool,
    /// The chosen node refuses an override.
    is_incomplete: bool,
    is_holder_down: bool,
    /// What happens right after the next change.
    meanwhile: Option<fn(&mut Flock)>,
    /// The requests that changed something.
    changes: Vec<String>,
    elapsed: Duration,
}

/// The operator connects to n1, and n2 has the data.
#[derive(Clone)]
struct Connection {
    node: String,
    flock: Rc<RefCell<Flock>>,
    start: Instant,
}

impl Connection {
    fn change(&self, what: &str) {
        let mut flock = self.flock.borrow_mut();
        flock.changes.push(format!("{} {what}", self.node));
        if let Some(event) = flock.meanwhile.take() {
            event(&mut flock);
        }
    }

    fn changes(&self) -> String {
        self.flock.borrow().changes.join(", ")
    }

    fn stored(&self) -> VolumeRecord {
        self.flock.borrow().record.clone()
    }
}

impl Clock for Connection {
    fn now(&self) -> Instant {
        self.start + self.flock.borrow().elapsed
    }

    fn wall_ms(&self) -> u64 {
        5000
    }

    async fn sleep(&self, duration: Duration) {
        self.flock.borrow_mut().elapsed += duration;
    }
}

impl Api for Connection {
    type Error = Error;

    fn code_of(_: &Error) -> Option<ErrorCode> {
        None
    }

    fn explain(_: Error, consequence: Error) -> Error {
        consequence
    }

    fn note(&self, _: String) {}

    fn sign(
        &self,
        rev: u64,
        key: &str,
        _: Option<&Record>,
        body: Vec<u8>,
    ) -> Result<Record, Error> {
        Ok(Record::new(key, rev, 0, "operator".into(), 0, Some(body.into())))
    }

    async fn connect(&self, node: &str) -> Result<Self, Error> {
        Ok(Self { node: node.into(), ..self.clone() })
    }

    async fn other_live_node(&self, node: &str) -> Result<Option<Self>, Error> {
        Ok((!node.is_empty() && node != self.node).then_some(self.connect(node).await?))
    }

    async fn signed_record(&self, _: &str) -> Result<Option<Record>, Error> {
        let flock = self.flock.borrow();
        if flock.is_holder_down && self.node == "n2" {
            return Err(Error::NoHolder(data()));
        }
        self.sign(flock.revision, &volume_key(&data()), None, flock.record.encode()).map(Some)
    }

    async fn submit_record(&self, record: &Record) -> Result<(), Error> {
        let body = record.body.as_deref().unwrap();
        self.flock.borrow_mut().record = VolumeRecord::decode(body).unwrap();
        self.flock.borrow_mut().revision = record.rev;
        self.change("signs");
        Ok(())
    }

    async fn volume(&self, _: &Owner) -> Result<Option<NamedVolume>, Error> {
        let flock = self.flock.borrow();
        let mut copies =
            if flock.has_lost_copies { Replication::default() } else { state("degraded") };
        if flock.is_incomplete && flock.record.forked_from == SET {
            let error = sched::volume::replicated::INCOMPLETE.into();
            copies.members = vec![ReplicaMember { error, ..ReplicaMember::default() }];
        }
        Ok((!flock.record.deleted).then(|| NamedVolume {
            size_bytes: 1 << 30,
            node: Some("n2".into()),
            apps: vec![VolumeUser { stopped: !flock.app_runs, ..VolumeUser::default() }],
            replication: flock.record.is_replicated().then_some(copies),
            ..NamedVolume::default()
        }))
    }

    async fn files_of(&self, _: &Owner) -> Result<FilesOf, Error> {
        let newest = self.stored().epoch;
        Ok(FilesOf { newest, next_epoch: newest + 1000, ..FilesOf::default() })
    }

    async fn place(&self, _: &PlaceVolumes) -> Result<Vec<VolumeLocation>, Error> {
        unreachable!()
    }

    async fn create(
        &self,
        _: Vec<(String, Owner, CreateVolume)>,
    ) -> Result<Vec<Result<u64, Error>>, Error> {
        unreachable!()
    }

    async fn has_retained(&self, _: &Owner) -> Result<bool, Error> {
        Ok(self.flock.borrow().has_retained)
    }

    async fn restore(&self, _: &Owner, _: &RestoreFiles) -> Result<u64, Error> {
        unreachable!()
    }

    async fn convert(&self, _: &Owner, to: &ConvertVolume) -> Result<Conversion, Error> {
        let epoch = self.stored().epoch + 1000;
        self.change("copies");
        Ok(Conversion { epoch, replica_set: if to.replicated_bytes > 0 { SET } else { 0 } })
    }

    async fn delete(&self, _: &Owner, now: bool) -> Result<(), Error> {
        self.change(if now { "purges" } else { "deletes" });
        Ok(())
    }
}

fn data() -> Owner {
    Owner::named("default", "data")
}

/// Only the copy on n2 is usable.
fn state(state: &str) -> Replication {
    let copy = |node: &str| ReplicaMember {
        node: node.into(),
        can_serve: node == "n2",
        is_consistent: node == "n2",
        ..ReplicaMember::default()
    };
    Replication { state: state.into(), members: vec![copy("n3"), copy("n2")], ..Default::default() }
}

fn connect(replica_set: u64, flock: Flock) -> Connection {
    let on_network = replica_set != 0;
    let record = VolumeRecord { epoch: 1, replica_set, on_network, ..VolumeRecord::default() };
    let flock = Rc::new(RefCell::new(Flock { record, ..flock }));
    Connection { node: "n1".into(), flock, start: Instant::now() }
}

fn replicas(count: u8) -> Request {
    let create = CreateVolume { replicas: Some(count), ..CreateVolume::default() };
    Request { owner: data(), create, node: None, share_with: Vec::new() }
}

#[test]
fn a_conversion_is_signed_before_the_directory_goes_and_is_not_repeated() {
    let api = connect(0, Flock::default());
    for count in [2, 2, 1, 1] {
        finish(convert(&api, &replicas(count), false)).unwrap();
        assert_eq!(api.stored().is_replicated(), count == 2);
    }
    assert_eq!(api.changes(), "n2 copies, n2 signs, n2 deletes, n2 copies, n2 signs");
    assert_eq!((api.stored().epoch, api.stored().on_network), (2001, false));
}

#[test]
fn a_conversion_is_not_signed_if_its_copy_may_be_outdated() {
    let events: [fn(&mut Flock); 4] = [
        |flock| flock.app_runs = true,
        |flock| flock.is_holder_down = true,
        |flock| flock.record.deleted = true,
        |flock| flock.record.epoch += 2000,
    ];
    for (set, count) in [(0, 2), (SET, 1)] {
        for event in events {
            let api = connect(set, Flock { meanwhile: Some(event), ..Flock::default() });
            finish(convert(&api, &replicas(count), false)).unwrap_err();
            assert_eq!(api.changes(), "n2 copies");
        }
    }
}

#[test]
fn a_new_replicated_volume_does_not_purge_older_data_of_its_name() {
    for (has_retained, last) in [(false, "n2 purges"), (true, "n2 deletes")] {
        let api = connect(0, Flock { has_retained, ..Flock::default() });
        finish(convert(&api, &replicas(2), true)).unwrap();
        assert!(api.changes().ends_with(last), "{}", api.changes());
    }
}

#[test]
fn an_override_needs_a_usable_copy_a_fault_and_force() {
    let api = connect(SET, Flock::default());
    let take =
        |health, node, force| finish(take_copy(&api, &data(), &state(health), (node, force)));
    assert!(matches!(take("degraded", None, true), Err(Error::NeedsNode(_))));
    assert!(matches!(take("degraded", Some("n3"), true), Err(Error::NoUsableCopy { .. })));
    assert!(matches!(take("healthy", Some("n2"), true), Err(Error::Healthy(_))));
    assert!(matches!(take("degraded", Some("n2"), false), Err(Error::NeedsForce { .. })));
    assert_eq!(api.changes(), "");
    take("degraded", Some("n2"), true).unwrap();
    let VolumeRecord { epoch, node, forked_from, replica_set, .. } = api.stored();
    assert_eq!((epoch, node.as_str(), forked_from), (1001, "n2", SET));
    assert!(![0, SET].contains(&replica_set));
}

#[test]
fn an_override_that_its_node_refuses_is_undone() {
    let api = connect(SET, Flock { is_incomplete: true, ..Flock::default() });
    let before = api.stored();
    let result = finish(take_copy(&api, &data(), &state("degraded"), (Some("n2"), true)));
    assert!(matches!(result, Err(Error::Incomplete { .. })));
    assert_eq!(api.stored(), VolumeRecord { epoch: 2001, ..before });
}

#[test]
fn an_override_leaves_a_volume_alone_that_has_become_a_directory() {
    let api = connect(0, Flock::default());
    let result = finish(take_copy(&api, &data(), &state("degraded"), (Some("n2"), true)));
    assert!(matches!(result, Err(Error::Superseded(_))));
}

#[test]
fn a_retired_copy_replaces_a_directory_only_after_its_deletion() {
    let api = connect(0, Flock::default());
    let (node, kept) = ("n2".into(), Some("00000000000000ab".into()));
    let copy = client::types::Volume { node, kept, size_bytes: 1 << 30, ..Default::default() };
    assert!(matches!(finish(take_retired(&api, &data(), &copy)), Err(Error::Occupied(_))));
    finish(remove(&api, &data(), false)).unwrap();
    finish(take_retired(&api, &data(), &copy)).unwrap();
    let record = api.stored();
    assert_eq!((&*record.node, record.forked_from, record.size_bytes), ("n2", 0xab, 1 << 30));
    assert!(record.is_replicated());
}

#[test]
fn copies_that_differ_are_not_repaired() {
    let (api, mut state) = (connect(SET, Flock::default()), state("degraded"));
    finish(repairing_node(&api, &data(), &state)).unwrap();
    state.members[0].error = sched::volume::replicated::CHOOSE_A_COPY.into();
    assert!(matches!(
        finish(repairing_node(&api, &data(), &state)),
        Err(Error::CopiesDiffer { .. })
    ));
}

#[test]
fn a_deleted_volume_comes_back_only_while_it_has_copies() {
    let api = connect(SET, Flock::default());
    assert!(!finish(undelete(&api, &data())).unwrap());
    finish(remove(&api, &data(), false)).unwrap();
    assert_eq!((api.stored().deleted, api.stored().retain_ms), (true, None));
    assert!(finish(undelete(&api, &data())).unwrap() && api.stored().is_replicated());
    finish(remove(&api, &data(), true)).unwrap();
    api.flock.borrow_mut().has_lost_copies = true;
    assert!(matches!(finish(undelete(&api, &data())), Err(Error::Purged(_))));
    assert_eq!((api.stored().deleted, api.stored().retain_ms), (true, Some(0)));
}

#[test]
fn a_purge_does_not_end_the_retention_of_a_volume_that_exists_again() {
    let revive: fn(&mut Flock) = |flock| flock.record.deleted = false;
    let api = connect(SET, Flock { meanwhile: Some(revive), ..Flock::default() });
    assert!(matches!(finish(remove(&api, &data(), true)), Err(Error::Superseded(_))));
    assert_eq!(api.stored().retain_ms, None);
}
