//! PID 1: boots the machine, keeps the agent running, and shuts down cleanly.
//!
//! ```text
//!  kernel ──▶ PID 1 (init) ──▶ agent ──▶ shims (see the crate `containers`)
//!                └──▶ machine: devices, network, state disk, time, watchdog, power, kexec
//! ```
//!
//! Invariant: PID 1 parses no data from a network or a disk. Helper processes with few privileges
//! do that.

#[cfg(test)]
#[macro_use]
extern crate skip;

pub mod init;
pub mod machine;

use containers::{cgroup, sys};

pub use containers::{Error, Result};
