//! Containers: pod shims, launch and isolation.
//!
//! ```text
//!  agent ──spawn──▶ shim, one per pod ──clone3──▶ container ──▶ small init ──▶ program
//!     ▲              │ holds: netns, TUN and user namespace fds, pidfds, log pipes
//!     └─ shim.sock ──┘ decides: restart, backoff, probes, order of start and stop
//!
//!  a container:  Waiting ─▶ Starting ─▶ Running ─▶ Exited ─▶ Backoff ─▶ Starting ...
//!                                          └─▶ Stopping ─▶ Done
//! ```
//!
//! - [`pod`]: the spec that a shim receives.
//! - [`shim`]: the shim role, its client, and the pure state machine that supervises a pod.
//! - [`launch`]: the start of one container, with its OCI hooks.
//! - [`seccomp`], [`userns`], [`cgroup`]: the parts of its isolation.
//! - [`apparmor`]: keeps the host's profiles away from its programs.
//! - [`grants`]: host resources for pods; [`beneath`]: safe paths through granted directories.
//! - [`log`], [`probe`]: its output and its health; [`files`]: access for `quelea pod cp`.
//!
//! Invariants: a pod outlives the agent that started it. The shim has one thread and no unbounded
//! queue. Nothing allocates between `clone3` and `execve`. Every path inside a root file system is
//! resolved by `openat2(RESOLVE_IN_ROOT)`. A container that cannot get the isolation in its spec
//! either does not start or reports a [`Condition`](shim::Condition).
//!
//! Not here: images and overlay mounts, addresses and packets, placement. The caller brings a
//! mounted root, a network namespace and a complete spec.

pub mod apparmor;
pub mod beneath;
pub mod cgroup;
pub mod crash;
pub mod debug;
mod error;
pub mod files;
pub mod grants;
pub mod launch;
pub mod log;
pub mod pod;
pub mod probe;
pub mod sandbox;
pub mod seccomp;
pub mod shim;
pub mod sys;
pub mod userns;

pub use error::{Error, Result};
