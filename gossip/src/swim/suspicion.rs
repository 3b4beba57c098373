//! Suspicion: from the first failed probe to death or refutation.

use crate::member::{Member, Nid, State};
use crate::message::{ACCUSERS_MAX, Accusers, Status, Update};
use crate::swim::queue::Queue;
use crate::swim::table::{Suspicion, below};
use crate::swim::{Ctx, Swim, Timer};

/// Expected number of a suspicion's receivers that probe the suspect at once.
const VERIFIERS: usize = 8;
/// The same while many members are suspected, or the flock is slow.
const VERIFIERS_UNDER_LOAD: usize = 3;
/// A suspicion lasts longer by this many times the excess delay: a refutation takes several hops.
const SUSPICION_DELAYS: u64 = 10;
/// Gossip rounds in which a death reaches all nodes of a large flock.
const VERDICT_ROUNDS: u64 = 4;
/// Up to this many suspects, or an eighth of the members, are an ordinary failure.
const SUSPECTS_FEW: usize = 3;

impl Swim {
    /// Suspects a member after this node's own probe failed.
    pub(super) fn accuse_after_probe(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let Some(update) = self.verdict(nid, Status::Suspect) else { return };
        let accusers = Accusers::one(self.table.my_nid());
        self.accuse(&Update { accusers, ..update }, false, ctx);
    }

