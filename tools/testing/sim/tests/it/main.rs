//! Tests of the simulator, and of shipped code on virtual time.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod conflicts;
mod named_volumes;
mod net;
mod scheduling;
mod seeds;
mod volumes;
