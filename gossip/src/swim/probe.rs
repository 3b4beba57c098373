//! The failure detector: direct and indirect probes.

use std::net::IpAddr;

use crate::member::{Nid, State};
use crate::message::tag;
use crate::outbox::Dest;
use crate::swim::indirect_probe::Requester;
use crate::swim::{Ctx, Swim, Timer, table};

/// Helpers per stage of indirect probes (SWIM's k).
const HELPERS: usize = 3;
/// Stages of indirect probes, each through other helpers. At 20 % loss, one probe in 500 then fails
/// by chance.
const STAGES: u8 = 2;
/// Probes of our own in flight; further verifications wait.
const PROBES_MAX: usize = 64;
/// With more live peers, probes keep their own time: see [`Swim::coalesce_probe`].
const COALESCE_PEERS_MAX: usize = 3;
/// See [`Swim::substitute_partner`].
const ROUNDS_PER_TURN: usize = 4;
/// Indirect probes in flight for other members. Further requests get a nack at once.
const RELAYS_MAX: usize = 256;
/// Failed probes whose acks are still recognised.
const FAILED_MAX: usize = 32;
/// A probe lasts longer by this many times the excess delay.
const PROBE_DELAYS: u64 = 4;

/// A probe started by this node.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) target: Nid,
    generation: u64,
    sent_us: u64,
    /// When the last ping was sent.
    pinged_us: u64,
    /// When the next stage is due.
    due_us: u64,
    end_us: u64,
    pub(super) helpers: Vec<Nid>,
    /// The number of leading `helpers` that had time to nack.
    nacks_expected: usize,
    nacks: u32,
    stage: u8,
}

/// A probe that got no ack in time.
#[derive(Debug)]
pub(super) struct FailedProbe {
    seq: u32,
    target: Nid,
    sent_us: u64,
    pinged_us: u64,
}

/// An indirect probe on behalf of another member.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) origin: Dest,
    pub(super) seq: u32,
    pub(super) target: Nid,
    pub(super) due_us: u64,
    nacked: bool,
}

impl Swim {
    pub(super) fn probe_tick(&mut self, ctx: &mut Ctx<'_>) {
        // Poor local health at most doubles the interval, or a lost rack would be detected late.
        let longest_us = self.timing.probe_us * 2;
        let wait_us = self.health.scale(self.timing.probe_us) + self.excess_us(ctx.now_us);
        let wait_us = wait_us.min(longest_us);
        // A little jitter keeps nodes started together from ticking together.
        let spread = self.jitter(wait_us / 10, ctx);
        self.set_probe_timer(ctx.now_us + wait_us - wait_us / 20 + spread);
        if self.leave_rounds.is_none()
            && let Some(target) = self.next_target(ctx)
        {
            self.probe(target, ctx);
        }
    }

    pub(super) fn set_probe_timer(&mut self, at_us: u64) {
        self.timers.cancel(std::mem::replace(&mut self.probe_at_us, at_us), Timer::Probe);
        self.timers.set(at_us, Timer::Probe);
    }

    /// Timer coalescing: a probe that is due soon shares the wakeup for a peer's ping. A small
    /// flock falls into step that way. A large one would not, and would only probe more often.
    pub(super) fn coalesce_probe(&mut self, ctx: &mut Ctx<'_>) {
        let is_soon = self.probe_at_us <= ctx.now_us + self.timing.probe_us / 3;
        if is_soon && self.table.live().len() <= COALESCE_PEERS_MAX {
            self.probe_tick(ctx);
        }
    }

    fn next_target(&mut self, ctx: &mut Ctx<'_>) -> Option<Nid> {
        self.ring_turn = !self.ring_turn;
        if self.ring_turn
            && let Some(nid) = self.table.successor()
        {
            return Some(nid);
        }
        loop {
            if self.round.is_empty() {
                self.round = self.table.live().to_vec();
                table::shuffle(&mut self.round, ctx.rng);
                if self.round.is_empty() {
                    return None;
                }
            }
            let nid = self.round.pop()?;
            if self.table.get(nid).is_some_and(|e| e.member.state.is_live()) {
                return Some(self.substitute_partner(nid, ctx).unwrap_or(nid));
            }
        }
    }

