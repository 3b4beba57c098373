//! Broadcasting new records: one push, to random peers or along the [tree](super::tree), then a
//! few rounds of adverts.

use crate::config::Timing;
use crate::map::Record;
use crate::map::store::key_hash;
use crate::member::Nid;
use crate::message::{ITEM_MAX_BYTES, Item, RecordView, put_record, tag};
use crate::outbox::{Dest, ROOM_BYTES};
use crate::swim::table::below;

use super::{Arrival, MapCtx, Replica, Source, Timer};

/// Peers per gossip round.
const FANOUT: usize = 3;
/// Rounds in which the version is announced after the record was pushed.
const ADVERT_ROUNDS: u8 = 4;
/// Final advert rounds that may be skipped if enough duplicates were received.
const SPARE_ROUNDS: u8 = 2;
/// Size of the broadcast queue. Anti-entropy spreads any excess.
const BROADCASTS_MAX: usize = 8192;
/// Bytes of whole records pushed to one peer in one round.
const ROUND_BYTES_MAX: usize = 8 * ROOM_BYTES;
/// Versions announced to one peer in one round.
pub(super) const ROUND_ITEMS_MAX: usize = 4 * (ROOM_BYTES / ITEM_MAX_BYTES);
/// Shortest time between two rounds.
const ROUND_GAP_MIN_US: u64 = 20_000;

/// The remaining broadcast work for one record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Broadcast {
    push: bool,
    /// It goes along the tree, and each advert goes to one peer.
    in_tree: bool,
    /// The peer that sent it.
    from: Option<Nid>,
    adverts: u8,
    /// Duplicates received from peers.
    duplicates: u8,
}

impl Broadcast {
    /// Whether the record has probably reached all nodes.
    fn is_stale(&self) -> bool {
        let told = FANOUT * usize::from(1 + ADVERT_ROUNDS - self.adverts);
        let enough = FANOUT * usize::from(1 + ADVERT_ROUNDS);
        self.adverts <= SPARE_ROUNDS && told + usize::from(self.duplicates) >= enough
    }
}

impl Replica {
    /// Queues a record for broadcast.
    pub(super) fn broadcast(
        &mut self,
        key: u64,
        record: &Record,
        (source, from): Arrival,
        ctx: &mut MapCtx<'_>,
    ) {
        let repaired = source == Source::Repair;
        match repaired {
            true => self.repaired += 1,
            false => self.tree.count_record(ctx.now_us),
        }
        // Records pulled while catching up are new only to this node.
        let catching_up = repaired && !self.waiting.is_empty();
        if catching_up || self.broadcasts.len() >= BROADCASTS_MAX {
            return;
        }
        let is_small = record.size_bytes() < 900;
        let in_tree = is_small && self.tree.is_in_use(ctx.now_us, ctx.table);
        let push = match in_tree {
            // A repaired record too: when its push arrives, that is a duplicate and ends here.
            true => self.tree.neighbours(ctx.table).iter().any(|nid| Some(*nid) != from),
            false => is_small && !repaired,
        };
        let broadcast = Broadcast { push, in_tree, from, adverts: ADVERT_ROUNDS, duplicates: 0 };
        self.broadcasts.insert(key, broadcast);
        if push {
            self.fresh.push_back(key);
        }
        if in_tree {
            return self.flush_by(self.next_round_in_tree(push, ctx));
        }
        // In a slow flock rounds are fewer and fuller, and leave out the versions in between.
        let eager_us = self.timing.eager_us + ctx.excess_us.min(self.timing.gossip_us);
        let spread = eager_us / 2 + below(ctx.rng, eager_us.max(1) as usize) as u64;
        let soon = (ctx.now_us + spread).max(self.flushed_us + ROUND_GAP_MIN_US);
        self.flush_by(soon);
    }

    /// Waking a node costs more than a record does, and most nodes are leaves. So the rounds that
    /// reach them are few and full.
    fn next_round_in_tree(&self, push: bool, ctx: &MapCtx<'_>) -> u64 {
        let Timing { gossip_us, eager_us, .. } = self.timing;
        if push {
            let gap_us = gossip_us + ctx.excess_us.min(2 * gossip_us);
            let gap_us = if self.tree.feeds_leaves { gap_us } else { gap_us / 4 };
            return (self.pushed_us + gap_us).max(ctx.now_us + eager_us);
        }
        // A round that is nearly due goes out while this node is awake.
        let interval_us = self.advert_interval_us(true, ctx);
        match self.flush_at {
            Some(at_us) if self.fresh.is_empty() && at_us < ctx.now_us + interval_us / 3 => {
                ctx.now_us
            }
            _ => ctx.now_us + interval_us,
        }
    }

    /// Adverts that overtook the tree would cause needless pulls.
    fn advert_interval_us(&self, in_tree: bool, ctx: &MapCtx<'_>) -> u64 {
        (self.timing.gossip_us + 2 * ctx.excess_us) * if in_tree { 2 } else { 1 }
    }

    fn flush_by(&mut self, at_us: u64) {
        if self.flush_at.is_none_or(|at| at > at_us) {
            if let Some(later_us) = self.flush_at.replace(at_us) {
                self.timers.cancel(later_us, Timer::Flush);
            }
            self.timers.set(at_us, Timer::Flush);
        }
    }