    /// This node's own update about a member's current incarnation.
    fn verdict(&self, nid: Nid, status: Status) -> Option<Update<'static>> {
        let Member { generation, incarnation, .. } = self.table.get(nid)?.member;
        let (full, accusers, proof) = (None, Accusers::default(), None);
        Some(Update { nid, full, generation, incarnation, status, accusers, proof })
    }

    /// Suspects a member, or adds accusers to a running suspicion. `declared_dead` is set if
    /// another node has already declared it dead.
    pub(super) fn accuse(&mut self, u: &Update<'_>, declared_dead: bool, ctx: &mut Ctx<'_>) {
        let me = self.table.my_nid();
        let Some(entry) = self.table.get(u.nid) else { return };
        let same = entry.member.incarnation == u.incarnation
            && entry.member.generation == u.generation
            && entry.member.state == State::Suspect;
        // A suspicion without accusers is an echoed death report.
        let declared_dead = declared_dead || u.accusers.len() == 0;
        let by_me = u.accusers.iter().any(|nid| nid == me);
        if !same {
            self.suspect(u, by_me, declared_dead, ctx);
        } else if let Some(s) = self.table.touch(u.nid).and_then(|e| e.suspicion.as_mut()) {
            s.verified |= by_me;
            // Not `any`, which would stop at the first new accuser.
            let added = u.accusers.iter().fold(false, |added, nid| s.accusers.add(nid) | added);
            if added {
                s.reported_dead &= by_me;
                self.broadcast(u.nid, ctx);
            } else if u.accusers.len() >= s.accusers.len() {
                Queue::count_duplicate(u.nid, &mut self.table);
            }
        }
        self.rearm(u.nid, ctx);
        let peers = self.table.live().len().max(1);
        let is_loaded = self.extension_us(ctx.now_us) > self.timing.suspicion_min_us / 2;
        let verifiers = if is_loaded { VERIFIERS_UNDER_LOAD } else { VERIFIERS };
        let chosen = !same && below(ctx.rng, peers) < verifiers;
        if chosen && !by_me && !self.is_probing(u.nid) {
            self.probe(u.nid, ctx);
        }
    }

    fn suspect(&mut self, u: &Update<'_>, by_me: bool, reported_dead: bool, ctx: &mut Ctx<'_>) {
        // Its refutation takes several round trips.
        let distance_us = self.table.get(u.nid).map_or(0, |it| it.distance_us(&self.timing));
        let extra_us = distance_us + self.mapping_grace_us(u.nid);
        let (min_us, max_us) = self.bounds();
        let (min_us, max_us) = (min_us + extra_us, max_us + extra_us);
        let suspicion = Suspicion {
            since_us: ctx.now_us,
            deadline_us: 0,
            min_us,
            // A node in poor health gives the suspect more time.
            max_us: if by_me { self.health.scale(max_us) } else { max_us },
            accusers: u.accusers,
            verified: by_me,
            reported_dead,
            grace_us: self.timing.probe_us + self.jitter(self.timing.probe_us, ctx),
        };
        self.store(u, State::Suspect, ctx);
        if !reported_dead {
            self.broadcast(u.nid, ctx);
        }
        if let Some(entry) = self.table.touch(u.nid) {
            entry.suspicion = Some(Box::new(suspicion));
        }
    }

    /// A probe has been answered, which disproves a death report or an overdue suspicion. A member
    /// that is reached only through helpers may never hear of them, and stay suspect for good.
    pub(super) fn dismiss_death_report(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let is_overdue = |it: &Suspicion| ctx.now_us > it.since_us + 2 * it.max_us;
        let is_report = |it: &Suspicion| it.accusers.len() == 0 || is_overdue(it);
        if self.table.get(nid).and_then(|e| e.suspicion.as_deref()).is_some_and(is_report)
            && let Some(update) = self.verdict(nid, Status::Alive)
        {
            self.store(&update, State::Alive, ctx);
        }
    }

    /// The ack of a failed probe has arrived after all. Only another failure lets this node declare
    /// the member dead.
    pub(super) fn withdraw_accusation(&mut self, nid: Nid) {
        if let Some(s) = self.table.touch(nid).and_then(|e| e.suspicion.as_mut()) {
            s.verified = false;
        }
    }

    /// How much longer than usual a suspicion lasts now. Many suspects at once are more often an
    /// overload or a partition than so many failures, and their pods are not replaced soon anyway.
    fn extension_us(&self, now_us: u64) -> u64 {
        let (suspects, members) = (self.table.suspects(), self.table.live().len() + 1);
        let eighths = if suspects > SUSPECTS_FEW { 8 * suspects / members } else { 0 };
        let many_us = self.timing.suspicion_min_us * eighths.min(4) as u64 / 2;
        many_us.min(self.timing.delay_max_us) + SUSPICION_DELAYS * self.excess_us(now_us)
    }

    /// The minimum and maximum suspicion timeouts for the current flock size.
    fn bounds(&self) -> (u64, u64) {
        let members = self.table.live().len() + 1;
        let tenths = (members.max(10).ilog2() * 3).saturating_sub(9);
        // Three doublings are about 0.9 powers of ten, which avoids floating point.
        let extra_us = self.timing.suspicion_decade_us * u64::from(tenths) / 10;
        (self.timing.suspicion_min_us + extra_us, self.timing.suspicion_max_us + extra_us)
    }

    /// Recomputes the end of a suspicion from its accusers (Lifeguard IV.B).
    fn rearm(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        // Possible confirmers: all members except the suspect and this node.
        let others = self.table.live().len().saturating_sub(1);
        let Some(s) = self.table.touch(nid).and_then(|e| e.suspicion.as_mut()) else { return };
        let wanted = ACCUSERS_MAX.min(others + 1).max(1);
        // ln(c) / ln(K) in thousandths, for K up to three accusers.
        let shrink = match (s.accusers.len().min(wanted), wanted) {
            (c, k) if c >= k => 1000,
            (2, 3) => 631,
            _ => 0,
        };
        let span_us = s.max_us.saturating_sub(s.min_us) * shrink / 1000;
        // If it began with a death report, other nodes have already waited out the timeout.
        let end_us = match (s.reported_dead, s.verified) {
            (true, true) => 0,
            (true, false) => s.since_us + s.grace_us,
            (false, true) => s.since_us + s.max_us - span_us,
            (false, false) => s.since_us + s.max_us - span_us + s.grace_us,
        };
        if !s.verified && end_us <= ctx.now_us && s.deadline_us > ctx.now_us {
            // A verifying probe is already running.
            return;
        }
        let deadline_us = end_us.max(ctx.now_us + 1);
        let old_us = std::mem::replace(&mut s.deadline_us, deadline_us);
        if old_us == deadline_us {
            // The timer is already set; most suspicion updates are duplicates.
            return;
        }
        self.timers.cancel(old_us, Timer::Suspicion(nid));
        self.timers.set(deadline_us, Timer::Suspicion(nid));
    }

    /// Handles a suspicion timeout. Only a node whose own probe failed declares the member dead.
    pub(super) fn suspicion_due(&mut self, nid: Nid, at_us: u64, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.get(nid) else { return };
        let Some(suspicion) = entry.suspicion.as_ref() else { return };
        if suspicion.deadline_us != at_us {
            return;
        }
        // Acks or a refutation may be among unread datagrams.
        let read_us = self.unread_since_us.map_or(0, |_| ctx.now_us + self.timing.nack_us());
        let mut extension_us = self.extension_us(ctx.now_us);
        if !suspicion.verified && !suspicion.reported_dead && self.table.is_large() {
            // Otherwise hundreds would probe it while the verifiers' verdict is on its way.
            let round_us = self.timing.gossip_us + self.excess_us(ctx.now_us);
            extension_us += suspicion.grace_us + VERDICT_ROUNDS * round_us;
        }
        let extended_us =
            if extension_us > 0 { suspicion.since_us + suspicion.min_us + extension_us } else { 0 };
        if read_us.max(extended_us) > ctx.now_us {
            // The extension may shrink meanwhile.
            let again_us = read_us.max(extended_us).min(ctx.now_us + self.timing.suspicion_min_us);
            return self.postpone_suspicion(nid, again_us);
        }
        if suspicion.verified {
            return self.declare_dead(nid, ctx);
        }
        if !self.is_probing(nid) {
            self.probe(nid, ctx);
        }
        // The probe's failure sets `verified`; look again when it is over.
        let probe_us = self.health.scale(self.timing.probe_us);
        self.postpone_suspicion(nid, ctx.now_us + probe_us + 1);
    }

    pub(super) fn declare_dead(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let Some(update) = self.verdict(nid, Status::Dead) else { return };
        self.store_and_broadcast(&update, State::Dead, ctx);
    }

    fn postpone_suspicion(&mut self, nid: Nid, again_us: u64) {
        if let Some(s) = self.table.touch(nid).and_then(|e| e.suspicion.as_mut()) {
            s.deadline_us = again_us;
        }
        self.timers.set(again_us, Timer::Suspicion(nid));
    }
}
