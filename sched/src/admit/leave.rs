//! Stopping a ready pod safely: only for a reason that this node sees itself, and only after enough
//! other replicas have promised to stay.
//!
//! ```text
//!  coordinator ──Stop──▶ node of the pod ──Leave──▶ every node with ready pods of the app
//!                          │    ◀──Stay: these slots, for 3 s──┘
//!                          ├── enough: the pod ends ──────── Left ──▶ (the promises are over)
//!                          └── too few: Stays ──▶ coordinator, which tries again later
//! ```
//!
//! A pod that has promised to stay does not stop before the requester has decided, so enough
//! replicas remain whichever messages are lost or late. Of two pods that want to leave at once, the
//! lower slot goes first. A coordinator that stops all replicas at once, or repeats itself, gets no
//! more than the signed budget. The node's own [gate](super::gate) asks in the same way.

use compact::{BTreeMap, BTreeSet, Sort as _};

use super::{Admit, LocalPod, Phase};
use crate::app::{App, Spread};
use crate::budget;
use crate::msg::Message;
use crate::place::fits;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::{AppKey, ClaimView, View};

/// A promise to stay holds for this long, microseconds.
pub(super) const PROMISE_US: u64 = 3_000_000;
/// The requester decides within this time or asks again. The gap to [`PROMISE_US`] covers clock
/// drift.
pub(super) const DECIDE_US: u64 = 2_000_000;
/// The first retry interval for unanswered requests. It then doubles.
const ASK_AGAIN_MS: u64 = 100;
/// Rounds of one node at a time; further pods queue. A busy node that asked for all its pods would
/// read each answer too late, and ask again for ever.
const ROUNDS_MAX: usize = 8;
/// A duplicate that appears this long after our pod, on a node that was present throughout, cannot
/// be as old as it claims.
const LATE_US: u64 = 60_000_000;
/// The distribution of pods over nodes is recomputed after this long: see [`promise_cap`].
const SPREAD_US: u64 = 30_000_000;
/// It is also recomputed this long after several nodes rejoined, when their claims have arrived.
const HEALED_US: u64 = 2_000_000;
/// Slots in one promise. It has to name all 250 pods of a full node, or none of them may stop, and
/// to fit one datagram with four bytes for each.
const SLOTS_MAX: usize = 256;

/// The state of a pod that waits for promises.
#[derive(Debug)]
pub(super) struct Leave {
    /// The node that ordered the stop; `None` if the gate asks.
    coordinator: Option<String>,
    /// Identifies the round; answers to others are ignored.
    round: u64,
    /// When the pod began to wait.
    since_us: u64,
    /// When this round began; 0 while the pod queues, or has itself promised to stay.
    asked_us: u64,
    /// When to ask again.
    pub(super) ask_at: u64,
    /// The promised slots by node; `None` until it answers.
    answers: BTreeMap<String, Option<Vec<u32>>>,
}

impl LocalPod {
    /// Whether its app's budget protects it. A [fence](super::fence) hides a ready pod only for a
    /// moment, which must not be a way around the budget.
    pub(super) fn serves(&self) -> bool {
        self.ready && self.phase == Phase::Active
    }

    /// A fenced pod promises nothing: it may turn out to have been replaced.
    fn can_promise(&self) -> bool {
        self.serves() && self.record.ready
    }

    fn promised(&self, now_us: u64) -> Option<u64> {
        self.promises.values().copied().filter(|until| *until > now_us).max()
    }
}

impl Admit {
    /// The coordinator wants a pod stopped.
    pub(crate) fn handle_stop(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
        from: &str,
    ) {
        let Some(local_pod) = self.local_pods.get(id).filter(|m| m.leave.is_none()) else { return };
        let autoscaled = app.wanted().filter(|spec| spec.scale.is_some());
        let scaled_in = autoscaled.is_some_and(|spec| local_pod.record.slot >= spec.replicas);
        if !local_pod.serves() || scaled_in || self.surplus(app, &local_pod.record) {
            return self.stop(turn, id);
        }
        if !self.has_reason(turn, key, app, local_pod) {
            return turn.send(from, Message::Stays { claim: id.to_owned() });
        }
        self.begin_leave(turn, key, app, id, Some(from.to_owned()));
    }

    /// The gate wants to know whether the app can spare a pod.
    pub(super) fn collect_promises(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
    ) {
        self.begin_leave(turn, key, app, id, None);
    }

