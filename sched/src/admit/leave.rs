//! How a ready pod ends for others' sake: only for a reason that this node sees itself, and only if enough others promise to
//! stay meanwhile.
//!
//! ```text
//!  coordinator ──Stop──▶ node of the pod ──Leave──▶ every node with ready pods of the app
//!                          │    ◀──Stay: these slots, for 3 s──┘
//!                          ├── enough: the pod ends ──────── Left ──▶ (the promises are over)
//!                          └── too few: Stays ──▶ coordinator, which tries again later
//! ```
//!
//! A pod that has promised to stay does not end before the other has decided, so whatever is lost or late on the way, at each
//! end enough others are there. Of two that are to leave at once the lower slot goes first. A coordinator that tells all
//! replicas to stop at once, or says it twice, gets no more than the signed budget.

use std::collections::{BTreeMap, BTreeSet};

use super::{Admit, Mine, Phase};
use crate::app::{App, Spread};
use crate::msg::Message;
use crate::place::fits;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::{AppKey, ClaimView, View};

/// A promise to stay holds for this long, microseconds.
pub(super) const PROMISE_US: u64 = 3_000_000;
/// Who asked decides within this time of asking, or asks anew, microseconds: the difference is room for clocks.
const DECIDE_US: u64 = 2_000_000;
/// Who has not answered is asked again after this, milliseconds.
const ASK_AGAIN_MS: u64 = 100;
/// A pod of the same slot that shows up so long after ours was made, on a node that was there all the time, cannot be the older
/// one that it says it is, microseconds.
const LATE_US: u64 = 60_000_000;
/// How pods were spread over the nodes is looked at anew after this, microseconds: see [`most`].
const SPREAD_US: u64 = 30_000_000;
/// And so long after several nodes came back at once, when what they run has been heard, microseconds.
const HEALED_US: u64 = 2_000_000;
/// Slots in one promise: it travels in one datagram.
const SLOTS_MAX: usize = 200;

/// A pod that is to leave.
#[derive(Debug)]
pub(super) struct Leave {
    /// Who told it to.
    coordinator: String,
    /// Answers to another round are late.
    round: u64,
    /// When this round began; 0 while the pod has itself promised to stay.
    asked_us: u64,
    /// When to ask again.
    pub(super) ask_at: u64,
    /// Slots that stay, by who said so; `None`: asked.
    answers: BTreeMap<String, Option<Vec<u32>>>,
}

impl Mine {
    fn serves(&self) -> bool {
        self.record.ready && self.phase == Phase::Going
    }

    fn promised(&self, now_us: u64) -> Option<u64> {
        self.promises.values().copied().filter(|until| *until > now_us).max()
    }
}

impl Admit {
    /// The coordinator wants a pod stopped.
    pub(crate) fn told_to_stop(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
        from: &str,
    ) {
        let Some(mine) = self.mine.get(id).filter(|m| m.leave.is_none()) else { return };
        let autoscaled = app.wanted().filter(|spec| spec.scale.is_some());
        let scaled_in = autoscaled.is_some_and(|spec| mine.record.slot >= spec.replicas);
        if !mine.serves() || scaled_in || self.surplus(app, &mine.record) {
            return self.stop(turn, id);
        }
        if !self.has_reason(turn, key, app, mine) {
            return turn.send(from, Message::Stays { claim: id.to_owned() });
        }
        let coordinator = from.to_owned();
        let answers = BTreeMap::new();
        let leave = Leave { coordinator, round: 0, asked_us: 0, ask_at: 0, answers };
        if let Some(mine) = self.mine.get_mut(id) {
            mine.leave = Some(leave);
        }
        self.ask_to_stay(turn, key, app, id);
    }

    /// Whether this node itself sees why a ready pod should leave: a new template, the next run of the schedule, a drain, or another
    /// pod of its slot.
    fn has_reason(&self, turn: &Turn<'_>, key: &AppKey, app: &App, mine: &Mine) -> bool {
        let replaced = |spec: &Spec| match &spec.schedule {
            Some(schedule) => schedule.replaces(mine.record.slot, turn.wall_ms),
            None => mine.record.template != app.template,
        };
        let outdated = app.wanted().is_some_and(|spec| replaced(spec));
        !mine.record.daemon
            && (outdated || self.drain || mine.record.moving || doubled(turn.view, key, mine))
    }

