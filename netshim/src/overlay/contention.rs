//! Notices when a worker serves only one conversation, whose ends are two tenants. Short
//! turns and queues would then protect nobody, and cost about a tenth more CPU time.

use super::fair_queue::Tenant;

/// A further tenant counts for this long.
const MEMORY_US: u64 = 5_000_000;
/// The score at which a stream counts as the only one: 8 MB in a row. Several alternate sooner.
const LONE_SCORE: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct Contention {
    /// The last two tenants, the latest first, and when each had a packet.
    tenants: [Option<(Tenant, u64)>; 2],
    until_us: u64,
    /// The ports of the last TCP packet from a shared input, and a score that its large packets
    /// raise and its small ones lower.
    stream: (Option<(u16, u16)>, u32),
}

impl Contention {
    /// Notes a tenant's packet.
    pub(super) fn note(&mut self, now_us: u64, tenant: Tenant) {
        let [first, second] = self.tenants;
        if first.is_none_or(|(known, _)| known != tenant) {
            if second.is_some_and(|(known, at_us)| known != tenant && now_us < at_us + MEMORY_US) {
                self.until_us = now_us + MEMORY_US;
            }
            self.tenants[1] = first;
        }
        self.tenants[0] = Some((tenant, now_us));
    }

    pub(super) fn is_contended(&self, now_us: u64) -> bool {
        now_us < self.until_us
    }

    /// Notes a packet from a shared input, with its ports if it is TCP. Returns whether it belongs
    /// to the only stream there is. That needs no queue here, because its window bounds the
    /// kernel's.
    pub(super) fn is_lone_stream(
        &mut self,
        now_us: u64,
        ports: Option<(u16, u16)>,
        is_large: bool,
    ) -> bool {
        let score = match self.stream {
            (known, _) if known != ports || ports.is_none() => 0,
            (_, score) if is_large => (score + 2).min(4 * LONE_SCORE),
            (_, score) => score.saturating_sub(1),
        };
        self.stream = (ports, score);
        score >= LONE_SCORE && !self.is_contended(now_us)
    }
}
