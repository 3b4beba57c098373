//! `quelead decompress`: gzip and zstd from standard input to standard output, in a sandbox.

use std::io;
use std::process::Command;

use containers::sandbox::{self, Helper};
use containers::seccomp::table::Verdict;
use rustix::process::{Resource, Rlimit, setrlimit};

/// Its first argument.
pub const ROLE: &str = "decompress";
/// Room for zstd's largest common window, 128 MiB, while its buffer doubles.
const MEMORY_BYTES_MAX: u64 = 512 << 20;
/// Its three pipes and memory: no file, socket or process.
const CALLS: [&str; 10] = [
    "read",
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
    imagefs::decompress_stdio(confine).inspect_err(|error| eprintln!("{error}")).map_or(1, |()| 0)
}