    fn begin_leave(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
        coordinator: Option<String>,
    ) {
        let Some(pod) = self.local_pods.get_mut(id).filter(|it| it.leave.is_none()) else { return };
        let (answers, since_us) = (BTreeMap::new(), turn.now_us);
        pod.leave =
            Some(Leave { coordinator, since_us, round: 0, asked_us: 0, ask_at: 0, answers });
        self.request_promises(turn, key, app, id);
    }

    /// Whether this node itself sees a reason to stop a ready pod: a new template, the next cron
    /// run, a drain, or a duplicate.
    fn has_reason(&self, turn: &Turn<'_>, key: &AppKey, app: &App, local_pod: &LocalPod) -> bool {
        let replaced = |spec: &Spec| match &spec.schedule {
            Some(schedule) => schedule.replaces(local_pod.record.slot, turn.wall_ms),
            None => local_pod.record.template != app.template,
        };
        let outdated = app.wanted().is_some_and(|spec| replaced(spec));
        !local_pod.record.daemon
            && (outdated
                || self.drain
                || local_pod.record.moving
                || is_duplicated(turn.view, key, local_pod))
    }

    /// Whether this node has a pod of the slot, other than that claim.
    pub(crate) fn has_slot(&self, key: &AppKey, slot: u32, id: &str) -> bool {
        !self.local_pods.contains_key(id)
            && self.local_pods.values().any(|m| m.record.slot == slot && key.owns(&m.record))
    }

