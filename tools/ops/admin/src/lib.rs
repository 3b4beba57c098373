//! Nodes, machines, keys, the ingress, monitoring, backups to a directory, restores and `sync`.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod backup;
pub mod boot;
pub mod doctor;
pub mod flock;
pub mod ingress;
pub mod invite;
pub mod machine;
pub mod monitor;
pub mod node;
pub mod remove;
pub mod restore;
pub mod sync;
pub mod system_app;
pub mod up;
pub mod upgrade;
