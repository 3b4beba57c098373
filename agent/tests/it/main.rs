//! Tests of the `quelead` binary, and of containers against podman's.

mod cli;
mod compat;
