//! Tests of the scheduler's public API.

mod corpus;
mod extension;
mod record;
mod replay;
mod scheduling_keys;
mod spec;
mod volume_keys;