    /// In a large flock, a partner mostly takes the turn of a member on this node's network, whose
    /// probe would need an ARP broadcast. Those with a distance or a route to find keep their turn.
    fn substitute_partner(&self, nid: Nid, ctx: &mut Ctx<'_>) -> Option<Nid> {
        let is_beside = match (self.table.me().addr.ip(), self.table.get(nid)?.member.addr.ip()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => own.octets()[..2] == other.octets()[..2],
            (IpAddr::V6(own), IpAddr::V6(other)) => own.segments()[..4] == other.segments()[..4],
            _ => false,
        };
        let is_spared = self.table.is_large() && is_beside && !self.has_further_addresses(nid);
        if !is_spared || table::below(ctx.rng, ROUNDS_PER_TURN) == 0 {
            return None;
        }
        self.table.pick_partners(1, &[], ctx.rng).pop()
    }

    pub(super) fn is_probing(&self, nid: Nid) -> bool {
        self.probes.values().any(|p| p.target == nid)
    }

    /// Starts a probe; `false` when too many run.
    pub(super) fn probe(&mut self, target: Nid, ctx: &mut Ctx<'_>) -> bool {
        if self.probes.len() >= PROBES_MAX {
            return false;
        }
        let Some(entry) = self.table.get(target) else { return false };
        let generation = entry.member.generation;
        let length_us = self.timing.probe_us + entry.distance_us(&self.timing);
        let end_us = ctx.now_us + self.health.scale(length_us);
        let due_us = ctx.now_us + self.health.scale(entry.ack_timeout_us(&self.timing));
        let seq = self.next_seq(ctx);
        let probe = Probe {
            target,
            generation,
            sent_us: ctx.now_us,
            pinged_us: ctx.now_us,
            due_us,
            end_us,
            helpers: Vec::new(),
            nacks_expected: 0,
            nacks: 0,
            stage: 0,
        };
        self.probes.insert(seq, probe);
        self.timers.set(due_us, Timer::ProbeStage(seq));
        self.ping(target, seq, None, ctx);
        true
    }

    fn ping(&mut self, target: Nid, seq: u32, requester: Option<Requester>, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.get(target) else { return };
        let dest = entry.dest(target);
        // A helper may know the target only from its roster, which is no reason to report it dead.
        let accused = entry.member.state != State::Alive && !entry.unconfirmed;
        let (view, root) = (self.table.view(), self.root);
        let kind = if requester.is_some() { tag::PING_FOR } else { tag::PING };
        ctx.net.push(dest, kind, |out| {
            out.extend_from_slice(&seq.to_le_bytes());
            if let Some((requester, requester_seq)) = requester {
                out.extend_from_slice(&requester.0.to_le_bytes());
                out.extend_from_slice(&requester_seq.to_le_bytes());
                return;
            }
            out.extend_from_slice(&view.to_le_bytes());
            out.extend_from_slice(&root.to_le_bytes());
        });
        if accused {
            // Lifeguard's buddy system: the ping tells the suspect to refute.
            self.push_update(dest, target, false, ctx);
        }
    }

