//! End-to-end tests on real kernels, in clusters of QEMU machines.
//!
//! ```text
//!  scenario ─▶ Cluster ─┬▶ Vm  = QEMU process, timed serial lines, QMP, control channel
//!                       ├▶ Vm
//!                       └▶ Fabric = a switch in this process (cuts, loss, delay, DHCP, pcap)
//! ```
//!
//! Invariants: a scenario with an operator or a server on the host needs root, and keeps its
//! network devices in a namespace of its own; KVM is used, but never required; one cluster at a
//! time; deadlines are written for an idle machine and stretched by [`pace`]; a failed test keeps
//! its directory (serial logs, capture, seed), and a passed one leaves nothing.
//!
//! Tests that need no kernel of their own belong beside the code.

#[cfg(test)]
#[macro_use]
extern crate skip;

pub mod accel;
pub mod cluster;
pub mod ctl;
pub mod disk;
mod disk_cache;
pub mod env;
pub mod fabric;
pub mod figures;
pub mod firmware;
mod host;
mod hotplug;
mod module;
pub mod pace;
pub mod qemu;
pub mod qmp;
pub mod scenario;
mod sys;
mod tpm;
pub mod vm;
pub mod wire;

pub use cluster::{Cluster, Machine};
pub use disk::Disk;
pub use env::{Env, Options};