    /// Local pods whose slots two other nodes served earlier.
    pub(crate) fn surplus_duplicates(&self, view: &View) -> Vec<(AppKey, String)> {
        let surplus = |id: &String, local_pod: &LocalPod| {
            let (key, m) = (AppKey::of(&local_pod.record), &local_pod.record);
            let before = |c: &ClaimView<'_>| {
                let r = &c.record;
                let same = r.slot == m.slot && r.template == m.template && r.node != m.node;
                let older = (r.created_ms, &r.id) < (m.created_ms, id);
                same && older && r.holds() && r.state != ClaimState::Stopping && view.is_live(r)
            };
            let nodes = view.claims_of(&key).filter(before).map(|c| c.record.node.clone());
            nodes.collect::<BTreeSet<_>>().len() >= 2
        };
        let services =
            self.local_pods.iter().filter(|(_, m)| !m.record.daemon && m.phase == Phase::Active);
        let surplus = services.filter(|(id, m)| surplus(id, m));
        surplus.map(|(id, m)| (AppKey::of(&m.record), id.clone())).collect()
    }

    /// Pods that are due to request promises, retry or give up.
    pub(crate) fn leaves_due(&self, now_us: u64) -> Vec<(AppKey, String)> {
        let due = |m: &LocalPod| m.leave.as_ref().is_some_and(|l| l.ask_at <= now_us);
        let due = self.local_pods.iter().filter(|(_, m)| due(m));
        due.map(|(id, m)| (AppKey::of(&m.record), id.clone())).collect()
    }

    pub(crate) fn leave_timer(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
    ) {
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        let slot = local_pod.record.slot;
        let Some(leave) = &mut local_pod.leave else { return };
        if leave.asked_us == 0 {
            return self.request_promises(turn, key, app, id);
        }
        if turn.now_us > leave.asked_us + DECIDE_US {
            return self.stays(turn, id);
        }
        let again_at = turn.after(ASK_AGAIN_MS.max((turn.now_us - leave.asked_us) / 1000));
        leave.ask_at = again_at.min(leave.asked_us + DECIDE_US + 1);
        let silent = leave.answers.iter().filter(|(_, a)| a.is_none()).map(|(n, _)| n.clone());
        let (silent, round): (Vec<String>, u64) = (silent.collect(), leave.round);
        for node in silent {
            turn.send(&node, leave_message(key, slot, id, round));
        }
    }

    /// Begins a round: requests promises from every node with ready pods of the app.
    fn request_promises(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &mut App, id: &str) {
        let reason = |m: &LocalPod| {
            let is_own_wish = m.leave.as_ref().is_some_and(|leave| leave.coordinator.is_none());
            is_own_wish || !m.serves() || self.has_reason(turn, key, app, m)
        };
        if !self.local_pods.get(id).is_some_and(reason) {
            // The drain ended or the update was rolled back meanwhile.
            return self.stays(turn, id);
        }
        let leaves = self.local_pods.values().filter_map(|pod| pod.leave.as_ref());
        let is_full = leaves.filter(|leave| leave.asked_us != 0).count() >= ROUNDS_MAX;
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        let (slot, promised) = (local_pod.record.slot, local_pod.promised(turn.now_us));
        let Some(leave) = &mut local_pod.leave else { return };
        if let Some(until) = promised.or(is_full.then_some(turn.now_us + DECIDE_US)) {
            (leave.asked_us, leave.ask_at) = (0, until);
            return;
        }
        let others = turn.view.claims_of(key).filter(|c| {
            c.record.id != id && turn.view.is_ready(&c.record) && turn.view.is_live(&c.record)
        });
        leave.answers = others.map(|c| (c.record.node.clone(), None)).collect();
        leave.round = turn.rng.next_u64();
        leave.asked_us = turn.now_us;
        leave.ask_at = turn.after(ASK_AGAIN_MS);
        let (nodes, round): (Vec<String>, u64) =
            (leave.answers.keys().cloned().collect(), leave.round);
        for node in nodes {
            turn.send(&node, leave_message(key, slot, id, round));
        }
        self.decide(turn, key, app, id);
    }

    /// Answers a request: promises that local pods stay until the requester has decided.
    pub(crate) fn handle_leave_request(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        from: &str,
        (slot, claim): (u32, &str),
        round: u64,
    ) {
        // Only the node of a known pod may ask.
        let known = |c: &ClaimView<'_>| c.record.node == from && key.owns(&c.record);
        if !turn.view.claim(claim).is_some_and(|c| known(&c)) {
            return;
        }
        let mut slots = Vec::new();
        for (id, local_pod) in &mut self.local_pods {
            let stays = local_pod.can_promise() && !self.gate.has_spared(&local_pod.record);
            if id == claim || !key.owns(&local_pod.record) || !stays {
                continue;
            }
            let goes_first = (local_pod.record.slot, id.as_str()) < (slot, claim);
            if goes_first && local_pod.leave.as_ref().is_some_and(|l| l.asked_us != 0) {
                continue;
            }
            if slots.len() < SLOTS_MAX {
                local_pod.promises.retain(|_, until| *until > turn.now_us);
                local_pod.promises.insert(claim.to_owned(), turn.now_us + PROMISE_US);
                slots.push(local_pod.record.slot);
            }
        }
        turn.send(from, Message::Stay { claim: claim.to_owned(), round, slots });
    }

    /// Handles a node's promise.
    pub(crate) fn handle_promise(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        from: &str,
        (claim, round): (&str, u64),
        slots: Vec<u32>,
    ) {
        let leave = self.local_pods.get_mut(claim).and_then(|m| m.leave.as_mut());
        let Some(leave) = leave.filter(|l| l.round == round && l.asked_us != 0) else { return };
        if let Some(answer) = leave.answers.get_mut(from) {
            *answer = Some(slots);
            self.decide(turn, key, app, claim);
        }
    }

    /// The requester has decided, which releases our promises.
    pub(crate) fn handle_leave_decided(&mut self, now_us: u64, claim: &str) {
        for local_pod in self.local_pods.values_mut() {
            if local_pod.promises.remove(claim).is_some()
                && local_pod.promised(now_us).is_none()
                && let Some(leave) = local_pod.leave.as_mut().filter(|l| l.asked_us == 0)
            {
                leave.ask_at = now_us;
            }
        }
    }

    fn decide(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &mut App, id: &str) {
        let Some(local_pod) = self.local_pods.get(id) else { return };
        let Some(leave) = &local_pod.leave else { return };
        if !local_pod.serves() {
            return self.leave_now(turn, id);
        }
        if turn.now_us > leave.asked_us + DECIDE_US {
            return self.stays(turn, id);
        }
        if let Some(until) = local_pod.promised(turn.now_us) {
            // A pod with precedence has asked meanwhile.
            self.release(turn, id);
            if let Some(leave) = self.local_pods.get_mut(id).and_then(|m| m.leave.as_mut()) {
                (leave.asked_us, leave.ask_at) = (0, until);
            }
            return;
        }
        let Some(spec) = app.wanted().cloned() else { return self.leave_now(turn, id) };
        let is_update = local_pod.record.template != app.template && !spec.update.paused;
        // The autoscaler's count is not signed, so no coordinator may raise a budget by it.
        let needed = match leave.coordinator {
            None => budget::needed(turn.view, app, turn.me()),
            Some(_) if is_update => spec.replicas.saturating_sub(spec.unavailable()),
            Some(_) => spec.replicas.saturating_sub(budget::of_moves(&spec, spec.replicas)),
        };
        let replicas = if leave.coordinator.is_none() { app.slots().end } else { spec.replicas };
        let all_stay = leave.answers.values().all(|it| it.as_ref().is_some_and(|s| !s.is_empty()));
        let (slot, answers) = (local_pod.record.slot, &leave.answers);
        // A spread can put the successor of a moving pod beyond its node's cap. Without a budget,
        // that move would never end. This node wants it itself, so a liar gains one slot at most.
        let has_successor = (self.drain || local_pod.record.moving)
            && answers.values().flatten().any(|slots| slots.contains(&slot));
        let needed = needed.min(replicas.saturating_sub(has_successor.into()));
        if (all_stay || !self.gate.takes_turns(&spec, id))
            && enough(turn, key, app, &spec, (needed, replicas), slot, answers)
        {
            self.leave_now(turn, id);
        } else if leave.answers.values().all(Option::is_some) {
            self.stays(turn, id);
        }
    }

    fn leave_now(&mut self, turn: &mut Turn<'_>, id: &str) {
        self.release(turn, id);
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        match local_pod.leave.take() {
            Some(Leave { coordinator: None, .. }) => self.gate.spare(&local_pod.record),
            _ => self.stop(turn, id),
        }
    }

    /// Keeps the pod, because too few others promised to stay.
    fn stays(&mut self, turn: &mut Turn<'_>, id: &str) {
        self.release(turn, id);
        let leave = self.local_pods.get_mut(id).and_then(|m| m.leave.take());
        if let Some(coordinator) = leave.and_then(|leave| leave.coordinator) {
            turn.send(&coordinator, Message::Stays { claim: id.to_owned() });
        }
    }

    /// Releases the promises made to this pod, and has the next one in the queue begin its round.
    fn release(&mut self, turn: &mut Turn<'_>, id: &str) {
        let now_us = turn.now_us;
        let free = self.local_pods.values_mut().filter(|pod| pod.promised(now_us).is_none());
        let leaves = free.filter_map(|pod| pod.leave.as_mut().filter(|_| pod.record.id != id));
        let queue = leaves.filter(|leave| leave.asked_us == 0 && leave.ask_at > now_us);
        if let Some(next) = queue.min_by_key(|leave| leave.since_us) {
            next.ask_at = now_us;
        }
        let leave = self.local_pods.get(id).and_then(|m| m.leave.as_ref());
        for node in leave.into_iter().flat_map(|l| l.answers.keys()) {
            turn.send(node, Message::Left { claim: id.to_owned() });
        }
    }
}

