//! `quelead overlay`, the process that carries the pods' packets, and how the agent starts and
//! finds it. `netshim::overlay` has what the two say to each other.

mod launcher;
mod role;

use anyhow::Context as _;
pub(crate) use launcher::Processes;
pub(crate) use role::announce_agent;
pub use role::{ROLE, main};

/// Overrides the number of workers, for measurements.
const WORKERS_VARIABLE: &str = "QUELEA_OVERLAY_WORKERS";

/// The overlay's workers on this machine.
pub(crate) fn workers() -> anyhow::Result<u8> {
    let Ok(text) = std::env::var(WORKERS_VARIABLE) else {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        return Ok(netshim::overlay::workers_for(cores));
    };
    let workers = text.parse().ok().filter(|workers| (1..=16).contains(workers));
    workers
        .with_context(|| format!("{WORKERS_VARIABLE} is {text:?}; set it to 1 to 16, or unset it"))
}
