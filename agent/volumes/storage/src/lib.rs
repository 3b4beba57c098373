//! Volumes on a node's disk, and the disk's space.
//!
//! ```text
//!  disk      limits on what containers and volumes write, by quota or by measuring
//!  pools     further file systems for volumes, and which volume is on which
//!  reserve   the space that is kept free for the node's own state
//!  trash     the thread that deletes large trees, and reports those that stay
//!  volumes   persistent volumes: ownership, backup copies, snapshots, moves between nodes
//! ```

#[cfg(test)]
#[macro_use]
extern crate skip;

pub mod disk;
pub mod pools;
pub mod reserve;
pub mod trash;
pub mod volumes;