fn leave_message(key: &AppKey, slot: u32, id: &str, round: u64) -> Message {
    let (namespace, app) = key.to_names();
    Message::Leave { namespace, app, slot, claim: id.to_owned(), round }
}

fn serves(record: &ClaimRecord) -> bool {
    record.ready && record.state == ClaimState::Running
}

/// Whether another live node serves the slot of this pod as well.
fn is_duplicated(view: &View, key: &AppKey, local_pod: &LocalPod) -> bool {
    let late = |c: &ClaimView<'_>| {
        let since_us = view.nodes.get(&c.record.node).map_or(0, |n| n.since_us);
        c.seen_us > local_pod.since_us + LATE_US && c.seen_us > since_us + LATE_US
    };
    view.claims_of(key).any(|c| {
        let other = c.record.slot == local_pod.record.slot && c.record.node != view.me;
        other && serves(&c.record) && view.is_live(&c.record) && !late(&c)
    })
}

/// Whether the app can spare this pod: promised pods serve its slot, or `needed` of its slots.
fn enough(
    turn: &Turn<'_>,
    key: &AppKey,
    app: &mut App,
    spec: &Spec,
    (needed, replicas): (u32, u32),
    slot: u32,
    answers: &BTreeMap<String, Option<Vec<u32>>>,
) -> bool {
    let cap = promise_cap(turn, key, app, spec);
    let mut promises: Vec<(&[u32], usize)> = Vec::new();
    for (node, slots) in answers {
        let Some(slots) = slots else { continue };
        promises.push((slots, if node == turn.me() { usize::MAX } else { cap(node) }));
    }
    let without = served(&promises, replicas);
    let own = [slot];
    promises.push((&own, 1));
    without >= needed as usize || without >= served(&promises, replicas)
}

