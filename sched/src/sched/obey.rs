//! Order authorisation: a node obeys only the two top-ranked nodes of an app.
//!
//! Two, because nodes learn of a death at different times. A node counts as dead here only if this
//! node's own probes fail; otherwise a liar could declare the others dead and coordinate
//! everything.

use rand::Rng;

use super::Sched;
use crate::api::{Event, MemberState, Output, SMALL_FLOCK};
use crate::hash;
use crate::msg::Message;
use crate::view::{AppKey, Node};

/// Nodes that are obeyed for an app.
const OBEYED: usize = 2;
/// The same member is probed again after this at the earliest, microseconds.
const PROBE_AGAIN_US: u64 = 500_000;
/// Orders that wait for probes; more are dropped, and their senders repeat them.
const DEFERRED_ORDERS_MAX: usize = 64;
/// How long an order waits for probes, microseconds.
const DEFER_US: u64 = 1_500_000;

/// An order from a node that is the coordinator only if those ranked above it are dead.
#[derive(Debug)]
pub(super) struct DeferredOrder {
    from: String,
    message: Message,
    until: u64,
}

/// What to do with an order.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Obey,
    /// It depends on whether these are dead.
    Probe(Vec<String>),
    Refuse,
}

impl Sched {
    /// Whether `from` may give orders for an app. If probes must decide, the order is deferred;
    /// dropped orders are counted.
    pub(super) fn obeys(
        &mut self,
        now_us: u64,
        from: &str,
        key: &AppKey,
        message: &Message,
        out: &mut Vec<Output>,
    ) -> bool {
        match self.verdict(from, key) {
            Verdict::Obey => return true,
            Verdict::Probe(names) => {
                for name in names {
                    self.probe(now_us, &name, out);
                }
                // The higher-ranked nodes are alive after all.
                let late = self.deferred.extract_if(.., |d| d.until <= now_us);
                for deferred in late.collect::<Vec<_>>() {
                    self.disobey(&deferred.from, key, out);
                }
                if self.deferred.len() < DEFERRED_ORDERS_MAX {
                    let (from, message) = (from.to_owned(), message.clone());
                    self.deferred.push(DeferredOrder { from, message, until: now_us + DEFER_US });
                }
            }
            Verdict::Refuse => self.disobey(from, key, out),
        }
        false
    }

    /// Whether a node is one of those that are obeyed for an app, or was before others came back.
    pub(super) fn may_coordinate(&self, node: &str, key: &AppKey) -> bool {
        self.verdict(node, key) != Verdict::Refuse
    }

    fn verdict(&self, from: &str, key: &AppKey) -> Verdict {
        let rank = |name: &str| (hash::rank(key.namespace(), key.app(), name), name.to_owned());
        let theirs = rank(from);
        if !self.view.nodes.get(from).is_some_and(|n| n.on_roster()) {
            return Verdict::Refuse;
        }
        let (mut alive, mut dead) = (0, Vec::new());
        for (name, node) in &self.view.nodes {
            let before =
                || hash::rank(key.namespace(), key.app(), name) >= theirs.0 && rank(name) > theirs;
            if !node.on_roster() || !before() {
                continue;
            }
            match node.state {
                Some(MemberState::Dead) if node.unreachable => {}
                Some(MemberState::Dead) => dead.push(name.clone()),
                _ => alive += 1,
            }
            if alive >= OBEYED {
                return Verdict::Refuse;
            }
        }
        if alive + dead.len() < OBEYED { Verdict::Obey } else { Verdict::Probe(dead) }
    }

    fn disobey(&mut self, from: &str, key: &AppKey, out: &mut Vec<Output>) {
        let dropped = self.disobeyed.entry(from.to_owned()).or_default();
        *dropped += 1;
        if dropped.is_power_of_two() {
            let (from, app, dropped) = (from.to_owned(), key.to_string(), *dropped);
            out.push(Output::Event(Event::Disobeyed { from, app, dropped }));
        }
    }

    fn probe(&mut self, now_us: u64, name: &str, out: &mut Vec<Output>) {
        let Some(node) = self.view.nodes.get_mut(name) else { return };
        if node.probed_us == 0 || now_us >= node.probed_us + PROBE_AGAIN_US {
            node.probed_us = now_us;
            out.push(Output::Probe { name: name.to_owned() });
        }
    }

    /// Probes a reportedly dead coordinator of local pods, before its successor sends orders.
    pub(super) fn verify_death(&mut self, now_us: u64, name: &str, out: &mut Vec<Output>) {
        let obeyed = |key: &AppKey| self.verdict(name, key) != Verdict::Refuse;
        let mut pods = self.admit.local_pods.values().map(|m| AppKey::of(&m.record));
        if self.view.roster() <= SMALL_FLOCK || pods.any(|key| obeyed(&key)) {
            self.probe(now_us, name, out);
        }
    }

    /// A member failed this node's probes: runs the orders that waited for that.
    pub(super) fn unreachable(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        name: &str,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let Some(node) = self.view.nodes.get_mut(name) else { return };
        node.unreachable = node.state == Some(MemberState::Dead);
        for deferred in std::mem::take(&mut self.deferred) {
            if now_us < deferred.until {
                // It waits again if it takes another probe.
                self.message(now_us, wall_ms, &deferred.from, deferred.message, rng, out);
            }
        }
        self.follow_listed_stops(now_us, wall_ms, None, rng, out);
    }

    /// Stops that coordinators repeat in their records, because their messages do not come through.
    pub(super) fn follow_listed_stops(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        only: Option<&AppKey>,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let mut stops = Vec::new();
        for (id, local_pod) in &self.admit.local_pods {
            let key = AppKey::of(&local_pod.record);
            if only.is_some_and(|only| *only != key) {
                continue;
            }
            let said = self.apps.get(&key).into_iter().flat_map(|a| a.rollouts.iter());
            // A dead coordinator's last record is not an order.
            let live = |name: &str| self.view.nodes.get(name).is_some_and(Node::live);
            for (from, _) in said.filter(|(from, r)| r.stop.contains(id) && live(from)) {
                stops.push((from.to_owned(), key.clone(), id.clone()));
            }
        }
        for (from, key, claim) in stops {
            let term = self.apps.get(&key).map_or(0, |a| a.term_of(&from));
            let (namespace, app) = key.to_names();
            let message = Message::Stop { namespace, app, claim, term };
            self.message(now_us, wall_ms, &from, message, rng, out);
        }
    }
}
