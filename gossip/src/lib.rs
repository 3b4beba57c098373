//! Cluster membership and an eventually consistent map that is replicated to every node.
//!
//! ```text
//!             datagrams                              events: members, records, messages
//!   peers ◀──────────────▶ frame ◀──▶ swim ◀──▶ map ──────────────────▶ the layers above
//!             (driver)      │          │          │                     put, delete, unicast
//!                      encryption,  membership  records ──▶ persist ──▶ disk (driver)
//!                      replay check
//! ```
//!
//! [`Gossip`] is the core: `step(now, input) -> outputs`. It has no socket, file, clock, thread or
//! random source, so one process can run a thousand nodes on virtual time from one seed.
//! [`driver::Driver`] is the IO shell: a UDP socket and a log. The `swim` module lists the
//! protocol's parts and its changes from SWIM and Lifeguard.
//!
//! A member's states, as others see them:
//!
//! ```text
//!   Alive ──probe failed──▶ Suspect ──timeout, own probe failed too──▶ Dead ──forget──▶ (gone)
//!     ▲ ▲                      │                                        │                 │
//!     │ └──refuted: incarnation + 1─────────────────────────────────────┘                 │
//!     └──restarted: generation + 1 (also from Left) ──────────────────────────────────────┘
//! ```
//!
//! If members have keys ([`Trust::knows`]), deleting a member's key takes the place of `forget`:
//! each node then removes the member by itself. A *proof* in this crate is a signature.
//!
//! Invariants, and the tests that hold them:
//! - A member's address, generation, incarnation, leave and unicasts count only with its own
//!   signature. Others can only suspect it and declare it dead. Deleting a key voids everything
//!   that it signed (`tests/it/compromised.rs`).
//! - A frame changes nothing and gets no reply unless it is encrypted with a key of the ring, bound
//!   to this boot of this node, and not a replay (`tests/it/hostile.rs`). The one exception is a
//!   *hello* replayed to a node that has restarted since. It gets one reply, no longer than itself
//!   and bound to the original sender.
//! - Any other address of a member is used only after the member has signed an answer to a
//!   challenge sent there (`sim --translated`).
//! - The same updates in any order, with any duplicates, give the same member list and map
//!   (`swim::tests`, `map::tests`).
//! - A node never declares a member dead that its own probe reached, nor on a single report. No
//!   live member is declared dead at 10 % loss, across a one-way partition, or after a local stall
//!   (`tests/it/faults.rs`).
//! - A nonce is never reused: the boot id is random, and a sender stops before its counter wraps.
//! - A record reported by [`Event::Durable`] is on disk. The event loop never waits for the disk,
//!   and a corrupt log is never mistaken for an empty one (`disk::tests`, `tests/it/driver.rs`).
//! - Every table, queue and packet is bounded. Excess is dropped and counted, and anti-entropy
//!   recovers it.
//!
//! Non-goals: a leader, a quorum, multi-key transactions, read-your-writes across nodes, IP
//! fragmentation, name resolution, replies to unauthenticated senders. The gossip key alone does
//! not authenticate a name, except with [`TrustAll`] in tests.

// Elsewhere the command line needs only the records.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod api;
pub mod clock;
mod config;
mod core;
#[cfg(target_os = "linux")]
mod disk;
#[cfg(target_os = "linux")]
pub mod driver;
mod error;
mod frame;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod fuzz;
mod host;
mod map;
mod member;
mod message;
mod outbox;
mod pmtu;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod rig;
mod swim;
#[cfg(target_os = "linux")]
mod sys;
mod timers;
mod trust;
mod wire;

pub use api::{Event, Expect, Input, Output, Persist, Route};
pub use clock::wall_ms;
pub use config::{
    BODY_MAX_BYTES, Config, Limits, MEMBERS_MAX, PACKET_MAX_BYTES, PACKET_SAFE_BYTES, Profile,
    SEEDS_MAX, Timing, UNICAST_MAX_BYTES,
};
pub use core::{Gossip, PersistedState, Stats};
pub use error::{Corruption, Error};
pub use frame::{KEYS_MAX, KeyRing, SecretKey};
pub use host::group_for;
pub use map::{BodyParts, Codec, Record, Rev};
pub use member::{Identity, Member, MemberInfo, MemberProof, State};
pub use swim::ADDRESSES_MAX;
pub use trust::{Delivery, PROOF_BYTES, Proof, Trust, TrustAll};