/// Counts the served slots, with a cap on each node's promises. Slots with few promisers are
/// assigned first.
fn served(promises: &[(&[u32], usize)], replicas: u32) -> usize {
    let mut by_slot: BTreeMap<u32, BTreeSet<usize>> = BTreeMap::new();
    for (at, (slots, _)) in promises.iter().enumerate() {
        for slot in slots.iter().filter(|slot| **slot < replicas) {
            by_slot.entry(*slot).or_default().insert(at);
        }
    }
    let mut left: Vec<usize> = promises.iter().map(|(_, cap)| *cap).collect();
    let mut slots: Vec<&BTreeSet<usize>> = by_slot.values().collect();
    slots.stable_sort_by_key(|nodes| nodes.len());
    let mut count = 0;
    for nodes in slots {
        if let Some(at) =
            nodes.iter().copied().max_by_key(|at| left[*at]).filter(|at| left[*at] > 0)
        {
            left[at] -= 1;
            count += 1;
        }
    }
    count
}

/// When the claims from the other side of a healed partition will be known; until then they look
/// fabricated. It takes at least two returning nodes, which one lying node cannot fake.
fn healed(turn: &Turn<'_>) -> Option<u64> {
    let others = || turn.view.nodes.iter().filter(|(name, n)| **name != turn.view.me && n.live());
    let last_us = others().map(|(_, n)| n.since_us).max()?;
    let together = others().filter(|(_, n)| n.since_us + HEALED_US > last_us).count();
    (together >= others().count().min(2)).then_some(last_us + HEALED_US)
}

/// The cap on a node's promises: its even share, or what it alone served when the current change
/// began. Only a node itself knows whether its pods serve, so a liar must not be able to stand in
/// for all others.
fn promise_cap<'a>(
    turn: &Turn<'_>,
    key: &AppKey,
    app: &'a mut App,
    spec: &Spec,
) -> impl Fn(&str) -> usize + 'a {
    let healed = healed(turn);
    let old = |s: &Spread| {
        let passed = turn.now_us > s.taken_us + SPREAD_US;
        let before = healed.is_some_and(|at| s.taken_us < at && turn.now_us >= at);
        s.generation != app.generation || passed || before
    };
    if app.spread.as_deref().is_none_or(old) {
        let mut by_slot: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
        for c in turn.view.claims_of(key).filter(|c| serves(&c.record)) {
            by_slot.entry(c.record.slot).or_default().insert(c.record.node.clone());
        }
        let mut alone: BTreeMap<String, usize> = BTreeMap::new();
        // After a partition both sides may serve a slot. Otherwise, claiming another node's slot
        // gains nothing.
        let both = healed.is_some_and(|at| turn.now_us >= at && turn.now_us < at + SPREAD_US);
        for nodes in by_slot.values().filter(|nodes| both || nodes.len() == 1) {
            nodes.iter().for_each(|node| *alone.entry(node.clone()).or_default() += 1);
        }
        let (generation, taken_us) = (app.generation, turn.now_us);
        app.spread = Some(Box::new(Spread { generation, taken_us, alone }));
    }
    let takes = |n: &&crate::view::Node| {
        n.live() && n.record.as_ref().is_some_and(|r| !r.cordoned() && fits(spec, r).is_ok())
    };
    let nodes = turn.view.nodes.values().filter(takes).count().max(1);
    let share = (spec.replicas as usize).div_ceil(nodes);
    let alone = app.spread.as_ref().map(|s| &s.alone);
    move |node| alone.and_then(|a| a.get(node)).copied().unwrap_or(0).max(share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promises_of_a_node_are_capped_at_its_share() {
        let all: Vec<u32> = (0..6).collect();
        assert_eq!(served(&[(&all, 1)], 6), 1, "one that claims everything");
        assert_eq!(served(&[(&all, 1), (&[0], 1), (&[1], 1)], 6), 3);
        assert_eq!(served(&[(&all, usize::MAX)], 4), 4, "no slot beyond the replicas");
        assert_eq!(served(&[(&[0, 1], 2), (&[1, 2], 2), (&[2, 0], 2)], 3), 3);
    }
}
