//! `quelead`, the program on each machine. It wires gossip, sched, initd, imagefs and netshim
//! together, and serves the API.
//!
//! ```text
//!   api thread (axum, TLS, unix socket) ──calls──▶ ┌─── core thread (mio) ───┐
//!   shims' sockets, gossip's UDP socket ─────────▶ │ `event_loop` drives the │
//!   worker (mounts, namespaces, shims) ◀──jobs──── │ parts of `node`, which  │
//!   fetch (blobs from peers)           ◀─orders─── └─ hold the pure cores ───┘
//!   overlay process (netshim): pods' TUNs ⇄ encrypted UDP
//! ```
//!
//! Invariants: the core thread never blocks on disk, network or a child, except for the gossip
//! log's fsync. A pod survives any crash of the agent, which finds it again by its directory and
//! its shim's socket. Nothing runs without an operator's signature. An image is used only after it
//! has matched the digest in the signed spec.
//!
//! Placement is decided in [`sched`], and membership in [`gossip`]. This crate decides admission,
//! tenancy and when backups run. Its modules form layers, which `cargo xtask test deps` checks:
//! the base, `node`, background work, `api`, and start-up.

#[cfg(test)]
#[macro_use]
extern crate skip;

mod api;
mod audit;
mod backups;
mod body;
mod boxed;
mod calls;
pub mod clean;
mod console;
pub mod copier;
mod crashes;
pub mod debugger;
pub mod decompressor;
mod error;
mod event_loop;
pub mod events;
pub mod features;
pub mod gateway;
mod host_usage;
pub mod join;
pub mod logging;
pub mod machine;
mod machine_start;
mod monitor;
pub mod moves;
pub mod namespace;
pub mod node;
pub mod overlay;
mod pools;
pub mod prober;
mod problems;
mod replicas;
mod retained;
#[cfg(test)]
mod rig;
pub mod runtime;
mod state;
pub mod stranger;
mod sys;
mod sysctl;
mod volume;
