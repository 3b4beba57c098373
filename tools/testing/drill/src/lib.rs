//! Plays an operator on a dev flock, from a seed, and checks that no sequence of commands loses
//! data. `docs/internals/testing.md` has the rules.
//!
//! [`generator`] makes [`step`]s, [`model`] judges their effects, and [`shrink`] shortens failures.
//! These have no IO. [`operator`] plays the steps with the real binaries.

pub mod campaign;
mod flock;
pub mod generator;
pub mod model;
mod observe;
pub mod operator;
pub mod project;
pub mod script;
pub mod setting;
pub mod shrink;
pub mod step;
pub mod team;
pub mod view;
mod witness;
