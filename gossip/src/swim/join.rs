//! Joining the flock, reconnecting to dead members, and leaving.

use std::net::SocketAddr;

use compact::{BTreeMap, Sort as _};

use crate::api::Event;
use crate::config::SEEDS_MAX;
use crate::frame::{Binding, ReplayWindow};
use crate::member::{Nid, SelfReport, State};
use crate::message::{Message, OutdatedProof, Update, tag};
use crate::outbox::Dest;
use crate::swim::discover::Discover;
use crate::swim::{Ctx, Swim, Timer, table};

/// Addresses contacted per round while no peer is alive.
const HELLO_FANOUT: usize = 3;
/// Replay windows for hellos, one per boot id. The table is cleared when full.
pub(super) const HELLO_WINDOWS_MAX: usize = 512;
/// Hellos answered per second; the rest are ignored.
pub(super) const ANSWERS_PER_S: u64 = 500;
/// Members notified directly in each round of a leave.
const LEAVE_FANOUT: usize = 16;
const LEAVE_ROUNDS: u32 = 3;
const LEAVE_INTERVAL_US: u64 = 100_000;
/// Minimum interval between reconnect attempts while peers are alive.
const RECONNECT_MIN_US: u64 = 1_000_000;

/// Seeds, join progress and the rate limit for hellos.
#[derive(Debug, Default)]
pub(crate) struct Join {
    pub(super) seeds: Vec<SocketAddr>,
    pub(super) joined: bool,
    tries: u32,
    /// The sender of the current frame should get this node's key record.
    needs_key_sent: bool,
    hello_windows: BTreeMap<u64, ReplayWindow>,
    answer_second: u64,
    answers: u64,
    pub(super) discover: Discover,
}

impl Join {
    pub(crate) fn new(seeds: &[SocketAddr], group: Option<SocketAddr>) -> Join {
        let mut join = Join { discover: Discover::new(group), ..Join::default() };
        join.add(seeds);
        join
    }

