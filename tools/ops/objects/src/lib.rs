//! Secrets, configs, images, registry logins and pods.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod image;
pub mod pod;
pub mod registry;
pub mod registry_server;
pub mod values;
