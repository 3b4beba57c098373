//! Decides which ports to probe, and when one counts as unreachable.

use std::ops::Bound;

use compact::BTreeMap;

use super::{CHECKS_MAX, FailedProbe, Port, Signal};
use crate::api::{MemberState, Output};
use crate::view::{Node, View};

/// One peer is probed this often.
const ROUND_US: u64 = 8_000_000;
/// Each probe goes to another peer, after an ARP broadcast that all machines read. So a round takes
/// twice as long in a flock of this size.
const LARGE_FLOCK: usize = 96;
/// An unanswered probe is repeated after this time.
const RETRY_US: u64 = 1_000_000;
/// A path is broken after this many in a row. At 10 % loss, one check in 20,000 fails by chance.
const MISSES_MIN: u8 = 6;
/// A peer's probe counts for this long.
const HEARD_US: u64 = 6_000_000;

/// A port that has not answered yet.
#[derive(Debug, Default)]
struct Check {
    sent: u8,
    due_us: u64,
    heard_until_us: u64,
}

impl Check {
    fn has_failed(&self) -> bool {
        self.sent > MISSES_MIN
    }
}

#[derive(Debug, Default)]
pub(crate) struct Prober {
    checks: BTreeMap<(String, Port), Check>,
    /// The peer of the last round, and when the next one is due.
    round: Option<(String, u64)>,
}

/// Earlier builds and nodes in maintenance answer no probes.
fn takes_part(node: &Node) -> bool {
    node.live() && node.record.as_ref().is_some_and(|it| it.probes.is_some())
}

impl Prober {
    pub(crate) fn signal(&mut self, now_us: u64, name: &str, port: Port, signal: Signal) {
        let key = (name.to_owned(), port);
        match signal {
            Signal::Answered => drop(self.checks.remove(&key)),
            Signal::Stalled => self.begin(name, port),
            Signal::Probed => {
                if let Some(check) = self.checks.get_mut(&key) {
                    check.heard_until_us = now_us + HEARD_US;
                }
            }
        }
    }

    fn begin(&mut self, name: &str, port: Port) {
        if self.checks.len() < CHECKS_MAX {
            self.checks.entry((name.to_owned(), port)).or_default();
        }
    }

    /// Sends the probes that are due, and returns the list for this node's record.
    pub(crate) fn poll(&mut self, view: &View, out: &mut Vec<Output>) -> Vec<FailedProbe> {
        if view.live() == 1 || !view.nodes.get(&view.me).is_some_and(takes_part) {
            *self = Self::default();
            return Vec::new();
        }
        self.begin_round(view);
        let (now_us, mut failed) = (view.now_us, Vec::new());
        self.checks.retain(|(name, port), check| {
            let Some(node) = view.nodes.get(name).filter(|node| takes_part(node)) else {
                return false;
            };
            // The whole node may be away.
            if node.state == Some(MemberState::Suspect) && !check.has_failed() {
                check.sent = 0;
            }
            if check.due_us <= now_us {
                check.sent = check.sent.saturating_add(1);
                check.due_us = now_us + RETRY_US + 4 * view.delay_us;
                out.push(Output::ProbePath { name: name.clone(), port: *port });
            }
            if check.has_failed() {
                let is_heard = now_us < check.heard_until_us;
                failed.push(FailedProbe { node: name.clone(), port: *port as u8, is_heard });
            }
            true
        });
        failed
    }

    fn begin_round(&mut self, view: &View) {
        let factor = if view.live() < LARGE_FLOCK { 1 } else { 2 };
        // An overloaded flock loses probes, and more of them would add to its load.
        let next_us = view.now_us + factor * ROUND_US + 16 * view.delay_us;
        // The agent wakes at whole seconds anyway.
        let next_us = next_us - next_us % 1_000_000;
        let (last, due_us) = self.round.get_or_insert_with(|| (view.me.clone(), next_us));
        if view.now_us < *due_us {
            return;
        }
        *due_us = next_us;
        let later = view.nodes.range::<str, _>((Bound::Excluded(last.as_str()), Bound::Unbounded));
        let mut peers = later.chain(&view.nodes);
        if let Some((name, _)) = peers.find(|(name, node)| **name != view.me && takes_part(node)) {
            last.clone_from(name);
            // Gossip probes its own port, and reports a stall.
            self.begin(name, Port::Overlay);
            self.begin(name, Port::Api);
        }
        // Only both ends together can tell the direction.
        for path in view.broken_paths.iter().filter(|path| path.to == view.me).take(CHECKS_MAX) {
            self.begin(&path.from, path.port);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let round = self.round.as_ref().map(|(_, due_us)| *due_us);
        self.checks.values().map(|check| check.due_us).chain(round).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeRecord;

    /// Runs a minute in which only `closed` does not answer. Returns the probes and the failures.
    fn minute(nodes: usize, closed: (&str, Port)) -> (usize, Vec<FailedProbe>) {
        let (mut view, mut prober) = (View::new("n0"), Prober::default());
        for name in (0..nodes).map(|n| format!("n{n}")) {
            let _ = view.member(0, &name, MemberState::Alive);
            let probes = (name != "n2").then(Vec::new);
            view.node_record(0, &name, Some(NodeRecord { probes, ..NodeRecord::default() }));
        }
        let (mut sent, mut failed) = (0, Vec::new());
        while view.now_us <= 60_000_000 {
            let mut out = Vec::new();
            failed = prober.poll(&view, &mut out);
            sent += out.len();
            for output in out {
                if let Output::ProbePath { name, port } = output
                    && (name.as_str(), port) != closed
                {
                    prober.signal(view.now_us, &name, port, Signal::Answered);
                }
            }
            view.now_us = prober.next_deadline().unwrap();
        }
        (sent, failed)
    }

    #[test]
    fn the_cost_does_not_grow_with_the_flock_and_an_earlier_build_is_not_probed() {
        for (nodes, probes) in [(2, 14), (5, 14), (1_000, 6)] {
            assert_eq!(minute(nodes, ("n2", Port::Overlay)), (probes, Vec::new()));
        }
    }

    #[test]
    fn only_the_closed_port_is_listed() {
        let failed = FailedProbe { node: "n4".into(), port: Port::Api as u8, is_heard: false };
        assert_eq!(minute(5, ("n4", Port::Api)).1, [failed]);
    }
}
