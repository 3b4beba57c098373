//! What stands in the flock's map, who may write it, and the keys that decide that.
//!
//! ```text
//!   ca.key ── signs ──▶ k/n/<node>, k/o/<operator>      public keys and what they may do
//!                            │
//!   operator's key ── signs ─┼▶ s/ apps   t/ image names   x/ sealed values
//!   node's key ────── signs ─┴▶ n/ a/ p/ r/              what the node says of itself
//! ```
//!
//! Invariants:
//! - whether a record is valid follows from its bytes and the key records alone, never from what else a node holds: nodes with
//!   the same keys agree;
//! - nobody can write a key of somebody else, and what a key signed is void as soon as its own record is deleted or names
//!   another key;
//! - every table is bounded by what exists now. Only deletions by operators and evicted names are kept for ever.
//!
//! [`Key`] is the one table of all kinds of record. There is no IO and no clock here; only [`sealed`] draws random keys.

mod app;
pub mod chunks;
mod config;
mod identity;
mod ingress;
mod key;
mod keyring;
mod label;
mod monitor;
pub mod registry;
pub mod sealed;

pub use app::{DOCUMENT_BYTES_MAX, IMAGES_MAX, SUBMISSION_BYTES_MAX, Submission, SubmissionError};
pub use config::{CONFIG_BYTES_MAX, ConfigObject, is_marked};
pub use identity::{Grants, KeyRecord, Verb};
pub use ingress::IngressSettings;
pub use key::*;
pub use keyring::{Keyring, Sign, Signatures};
pub use label::{check_named, check_not_swallowed, parse_label, trimmed};
pub use monitor::MonitorSettings;

/// Bounds of the map for a flock of 1,000 nodes with 250 pods each.
#[must_use]
pub fn limits() -> gossip::Limits {
    gossip::Limits {
        records: 400_000,
        bytes: 256 << 20,
        lasting: LASTING,
        ..gossip::Limits::default()
    }
}
