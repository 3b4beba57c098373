//! Counts the CPU time that the shim spends on a container's output against that container's limit.
//! No IO.
//!
//! The shim cannot join the container's cgroup: it would be throttled, frozen and killed with it.
//! It stops reading instead while both together are over the limit, and the full pipe then holds
//! the program back. Probes, signals and clients are served meanwhile.

/// The container's usage is read once per this much work, so a quiet one costs nothing.
const BATCH_US: u64 = 2_000;
/// Unused time is saved up for this long, the period of `cpu.max`.
const BURST_US: u64 = 100_000;
/// Output always gets the limit divided by this, or a busy container could never log.
const FLOOR_DIVISOR: u64 = 10;

#[derive(Default)]
pub(super) struct Pacer {
    /// The shim's CPU time since the last batch.
    unpaid_us: u64,
    /// The container's own CPU time at the last batch.
    container_us: u64,
    /// Output is not read before this time.
    pub(super) resume_at_us: u64,
}

impl Pacer {
    /// Adds CPU time of the shim. `container_us` reads the container's own total.
    pub(super) fn charge(
        &mut self,
        now_us: u64,
        cpu_us: u64,
        limit_milli: u32,
        container_us: impl FnOnce() -> u64,
    ) {
        self.unpaid_us += cpu_us;
        if self.unpaid_us < BATCH_US {
            return;
        }
        let shim_us = std::mem::take(&mut self.unpaid_us);
        let before_us = std::mem::replace(&mut self.container_us, container_us());
        // A restart can reset the container's counter.
        let used_us = shim_us + self.container_us.saturating_sub(before_us);
        let wall_us = |cpu_us: u64| cpu_us.saturating_mul(1000) / u64::from(limit_milli.max(1));
        self.resume_at_us = (self.resume_at_us + wall_us(used_us))
            .clamp(now_us.saturating_sub(BURST_US), now_us + wall_us(shim_us * FLOOR_DIVISOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thousandths of a CPU for the shim and for the container, over 100 s with a limit of 200.
    /// Each millisecond of the shim's work costs the writer `writer_us`, and other threads of the
    /// container use `busy_milli` all the time.
    fn shares(writer_us: u64, busy_milli: u64) -> (u64, u64) {
        let (mut pacer, mut shim_us, mut written_us) = (Pacer::default(), 0, 0);
        // An idle hour earns no more than one burst.
        let start_us = 3_600_000_000;
        let mut now_us = start_us;
        let container_us =
            |now_us, written_us| written_us + (now_us - start_us) * busy_milli / 1000;
        while now_us < start_us + 100_000_000 {
            now_us = now_us.max(pacer.resume_at_us) + 1000;
            shim_us += 1000;
            written_us += writer_us;
            pacer.charge(now_us, 1000, 200, || container_us(now_us, written_us));
        }
        let milli = |cpu_us: u64| (cpu_us + 50_000) / 100_000;
        (milli(shim_us), milli(container_us(now_us, written_us)))
    }

    #[test]
    fn output_gets_what_the_container_leaves_of_its_limit() {
        assert_eq!(shares(0, 0), (200, 0));
        assert_eq!(shares(1000, 0), (100, 100));
        assert_eq!(shares(0, 150), (50, 150));
    }

    #[test]
    fn a_container_at_its_limit_can_still_log() {
        assert_eq!(shares(0, 200), (20, 200));
    }

    #[test]
    fn output_within_the_limit_never_waits() {
        let mut pacer = Pacer::default();
        for now_us in (1..1000).map(|n| n * 10_000) {
            pacer.charge(now_us, 500, 200, || now_us / 10);
            assert!(pacer.resume_at_us <= now_us);
        }
    }
}
