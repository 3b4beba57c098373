//! Retries and reports this node's records that the map refused.

use rand::Rng;

use super::Sched;
use crate::api::{Event, Output};
use crate::msg::shorten;
use crate::record::{claim_key, node_key};
use crate::turn::{Turn, backoff_ms};
use crate::view::AppKey;

/// First and longest wait before a refused record is written again, milliseconds.
const RETRY_MS: u64 = 500;
const RETRY_MAX_MS: u64 = 30_000;
/// A write that is not refused within this time was accepted: a refusal comes in the same turn.
const TAKEN_US: u64 = 1_000_000;
/// Bytes of a reason that are told.
const REASON_MAX: usize = 200;

/// A record that the map refused.
#[derive(Debug, Default)]
pub(super) struct RefusedWrite {
    tries: u32,
    /// It was just rewritten, and counts as accepted unless a refusal comes before `at`.
    again: bool,
    pub(super) at: u64,
}

impl Sched {
    /// The map refused a write of this node.
    pub(super) fn refused_write(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &str,
        reason: &str,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let mut reason = reason.to_owned();
        shorten(&mut reason, REASON_MAX);
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        if let Some(seat) = own_seat(turn.me(), key) {
            self.admit.unseen(&mut turn, seat, &reason);
        }
        let entry = self.unwritten.entry(key.to_owned()).or_default();
        if entry.tries > 0 && !entry.again {
            // A later change of the same record.
            return;
        }
        entry.tries += 1;
        entry.again = false;
        entry.at = now_us + turn.jitter_us(backoff_ms(RETRY_MS, RETRY_MAX_MS, entry.tries));
        if entry.tries == 1 {
            let records = self.unwritten.len() as u32;
            out.push(Output::Event(Event::Unwritten { records, key: key.to_owned(), reason }));
        }
    }

    /// Retries the writes that are due, and clears those that were accepted.
    pub(super) fn write_again(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let due = self.unwritten.iter().filter(|(_, u)| u.at <= now_us).map(|(key, _)| key.clone());
        for key in due.collect::<Vec<_>>() {
            let again = self.unwritten.get(&key).is_some_and(|u| u.again);
            let wanted = !again && self.rewrite(now_us, wall_ms, &key, rng, out);
            if let Some(entry) = self.unwritten.get_mut(&key).filter(|_| wanted) {
                (entry.again, entry.at) = (true, now_us + TAKEN_US);
                continue;
            }
            // Accepted, or obsolete.
            self.unwritten.remove(&key);
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            if let Some(seat) = own_seat(turn.me(), &key) {
                self.admit.unseen(&mut turn, seat, "");
            }
            let records = self.unwritten.len() as u32;
            out.push(Output::Event(Event::Unwritten { records, key, reason: String::new() }));
        }
    }

    /// Puts a record of this node once more, if there still is one of that key.
    fn rewrite(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &str,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) -> bool {
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        if key == node_key(turn.me()) {
            return self.admit.rewrite_node(&mut turn);
        }
        if let Some(seat) = own_seat(turn.me(), key) {
            return self.admit.rewrite_seat(&mut turn, seat);
        }
        let mut parts = key.split('/').skip(1);
        let (Some(namespace), Some(app)) = (parts.next(), parts.next()) else { return false };
        let app = AppKey::new(namespace, app);
        let coordination = self.apps.get(&app).and_then(|a| a.coordination.as_ref());
        let Some(record) = coordination.and_then(|l| l.written.as_ref()) else { return false };
        let body = record.encode();
        out.push(Output::Put { key: key.to_owned(), body });
        true
    }
}

/// The seat of this node that a key is of.
fn own_seat(me: &str, key: &str) -> Option<u32> {
    let seat = key.strip_prefix("a/")?.strip_prefix(me)?.strip_prefix('/')?.parse().ok()?;
    (claim_key(me, seat) == key).then_some(seat)
}
