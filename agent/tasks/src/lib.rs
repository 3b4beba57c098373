//! An agent's background work (ADR 032).
//!
//! A [`Task`] has a [`Schedule`] and one `run`. The [`Driver`] starts the runs, retries those that
//! fail, and keeps each task's [`Status`] on a [`Board`]. [`duty`] decides which node does a job
//! for the whole flock.

mod driver;
pub mod duty;
mod status;
mod task;

pub use self::driver::{Driver, Observer};
pub use self::status::{Board, State, Status};
pub use self::task::{Error, Next, Run, Schedule, Task, Trigger, WakeUp};