    /// Whether this node has a pod of the slot, other than that claim.
    pub(crate) fn has_slot(&self, key: &AppKey, slot: u32, id: &str) -> bool {
        !self.mine.contains_key(id)
            && self.mine.values().any(|m| m.record.slot == slot && key.owns(&m.record))
    }

    /// Pods here whose slots two other nodes served before.
    pub(crate) fn surplus_doubles(&self, view: &View) -> Vec<(AppKey, String)> {
        let surplus = |id: &String, mine: &Mine| {
            let (key, m) = (AppKey::of(&mine.record), &mine.record);
            let before = |c: &ClaimView| {
                let r = &c.record;
                let same = r.slot == m.slot && r.template == m.template && r.node != m.node;
                let older = (r.created_ms, &r.id) < (m.created_ms, id);
                same && older && r.holds() && r.state != ClaimState::Stopping && view.is_live(r)
            };
            let nodes =
                view.claims_of(&key).filter(|(_, c)| before(c)).map(|(_, c)| &c.record.node);
            nodes.collect::<BTreeSet<_>>().len() >= 2
        };
        let services =
            self.mine.iter().filter(|(_, m)| !m.record.daemon && m.phase == Phase::Going);
        let surplus = services.filter(|(id, m)| surplus(id, m));
        surplus.map(|(id, m)| (AppKey::of(&m.record), id.clone())).collect()
    }

    /// Pods whose turn it is to ask, to ask again or to give up.
    pub(crate) fn leaves_due(&self, now_us: u64) -> Vec<(AppKey, String)> {
        let due = |m: &Mine| m.leave.as_ref().is_some_and(|l| l.ask_at <= now_us);
        let due = self.mine.iter().filter(|(_, m)| due(m));
        due.map(|(id, m)| (AppKey::of(&m.record), id.clone())).collect()
    }

    pub(crate) fn leave_timer(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        id: &str,
    ) {
        let Some(mine) = self.mine.get_mut(id) else { return };
        let slot = mine.record.slot;
        let Some(leave) = &mut mine.leave else { return };
        if leave.asked_us == 0 {
            return self.ask_to_stay(turn, key, app, id);
        }
        if turn.now_us > leave.asked_us + DECIDE_US {
            return self.stays(turn, id);
        }
        leave.ask_at = turn.after(ASK_AGAIN_MS);
        let silent = leave.answers.iter().filter(|(_, a)| a.is_none()).map(|(n, _)| n.clone());
        let (silent, round): (Vec<String>, u64) = (silent.collect(), leave.round);
        for node in silent {
            turn.send(&node, leave_message(key, slot, id, round));
        }
    }

