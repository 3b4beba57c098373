//! Membership: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips, Currey 2017).
//!
//! ```text
//!              probe failed, or               timeout and own probe failed, or
//!        ┌───────┐ ──────────────────▶ ┌─────────┐ ────────────────────────────▶ ┌──────┐
//!   ────▶│ Alive │  suspicion received │ Suspect │   death received              │ Dead │
//!        └───────┘ ◀────────────────── └─────────┘                               └──────┘
//!            ▲       refuted with a higher incarnation                              │
//!            └──────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! | module | part of the protocol |
//! |---|---|
//! | `probe`, `indirect_probe` | failure detector: ping, ping-req, ack, nack, buddy system |
//! | `suspicion`, `refute` | suspicion timeouts with confirmations; refutation by incarnation |
//! | `awareness`, `delay` | Lifeguard's local health multiplier; the delay of a slow flock |
//! | `damping` | a member that flaps is listed as dead |
//! | `update`, `table` | precedence of alive, suspect and dead; the member list |
//! | `broadcast`, `queue` | dissemination: gossip rounds and piggybacking |
//! | `push_pull` | anti-entropy for the member list |
//! | `join`, `discover`, `roster` | join, reconnect, leave; discovery; persisted members |
//! | `routes` | the choice among a member's addresses; NAT |
//! | `name_conflict` | two nodes with one name |
//! | `signing`, `unicast` | members' signatures; signed messages between members |
//! | `dispatch` | routing of received messages |
//!
//! # Changes from SWIM and Lifeguard
//!
//! - Every second probe goes to the live successor in hash order. The first failed probe of a dead
//!   node is then at most two periods away, instead of exponentially distributed.
//! - A report that a live member is dead only starts a suspicion and a probe. When a partition
//!   heals, neither side adopts the other's verdicts on its own members.
//! - About eight receivers of a suspicion probe the suspect at once, so confirmations and
//!   refutations come early.
//! - A suspicion's timeout declares the member dead only on a node whose own probe failed.
//! - A probe has two rounds of ping-reqs, through different helpers. Its timeouts, and those of
//!   a suspicion, follow the member's measured RTT.
//! - A late timer is treated as a local stall, and extends the running timeouts.
//! - Timeouts and intervals grow with the delay of timers and acks, and with the share of suspects.
//!   A node with unread datagrams accuses nobody.
//! - Updates are ordered by generation (a boot counter) before incarnation, so a restarted node
//!   needs no old incarnation number.
//! - Push/pull runs over UDP, only when a ping shows that the member lists differ, and transfers
//!   only the buckets that differ.
//! - Members sign their own alive and leave updates and the acks of indirect probes.

mod awareness;
mod broadcast;
mod damping;
mod delay;
mod discover;
mod dispatch;
mod indirect_probe;
mod join;
mod name_conflict;
mod probe;
mod push_pull;
mod queue;
mod refute;
mod roster;
mod routes;
mod signing;
mod suspicion;
pub(crate) mod table;
mod unicast;
mod update;

pub(crate) use join::Join;
pub use routes::ADDRESSES_MAX;
pub(crate) use unicast::encode_unicast;

use std::collections::VecDeque;
use std::sync::Arc;

use compact::BTreeMap;
use rand::Rng;

use crate::api::{Event, Output};
use crate::config::Timing;
use crate::frame::ReplayWindow;
use crate::member::{Member, Nid};
use crate::outbox::Outbox;
use crate::swim::awareness::Awareness;
use crate::swim::delay::Delay;
use crate::swim::probe::{FailedProbe, Probe, Relay};
use crate::swim::queue::Queue;
use crate::swim::signing::Verifier;
use crate::swim::table::Table;
use crate::swim::unicast::Unicasts;
use crate::timers::Timers;
use crate::trust::{TokenBucket, Trust};

/// Tombstones of forgotten members. When the table is full, one is evicted.
const FORGOTTEN_MAX: usize = 1024;
/// Tracked senders that are not members yet. Further senders are ignored until some become members
/// or are idle for `UNKNOWN_SENDER_IDLE_US`.
const UNKNOWN_SENDERS_MAX: usize = 1024;
const UNKNOWN_SENDER_IDLE_US: u64 = 60_000_000;

/// The context of one step.
pub(crate) struct Ctx<'a> {
    pub(crate) now_us: u64,
    pub(crate) rng: &'a mut dyn Rng,
    pub(crate) net: &'a mut Outbox,
    pub(crate) out: &'a mut Vec<Output>,
}

impl Ctx<'_> {
    pub(crate) fn event(&mut self, event: Event) {
        self.out.push(Output::Event(event));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Probe,
    ProbeStage(u32),
    Relay(u32),
    Suspicion(Nid),
    Flush,
    Join,
    Unconfirmed,
    LeaveRound,
    NameConflict,
    SignedProbe(Nid),
    Damping(Nid),
    Route(Nid),
}

