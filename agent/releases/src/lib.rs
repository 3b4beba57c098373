//! A release changes several records as one (ADR 044). The operator signs every record of both
//! directions beforehand, as a [`Script`]. A [`Machine`] decides which of them to publish next.
//!
//! ```text
//!   planner ──▶ Script ──▶ commit::seal ──▶ the map ──▶ Coordinator ──▶ Machine ──▶ records
//! ```
//!
//! The progress of a release is which of its records the map has. So there is no journal, any node
//! can take over, and two that act at once do no harm. Nothing here does IO.

pub mod commit;
mod coordinator;
mod health;
pub mod lease;
mod machine;
mod script;

pub use self::coordinator::{Coordinator, Cores, Output, Report, next_step};
pub use self::health::{AppFacts, Fault};
pub use self::machine::{Decision, Flock, KeyVersion, Machine, Phase, StepId};
pub use self::script::{
    Condition, Gate, Script, Stage, Step, Watch, Write, drop_repetitions, next_id,
};

/// The node feature of builds that carry out releases.
pub const FEATURE: &str = "releases";
