//! The limits that pods and outside clients can fill on a node.
//!
//! Each has a row in [`Limit`], and a source that gives its [`Reading`]. The agent derives the
//! metrics, the condition, the alert and the lines of `quelea why` from those.
//!
//! [`FairTable`] decides who loses when a limit is full, and [`Limiter`] tells the loser.

mod fair;
mod limiter;
mod reading;
mod table;

pub use fair::{FairTable, Owner, client_network};
pub use limiter::{Eviction, Lease, Limiter, Work};
pub use reading::{Holder, Reading, Source};
pub use table::Limit;
