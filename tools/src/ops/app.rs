//! Operations on one app: reading its state, submitting a version, and following the rollout.

pub mod author;
pub mod changes;
pub mod conflict;
pub mod deployment;
pub mod history;
pub mod lifecycle;
pub mod losses;
pub mod outcome;
mod program;
pub mod remove;
pub mod run_now;
pub mod run_once;
pub mod scale;
pub mod spec;
pub mod stack;
pub mod stop;
pub mod submit;
mod trial;
pub mod wait;
pub mod watch;
