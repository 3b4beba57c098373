//! The connection to a flock, errors and notes, and what else every operation needs.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod context;
pub mod cosign;
pub mod dev_flocks;
pub mod failure;
pub mod flocks;
pub mod gather;
pub mod input;
pub mod lease;
pub mod net;
pub mod node_binary;
pub mod port_mapping;
pub mod redact;
pub mod report;
pub mod site;
pub mod ssh;
pub mod text;
pub mod volume_api;
pub mod workspace;
