//! The connection table of a node, which no pod and no client can monopolise. It does no IO.
//!
//! - Every entry expires by its [`State`].
//! - Every entry has an owner, a pod or a port. Established connections are never evicted, so
//!   an owner may have only its share of them (`shares.rs`).
//! - All other entries are evicted when room is needed: the oldest of the longest queue first.
//!
//! A replica sees its client's real address and port, whichever node the client entered through. So
//! two connections from one client port, through two nodes or to two services, can look the same to
//! one replica. kube-proxy avoids that by masquerading on the entry node, which hides the client's
//! address. Here the later connection gets another source port, as in Calico's eBPF data plane.
//! Only the node that holds both connections needs to know about the clash.
//!
//! Both directions of a flow carry the client's port, and a translated port keeps its lowest bits.
//! So several tables divide a node's flows by those bits ([`shard_of`]), and share nothing.

use limits::Limit;

use crate::forwarding::End;
use crate::status::CountersRef;

mod direct;
mod entries;
mod flow;
mod persist;
mod shares;

pub(crate) use direct::DirectPacket;
use entries::{Entries, Entry, NONE};
#[cfg(test)]
pub(crate) use flow::FIN;
pub(crate) use flow::{ACK, Direction, ENDED, Flow, Key, Kind, RST, SYN, Segment, State};
pub(crate) use persist::split;
pub use persist::{ConnectionEntry, kept};
use shares::Shares;

/// The machine's memory for each entry that the table may have. An entry takes about 100 bytes.
const MEMORY_BYTES_PER_ENTRY: u64 = 4_096;
const CAPACITY_MIN: u32 = 16_384;
const CAPACITY_MAX: u32 = 1 << 23;
/// The source ports tried for a clashing connection. If all are taken, it is refused.
const PORTS_TRIED_MAX: usize = 128;
/// The bits that a translated port keeps.
const SHARD_MASK: u16 = 31;
/// An entry is removed after this many keepalive probes without an answer, as in Linux.
const PROBES_MAX: u8 = 9;
/// The entries that one call of [`Connections::expire`] removes, and those that it probes.
const EXPIRIES_MAX: usize = 128;
const PROBE_BURST: usize = 32;
/// The pause after a burst of probes, whose answers must fit the queue of a pod's TUN.
const PROBE_PAUSE_US: u64 = 4_000;
/// The table's clock starts here, so that subtracting a timeout cannot underflow.
const CLOCK_START_S: u32 = 1 << 20;

/// The number of entries for a machine with this much memory.
pub(crate) fn capacity_for(memory_bytes: u64) -> u32 {
    let entries = u32::try_from(memory_bytes / MEMORY_BYTES_PER_ENTRY).unwrap_or(u32::MAX);
    entries.clamp(CAPACITY_MIN, CAPACITY_MAX)
}

/// Which of so many shards, a power of two up to 16, has the flows of a client's port. The lowest
/// bit is of no use: Linux gives even ports to `connect`, and odd ones to `bind`.
pub(crate) fn shard_of(client_port: u16, shards: usize) -> usize {
    usize::from(client_port >> 1) & (shards - 1)
}

/// A connection's owner has used up its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ShareFull;

/// The positions of entries are valid until the next call that may add or remove one.
#[derive(Debug)]
pub(crate) struct Connections {
    entries: Entries,
    shares: Shares,
    /// The most entries of one owner in one state that may be evicted.
    queue_len_max: u32,
    counters: CountersRef,
    /// The table's clock when the caller's was 0.
    epoch_s: u32,
    /// No entry expires before this.
    expiry_s: u32,
    /// The next share of a running pass of [`Connections::expire`], and when that goes on.
    pass: Option<(u32, u64)>,
    /// The number of entries of [`Kind::Direct`].
    direct: u32,
    /// The number of entries whose client is its own replica.
    hairpins: u32,
    /// Where the next search for a free port starts.
    port: u16,
    file: Option<persist::Changes>,
    /// An entry has come, gone or changed its state since [`Connections::take_changed`].
    is_changed: bool,
    /// For [`Connections::move_forward`]: the front's length, and where its last search ended.
    front_len: u32,
    front_hand: u32,
}

