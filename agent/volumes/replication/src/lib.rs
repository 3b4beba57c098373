//! Decides which copy of a replicated volume may be written. No IO; see ADR 027.
//!
//! A volume has two copies and a witness. These three *voters* agree on its [`Layout`] through a
//! compare-and-swap [`register`]. On each of their nodes a [`Replica`] compares that layout with
//! the local [`Device`], and returns the next [`Action`] for it.
//!
//! Gossip and clocks only decide *when* a change is proposed. No acknowledged write is lost,
//! whatever they say, because of these rules:
//!
//! 1. A primary writes without its peer only after it has swapped the peer out of the layout.
//! 2. A secondary is promoted without its peer only after it has swapped itself in as the primary.
//! 3. A copy is recorded as current only while both are connected and up to date.
//! 4. A copy that was rebooted or detached since then may not go on alone: its peer may have
//!    acknowledged writes meanwhile. For the same reason a primary connects to its peer only after
//!    it has recorded that they are paired.
//! 5. A deposed primary kills its pods before it lets their frozen writes end.
//! 6. A restarted primary lets a current secondary take over, instead of overwriting it.
//! 7. A primary freezes when neither disk is up to date. The crate `drbd` sets that.

mod device;
mod layout;
pub mod register;
mod repair;
mod replica;
mod spread;

pub use device::{Action, Device, Disk, Link, Resource};
pub use layout::{DataCopy, Layout, Member};
pub use replica::{Durable, Input, Output, Peer, Replica};
pub use sched::volume::replicated::{CopyObstacle, ReplicaReport, SpreadMove};