    /// Handles an ack timeout: starts the next stage of indirect probes, or fails the probe.
    pub(super) fn probe_stage(&mut self, seq: u32, at_us: u64, ctx: &mut Ctx<'_>) {
        let excess_us = self.excess_us(ctx.now_us);
        let Some(probe) = self.probes.get_mut(&seq).filter(|p| p.due_us == at_us) else { return };
        let target = probe.target;
        // The delay is taken now, because it may have begun after the ping was sent.
        let mut patient_us = match probe.stage {
            STAGES.. => probe.end_us + PROBE_DELAYS * excess_us,
            stage => probe.sent_us + u64::from(2 + stage) * excess_us,
        };
        if self.unread_since_us.is_some() {
            patient_us = patient_us.max(ctx.now_us + self.timing.nack_us());
        }
        if patient_us > ctx.now_us {
            probe.due_us = patient_us;
            return self.timers.set(patient_us, Timer::ProbeStage(seq));
        }
        if probe.stage >= STAGES {
            if let Some(probe) = self.probes.remove(&seq) {
                if self.failed.len() >= FAILED_MAX {
                    self.failed.pop_front();
                }
                let Probe { sent_us, pinged_us, .. } = probe;
                self.failed.push_back(FailedProbe { seq, target, sent_us, pinged_us });
                self.probe_failed(&probe, ctx);
            }
            return;
        }
        probe.stage += 1;
        probe.pinged_us = ctx.now_us;
        let rest_us = probe.end_us.saturating_sub(ctx.now_us);
        let share_us = if probe.stage == STAGES { rest_us } else { rest_us / 2 };
        probe.due_us = ctx.now_us + share_us.max(1);
        self.timers.set(probe.due_us, Timer::ProbeStage(seq));
        let mut not = vec![target];
        // No direct ping makes up for a lost packet on the way to such a member.
        if self.table.get(target).is_none_or(|entry| !entry.needs_relay) {
            not.extend_from_slice(&probe.helpers);
        }
        // Each helper costs two signatures, and does not help against delay.
        let count = if excess_us > self.timing.ack_min_us { 1 } else { HELPERS };
        let helpers = self.pick_helpers(target, count, not, ctx);
        for helper in &helpers {
            let Some(dest) = self.table.get(*helper).map(|e| e.dest(*helper)) else { continue };
            ctx.net.push(dest, tag::PING_REQ, |out| {
                out.extend_from_slice(&seq.to_le_bytes());
                out.extend_from_slice(&target.0.to_le_bytes());
            });
        }
        let in_time = rest_us >= 2 * self.timing.nack_us();
        if let Some(probe) = self.probes.get_mut(&seq) {
            probe.helpers.extend(helpers);
            if in_time {
                probe.nacks_expected = probe.helpers.len();
            }
        }
        self.ping(target, seq, None, ctx);
        self.route_stalled(target, ctx);
    }

    fn probe_failed(&mut self, probe: &Probe, ctx: &mut Ctx<'_>) {
        // Suspect helpers are not counted, so that losing a rack does not lower our own health.
        let alive = |n: &&Nid| self.table.get(**n).is_some_and(|e| e.member.state == State::Alive);
        let helpers = probe.helpers.iter().take(probe.nacks_expected).filter(alive).count() as u32;
        if probe.nacks * 2 <= helpers {
            // Missing nacks suggest that the problem is local.
            self.health.degrade(1);
            // Or peers know a later generation of us and bind their frames to it. A hello still
            // gets a reply.
            if let Some(addr) = self.table.get(probe.target).map(|e| e.dest(probe.target).addr) {
                self.send_hello(addr, ctx);
            }
            self.reopen_routes(ctx);
        }
        self.send_signed_ping(probe.target, ctx);
        let current = |e: &&table::Entry| e.member.generation == probe.generation;
        if self.table.get(probe.target).filter(current).is_some_and(|e| e.member.state.is_live()) {
            self.accuse_after_probe(probe.target, ctx);
        }
    }

    /// An ack, from the target or through a helper.
    pub(super) fn on_ack(&mut self, from: Nid, seq: u32, ctx: &mut Ctx<'_>) {
        if let Some(probe) = self.probes.get(&seq) {
            // If members have keys, a helper must forward the target's signed ack instead.
            if from != probe.target && (self.keyed || !probe.helpers.contains(&from)) {
                return;
            }
            let (target, stage) = (probe.target, probe.stage);
            let rtt_us = ctx.now_us.saturating_sub(probe.sent_us);
            if from == target {
                // It took at least as long as since the last ping. A lost one is no delay.
                self.delay.observe_peer(
                    ctx.now_us,
                    from,
                    ctx.now_us.saturating_sub(probe.pinged_us),
                );
            }
            self.timers.cancel(probe.due_us, Timer::ProbeStage(seq));
            self.probes.remove(&seq);
            self.health.improve();
            self.set_needs_relay(target, from != target);
            match self.table.touch(target) {
                Some(entry) if stage == 0 => measure(entry, rtt_us),
                Some(entry) if from == target => back_off(entry, rtt_us),
                _ => {}
            }
            return self.dismiss_death_report(target, ctx);
        }
        let late = self.failed.iter().position(|probe| (probe.seq, probe.target) == (seq, from));
        if let Some(probe) = late.and_then(|at| self.failed.remove(at)) {
            self.delay.observe_peer(ctx.now_us, from, ctx.now_us.saturating_sub(probe.pinged_us));
            if let Some(entry) = self.table.touch(from) {
                back_off(entry, ctx.now_us.saturating_sub(probe.sent_us));
            }
            return self.withdraw_accusation(from);
        }
        if self.relays.get(&seq).is_some_and(|r| r.target == from)
            && let Some(relay) = self.relays.remove(&seq)
        {
            self.timers.cancel(relay.due_us, Timer::Relay(seq));
            ctx.net.push(relay.origin, tag::ACK, |out| {
                out.extend_from_slice(&relay.seq.to_le_bytes());
            });
        }
    }