impl Connections {
    pub(crate) fn new(capacity: u32, counters: CountersRef) -> Self {
        let queue_len_max = (capacity / 32).max(CAPACITY_MIN.min(capacity / 4));
        counters.limit(Limit::Connections).set_max(capacity.into());
        counters.limit(Limit::Handshakes).set_max(queue_len_max.into());
        Self {
            entries: Entries::new(capacity as usize),
            shares: Shares::new(capacity),
            queue_len_max,
            counters,
            epoch_s: CLOCK_START_S,
            expiry_s: u32::MAX,
            pass: None,
            direct: 0,
            hairpins: 0,
            port: 0,
            file: None,
            is_changed: false,
            front_len: persist::FRONT_LEN,
            front_hand: 0,
        }
    }

    /// Sets the size of the host's conntrack table, in which owners have shares too.
    pub(crate) fn set_conntrack_max(&mut self, capacity: u32) {
        self.shares.pools[1].capacity = capacity;
    }

    pub(crate) fn len(&self) -> u32 {
        self.entries.len()
    }

    pub(crate) fn has_direct(&self) -> bool {
        self.direct > 0
    }

    pub(crate) fn has_hairpins(&self) -> bool {
        self.hairpins > 0
    }

    pub(crate) fn has_translated(&self) -> bool {
        self.len() > self.direct
    }

    pub(crate) fn get(&self, at: u32) -> Option<&Flow> {
        self.entries.get(at).map(|entry| &entry.flow)
    }

    pub(crate) fn find(&self, direction: Direction, key: Key) -> Option<(u32, Flow)> {
        let at = self.entries.find(direction, key)?;
        Some((at, *self.get(at)?))
    }

    /// Whether an entry is only waiting for [`Connections::expire`] to remove it.
    pub(crate) fn has_expired(&self, now_us: u64, flow: &Flow) -> bool {
        !matches!(flow.state, State::Established | State::Probed)
            && self.second(now_us) > flow.last_s + flow.state.timeout_s()
    }

    fn second(&self, now_us: u64) -> u32 {
        // This overflows after a hundred years.
        self.epoch_s + (now_us / 1_000_000) as u32
    }

    /// Adds a flow whose request key is not in use. Returns it as the replica will see it.
    ///
    /// # Errors
    /// There is no room for it, which has been reported.
    pub(crate) fn insert(&mut self, now_us: u64, mut flow: Flow) -> Result<(u32, Flow), ShareFull> {
        let (owner, share) = self.shares.find(flow.owner());
        let room = self.shares.admits(share, &flow);
        if let Err(limit) = room.and_then(|()| self.make_room(now_us, share, &mut flow)) {
            self.counters.refuse(limit, Some(owner));
            return Err(ShareFull);
        }
        flow.last_s = self.second(now_us);
        Ok((self.push(flow), flow))
    }

    fn make_room(&mut self, now_us: u64, share: Option<u32>, flow: &mut Flow) -> Result<(), Limit> {
        let own = share.and_then(|share| self.full_queue(share, flow.state));
        if own.is_some() || self.len() >= self.shares.pools[0].capacity {
            let longest = || self.shares.longest().next().map(|(_, queue)| queue.oldest);
            self.evict(own.or_else(longest).ok_or(Limit::Connections)?);
        }
        let clash = flow.key(Direction::Reply).and_then(|key| self.find(Direction::Reply, key));
        let Some((at, other)) = clash else { return Ok(()) };
        let has_expired = self.has_expired(now_us, &other);
        if has_expired || !self.translate(flow) {
            if other.state.is_protected() && !has_expired {
                return Err(Limit::Connections);
            }
            self.remove(at);
        }
        Ok(())
    }

    /// The oldest entry of a queue that can take no further one.
    fn full_queue(&self, share: u32, state: State) -> Option<u32> {
        let queue = self.shares.get(share)?.queue(state);
        (!state.is_protected() && queue.len >= self.queue_len_max).then_some(queue.oldest)
    }

    fn evict(&mut self, at: u32) {
        // Nobody misses the entries of other states.
        let handshake = self.entries.get(at).filter(|entry| entry.flow.state == State::Handshake);
        if let Some(share) = handshake.and_then(|entry| self.shares.get(entry.share)) {
            self.counters.refuse(Limit::Handshakes, Some(share.owner));
        }
        self.remove(at);
    }

