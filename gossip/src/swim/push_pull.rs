//! Push/pull anti-entropy for the member list, which repairs the updates that broadcasts missed.

use crate::member::{Nid, State};
use crate::message::{MEMBER_BUCKETS, tag};
use crate::outbox::{Dest, ROOM_BYTES};
use crate::swim::broadcast::Form;
use crate::swim::{Ctx, Swim};
use crate::wire::Reader;

/// Fruitless push/pulls back off exponentially, up to this multiple of the minimum interval.
const SYNC_STRETCH_MAX: u64 = 32;

impl Swim {
    /// Corrects a pinging member's state if needed, and starts a push/pull if its view hash
    /// differs.
    pub(super) fn compare_views(&mut self, nid: Nid, dest: Dest, view: u32, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.get(nid) else { return };
        match entry.member.state {
            // It is alive and only unconfirmed here, so request its entry instead of reporting it
            // dead.
            _ if entry.unconfirmed => ctx.net.push(dest, tag::WHO_ARE_YOU, |_| {}),
            // It does not know its state, or it would have refuted.
            State::Dead | State::Left => self.push_update(dest, nid, false, ctx),
            State::Alive | State::Suspect => {}
        }
        if view == self.table.view() {
            // A node that peers contacted first may be in sync without any push/pull.
            self.joined(ctx);
            return;
        }
        if ctx.now_us < self.sync_after_us {
            return;
        }
        let stretched = self.sync_wait_us * 2;
        let max_us = self.timing.sync_us * SYNC_STRETCH_MAX;
        let still = self.table.view() == self.synced_view;
        self.sync_wait_us = if still { stretched.min(max_us) } else { self.timing.sync_us };
        self.synced_view = self.table.view();
        self.sync_after_us = ctx.now_us + self.sync_wait_us + 4 * self.excess_us(ctx.now_us);
        self.push_digest(dest, ctx);
    }

    /// Sends our entries of the buckets that differ, and requests the peer's.
    pub(super) fn on_member_digest(
        &self,
        dest: Dest,
        theirs: &[u32; MEMBER_BUCKETS],
        ctx: &mut Ctx<'_>,
    ) {
        let buckets = self.table.differing(theirs);
        // A peer with an empty bucket lacks all of its signatures.
        let empty = (0..MEMBER_BUCKETS).filter(|b| theirs.get(*b) == Some(&0));
        self.push_entries(dest, buckets, empty.fold(0, |bits, b| bits | 1 << b), ctx);
        ctx.net.push(dest, tag::MEMBER_WANT, |out| {
            out.extend_from_slice(&buckets.to_le_bytes());
        });
    }

    /// Sends the requested members with their signatures.
    pub(super) fn on_member_pull(&self, dest: Dest, mut nids: Reader<'_>, ctx: &mut Ctx<'_>) {
        let mut pages = Pages::new(tag::UPDATES, dest);
        while let Some(nid) = nids.u64().map(Nid) {
            pages.add(ctx, |out| self.write_entry(nid, Form::Proven, out));
        }
        pages.send(ctx);
    }

    pub(super) fn push_digest(&self, dest: Dest, ctx: &mut Ctx<'_>) {
        let digest = self.table.digest();
        ctx.net.push(dest, tag::MEMBER_DIGEST, |out| {
            for hash in digest {
                out.extend_from_slice(&hash.to_le_bytes());
            }
        });
    }

    /// Sends all entries of `buckets` in full form, with signatures for the buckets that are
    /// `empty` at the peer. Unconfirmed members are sent as hints.
    pub(super) fn push_entries(&self, dest: Dest, buckets: u64, empty: u64, ctx: &mut Ctx<'_>) {
        let mut known = Pages::new(tag::UPDATES, dest);
        let mut hints = Pages::new(tag::HINTS, dest);
        for bucket in (0..MEMBER_BUCKETS).filter(|b| buckets & (1 << b) != 0) {
            for (nid, entry) in self.table.in_bucket(bucket) {
                let pages = if entry.unconfirmed { &mut hints } else { &mut known };
                let lacked = entry.unconfirmed || empty & (1 << bucket) != 0;
                let form = if lacked { Form::Proven } else { Form::Full };
                pages.add(ctx, |out| self.write_entry(nid, form, out));
            }
        }
        // The peer may still list members that we have forgotten.
        for nid in self.forgotten.keys() {
            let bucket = nid.0 >> (64 - MEMBER_BUCKETS.trailing_zeros());
            if buckets & (1 << bucket) != 0 {
                known.add(ctx, |out| self.write_entry(*nid, Form::Full, out));
            }
        }
        known.send(ctx);
        hints.send(ctx);
    }
}

/// Updates for one peer, in messages that each fit a packet.
struct Pages {
    tag: u8,
    dest: Dest,
    packed: Vec<u8>,
}

impl Pages {
    fn new(tag: u8, dest: Dest) -> Pages {
        Pages { tag, dest, packed: Vec::new() }
    }

    fn add(&mut self, ctx: &mut Ctx<'_>, write: impl FnOnce(&mut Vec<u8>)) {
        if self.packed.capacity() == 0 {
            self.packed.reserve(ROOM_BYTES);
        }
        let full = self.packed.len();
        write(&mut self.packed);
        if self.packed.len() + 3 > ROOM_BYTES {
            let one = self.packed.split_off(full);
            self.send(ctx);
            self.packed.extend_from_slice(&one);
        }
    }

    fn send(&mut self, ctx: &mut Ctx<'_>) {
        if !self.packed.is_empty() {
            ctx.net.push(self.dest, self.tag, |out| out.append(&mut self.packed));
        }
    }
}
