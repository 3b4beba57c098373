//! Operations on one app: reading its state, submitting a version, and following the rollout.

pub mod author;
pub mod changes;
pub mod conflict;
pub mod deleters;
pub mod deployment;
pub mod feed;
pub mod history;
pub mod host_owners;
pub mod losses;
pub mod outcome;
mod program;
pub mod run_now;
pub mod spec;
pub mod stack;
pub mod stop;
pub mod submit;
pub mod summary;
mod trial;
pub mod verdict;
pub mod wait;
pub mod watch;
