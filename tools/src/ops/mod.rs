//! The operations: functions that take plain parameters and return typed results.
//!
//! They parse no command line and print nothing. Notes and warnings go to a [`report::Reporter`],
//! and the progress of a long operation to a callback.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod app;
pub mod backup;
pub mod boot;
pub mod context;
pub mod cosign;
pub mod deploy;
#[cfg(target_os = "linux")]
pub mod dev;
pub mod dev_flocks;
pub mod doctor;
pub mod failure;
pub mod flock;
pub mod flocks;
pub mod gather;
pub mod image;
pub mod ingress;
pub(crate) mod input;
pub mod invite;
pub mod lease;
pub mod list;
pub mod machine;
pub mod monitor;
pub mod namespace;
pub mod net;
pub mod node;
mod node_binary;
pub mod pod;
pub mod project;
pub mod registry;
pub mod registry_server;
pub mod release;
pub mod remove;
pub mod report;
pub mod restore;
pub mod serve;
pub mod site;
pub mod specs;
pub mod ssh;
pub mod sync;
pub mod system_app;
pub mod up;
pub mod upgrade;
pub mod values;
pub mod volume_api;
pub mod volumes;
mod workspace;