    pub(super) fn flush(&mut self, ctx: &mut MapCtx<'_>) {
        let in_tree = self.broadcasts.values().all(|it| it.in_tree);
        let interval_us = self.advert_interval_us(in_tree, ctx);
        let pace = ctx.now_us.saturating_sub(self.flushed_us) >= interval_us;
        self.flush_at = None;
        let peers: Vec<Dest> = ctx
            .table
            .pick_partners(FANOUT, &[], ctx.rng)
            .into_iter()
            .filter_map(|nid| ctx.table.get(nid).map(|e| e.dest(nid)))
            .collect();
        if peers.is_empty() {
            // Peers that join later get the records by anti-entropy.
            self.broadcasts.clear();
            self.fresh.clear();
            return;
        }
        // Adverts keep the gossip interval however often pushes happen. They go first, so that a
        // record is not advertised in the round that pushes it.
        if pace || self.fresh.is_empty() {
            self.advertise(&peers, ctx);
            self.flushed_us = ctx.now_us;
        }
        self.push_fresh(&peers, ctx);
        if !self.fresh.is_empty() {
            self.flush_by(ctx.now_us + ROUND_GAP_MIN_US);
        } else if !self.broadcasts.is_empty() {
            self.flush_by(ctx.now_us + interval_us);
        }
    }

    fn push_fresh(&mut self, peers: &[Dest], ctx: &mut MapCtx<'_>) {
        let mut budget = ROUND_BYTES_MAX;
        let mut encoded = Vec::new();
        while let Some(key) = self.fresh.front().copied() {
            let broadcast = self.broadcasts.get_mut(&key).filter(|it| it.push);
            let record = broadcast.as_ref().and_then(|_| self.store.by_hash(key));
            let Some((broadcast, record)) = broadcast.zip(record) else {
                self.fresh.pop_front();
                continue;
            };
            encoded.clear();
            put_record(&mut encoded, &record);
            if encoded.len() > budget {
                break;
            }
            budget -= encoded.len();
            let (neighbours, random) = match broadcast.in_tree {
                // A record enters the tree in two places, in case a neighbour has just died.
                true => (self.tree.neighbours(ctx.table), usize::from(broadcast.from.is_none())),
                false => (&[][..], FANOUT),
            };
            let onward = neighbours.iter().filter(|nid| Some(**nid) != broadcast.from);
            let onward = onward.filter_map(|nid| Some(ctx.table.get(*nid)?.dest(*nid)));
            for dest in onward.chain(peers.iter().take(random).copied()) {
                ctx.net.push(dest, tag::MAP_RECORD, |out| out.extend_from_slice(&encoded));
            }
            (broadcast.push, self.pushed_us) = (false, ctx.now_us);
            self.fresh.pop_front();
        }
    }

    fn advertise(&mut self, peers: &[Dest], ctx: &mut MapCtx<'_>) {
        let (mut items, mut for_all) = (Vec::new(), Vec::new());
        let mut done = Vec::new();
        for (key, broadcast) in self.broadcasts.iter_mut().filter(|(_, r)| !r.push) {
            if items.len() >= ROUND_ITEMS_MAX {
                break;
            }
            if broadcast.is_stale() {
                done.push(*key);
                continue;
            }
            broadcast.adverts -= 1;
            if broadcast.adverts == 0 {
                done.push(*key);
            }
            if let Some(version) = self.store.version(*key) {
                let item = Item { key: *key, number: version.rev, hash: version.hash };
                items.push(item);
                for_all.extend((!broadcast.in_tree).then_some(item));
            }
        }
        for key in done {
            self.broadcasts.remove(&key);
        }
        for (at, dest) in peers.iter().enumerate() {
            push_adverts(*dest, if at == 0 { &items } else { &for_all }, ctx);
        }
    }

    pub(crate) fn on_advert(&mut self, dest: Dest, items: &[Item], ctx: &mut MapCtx<'_>) {
        for item in items {
            if self.store.version(item.key).is_some_and(|r| r.hash == item.hash) {
                self.count_duplicate(item.key);
            } else {
                self.want(dest, item, Source::Broadcast, ctx);
            }
        }
    }

    /// Handles a complete record, pushed or pulled.
    pub(crate) fn on_record(&mut self, dest: Dest, record: &RecordView<'_>, ctx: &mut MapCtx<'_>) {
        let key = key_hash(record.key);
        let source = self.finish(key, ctx).unwrap_or(Source::Broadcast);
        // Most broadcasts are duplicates, so avoid copying and hashing them.
        if !self.store.holds(key, record) {
            self.receive_or_queue(dest, key, record.to_record(), source, ctx);
        } else if self.store.version(key).is_some_and(|ours| ours.rev == record.rev) {
            self.count_duplicate(key);
        }
    }

    /// Counts a duplicate of a record that we are broadcasting.
    fn count_duplicate(&mut self, key: u64) {
        if let Some(broadcast) = self.broadcasts.get_mut(&key) {
            broadcast.duplicates = broadcast.duplicates.saturating_add(1);
        }
    }
}

pub(super) fn push_adverts(dest: Dest, items: &[Item], ctx: &mut MapCtx<'_>) {
    for chunk in items.chunks((ROOM_BYTES - 8) / ITEM_MAX_BYTES) {
        ctx.net.push(dest, tag::MAP_ADVERT, |out| {
            for item in chunk {
                item.write(out);
            }
        });
    }
}
