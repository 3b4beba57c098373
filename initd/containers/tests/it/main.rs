//! Real containers, started through the crate's public API.
//!
//! `leaks` counts this process's descriptors and `limits` changes its resource limits. Give each
//! test a process of its own, as `cargo xtask` does, or run one module with `--test-threads=1`.

mod bad;
mod common;
mod escape;
mod hooks;
mod hostile;
mod isolation;
mod items;
mod leaks;
mod limits;
mod options;
mod pod;
mod seccomp;
mod subpaths;
