//! The executable of the built-in init (`pid1/main.rs`).
//!
//! It is a sealed memfd, so a container that opens `/proc/1/exe` can neither write to it nor learn
//! anything about the node (CVE-2019-5736).

use std::ffi::CStr;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};

use rustix::fs::{MemfdFlags, Mode, SealFlags};
use rustix::io::{Errno, Result};

use super::plan::raise;

static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pid1"));
/// Its descriptor number in the child that executes it.
pub(super) const FILE: RawFd = 5;
/// The same as a path, because a custom seccomp filter may not allow `execveat`.
pub(super) const PATH: &CStr = c"/proc/self/fd/5";

/// Creates the memfd, which all containers of a node share.
pub(super) fn file() -> Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // Kernels before 6.3 lack the flag, and make every memfd executable.
    let fd = match rustix::fs::memfd_create("init", flags | MemfdFlags::EXEC) {
        Err(Errno::INVAL) => rustix::fs::memfd_create("init", flags)?,
        other => other?,
    };
    if rustix::io::write(&fd, PROGRAM)? != PROGRAM.len() {
        return Err(Errno::NOSPC);
    }
    rustix::fs::fchmod(&fd, Mode::from_raw_mode(0o555))?;
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    rustix::fs::fcntl_add_seals(&fd, seals)?;
    let fd = raise(fd)?;
    debug_assert!(fd.as_raw_fd() > FILE);
    Ok(fd)
}