    /// Picks a source port that makes the connection unique at its replica. Returns `false` if
    /// there is none.
    fn translate(&mut self, flow: &mut Flow) -> bool {
        // Some servers trust privileged source ports (rresvport(3)), so the port keeps its class.
        // The ranges are nearly those of Linux's NAT.
        let (first, count) = match flow.client.1 {
            0..512 => (32, 480),
            512..1_024 => (608, 416),
            _ => (1_024, 64_512),
        };
        for _ in 0..PORTS_TRIED_MAX {
            // An odd step visits every number, and the golden ratio spreads consecutive ones.
            self.port = self.port.wrapping_add(40_503);
            flow.seen_port = (first + self.port % count) & !SHARD_MASK | flow.client.1 & SHARD_MASK;
            if flow.key(Direction::Reply).is_none_or(|it| self.find(Direction::Reply, it).is_none())
            {
                return true;
            }
        }
        flow.seen_port = flow.client.1;
        false
    }

    fn push(&mut self, flow: Flow) -> u32 {
        let share = self.shares.open(flow.owner());
        let at = self.entries.push(Entry { flow, share, older: NONE, newer: NONE });
        self.shares.link(&mut self.entries, at);
        self.hairpins += u32::from(flow.is_hairpin());
        self.direct += u32::from(matches!(flow.kind, Kind::Direct { .. }));
        self.expiry_s = self.expiry_s.min(flow.last_s + flow.state.timeout_s());
        self.mark_changed(at);
        self.move_forward(at)
    }

    /// Removes an entry. The last one takes its position.
    pub(crate) fn remove(&mut self, at: u32) {
        let Some(entry) = self.entries.get(at).copied() else { return };
        self.shares.unlink(&mut self.entries, at);
        self.shares.close_if_empty(entry.share);
        self.entries.swap_remove(at);
        self.shares.point_neighbours(&mut self.entries, at, (at, at));
        self.hairpins -= u32::from(entry.flow.is_hairpin());
        self.direct -= u32::from(matches!(entry.flow.kind, Kind::Direct { .. }));
        self.mark_changed(at);
        self.mark_changed(self.len());
    }

    /// Notes a packet of the entry at `at`, and returns the entry's position after that.
    ///
    /// # Errors
    /// The packet completes a handshake for which the owner has no room. The entry is removed.
    pub(crate) fn observe(
        &mut self,
        now_us: u64,
        at: u32,
        direction: Direction,
        segment: Option<Segment>,
    ) -> Result<u32, ShareFull> {
        let now_s = self.second(now_us);
        let Some(Entry { flow, share, .. }) = self.entries.get_mut(at) else { return Ok(at) };
        let (before, share) = (*flow, *share);
        let mut state = flow.observe(direction, segment);
        if (flow.answered, flow.ended) != (before.answered, before.ended) {
            self.mark_changed(at);
        }
        // Replies are admitted only as long as the policy lets requests pass.
        let is_admitted_reply = direction == Direction::Reply
            && segment.is_none()
            && matches!(before.kind, Kind::Direct { .. });
        if is_admitted_reply || (state, now_s) == (before.state, before.last_s) {
            return Ok(at);
        }
        if state.is_protected()
            && !before.state.is_protected()
            && let Err(limit) = self.shares.admits(Some(share), &before)
        {
            self.counters.refuse(limit, Some(self.shares.find(before.owner()).0));
            if segment.is_some() {
                self.remove(at);
                return Err(ShareFull);
            }
            state = before.state;
        }
        Ok(self.requeue(now_s, at, state))
    }

    /// Advances a flow's sequence number, for replies that have bypassed [`Connections::observe`].
    pub(crate) fn advance(&mut self, at: u32, sequence: u32) {
        if let Some(entry) = self.entries.get_mut(at) {
            entry.flow.advance(sequence);
        }
    }

    /// Takes an entry for established, because neither of its ends can be probed.
    pub(crate) fn assume_established(&mut self, now_us: u64, flow: &Flow) {
        let key = flow.key(Direction::Request);
        if let Some((at, _)) = key.and_then(|key| self.find(Direction::Request, key)) {
            self.requeue(self.second(now_us), at, State::Established);
        }
    }

