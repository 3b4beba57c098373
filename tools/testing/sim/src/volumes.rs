//! A node's volumes on virtual time: the shipped [`slots`] and [`mark`] on a disk whose power can
//! fail at any file operation.

mod agent;
pub mod mover;
pub mod tasks;

use std::io;
use std::path::Path;

use compact::BTreeMap;
use sched::volume::ReplicaReport;
use sched::{ClaimRecord, NodeRecord, Owner, Sched};
use storage::volumes::mark::model::Model;
use storage::volumes::mark::{self, Disk as _, Mark, Places};
use storage::volumes::slots::{self, Files, Moves, Slots, View};
use volume_steps::node::files::Replacements;

/// A pod as its agent knows it.
#[derive(Clone, Debug)]
pub struct AgentPod {
    pub record: ClaimRecord,
    pub is_ready: bool,
}

/// A machine's disk, and what its agent knows about the volumes on it.
#[derive(Debug, Default)]
pub struct Store {
    pub disk: Model,
    pub files: Files,
    pub moves: Moves,
    /// By claim.
    pub pods: BTreeMap<String, AgentPod>,
    /// Counts the agent's starts, so that the work of an earlier agent is dropped.
    pub life: u64,
    /// By replica set.
    pub replicas: BTreeMap<u64, ReplicaReport>,
    replacements: Replacements,
}

/// The view of a node that [`Slots`] gets.
pub struct NodeView<'a> {
    sched: &'a Sched,
    pods: &'a BTreeMap<String, AgentPod>,
    is_live: &'a dyn Fn(&str) -> bool,
    now_us: u64,
    now_ms: u64,
}

impl View for NodeView<'_> {
    fn sched(&self) -> &Sched {
        self.sched
    }

    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn is_live(&self, node: &str) -> bool {
        (self.is_live)(node)
    }

    fn pod(&self, owner: &Owner) -> Option<bool> {
        self.pods.values().filter(|pod| pod.record.uses(owner)).map(|pod| pod.is_ready).max()
    }
}

impl Store {
    /// Cuts the power. The first `written` unsynced operations have reached the disk.
    pub fn power_cut(&mut self, written: usize) {
        self.disk = self.disk.reboot(written, None);
        self.pods.clear();
    }

    /// Starts an agent: finishes interrupted moves, and reads the marks of these owners.
    pub fn recover(&mut self, owners: &[Owner], now_ms: u64) {
        self.disk.cut_at(usize::MAX);
        for owner in owners {
            mark::settle(&self.disk, &places(owner), now_ms).expect("the disk has power");
        }
        let marks = owners.iter().filter_map(|owner| Some((owner.clone(), self.mark(owner)?)));
        self.files = slots::found(marks);
        self.moves = Moves::default();
        self.pods.clear();
        self.replicas.clear();
        self.replacements = Replacements::default();
        self.life += 1;
    }

    /// The mark of the directory that pods mount; `None` if there is none.
    #[must_use]
    pub fn mark(&self, owner: &Owner) -> Option<Mark> {
        mark::read(&self.disk, &places(owner).home()).expect("no power cut tears a mark")
    }

    /// Lists the volumes in the node's record.
    pub fn describe(&self, record: &mut NodeRecord) {
        record.data = self.files.keys().copied().collect();
        record.epochs = self.files.values().map(|local| local.epoch).collect();
        (record.old_copies, record.moved_to) = slots::old_copies(&self.files);
        record.frozen = self.moves.frozen();
        record.replicas.clone_from(&self.replicas);
    }

    /// Runs a decision of the node's [`Slots`].
    pub fn decide<R>(
        &mut self,
        sched: &Sched,
        is_live: &dyn Fn(&str) -> bool,
        (now_us, now_ms): (u64, u64),
        act: impl FnOnce(&mut Slots<'_>, &NodeView<'_>) -> R,
    ) -> R {
        let Self { files, moves, pods, .. } = self;
        let mut slots = Slots { name: sched.node(), files, moves };
        act(&mut slots, &NodeView { sched, pods, is_live, now_us, now_ms })
    }
}

/// The name of a node.
#[must_use]
pub fn name(node: usize) -> String {
    format!("n{node}")
}

/// The inverse of [`name`].
#[must_use]
pub fn index(name: &str) -> usize {
    name.trim_start_matches('n').parse().expect("simulated nodes are numbered")
}

/// The paths of an owner's files, which are the same on every node.
#[must_use]
pub fn places(owner: &Owner) -> Places {
    Places::of(Path::new("/state"), owner)
}

/// A file's text; `None` if there is no such file.
#[must_use]
pub fn text(disk: &Model, path: &Path) -> Option<String> {
    String::from_utf8(disk.read(path).ok()??).ok()
}

/// Writes a file durably.
///
/// # Errors
/// The power has failed.
pub fn write(disk: &Model, path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    if !disk.is_dir(dir) {
        disk.make_dirs(dir)?;
    }
    disk.write(path, text.as_bytes())?;
    disk.sync(path)
}