    /// Begins a round: asks every node that has ready pods of the app.
    fn ask_to_stay(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &mut App, id: &str) {
        let reason = |m: &Mine| !m.serves() || self.has_reason(turn, key, app, m);
        if !self.mine.get(id).is_some_and(reason) {
            // The drain has ended, or the update was taken back, while it waited.
            return self.stays(turn, id);
        }
        let Some(mine) = self.mine.get_mut(id) else { return };
        let (slot, promised) = (mine.record.slot, mine.promised(turn.now_us));
        let Some(leave) = &mut mine.leave else { return };
        if let Some(until) = promised {
            (leave.asked_us, leave.ask_at) = (0, until);
            return;
        }
        let others = turn.view.claims_of(key).filter(|(other, c)| {
            *other != id && turn.view.is_ready(&c.record) && turn.view.is_live(&c.record)
        });
        leave.answers = others.map(|(_, c)| (c.record.node.clone(), None)).collect();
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

    /// Another pod of an app is to leave: which of ours stay until that is decided?
    pub(crate) fn asked_to_stay(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        from: &str,
        (slot, claim): (u32, &str),
        round: u64,
    ) {
        // Only who has such a pod can ask.
        let known = |c: &ClaimView| c.record.node == from && key.owns(&c.record);
        if !turn.view.claim(claim).is_some_and(known) {
            return;
        }
        let mut slots = Vec::new();
        for (id, mine) in &mut self.mine {
            if id == claim || !key.owns(&mine.record) || !mine.serves() {
                continue;
            }
            let goes_first = (mine.record.slot, id.as_str()) < (slot, claim);
            if goes_first && mine.leave.as_ref().is_some_and(|l| l.asked_us != 0) {
                continue;
            }
            if slots.len() < SLOTS_MAX {
                mine.promises.retain(|_, until| *until > turn.now_us);
                mine.promises.insert(claim.to_owned(), turn.now_us + PROMISE_US);
                slots.push(mine.record.slot);
            }
        }
        turn.send(from, Message::Stay { claim: claim.to_owned(), round, slots });
    }

    /// A node has said which of its pods stay.
    pub(crate) fn others_stay(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &mut App,
        from: &str,
        (claim, round): (&str, u64),
        slots: Vec<u32>,
    ) {
        let leave = self.mine.get_mut(claim).and_then(|m| m.leave.as_mut());
        let Some(leave) = leave.filter(|l| l.round == round && l.asked_us != 0) else { return };
        if let Some(answer) = leave.answers.get_mut(from) {
            *answer = Some(slots);
            self.decide(turn, key, app, claim);
        }
    }

    /// A pod of another has left, or stays: ours are free again.
    pub(crate) fn other_left(&mut self, now_us: u64, claim: &str) {
        for mine in self.mine.values_mut() {
            if mine.promises.remove(claim).is_some()
                && mine.promised(now_us).is_none()
                && let Some(leave) = mine.leave.as_mut().filter(|l| l.asked_us == 0)
            {
                leave.ask_at = now_us;
            }
        }
    }

    fn decide(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &mut App, id: &str) {
        let Some(mine) = self.mine.get(id) else { return };
        let Some(leave) = &mine.leave else { return };
        if !mine.serves() {
            return self.leave_now(turn, id);
        }
        if turn.now_us > leave.asked_us + DECIDE_US {
            return self.stays(turn, id);
        }
        if let Some(until) = mine.promised(turn.now_us) {
            // One that goes first has asked meanwhile.
            self.release(turn, id);
            if let Some(leave) = self.mine.get_mut(id).and_then(|m| m.leave.as_mut()) {
                (leave.asked_us, leave.ask_at) = (0, until);
            }
            return;
        }
        let Some(spec) = app.wanted().cloned() else { return self.leave_now(turn, id) };
        if enough(turn, key, app, &spec, mine.record.slot, &leave.answers) {
            self.leave_now(turn, id);
        } else if leave.answers.values().all(Option::is_some) {
            self.stays(turn, id);
        }
    }

    fn leave_now(&mut self, turn: &mut Turn<'_>, id: &str) {
        self.release(turn, id);
        if let Some(mine) = self.mine.get_mut(id) {
            mine.leave = None;
        }
        self.stop(turn, id);
    }

    /// Too few others would stay.
    fn stays(&mut self, turn: &mut Turn<'_>, id: &str) {
        self.release(turn, id);
        let leave = self.mine.get_mut(id).and_then(|m| m.leave.take());
        if let Some(leave) = leave {
            turn.send(&leave.coordinator, Message::Stays { claim: id.to_owned() });
        }
    }

    /// Nobody has to stay for this pod any more.
    fn release(&self, turn: &mut Turn<'_>, id: &str) {
        let leave = self.mine.get(id).and_then(|m| m.leave.as_ref());
        for node in leave.into_iter().flat_map(|l| l.answers.keys()) {
            turn.send(node, Message::Left { claim: id.to_owned() });
        }
    }
}

fn leave_message(key: &AppKey, slot: u32, id: &str, round: u64) -> Message {
    let (namespace, app) = (key.namespace.clone(), key.app.clone());
    Message::Leave { namespace, app, slot, claim: id.to_owned(), round }
}

fn serves(record: &ClaimRecord) -> bool {
    record.ready && record.state == ClaimState::Running
}

/// Whether another live node serves the slot of this pod as well.
fn doubled(view: &View, key: &AppKey, mine: &Mine) -> bool {
    let late = |c: &ClaimView| {
        let since_us = view.nodes.get(&c.record.node).map_or(0, |n| n.since_us);
        c.seen_us > mine.since_us + LATE_US && c.seen_us > since_us + LATE_US
    };
    view.claims_of(key).any(|(_, c)| {
        let other = c.record.slot == mine.record.slot && c.record.node != view.me;
        other && serves(&c.record) && view.is_live(&c.record) && !late(c)
    })
}

/// Whether the app can do without this pod: as many slots as its signed budget asks for are served by pods that stay, or its
/// own is.
fn enough(
    turn: &Turn<'_>,
    key: &AppKey,
    app: &mut App,
    spec: &Spec,
    slot: u32,
    answers: &BTreeMap<String, Option<Vec<u32>>>,
) -> bool {
    let needed = spec.replicas.saturating_sub(spec.unavailable());
    let most = most(turn, key, app, spec);
    let mut words: Vec<(&[u32], usize)> = Vec::new();
    for (node, slots) in answers {
        let Some(slots) = slots else { continue };
        words.push((slots, if node == turn.me() { usize::MAX } else { most(node) }));
    }
    let without = served(&words, spec.replicas);
    let own = [slot];
    words.push((&own, 1));
    without >= needed as usize || without >= served(&words, spec.replicas)
}

/// Slots served when each node's word counts for so many at most: those that only few speak for are counted first.
fn served(words: &[(&[u32], usize)], replicas: u32) -> usize {
    let mut by_slot: BTreeMap<u32, BTreeSet<usize>> = BTreeMap::new();
    for (at, (slots, _)) in words.iter().enumerate() {
        for slot in slots.iter().filter(|slot| **slot < replicas) {
            by_slot.entry(*slot).or_default().insert(at);
        }
    }
    let mut left: Vec<usize> = words.iter().map(|(_, most)| *most).collect();
    let mut slots: Vec<&BTreeSet<usize>> = by_slot.values().collect();
    slots.sort_by_key(|nodes| nodes.len());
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

/// When what was placed on the other side of a partition is known here: two nodes at least came back, which one that lies about
/// itself cannot bring about. Until then its pods there look like claims out of nowhere.
fn healed(turn: &Turn<'_>) -> Option<u64> {
    let others = || turn.view.nodes.iter().filter(|(name, n)| **name != turn.view.me && n.live());
    let last_us = others().map(|(_, n)| n.since_us).max()?;
    let together = others().filter(|(_, n)| n.since_us + HEALED_US > last_us).count();
    (together >= others().count().min(2)).then_some(last_us + HEALED_US)
}

/// For how many slots a node's word counts: its even share, or what it served alone when the present change began. Nobody but
/// the node itself can say whether its pods serve, so one that lies must not stand in for all the others.
fn most<'a>(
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
    if app.spread.as_ref().is_none_or(old) {
        let mut by_slot: BTreeMap<u32, BTreeSet<&str>> = BTreeMap::new();
        for (_, c) in turn.view.claims_of(key).filter(|(_, c)| serves(&c.record)) {
            by_slot.entry(c.record.slot).or_default().insert(&c.record.node);
        }
        let mut alone: BTreeMap<String, usize> = BTreeMap::new();
        // Both sides of a partition may serve a slot; else who claims what others serve gets nothing for it.
        let both = healed.is_some_and(|at| turn.now_us >= at && turn.now_us < at + SPREAD_US);
        for nodes in by_slot.values().filter(|nodes| both || nodes.len() == 1) {
            nodes.iter().for_each(|node| *alone.entry((*node).to_owned()).or_default() += 1);
        }
        let (generation, taken_us) = (app.generation, turn.now_us);
        app.spread = Some(Spread { generation, taken_us, alone });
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
    fn a_nodes_word_counts_for_its_share() {
        let all: Vec<u32> = (0..6).collect();
        assert_eq!(served(&[(&all, 1)], 6), 1, "one that claims everything");
        assert_eq!(served(&[(&all, 1), (&[0], 1), (&[1], 1)], 6), 3);
        assert_eq!(served(&[(&all, usize::MAX)], 4), 4, "no slot beyond the replicas");
        assert_eq!(served(&[(&[0, 1], 2), (&[1, 2], 2), (&[2, 0], 2)], 3), 3);
    }
}
