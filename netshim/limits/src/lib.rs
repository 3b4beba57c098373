//! The limits that pods and outside clients can fill on a node.
//!
//! Each has a row in [`Limit`], and a source that gives its [`Reading`]. The agent derives the
//! metrics, the condition, the alert and the lines of `quelea why` from those.

mod reading;
mod table;

pub use reading::{Holder, Reading, Source};
pub use table::Limit;
