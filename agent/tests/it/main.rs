//! Tests of the `quelead` binary, and of containers against podman's.

#[macro_use]
extern crate skip;

mod cli;
mod compat;
