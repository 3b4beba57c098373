//! `quelead`: what a machine runs. It wires gossip, sched, initd, imagefs and netshim, and serves the API.
//!
//! ```text
//!   api thread (axum, TLS, unix socket) ──calls──▶ ┌───────────── core thread (mio) ─────────────┐
//!   shims' sockets, gossip's UDP socket ─────────▶ │ gossip ⇄ sched ⇄ pods, ipam: pure cores      │
//!   worker (mounts, namespaces, shims) ◀──jobs──── │ node: carries outputs to where they are input│
//!   fetch (blobs from peers)           ◀─orders─── └──────────────────────────────────────────────┘
//!   data thread (netshim): pods' TUNs ⇄ encrypted UDP
//! ```
//!
//! Invariants: the core thread never blocks on disk, network or a child, but for the gossip log's fsync; a pod survives any
//! death of the agent, which finds it again by its directory and its shim's socket; nothing runs that no operator
//! signed; an image's bytes are used only after they hashed to the digest in the signed spec.
//!
//! Not here: decisions. What should run where is [`sched`]'s, what is known is [`gossip`]'s, what a process may do is
//! [`initd`]'s.

pub mod api;
pub mod backtrace;
pub mod clean;
pub mod decompressor;
mod event_loop;
pub mod events;
pub mod heaps;
pub mod join;
pub mod logging;
mod monitor;
pub mod moves;
pub mod namespace;
pub mod node;
#[cfg(test)]
mod rig;
pub mod runtime;
pub mod stranger;
