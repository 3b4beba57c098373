//! Everything on a node's disk besides images: volumes, disk usage and the journal.
//!
//! ```text
//!  disk      limits on what containers and volumes write, by quota or by measuring
//!  reserve   the space that is kept free for the node's own state
//!  journal   the thread that writes app `history`, node events and the `audit` log
//!  peer_events  copies of other nodes' latest events
//!  trash     the thread that deletes large trees, and reports those that stay
//!  volumes   persistent volumes: ownership, backup copies, snapshots, moves between nodes
//! ```

pub mod audit;
pub mod disk;
pub mod history;
pub mod journal;
mod lines;
pub mod peer_events;
pub mod reserve;
pub mod trash;
pub mod volumes;
