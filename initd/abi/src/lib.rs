//! Formats and numbers of Linux and the network that several crates need.
//!
//! Every layer may import this crate, so it has no dependencies and no `unsafe` code, and opens no
//! sockets. Something belongs here only if a kernel header, an RFC, a man page,
//! `docs/reference/kernel-arguments.md` or `docs/formats.md` defines it and at least two crates use
//! it.

mod arch;
pub mod boot;
mod crc32c;
pub mod dns;
pub mod file;
pub mod netlink;
pub mod network;
pub mod resolv;
pub mod rlimit;
pub mod rtnetlink;
pub mod signal;
pub mod text;

pub use arch::{Arch, EfiNames};
pub use crc32c::{crc32c, crc32c_from};
