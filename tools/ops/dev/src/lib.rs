//! A flock of nodes on this machine, for development.
//!
//! ```text
//!  supervisor (its own network namespace: a bridge)
//!    ├─ node thread n1 ── PID, mount, net, IPC, UTS namespaces ── quelead init ── agent ── shims
//!    ├─ node thread n2 ── ...                         eth0 ─ veth ─ bridge
//!    └─ control socket: add, kill, start, stop, ports
//! ```
//!
//! The nodes can reach only registries outside the flock, through the supervisor's proxy in the
//! machine's own network.
//!
//! A node is a PID namespace, so killing its PID 1 simulates a power failure. Everything that a
//! node creates (mounts, links, processes, addresses) disappears with its namespaces. Only
//! directories and cgroups remain; the supervisor removes them, or its successor if it was killed.
//! If the supervisor dies, the kernel kills the nodes (`PR_SET_PDEATHSIG`).

#![cfg(target_os = "linux")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod control;
mod gateway;
mod node;
mod owner;
mod preflight;
mod proxy;
mod supervisor;
mod sys;

pub use control::{Request, add, local_ports, send};
pub use preflight::check;
pub use supervisor::{Plan, detach, stop, supervise};
