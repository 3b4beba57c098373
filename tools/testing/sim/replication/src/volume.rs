//! The copies of one replica set, the pods that write to them, and the checks of those writes.

use compact::BTreeSet;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use replication::Disk;

use crate::drbd::Files;
use crate::machine::Machine;
use crate::world::{Marks, Rule, S, Violation};

/// All that is below the agents. Its user sets the time, the faults and the pods.
pub struct Volume {
    pub(crate) rng: StdRng,
    pub(crate) without: Option<Rule>,
    /// The files are not synchronous, as on ZFS.
    pub(crate) has_caches: bool,
    pub(crate) resync_us_max: u64,
    /// When a primary was last without its disk.
    pub(crate) diskless_us: u64,
    pub now_us: u64,
    /// The first is called `n0`.
    pub machines: Vec<Machine>,
    /// Until when the first machine's packets do not reach the second.
    pub cuts: Vec<Vec<u64>>,
    pub acknowledged: BTreeSet<u64>,
    /// The machine and the time of the last acknowledged write.
    pub last_write: (usize, u64),
    pub marks: Marks,
    pub violation: Option<Violation>,
}

impl Volume {
    /// A volume without copies.
    #[must_use]
    pub fn new(seed: u64, machines: usize) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            without: None,
            has_caches: false,
            resync_us_max: 8 * S,
            diskless_us: 0,
            now_us: 0,
            machines: (0..machines).map(|_| Machine::default()).collect(),
            cuts: vec![vec![0; machines]; machines],
            acknowledged: BTreeSet::new(),
            last_write: (0, 0),
            marks: Marks::default(),
            violation: None,
        }
    }

    /// Runs a machine's kernel and pod for a tenth of a second.
    pub fn run(&mut self, at: usize) {
        self.count_double_faults();
        self.run_kernel(at);
        self.run_pod(at);
        self.write(at);
        let resource = self.machines[at].device().resource;
        if resource.is_some_and(|own| own.is_primary && own.disk == Disk::Diskless) {
            self.diskless_us = self.now_us + self.machines.len() as u64;
        }
    }

    /// Gives up the writes that the manual does not promise: the primary's disk fails, and so does
    /// the secondary before it has heard of that, or has flushed. If it is not current yet, its
    /// link counts.
    fn count_double_faults(&mut self) {
        for at in 0..self.machines.len() {
            let is_connected = self.connected_peer(at).is_some();
            let machine = &mut self.machines[at];
            let is_attached =
                machine.device().resource.is_some_and(|own| own.disk > Disk::Diskless);
            let is_current = machine.report.as_ref().is_some_and(|own| own.is_current);
            let Some(files) = &mut machine.files else { continue };
            let mut writes =
                Vec::from_iter(files.dropped.take().filter(|it| *it <= self.diskless_us));
            if !is_attached || !(is_connected || is_current) {
                writes.append(&mut files.unannounced);
            }
            writes.retain(|write| self.acknowledged.remove(write));
            self.marks.writes_at_risk += writes.len() as u64;
        }
    }

    pub(crate) fn reaches(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to] <= self.now_us
            && [from, to].iter().all(|at| self.machines[*at].runs(self.now_us))
    }

    pub(crate) fn acknowledge(&mut self, at: usize, write: u64) {
        let newest = self.acknowledged.last();
        let files = self.machines.iter().filter_map(|machine| machine.files.as_ref());
        let follows = |files: &Files| {
            files.writes.contains(&write) && newest.is_none_or(|last| files.writes.contains(last))
        };
        if !files.into_iter().any(follows) {
            self.violation.get_or_insert(Violation::TwoWriters);
        }
        self.acknowledged.insert(write);
        self.marks.writes += 1;
        self.marks.failovers += u64::from(self.last_write.0 != at);
        self.last_write = (at, self.now_us);
    }

    fn run_pod(&mut self, at: usize) {
        let has_peer = self.connected_peer(at).is_some();
        let machine = &mut self.machines[at];
        // A mount writes the superblock, which hangs on a connection whose loss is yet unnoticed.
        let hangs = !has_peer && machine.kernel.as_ref().is_some_and(|own| own.connection != 0);
        let resource = machine.device().resource.unwrap_or_default();
        let ran =
            std::mem::replace(&mut machine.pod_runs, machine.has_pod && resource.open_bytes > 0);
        // A frozen device, or one without its disk, delivers no data.
        let reads = !resource.is_frozen && resource.disk > Disk::Diskless;
        machine.pod_runs &= ran || (reads && !hangs);
        let has_all = |files: &Files| files.writes.is_superset(&self.acknowledged);
        if machine.pod_runs && !ran && !machine.files.as_ref().is_some_and(has_all) {
            self.violation.get_or_insert(Violation::LostWrite);
        }
    }
}