#[derive(Debug, Clone, Copy)]
struct UnknownSender {
    boot: u64,
    window: ReplayWindow,
    last_seen_us: u64,
    /// The sender is known to have had this generation, which was not merely claimed in its name.
    proven: bool,
}

#[derive(Debug)]
pub(crate) struct Swim {
    pub(crate) table: Table,
    timing: Timing,
    health: Awareness,
    pub(crate) delay: Delay,
    /// Since when datagrams have been waiting to be read.
    pub(crate) unread_since_us: Option<u64>,
    timers: Timers<Timer>,
    queue: Queue,
    flush_at: Option<u64>,
    flushed_us: u64,
    probes: BTreeMap<u32, Probe>,
    /// The latest failed probes, oldest first, whose acks may only be late.
    failed: VecDeque<FailedProbe>,
    relays: BTreeMap<u32, Relay>,
    seq: u32,
    round: Vec<Nid>,
    ring_turn: bool,
    /// When the next probe is due.
    probe_at_us: u64,
    forgotten: BTreeMap<Nid, (u64, u64)>,
    /// Replay windows of non-members, by id and generation, so a later boot does not reopen an
    /// earlier one to replays. If members have keys, the boot id is part of the key (otherwise 0):
    /// every claimed boot id is accepted until a signature shows the real one.
    unknown_senders: BTreeMap<(Nid, u64, u64), UnknownSender>,
    join: Join,
    synced_view: u32,
    sync_after_us: u64,
    sync_wait_us: u64,
    generation_bumps: u32,
    conflict_us: u64,
    leave_rounds: Option<u32>,
    /// Another address that may be using this node's name.
    name_conflict: Option<name_conflict::NameConflict>,
    /// The sender of the updates being applied.
    sender: Option<Nid>,
    /// Our generation and incarnation in the last report of our death.
    last_death: Option<(u64, u64)>,
    /// When a dead member last came back.
    revived_us: Option<u64>,
    flaps: BTreeMap<Nid, damping::Flaps>,
    started: bool,
    started_us: u64,
    /// When unconfirmed members are next expired.
    unconfirmed_due_us: Option<u64>,
    pub(crate) root: u64,
    trust: Arc<dyn Trust>,
    /// Whether members have keys, so that self-reported fields need a signature.
    keyed: bool,
    /// Boot id of our frames.
    boot: u64,
    verifier: Verifier,
    unicasts: Unicasts,
    routes: routes::Routes,
    /// Rate limit for signing answers, and for verifying the acks of indirect probes.
    answers: TokenBucket,
}

