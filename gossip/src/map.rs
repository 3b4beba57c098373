//! The replicated map: last writer wins, ordered by revision.
//!
//! ```text
//! push          a new record goes to 3 peers at once, and from each of them to 3 more
//! advert        its version goes to 3 peers every 200 ms for a few rounds; they pull if needed
//! anti-entropy  a ping's root hash differs ──▶ 256 bucket hashes ──▶ version lists ──▶ pulls
//! ```
//!
//! During a burst, a large flock pushes along a spanning tree instead (ADR 042).
//!
//! Except for the first push, the receiver pulls every transfer, so each node bounds its own
//! inbound traffic.

mod packed;
mod record;
mod replica;
mod store;
mod table;

pub use packed::{BodyParts, Codec};
pub(crate) use record::check_key;
pub use record::{Record, Rev};
pub(crate) use replica::{MapCtx, Replica};
pub(crate) use store::key_hash;

/// Longest encoded record: body, key, writer and numbers.
pub(crate) const ENCODED_MAX_BYTES: usize = crate::config::BODY_MAX_BYTES + 512;

#[cfg(test)]
mod tests;