    /// Makes an entry the newest of its owner in `state`, and returns its position.
    fn requeue(&mut self, now_s: u32, at: u32, state: State) -> u32 {
        self.shares.unlink(&mut self.entries, at);
        let Some(Entry { flow, share, .. }) = self.entries.get_mut(at) else { return at };
        let (before, share) = (*flow, *share);
        (flow.state, flow.last_s) = (state, now_s);
        flow.probes = if state == State::Probed { flow.probes } else { 0 };
        if persist::is_outdated(&before, flow) {
            self.mark_changed(at);
        }
        let surplus = self.full_queue(share, state).filter(|_| state != before.state);
        self.shares.link(&mut self.entries, at);
        self.expiry_s = self.expiry_s.min(now_s + state.timeout_s());
        let Some(surplus) = surplus else {
            return if state == before.state { at } else { self.move_forward(at) };
        };
        self.evict(surplus);
        if at == self.len() { surplus } else { at }
    }

    /// When [`Connections::expire`] is due.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let expiry_us = u64::from(self.expiry_s.saturating_sub(self.epoch_s)) * 1_000_000;
        let expiry_us = (self.len() > 0).then_some(expiry_us + 1_000_000);
        self.pass.map(|(_, at_us)| at_us).or(expiry_us)
    }

    /// Removes some of the expired entries, and returns those that need a keepalive probe.
    pub(crate) fn expire(&mut self, now_us: u64) -> Vec<Flow> {
        let (now_s, mut probes, mut removed) = (self.second(now_us), Vec::new(), 0);
        if self.next_deadline().is_none_or(|at_us| now_us < at_us) {
            return probes;
        }
        if self.pass.is_none() {
            self.expiry_s = u32::MAX;
        }
        let mut share = self.pass.take().map_or(0, |(share, _)| share);
        while self.shares.get(share).is_some() {
            while let Some((at, expiry_s)) = self.next_expiry(share) {
                if now_s <= expiry_s {
                    self.expiry_s = self.expiry_s.min(expiry_s);
                    break;
                }
                if removed >= EXPIRIES_MAX || probes.len() >= PROBE_BURST {
                    let pause_us = if probes.is_empty() { 0 } else { PROBE_PAUSE_US };
                    self.pass = Some((share, now_us + pause_us));
                    return probes;
                }
                match self.probe(now_s, at) {
                    Some(flow) => probes.push(flow),
                    None => {
                        self.remove(at);
                        removed += 1;
                    }
                }
            }
            share += 1;
        }
        probes
    }

    /// The entry of a share that expires first, and the last second of its life.
    fn next_expiry(&self, share: u32) -> Option<(u32, u32)> {
        let share = self.shares.get(share)?;
        let oldest = |state: State| {
            let at = share.queue(state).oldest;
            Some((at, self.get(at)?.last_s + state.timeout_s()))
        };
        State::ALL.into_iter().filter_map(oldest).min_by_key(|(_, expiry_s)| *expiry_s)
    }

    /// Gives an expired entry another chance if it may be a connection that is merely idle. One
    /// through the host has none, because conntrack has forgotten it by now.
    fn probe(&mut self, now_s: u32, at: u32) -> Option<Flow> {
        let flow = &mut self.entries.get_mut(at)?.flow;
        match (flow.state, flow.kind) {
            (State::Established, Kind::Client { end: End::Pod(_), .. }) if !flow.crosses_host => {}
            (State::Probed, _) if flow.probes < PROBES_MAX => {}
            _ => return None,
        }
        flow.probes += 1;
        let at = self.requeue(now_s, at, State::Probed);
        self.get(at).copied()
    }

    /// Updates the counters that say how full the table is.
    pub(crate) fn report(&self) {
        let handshakes = self.shares.longest().find(|(state, _)| *state == State::Handshake);
        let handshakes = handshakes.map_or(0, |(_, queue)| queue.len);
        self.counters.limit(Limit::Connections).set_used(self.len().into());
        self.counters.limit(Limit::Handshakes).set_used(handshakes.into());
    }

    /// Checks that the indexes, the queues and the counts agree with the entries.
    pub(crate) fn check(&self) {
        self.entries.check();
        self.shares.check(&self.entries);
    }
}

#[cfg(test)]
mod tests;