    pub(super) fn on_nack(&mut self, from: Nid, seq: u32) {
        if let Some(probe) = self.probes.get_mut(&seq)
            && probe.helpers.contains(&from)
        {
            probe.nacks += 1;
        }
    }

    /// Probes `target` on behalf of another member.
    pub(super) fn on_ping_req(&mut self, origin: Dest, seq: u32, target: Nid, ctx: &mut Ctx<'_>) {
        let known = self.table.get(target).is_some() && target != self.table.my_nid();
        if !known || self.relays.len() >= RELAYS_MAX {
            return nack(origin, seq, ctx);
        }
        let own = self.next_seq(ctx);
        let due_us = ctx.now_us + self.timing.nack_us();
        let relay = Relay { origin, seq, target, due_us, nacked: false };
        self.relays.insert(own, relay);
        self.timers.set(due_us, Timer::Relay(own));
        self.ping(target, own, self.requester(origin, seq), ctx);
    }

    /// Sends a nack to the prober, then waits one more period for a late ack.
    pub(super) fn relay_due(&mut self, seq: u32, at_us: u64, ctx: &mut Ctx<'_>) {
        let excess_us = self.excess_us(ctx.now_us);
        let Some(relay) = self.relays.get_mut(&seq).filter(|r| r.due_us == at_us) else { return };
        if relay.nacked {
            self.relays.remove(&seq);
            return;
        }
        relay.nacked = true;
        relay.due_us = ctx.now_us + self.timing.probe_us + 2 * excess_us;
        self.timers.set(relay.due_us, Timer::Relay(seq));
        let (origin, seq) = (relay.origin, relay.seq);
        nack(origin, seq, ctx);
    }
}

fn nack(origin: Dest, seq: u32, ctx: &mut Ctx<'_>) {
    ctx.net.push(origin, tag::NACK, |out| out.extend_from_slice(&seq.to_le_bytes()));
}

/// Karn's algorithm: after a retransmission the ack may belong to any ping, so it is no sample. The
/// next probe waits long enough to get one.
fn back_off(entry: &mut table::Entry, longest_us: u64) {
    entry.rttvar_us = entry.rttvar_us.max(u32::try_from(longest_us / 3).unwrap_or(u32::MAX));
}

/// Updates the smoothed RTT and its variance (RFC 6298 section 2).
pub(super) fn measure(entry: &mut table::Entry, rtt_us: u64) {
    let rtt = u32::try_from(rtt_us).unwrap_or(u32::MAX).max(1);
    if entry.member.rtt_us == 0 {
        (entry.member.rtt_us, entry.rttvar_us, entry.min_rtt_us) = (rtt, rtt / 2, rtt);
        return;
    }
    // It rises slowly, in case the path has changed.
    entry.min_rtt_us = rtt.min(entry.min_rtt_us.saturating_add(entry.min_rtt_us / 8 + 1));
    let off = entry.member.rtt_us.abs_diff(rtt);
    entry.rttvar_us = entry.rttvar_us - entry.rttvar_us / 4 + off / 4;
    entry.member.rtt_us = (entry.member.rtt_us - entry.member.rtt_us / 8 + rtt / 8).max(1);
}
