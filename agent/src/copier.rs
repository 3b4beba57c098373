//! `quelead copy`: reads or writes the files of a container for `quelea pod cp`, from inside its
//! mount namespace. The image needs no `tar`, and no link in it leads to the host.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command};

use client::files::{self, Side};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "copy";

/// Starts a copy out of the container with the process `pid`, or `into` it.
pub(crate) fn spawn(pid: u32, path: &str, into: bool, stdio: [OwnedFd; 3]) -> io::Result<Child> {
    let [stdin, stdout, stderr] = stdio;
    let mut command = Command::new("/proc/self/exe");
    command.args([ROLE, &pid.to_string(), if into { "in" } else { "out" }, path]).env_clear();
    command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()
}

/// Returns the exit code.
#[must_use]
pub fn main() -> i32 {
    let run = || {
        let arguments = <[String; 3]>::try_from(Vec::from_iter(std::env::args().skip(2)));
        let [pid, direction, path] = arguments.map_err(|_| io::ErrorKind::InvalidInput)?;
        containers::files::enter(pid.parse().map_err(io::Error::other)?)?;
        match direction.as_str() {
            "in" => files::unpack(io::stdin().lock(), Path::new(&path), Side::Container),
            _ => files::pack(Path::new(&path), io::BufWriter::new(io::stdout().lock())),
        }
    };
    run().inspect_err(|error| eprintln!("{error}")).map_or(1, |()| 0)
}