    fn add(&mut self, seeds: &[SocketAddr]) {
        for seed in seeds {
            if self.seeds.len() < SEEDS_MAX && !self.seeds.contains(seed) {
                self.seeds.push(*seed);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn hello_windows(&self) -> usize {
        self.hello_windows.len()
    }

    /// Whether to answer a hello: not a replay, and within the rate limit.
    pub(super) fn admit(&mut self, boot: u64, counter: u64, now_us: u64) -> bool {
        let second = now_us / 1_000_000;
        if second != self.answer_second {
            (self.answer_second, self.answers) = (second, 0);
        }
        if self.answers >= ANSWERS_PER_S {
            return false;
        }
        if self.hello_windows.len() >= HELLO_WINDOWS_MAX && !self.hello_windows.contains_key(&boot)
        {
            // A replay then gets one reply of about its own size, and still changes no state.
            self.hello_windows.clear();
        }
        let fresh = self.hello_windows.entry(boot).or_default().admit(counter);
        self.answers += u64::from(fresh);
        fresh
    }
}

impl Swim {
    /// Adds seeds and contacts them.
    pub(crate) fn join(&mut self, seeds: &[SocketAddr], ctx: &mut Ctx<'_>) {
        self.join.add(seeds);
        self.join.tries = 0;
        for seed in seeds.iter().take(SEEDS_MAX) {
            if !self.is_live_address(*seed) {
                self.send_hello(*seed, ctx);
            }
        }
    }

    /// The key of this node's key record, once after a peer has shown that it may lack it.
    pub(crate) fn key_to_send(&mut self) -> Option<String> {
        std::mem::take(&mut self.join.needs_key_sent).then(|| self.key_of(self.table.my_nid()))?
    }

    /// The key of a member's key record.
    pub(crate) fn key_of(&self, nid: Nid) -> Option<String> {
        self.trust.member_key(&self.table.get(nid)?.member.name)
    }

    /// Handles a frame from a non-member. If the frame already described its sender (`introduced`),
    /// the sender was forgotten or the table is full, and asking again would loop forever.
    pub(crate) fn on_unknown(&mut self, nid: Nid, dest: Dest, introduced: bool, ctx: &mut Ctx<'_>) {
        if self.is_forgotten(nid) {
            // If it is alive, it refutes with a higher incarnation.
            self.push_update(dest, nid, false, ctx);
        } else if !introduced {
            ctx.net.push(dest, tag::WHO_ARE_YOU, |_| {});
        }
    }

    /// Sends hellos: often while no peer is alive, otherwise occasionally to dead members.
    pub(super) fn join_tick(&mut self, ctx: &mut Ctx<'_>) {
        let alone = self.table.live().is_empty();
        let mut hello_targets = self.hello_targets();
        let wait_us = if alone {
            // With no seeds, no known members and no reply to its beacons, this node forms a new
            // flock.
            let nowhere = hello_targets.is_empty() && self.join.seeds.is_empty();
            if nowhere && !self.join.joined && !self.join.discover.waits(self.join.tries) {
                self.joined(ctx);
            }
            self.join_retry_us()
        } else {
            let live = self.table.live().len() as u64 + 1;
            (self.timing.reconnect_us * live).max(RECONNECT_MIN_US)
        };
        if self.verifier.join_deadline_us.is_some_and(|until_us| until_us <= ctx.now_us) {
            self.joined(ctx);
        }
        let spread = self.jitter(wait_us / 4, ctx);
        self.timers.set(ctx.now_us + wait_us + spread, Timer::Join);
        if self.leave_rounds.is_some() || self.is_join_blocked() {
            return;
        }
        self.join.tries = self.join.tries.saturating_add(1);
        table::shuffle(&mut hello_targets, ctx.rng);
        for addr in hello_targets.into_iter().take(if alone { HELLO_FANOUT } else { 1 }) {
            self.send_hello(addr, ctx);
        }
        self.beacon(ctx);
    }

    /// The join retry interval. It starts short, because the first hellos may be lost or reach a
    /// seed that is still starting. A fixed half second would dominate the time to join.
    fn join_retry_us(&self) -> u64 {
        match self.join.tries {
            0 => self.timing.join_us / 5,
            1 => self.timing.join_us / 2,
            // The other half of a pair may be running its replicas twice until it is found again.
            more if self.join.joined => self.timing.join_us * u64::from(more - 1).min(4),
            more => self.timing.join_us * u64::from(more - 1).min(9),
        }
    }

    /// Addresses of dead members, and seeds without a live member.
    fn hello_targets(&self) -> Vec<SocketAddr> {
        let dead = self.table.others().filter(|(_, e)| e.member.state == State::Dead);
        let mut hello_targets =
            Vec::from_iter(dead.flat_map(|(nid, e)| self.addresses_of(nid, e.member.addr)));
        hello_targets.extend(self.join.seeds.iter().filter(|seed| !self.is_live_address(**seed)));
        hello_targets.stable_sort();
        hello_targets.dedup();
        hello_targets
    }

    pub(super) fn send_hello(&mut self, addr: SocketAddr, ctx: &mut Ctx<'_>) {
        let dest = Dest { addr, to: Binding::Unbound };
        let me = self.table.me().info(None);
        ctx.net.push(dest, tag::HELLO, |out| Update::of(&me).write(out));
    }

    /// Answers a hello without trusting it, since it may be a replay. Returns whether it was
    /// answered.
    pub(crate) fn on_hello(
        &mut self,
        from: SocketAddr,
        u: &Update<'_>,
        (boot, counter): (u64, u64),
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let fresh = self.leave_rounds.is_none() && self.join.admit(boot, counter, ctx.now_us);
        if fresh {
            self.reply_to_hello(from, u, boot, ctx);
        }
        fresh
    }

    /// Replies to a hello, in a frame bound to its sender.
    pub(super) fn reply_to_hello(
        &mut self,
        from: SocketAddr,
        u: &Update<'_>,
        boot: u64,
        ctx: &mut Ctx<'_>,
    ) {
        let to = Binding::To { nid: u.nid, generation: u.generation };
        let dest = Dest { addr: from, to };
        // Unconfirmed members count too, because frames of their older generations are also
        // dropped.
        let taken = self.table.get(u.nid).filter(|e| {
            let m = &e.member;
            let same_boot = e.boot == 0 || e.boot == boot;
            m.generation > u.generation || (m.generation == u.generation && !same_boot)
        });
        if let Some(entry) = taken {
            // Without this reply, the sender would not learn why its frames are dropped.
            send_outdated(dest, entry, ctx);
            if u.nid == self.table.my_nid()
                && let Some((_, addr)) = u.full
                && addr != self.table.me().addr
            {
                self.report_name_conflict(addr, ctx);
            }
            return;
        }
        let elsewhere = u.full.map(|(_, addr)| addr).filter(|addr| {
            self.table
                .get(u.nid)
                .is_some_and(|e| e.member.state.is_live() && e.member.addr != *addr)
        });
        if let Some(addr) = elsewhere {
            if u.nid == self.table.my_nid() {
                self.report_name_conflict(addr, ctx);
            } else {
                // Report the name's current address before the ack that would let the sender join.
                self.push_update(dest, u.nid, true, ctx);
            }
        }
        // The signature is omitted so that the reply is no longer than the hello. It can be pulled.
        let me = self.table.me().info(None);
        let up_s = ctx.now_us.saturating_sub(self.started_us) / 1_000_000;
        ctx.net.push(dest, tag::HELLO_ACK, |out| {
            Update::of(&me).write(out);
            crate::wire::put_varint(out, up_s);
        });
    }

    /// Handles a message from a stale generation. It is trusted only to make *this* node raise its
    /// own generation. A hello ack shows that the sender is alive and lost its boot counter. It is
    /// told so here, because a node with live peers sends no hellos. Returns whether anything was
    /// done.
    pub(crate) fn on_stale_generation(
        &mut self,
        nid: Nid,
        dest: Dest,
        message: &Message<'_>,
        (boot, counter): (u64, u64),
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let is_relevant = match message {
            Message::HelloAck(u, _) => u.nid == nid,
            Message::Outdated { .. } => true,
            _ => false,
        };
        let silent = !is_relevant || self.leave_rounds.is_some();
        if silent || !self.join.admit(boot, counter, ctx.now_us) {
            return false;
        }
        match *message {
            // Both nodes lost their boot counters and see each other as stale, so one must go
            // first.
            Message::Outdated { generation, addr, proof } => {
                self.on_outdated(dest, (generation, addr), proof.as_ref(), ctx);
            }
            _ => {
                let Some(entry) = self.table.get(nid) else { return false };
                send_outdated(dest, entry, ctx);
            }
        }
        true
    }

    /// Handles a report that the flock has already seen our generation.
    pub(super) fn on_outdated(
        &mut self,
        dest: Dest,
        (generation, addr): (u64, SocketAddr),
        proof: Option<&OutdatedProof<'_>>,
        ctx: &mut Ctx<'_>,
    ) {
        if self.on_conflicting_reply(dest.addr, ctx) || generation < self.table.me().generation {
            return;
        }
        if self.keyed {
            let name = self.table.me().name.clone();
            let signed = proof.is_some_and(|p| {
                let (incarnation, left) = (p.incarnation, p.left);
                let self_report = SelfReport { name: &name, addr, generation, incarnation, left };
                self.is_signed(&self_report, p.proof, ctx)
            });
            // Otherwise any node could lock us out with a generation that cannot be exceeded.
            if !signed {
                // The peer may know an earlier key of this name.
                self.join.needs_key_sent = true;
                self.join.add(&[dest.addr]);
                return;
            }
        }
        let elsewhere = addr != self.table.me().addr;
        if self.generation_bumps > 0 && elsewhere && self.join.joined {
            self.report_name_conflict(addr, ctx);
        }
        let higher = self.bump_generation(generation, ctx);
        if elsewhere {
            self.check_name_conflict(addr, ctx);
        }
        if higher && !self.is_join_blocked() {
            self.send_hello(dest.addr, ctx);
        }
    }

    /// Handles the reply to our hello: sends our own entry and starts a push/pull.
    pub(super) fn on_hello_ack(&mut self, dest: Dest, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        if u.nid == self.table.my_nid() {
            if self.on_conflicting_reply(dest.addr, ctx) {
                return;
            }
            if let Some((_, addr)) = u.full
                && addr != self.table.me().addr
            {
                self.report_name_conflict(addr, ctx);
            }
            return;
        }
        if self.is_join_blocked() {
            return;
        }
        self.apply(u, ctx);
        self.request_proofs(dest, ctx);
        self.push_update(dest, self.table.my_nid(), true, ctx);
        if self.table.get(u.nid).is_some_and(|e| e.member.state != State::Alive && !e.unconfirmed) {
            // The peer is alive but does not know that it must refute.
            self.push_update(dest, u.nid, false, ctx);
        }
        self.push_digest(dest, ctx);
    }

    /// Emits [`Event::Joined`] once, after the first push/pull.
    pub(super) fn joined(&mut self, ctx: &mut Ctx<'_>) {
        if self.join.joined || self.verifier.awaits(ctx.now_us) {
            return;
        }
        if !std::mem::replace(&mut self.join.joined, true) {
            let members = self.table.live().len() + 1;
            ctx.event(Event::Joined { members });
        }
    }

    pub(crate) fn leave(&mut self, ctx: &mut Ctx<'_>) {
        if self.leave_rounds.is_none() {
            self.leave_rounds = Some(LEAVE_ROUNDS);
            self.update_me(|e| e.member.state = State::Left);
            self.leave_round(ctx);
        }
    }

    pub(super) fn leave_round(&mut self, ctx: &mut Ctx<'_>) {
        let Some(rounds) = self.leave_rounds.filter(|r| *r > 0) else { return };
        let peers = self.table.pick(LEAVE_FANOUT, &[], ctx.rng);
        for nid in &peers {
            let Some(dest) = self.table.get(*nid).map(|e| e.dest(*nid)) else { continue };
            self.push_update(dest, self.table.my_nid(), self.keyed, ctx);
        }
        let left = if peers.is_empty() { 0 } else { rounds - 1 };
        self.leave_rounds = Some(left);
        if left == 0 {
            ctx.event(Event::Left);
        } else {
            self.timers.set(ctx.now_us + LEAVE_INTERVAL_US, Timer::LeaveRound);
        }
    }
}

/// Tells a sender that its name is known with a later generation.
fn send_outdated(dest: Dest, entry: &table::Entry, ctx: &mut Ctx<'_>) {
    ctx.net.push(dest, tag::OUTDATED, |out| {
        crate::wire::put_varint(out, entry.member.generation);
        crate::wire::put_addr(out, entry.member.addr);
        if let Some(proof) = &entry.proof {
            let (incarnation, left) = (entry.member.incarnation, entry.member.state == State::Left);
            OutdatedProof { incarnation, left, proof }.write(out);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hellos_are_answered_once_and_rate_limited_in_bounded_memory() {
        let mut join = Join::default();
        let mut answered = |boots: std::ops::Range<u64>, now_us: u64| {
            let count = boots.filter(|boot| join.admit(*boot, 1, now_us)).count();
            assert!(join.hello_windows.len() <= HELLO_WINDOWS_MAX);
            count as u64
        };
        assert_eq!(answered(0..400, 0), 400);
        assert_eq!(answered(0..400, 1), 0, "each once");
        assert_eq!(answered(1_000..2_000, 2), ANSWERS_PER_S - 400);
        assert_eq!(answered(2_000..3_000, 1_000_000), ANSWERS_PER_S, "another second");
    }
}
