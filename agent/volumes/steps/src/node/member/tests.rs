//! A membership under each state of its volume's record.

use replication::Member;
use sched::Owner;

use super::*;

const SET: u64 = 7;
const EPOCH: u64 = 1001;

#[derive(Default)]
struct Node {
    record: VolumeRecord,
    revision: u64,
    file: MemberFile,
    is_incomplete: bool,
    report: Option<ReplicaReport>,
    now_ms: u64,
    /// The operation that fails.
    failing: &'static str,
    operations: Vec<String>,
}

impl Node {
    /// The secondary of a volume.
    fn new() -> Self {
        let record = VolumeRecord { epoch: EPOCH, replica_set: SET, ..VolumeRecord::default() };
        let owner = Owner::named("default", "data");
        let file = MemberFile::new((&owner, EPOCH), Vec::new(), member(2), layout());
        let file = MemberFile { retain_ms: Some(retention_ms(&record)), ..file };
        Self { record, file, now_ms: 1, ..Self::default() }
    }

    fn run(&mut self, operation: &str) -> io::Result<()> {
        self.operations.push(operation.to_owned());
        if operation == self.failing { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// The operations in the first turn of a new agent.
    fn start(&mut self, set: u64, mail: Vec<(String, Message)>) -> String {
        Membership::new(set, self.file.clone()).unwrap().turn(self, mail);
        std::mem::take(&mut self.operations).join(" ")
    }
}

impl Machine for Node {
    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    fn wall_ms(&self) -> u64 {
        self.now_ms
    }

    fn view(&mut self, _: &Layout, _: bool) -> Option<FlockView> {
        let (record, revision) = (Some(self.record.clone()), self.revision);
        (self.failing != "view").then(|| FlockView { record, revision, ..FlockView::default() })
    }

    fn can_hang(&mut self) -> bool {
        self.failing == "sync"
    }

    fn is_wanted(&self) -> bool {
        false
    }

    fn observe(&mut self) -> Result<Device, Error> {
        Ok(Device {
            files: 1,
            file_bytes: 1,
            is_consistent: !self.is_incomplete,
            ..Device::default()
        })
    }

    fn act(&mut self, action: Action, _: &Replica, _: &Device) -> Result<(), Error> {
        let name = format!("{action:?}").to_lowercase();
        self.run(name.split(' ').next().unwrap()).map_err(Error::of("act"))
    }

    fn store(&mut self, file: &MemberFile) -> io::Result<()> {
        self.run("store").map(|()| self.file = file.clone())
    }

    fn rename(&mut self, _: u64) -> io::Result<()> {
        self.run("rename")
    }

    fn forget(&mut self) -> io::Result<()> {
        self.run("forget")
    }

    fn send(&mut self, _: String, _: Envelope) {
        self.operations.push("send".into());
    }

    fn report(&mut self, report: Option<ReplicaReport>) {
        self.report = report;
    }
}

fn member(token: u64) -> Member {
    Member { node: format!("n{token}"), token, port: 0 }
}

fn layout() -> Layout {
    let secondary = Some(Layout::first(member(2), 1, 1).primary);
    Layout { secondary, ..Layout::first(member(1), 1, 1) }
}

fn prepare() -> Vec<(String, Message)> {
    vec![("n1".into(), Message { from: 1, layout: layout(), body: Body::Prepare((1, 1)) })]
}

fn overridden(node: &str) -> VolumeRecord {
    let (epoch, node) = (EPOCH + 1000, node.into());
    VolumeRecord { epoch, node, replica_set: 8, forked_from: SET, ..VolumeRecord::default() }
}

#[test]
fn a_vote_is_sent_only_once_it_is_stored() {
    assert_eq!(Node::new().start(SET, prepare()), "store send attach");
    assert_eq!(Node { failing: "store", ..Node::new() }.start(SET, prepare()), "store");
}

#[test]
fn a_vote_does_not_wait_for_a_fresh_view() {
    let mut node = Node::new();
    let mut membership = Membership::new(SET, node.file.clone()).unwrap();
    membership.turn(&mut node, Vec::new());
    (node.now_ms, node.failing) = (2000, "view");
    membership.turn(&mut node, prepare());
    assert_eq!(node.operations, ["attach", "store", "send"]);
}

#[test]
fn a_conversion_waits_for_its_signature_and_gives_way_to_another() {
    let record = VolumeRecord { epoch: 1, retain_ms: Some(0), ..VolumeRecord::default() };
    let mut node = Node { record, ..Node::new() };
    node.file.retain_ms = None;
    assert_eq!(node.start(SET, Vec::new()), "");
    (node.record.epoch, node.record.replica_set) = (EPOCH, 8);
    assert_eq!(node.start(SET, Vec::new()), "down delete forget");
}

#[test]
fn a_copy_keeps_its_retention_when_another_volume_takes_its_name() {
    let mut node = Node::new();
    node.record.retain_ms = Some(60_000);
    node.start(SET, Vec::new());
    (node.record.replica_set, node.record.retain_ms) = (8, Some(1));
    let mut membership = Membership::new(SET, node.file.clone()).unwrap();
    for (now_ms, is_deleted) in [(1, false), (60_000, false), (60_001, true)] {
        node.now_ms = now_ms;
        membership.turn(&mut node, Vec::new());
        assert_eq!(node.operations.join(" ").contains("delete"), is_deleted, "at {now_ms}");
    }
}

#[test]
fn a_deleted_copy_stays_for_the_retention_which_an_undeletion_resets() {
    let mut node = Node::new();
    const HOUR_MS: u64 = 3_600_000;
    node.record.retain_ms = Some(3 * HOUR_MS);
    // Each row is an agent, which takes turns in these hours.
    for (hours, deleted, operations) in [
        (&[1, 1, 3][..], true, "down store down down store"),
        (&[4], false, "store attach"),
        (&[5, 7], true, "down store down store"),
        (&[90_000], true, "down"),
        (&[8, 9], true, "down down delete forget"),
    ] {
        let mut membership = Membership::new(SET, node.file.clone()).unwrap();
        for hour in hours {
            (node.now_ms, node.record.deleted) = (hour * HOUR_MS, deleted);
            membership.turn(&mut node, Vec::new());
        }
        assert_eq!(std::mem::take(&mut node.operations).join(" "), operations, "at {hours:?}");
    }
    node.record.retain_ms = Some(0);
    assert_eq!(Node { failing: "down", ..node }.start(SET, Vec::new()), "down");
}

#[test]
fn an_override_makes_the_chosen_copy_its_own_voter_and_retires_the_other() {
    let mut chosen = Node { record: overridden("n2"), ..Node::new() };
    assert_eq!(chosen.start(SET, Vec::new()), "down store rename");
    assert_eq!(chosen.file.durable.unwrap().votes.layout, Layout::first(member(2), 1, 1));
    let mut other = Node { record: overridden("n1"), ..Node::new() };
    assert_eq!(other.start(SET, Vec::new()), "down store");
    assert_eq!(other.file.retired_ms, 1);
}

#[test]
fn a_chosen_copy_ignores_the_record_from_before_the_override() {
    let mut node = Node { record: overridden("n2"), revision: 50, ..Node::new() };
    node.start(SET, Vec::new());
    (node.record, node.revision) = (VolumeRecord { retain_ms: Some(0), ..Node::new().record }, 49);
    // The power has failed before the rename, or after it.
    assert_eq!([SET, 8].map(|set| node.start(set, Vec::new())), ["rename", ""]);
}

#[test]
fn the_votes_of_an_interrupted_override_never_count_in_the_old_set() {
    let mut node = Node { record: overridden("n2"), failing: "rename", ..Node::new() };
    node.start(SET, Vec::new());
    node.record = VolumeRecord { epoch: EPOCH + 2000, ..Node::new().record };
    assert_eq!(node.start(SET, prepare()), "rename");
}

#[test]
fn an_incomplete_copy_refuses_an_override_and_keeps_its_votes() {
    let mut node = Node { record: overridden("n2"), is_incomplete: true, ..Node::new() };
    assert_eq!(node.start(SET, Vec::new()), "down");
    assert_eq!(node.report.take().unwrap().error, INCOMPLETE);
    node.record = VolumeRecord { epoch: EPOCH + 2000, ..Node::new().record };
    assert_eq!(node.start(SET, Vec::new()), "attach");
    assert_eq!(node.report.unwrap().error, "");
}

#[test]
fn a_later_record_retires_a_copy_even_if_its_epoch_is_lower() {
    let deleted = VolumeRecord { deleted: true, ..Node::new().record };
    for record in [deleted, overridden("n1")] {
        let mut node = Node { revision: 50, ..Node::new() };
        node.start(SET, Vec::new());
        node.record = VolumeRecord { epoch: EPOCH - 1, ..record };
        for (revision, operations) in [(49, ""), (51, "down store")] {
            node.revision = revision;
            assert_eq!(node.start(SET, Vec::new()), operations);
        }
    }
}

#[test]
fn a_copy_that_can_hang_says_so() {
    for (failing, error) in [("", ""), ("sync", CAN_HANG)] {
        let mut node = Node { failing, ..Node::new() };
        node.start(SET, Vec::new());
        assert_eq!(node.report.unwrap().error, error);
    }
}
