//! Anti-entropy for the map: comparing bucket hashes to find the records that broadcasts missed.

use crate::message::{ITEM_MAX_BYTES, Item, MAP_BUCKETS, tag};
use crate::outbox::{Dest, ROOM_BYTES};
use crate::swim::table::below;

use super::broadcast::{ROUND_ITEMS_MAX, push_adverts};
use super::{AntiEntropy, MapCtx, Replica, Source, Timer};

/// Versions in one message of a listing.
const LIST_ITEMS: usize = (ROOM_BYTES - 24) / ITEM_MAX_BYTES;
/// Versions listed in one answer; later comparisons show the rest.
const LIST_ITEMS_MAX: usize = 4096;
/// Times that anti-entropy is postponed while broadcasts keep changing the map.
const SKIPS_MAX: u32 = 4;
/// The same during a burst, when most buckets differ only by records that are on their way.
const BURST_SKIPS_MAX: u32 = 24;
/// A round that brings more records than this shows that the node is really behind.
const BEHIND_RECORDS: usize = 256;
/// Fruitless rounds back off exponentially, up to this multiple of the minimum interval.
const STRETCH_MAX: u64 = 32;

impl Replica {
    /// Schedules anti-entropy if a ping carried a different root hash.
    pub(crate) fn on_root(&mut self, dest: Dest, root: u64, ctx: &mut MapCtx<'_>) {
        let ours = self.store.root();
        self.has_matched_peer |= root == ours;
        let idle = self.compare.is_none() && self.pulls.is_empty() && self.backlog.is_empty();
        if root == ours || !idle || ctx.now_us < self.compare_after_us {
            return;
        }
        // A change of members breaks the tree for a moment.
        let is_intact = ctx.table.suspects() == 0 && ctx.table.view() == self.compared_view;
        let may_skip =
            is_intact && self.repaired < BEHIND_RECORDS && self.skipped < BURST_SKIPS_MAX;
        if may_skip && self.tree.is_in_use(ctx.now_us, ctx.table) {
            self.skipped += 1;
            return;
        }
        let spread = below(ctx.rng, self.timing.gossip_us.max(1) as usize) as u64;
        let at_us = ctx.now_us + self.timing.gossip_us / 2 + spread / 2;
        self.compare = Some(AntiEntropy { dest, at_us, root: ours });
        self.timers.set(at_us, Timer::AntiEntropy);
    }

    /// Starts anti-entropy by sending our bucket hashes to a peer.
    pub(crate) fn send_digest(&mut self, dest: Dest, ctx: &mut MapCtx<'_>) {
        let digest = self.store.digest();
        ctx.net.push(dest, tag::MAP_DIGEST, |out| {
            for hash in digest {
                out.extend_from_slice(&hash.to_le_bytes());
            }
        });
        debug_assert_eq!(digest.len(), MAP_BUCKETS);
    }

    pub(super) fn anti_entropy_due(&mut self, at_us: u64, ctx: &mut MapCtx<'_>) {
        let Some(compare) = self.compare.filter(|c| c.at_us == at_us) else { return };
        self.compare = None;
        let root = self.store.root();
        if root != compare.root && self.skipped < SKIPS_MAX {
            self.skipped += 1;
            return;
        }
        (self.skipped, self.repaired) = (0, 0);
        let longest = self.timing.sync_us * STRETCH_MAX;
        let still = root == self.compared_root;
        let wait_us = if still { self.compare_wait_us * 2 } else { self.timing.sync_us };
        self.compare_wait_us = wait_us.min(longest);
        (self.compared_root, self.compared_view) = (root, ctx.table.view());
        self.compare_after_us = ctx.now_us + self.compare_wait_us + 4 * ctx.excess_us;
        self.send_digest(compare.dest, ctx);
    }

    /// Replies to a peer's digest with our versions in the buckets that differ.
    pub(crate) fn on_digest(
        &mut self,
        dest: Dest,
        theirs: &[u8; 4 * MAP_BUCKETS],
        ctx: &mut MapCtx<'_>,
    ) {
        let mut ranges = self.store.differing(theirs);
        if !ranges.is_empty() {
            // Start at a random range, so that all ranges get a turn when the reply is truncated.
            let start = below(ctx.rng, ranges.len());
            ranges.rotate_left(start);
        }
        if let Some((first, last)) =
            ranges.first_mut().filter(|_| self.store.len() > LIST_ITEMS_MAX)
        {
            // One range may fill the reply, with records that the peer refuses until it has their
            // writers' keys from the rest of the range.
            let end = *first + ctx.rng.next_u64() % (*last - *first);
            let head = (std::mem::replace(first, end + 1), end);
            ranges.push(head);
        }
        let mut room = LIST_ITEMS_MAX;
        for (first, last) in ranges {
            if room == 0 {
                break;
            }
            let items: Vec<Item> = self.store.list(first, last).take(room).collect();
            let cut = items.len() == room;
            room -= items.len();
            let mut from = first;
            let mut chunks = items.chunks(LIST_ITEMS).peekable();
            if chunks.peek().is_none() {
                push_list(dest, first, last, &[], ctx);
            }
            while let Some(chunk) = chunks.next() {
                let end = chunk.last().map_or(last, |item| item.key);
                let to = if chunks.peek().is_none() && !cut { last } else { end };
                push_list(dest, from, to, chunk, ctx);
                from = end.wrapping_add(1);
            }
        }
    }

    /// Handles a peer's complete version list for a key-hash range: pulls what we lack, and
    /// advertises what the peer lacks.
    pub(crate) fn on_list(
        &mut self,
        dest: Dest,
        (first, last): (u64, u64),
        theirs: &[Item],
        ctx: &mut MapCtx<'_>,
    ) {
        for item in theirs {
            self.want(dest, item, Source::Repair, ctx);
        }
        let newer = |ours: &Item| match theirs.iter().find(|t| t.key == ours.key) {
            None => true,
            Some(t) => (ours.number, ours.hash) != (t.number, t.hash) && ours.number >= t.number,
        };
        let deleted = theirs.iter().filter_map(|item| self.store.expired_deletion_of(item));
        let extra = deleted.chain(self.store.list(first, last).filter(newer));
        let extra: Vec<Item> = extra.take(ROUND_ITEMS_MAX).collect();
        push_adverts(dest, &extra, ctx);
    }
}

fn push_list(dest: Dest, first: u64, last: u64, items: &[Item], ctx: &mut MapCtx<'_>) {
    ctx.net.push(dest, tag::MAP_LIST, |out| {
        out.extend_from_slice(&first.to_le_bytes());
        out.extend_from_slice(&last.to_le_bytes());
        for item in items {
            item.write(out);
        }
    });
}
