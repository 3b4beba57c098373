//! How long the overlay carries the packets of pods that [need fencing](sched::Spec::needs_fencing)
//! without a sign of life from the agent.
//!
//! The overlay outlives the agent, so the flock may replace a pod whose node only seems dead. The
//! agent renews a lease whenever it has run gossip's timers. The lease ends before peers can have
//! declared the node dead, and so before a replacement starts.

use gossip::Gossip;

/// The lease of an agent that leaves its pods running. Peers replace none for a minute.
pub const STOPPED_US: u64 = 30_000_000;

/// The lease of a running agent. One of two nodes is no majority, and replaces no such pod.
#[must_use]
pub fn running_us(gossip: &Gossip) -> u64 {
    match gossip.members().nth(1) {
        Some(_) => gossip.detection_min_us(),
        None => u64::MAX,
    }
}
