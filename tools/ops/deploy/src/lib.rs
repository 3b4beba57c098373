//! Apps, volumes and projects: from files to a finished release.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod app;
pub mod backup;
pub mod deploy;
pub mod list;
pub mod namespace;
pub mod project;
pub mod release;
pub mod specs;
pub mod volumes;
