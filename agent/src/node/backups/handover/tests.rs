//! Nodes that back up the flock's state, on virtual time. A record takes one step to spread.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tasks::duty::Candidate;

use super::*;
use crate::node::backups::schedule;

const STEP_MS: u64 = 60_000;
const HOUR_MS: u64 = 3_600_000;
const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// It is dead, or in maintenance.
    Absent,
    /// It cannot reach the repository.
    CutOff,
    /// It neither begins a backup nor ends one.
    Stuck,
}

#[derive(Default)]
struct Flock {
    settings: BackupSettings,
    nodes: Vec<(Candidate<'static>, Option<Fault>)>,
    statuses: BTreeMap<String, BackupStatus>,
    now_ms: u64,
    /// The time and node of each good backup.
    backups: Vec<(u64, &'static str)>,
}

impl Flock {
    fn new(count: usize) -> Self {
        let node = |name| (Candidate { name, ..Candidate::default() }, None);
        let settings = BackupSettings { enabled: true, every_ms: HOUR_MS, ..Default::default() };
        let nodes = NAMES.into_iter().take(count).map(node).collect();
        Self { settings, nodes, now_ms: HOUR_MS, ..Self::default() }
    }

    /// An older build knows of the first node only.
    fn item(&self, is_legacy: bool) -> Item {
        let present = self.nodes.iter().filter(|(_, fault)| *fault != Some(Fault::Absent));
        let ranking = Duty::rank(&mut present.map(|(node, _)| *node));
        let ranking = ranking.first(if is_legacy { 1 } else { NODES_MAX });
        assign(&self.settings, FLOCK.into(), &ranking, self.statuses.clone(), self.now_ms)
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        let (views, now_ms) = ([false, true].map(|it| self.item(it)), self.now_ms);
        for (Candidate { name, is_legacy, .. }, fault) in self.nodes.clone() {
            if matches!(fault, Some(Fault::Absent | Fault::Stuck)) {
                continue;
            }
            if let Some(status) = self.statuses.get_mut(name).filter(|it| it.running) {
                (status.running, status.request) = (false, self.settings.request);
                status.error = fault.map(|_| "unreachable".into()).unwrap_or_default();
                if fault.is_none() {
                    status.good_ms = status.attempt_ms;
                    self.backups.push((now_ms, name));
                }
                continue;
            }
            let mut items = [views[usize::from(is_legacy)].clone()];
            if !items[0].needs_status_of(name) {
                self.statuses.remove(name);
            }
            keep_trying(&self.settings, &mut items[0], name);
            if schedule::next(&self.settings, &items, name, |_| true, now_ms).is_some() {
                let [Item { name: item, status, .. }] = items;
                let status = BackupStatus { item, running: true, attempt_ms: now_ms, ..status };
                self.statuses.insert(name.into(), status);
            }
        }
    }

    fn run(&mut self, minutes: u32) {
        (0..minutes).for_each(|_| self.step());
    }

    fn state(&self) -> &'static str {
        schedule::state(&self.settings, &self.item(false), true, self.now_ms)
    }
}

#[test]
fn backups_go_on_whichever_node_has_a_fault_and_return_to_the_first() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = rng.random_range(2..=NAMES.len());
        let (mut flock, upgraded) = (Flock::new(count), rng.random_range(1..count));
        for (index, (node, _)) in flock.nodes.iter_mut().enumerate() {
            node.is_legacy = index != upgraded && rng.random_bool(0.3);
        }
        flock.run(rng.random_range(1..120));
        for _ in 0..3 {
            let victim = rng.random_range(0..2);
            let fault = [Fault::Absent, Fault::CutOff, Fault::Stuck][rng.random_range(0..3)];
            flock.nodes[victim].1 = Some(fault);
            flock.run(rng.random_range(1..300));
            assert!(!matches!(flock.state(), "failed" | "overdue"), "seed {seed}: {fault:?}");
            flock.nodes[victim].1 = None;
            flock.run(rng.random_range(70..130));
            assert_eq!(Vec::from_iter(flock.statuses.keys()), ["n1"], "seed {seed}: {fault:?}");
        }
        let gap_ms = flock.backups.windows(2).map(|two| two[1].0 - two[0].0).max().unwrap();
        assert!(gap_ms <= HOUR_MS * 3 / 2 + 3 * STEP_MS, "seed {seed}: a gap of {gap_ms} ms");
        // Each handover, there and back, may add one.
        assert!(flock.backups.len() as u64 <= flock.now_ms / HOUR_MS + 6, "seed {seed}");
    }
}

#[test]
fn an_outage_occupies_three_nodes_and_a_request_tries_each_of_them() {
    let mut flock = Flock::new(5);
    flock.nodes.iter_mut().for_each(|(_, fault)| *fault = Some(Fault::CutOff));
    flock.run(6);
    for _ in 0..100 {
        flock.step();
        assert_eq!((flock.state(), flock.statuses.len()), ("failed", NODES_MAX));
    }
    (flock.nodes[2].1, flock.settings.request) = (None, 1);
    let is_answered = (0..6).any(|_| {
        flock.step();
        flock.item(false).status.request == 1
    });
    assert_eq!((is_answered, flock.state(), flock.backups[0].1), (true, "ok", "n3"));
}
