//! How long the overlay carries the packets of pods that [need fencing](sched::Spec::needs_fencing)
//! without a sign of life from the agent.
//!
//! The overlay outlives the agent, so the flock may replace a pod whose node only seems dead. The
//! agent renews a lease whenever it has run gossip's timers. The lease ends before peers that list
//! the node as alive can have declared it dead, and so before a replacement starts. It does not
//! fence a node that is cut off while its agent runs.

use gossip::{Gossip, State};

/// The longest [`stopped_us`]. Peers that have the agent's farewell replace no pod for a minute.
pub const STOPPED_US: u64 = 30_000_000;

/// The lease of a running agent. One of two nodes is no majority, and replaces no such pod.
#[must_use]
pub fn running_us(gossip: &Gossip) -> u64 {
    match gossip.members().nth(1) {
        Some(_) => gossip.detection_min_us(),
        None => u64::MAX,
    }
}

/// The lease of an agent that exits and leaves its pods running. Without a majority, its farewell
/// does not reach the nodes that would replace them.
#[must_use]
pub fn stopped_us(gossip: &Gossip) -> u64 {
    let peers = || gossip.members().filter(|member| member.state != State::Left);
    let alive = peers().filter(|member| member.state == State::Alive).count();
    let has_majority = 2 * (alive + 1) > peers().count() + 1;
    if has_majority { STOPPED_US } else { running_us(gossip).min(STOPPED_US) }
}