impl Swim {
    pub(crate) fn new(me: Member, timing: Timing, join: Join, trust: Arc<dyn Trust>) -> Swim {
        let keyed = trust.knows(&me.name).is_some();
        Swim {
            table: Table::new(me),
            timing,
            health: Awareness::default(),
            delay: Delay::new(timing.delay_max_us),
            unread_since_us: None,
            failed: VecDeque::new(),
            timers: Timers::new(),
            queue: Queue::default(),
            flush_at: None,
            flushed_us: 0,
            probes: BTreeMap::new(),
            relays: BTreeMap::new(),
            seq: 0,
            round: Vec::new(),
            ring_turn: false,
            probe_at_us: 0,
            forgotten: BTreeMap::new(),
            unknown_senders: BTreeMap::new(),
            join,
            synced_view: 0,
            sync_after_us: 0,
            sync_wait_us: timing.sync_us,
            generation_bumps: 0,
            conflict_us: 0,
            leave_rounds: None,
            name_conflict: None,
            sender: None,
            last_death: None,
            revived_us: None,
            flaps: BTreeMap::new(),
            started: false,
            started_us: 0,
            unconfirmed_due_us: None,
            root: 0,
            trust,
            keyed,
            boot: 0,
            verifier: Verifier::default(),
            unicasts: Unicasts::default(),
            routes: routes::Routes::default(),
            answers: TokenBucket::new(),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.next()
    }

    pub(crate) fn health(&self) -> u32 {
        self.health.score()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.leave_rounds == Some(0)
    }

    /// Starts the timers, at a random phase.
    pub(crate) fn start(&mut self, ctx: &mut Ctx<'_>) {
        if std::mem::replace(&mut self.started, true) {
            return;
        }
        self.started_us = ctx.now_us;
        self.boot = ctx.net.boot();
        self.sign_me();
        let phase = self.jitter(self.timing.probe_us, ctx);
        self.set_probe_timer(ctx.now_us + phase);
        self.timers.set(ctx.now_us, Timer::Join);
        if self.table.len() > 1 {
            self.arm_unconfirmed_timer(ctx.now_us);
        }
    }

    /// How much later than usual timers and acks are now.
    pub(crate) fn excess_us(&self, now_us: u64) -> u64 {
        self.delay.excess_us(now_us)
    }

    /// Credits a local stall: acks may have been missed, so probes are cancelled and suspicions
    /// extended.
    pub(crate) fn credit_stall(&mut self, stall_us: u64, ctx: &mut Ctx<'_>) {
        self.probes.clear();
        self.failed.clear();
        self.relays.clear();
        self.health.degrade(1);
        let suspects: Vec<Nid> = self.table.live().to_vec();
        for nid in suspects {
            let Some(entry) = self.table.touch(nid) else { continue };
            let Some(suspicion) = entry.suspicion.as_mut() else { continue };
            suspicion.verified = false;
            suspicion.since_us += stall_us;
            let old = suspicion.deadline_us;
            suspicion.deadline_us = (old + stall_us).max(ctx.now_us + suspicion.min_us);
            self.timers.cancel(old, Timer::Suspicion(nid));
            self.timers.set(suspicion.deadline_us, Timer::Suspicion(nid));
        }
        ctx.event(Event::Stalled { stall_us });
    }

    /// Fires all due timers.
    pub(crate) fn timer(&mut self, ctx: &mut Ctx<'_>) {
        while let Some((at_us, timer)) = self.timers.pop(ctx.now_us) {
            match timer {
                Timer::Probe => self.probe_tick(ctx),
                Timer::ProbeStage(seq) => self.probe_stage(seq, at_us, ctx),
                Timer::Relay(seq) => self.relay_due(seq, at_us, ctx),
                Timer::Suspicion(nid) => self.suspicion_due(nid, at_us, ctx),
                Timer::Flush if self.flush_at == Some(at_us) => self.flush(ctx),
                Timer::Flush => {}
                Timer::Join => self.join_tick(ctx),
                Timer::Unconfirmed => self.expire_unconfirmed(ctx),
                Timer::Damping(nid) => self.damping_due(nid, ctx),
                Timer::Route(nid) => self.route_round(nid, at_us, ctx),
                Timer::LeaveRound => self.leave_round(ctx),
                Timer::NameConflict => self.name_conflict_due(ctx),
                Timer::SignedProbe(nid) => self.signed_probe_due(nid, at_us, ctx),
            }
        }
    }

    /// Whether a member is known to have a later generation.
    pub(crate) fn is_stale_generation(&self, nid: Nid, generation: u64) -> bool {
        let later = |e: &table::Entry| e.member.generation > generation;
        nid != self.table.my_nid() && self.table.get(nid).is_some_and(later)
    }

    /// Whether a dead member is back with the same generation and another boot id. That machine
    /// lost its boot counter, and other nodes may already have accepted it.
    pub(crate) fn reuses_generation(&self, nid: Nid, generation: u64, boot: u64) -> bool {
        let reborn = |e: &table::Entry| {
            let same = e.member.generation == generation && !e.unconfirmed;
            same && !e.member.state.is_live() && e.boot != 0 && e.boot != boot
        };
        nid != self.table.my_nid() && self.table.get(nid).is_some_and(reborn)
    }

    /// The replay check. `None`: drop the frame. `Some(false)`: it is fresh, but its sender is not
    /// a member.
    pub(crate) fn admit(
        &mut self,
        nid: Nid,
        generation: u64,
        (boot, counter): (u64, u64),
        now_us: u64,
    ) -> Option<bool> {
        if nid == self.table.my_nid() {
            return None;
        }
        if let Some(entry) = self.table.touch(nid) {
            if generation < entry.member.generation {
                return None;
            }
            if generation == entry.member.generation && !entry.unconfirmed {
                if entry.boot == 0 {
                    entry.boot = boot;
                }
                let fresh = entry.boot == boot && entry.window.admit(counter);
                return fresh.then_some(true);
            }
        }
        let key = (nid, generation, if self.keyed { boot } else { 0 });
        // Drop the frame if a later generation was seen. If members have keys, an unproven claim of
        // one does not count.
        let mut later =
            self.unknown_senders.range((nid, generation + 1, 0)..=(nid, u64::MAX, u64::MAX));
        if later.any(|(_, s)| s.proven || !self.keyed) {
            return None;
        }
        if let Some(s) = self.unknown_senders.get_mut(&key) {
            s.last_seen_us = now_us;
            if s.boot == 0 {
                s.boot = boot;
            }
            return (s.boot == boot && s.window.admit(counter)).then_some(false);
        }
        if self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX {
            // An evicted sender's frames can be replayed, and get one more reply.
            self.unknown_senders.retain(|_, s| now_us < s.last_seen_us + UNKNOWN_SENDER_IDLE_US);
        }
        if self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX {
            return None;
        }
        let mut window = ReplayWindow::default();
        window.admit(counter);
        self.unknown_senders
            .insert(key, UnknownSender { boot, window, last_seen_us: now_us, proven: false });
        Some(false)
    }

    fn is_forgotten(&self, nid: Nid) -> bool {
        self.forgotten.contains_key(&nid)
    }

    fn jitter(&self, bound_us: u64, ctx: &mut Ctx<'_>) -> u64 {
        table::below(ctx.rng, bound_us.max(1) as usize) as u64
    }
}

#[cfg(test)]
mod adapt_tests;
#[cfg(test)]
mod lifeguard_tests;
#[cfg(test)]
mod tests;
