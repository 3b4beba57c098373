//! Records that wait for their signature check while this node is overloaded.
//!
//! The check is most of the cost of a datagram. Without it the socket is read quickly, so pings and
//! acks do not wait behind records, and a version that is replaced meanwhile is never checked.

use std::collections::VecDeque;

use compact::{BTreeMap, Sort as _};

use crate::map::Record;
use crate::message::Item;
use crate::outbox::Dest;

use super::{MapCtx, Replica, Source, Timer};

/// Bytes of waiting records. Adverts and anti-entropy recover any excess.
const BYTES_MAX: usize = 1 << 20;
/// What a waiting record takes besides its key and body.
const OVERHEAD_BYTES: usize = 256;
/// Keys handled in one step: about two milliseconds.
const KEYS_PER_STEP: usize = 16;
/// The pause between two steps while datagrams are unread. They must not starve the map for good.
const UNREAD_PAUSE_US: u64 = 20_000;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// By key hash. All versions stay, because the newest may be forged.
    versions: BTreeMap<u64, Vec<(Record, Dest, Source)>>,
    /// The keys in the order of their arrival.
    order: VecDeque<u64>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn has(&self, item: &Item) -> bool {
        self.versions.get(&item.key).is_some_and(|all| all.iter().any(|v| v.0.hash == item.hash))
    }
}

impl Replica {
    /// Merges a peer's record now, or queues it if this node is behind.
    pub(super) fn receive_or_queue(
        &mut self,
        dest: Dest,
        key: u64,
        record: Record,
        source: Source,
        ctx: &mut MapCtx<'_>,
    ) {
        let backlog = &mut self.backlog;
        if backlog.is_empty() && !ctx.has_unread && ctx.excess_us == 0 {
            return self.receive(dest, key, record, source, ctx);
        }
        let bytes = record.size_bytes() + OVERHEAD_BYTES;
        let is_known =
            backlog.versions.get(&key).is_some_and(|all| all.iter().any(|v| v.0 == record));
        if is_known || backlog.bytes + bytes > BYTES_MAX {
            return;
        }
        if backlog.is_empty() {
            self.timers.set(ctx.now_us + 1, Timer::Backlog);
        }
        backlog.bytes += bytes;
        let versions = backlog.versions.entry(key).or_default();
        if versions.is_empty() {
            backlog.order.push_back(key);
        }
        versions.push((record, dest, source));
    }

    pub(super) fn work_off_backlog(&mut self, ctx: &mut MapCtx<'_>) {
        for _ in 0..KEYS_PER_STEP {
            let Some(key) = self.backlog.order.pop_front() else { break };
            let mut versions = self.backlog.versions.remove(&key).unwrap_or_default();
            // Once the newest is merged, the others are outdated and need no check.
            versions.stable_sort_by(|a, b| b.0.order(&a.0));
            for (record, dest, source) in versions {
                self.backlog.bytes -= record.size_bytes() + OVERHEAD_BYTES;
                self.receive(dest, key, record, source, ctx);
            }
        }
        match self.backlog.is_empty() {
            true => self.backlog = Backlog::default(),
            false => {
                let pause_us = if ctx.has_unread { UNREAD_PAUSE_US } else { 1 };
                self.timers.set(ctx.now_us + pause_us, Timer::Backlog);
            }
        }
    }
}
