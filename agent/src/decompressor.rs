//! `quelead decompress`: the sandbox in which layers are decompressed, parsed and indexed.
//!
//! The work is [`imagefs::sandbox_main`]; this module drops the privileges.

use std::io;
use std::process::Command;

use containers::sandbox::{self, Helper};
use containers::seccomp::table::Verdict;
use rustix::process::{Resource, Rlimit, setrlimit};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "decompress";
/// Room for zstd's largest common window, 128 MiB, while its buffer doubles, or for the tree of a
/// layer with a million files.
const MEMORY_BYTES_MAX: u64 = 512 << 20;
/// Enough for the three standard streams and for memory. It can open no file or socket.
const CALLS: [&str; 11] = [
    "read",
    "pread64",
    "write",
    "writev",
    "brk",
    "mmap",
    "mremap",
    "munmap",
    "madvise",
    "rt_sigreturn",
    "exit_group",
];

pub(crate) fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg(ROLE).env_clear();
    command
}

/// Returns the exit code.
#[must_use]
pub fn main() -> i32 {
    let confine = || -> io::Result<()> {
        let limit = Some(MEMORY_BYTES_MAX);
        setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit })?;
        sandbox::confine(
            Helper::Decompressor,
            &sandbox::profile(CALLS.map(|call| (call, Verdict::Allow))),
        )
    };
    let job: Vec<String> = std::env::args().skip(2).collect();
    imagefs::sandbox_main(&job, confine).inspect_err(|error| eprintln!("{error}")).map_or(1, |()| 0)
}
