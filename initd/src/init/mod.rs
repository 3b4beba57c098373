//! PID 1: reaps orphans, keeps the agent running and shuts the node down cleanly.
//!
//! It has one thread and one poll loop. The agent is an ordinary child, restarted with capped
//! backoff without disturbing running pods. `core` decides and `shell` executes; neither may panic.

pub(crate) mod core;
pub mod link;
mod shell;
mod supervisor;
pub mod systemd;

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use self::core::Settings;
use crate::{machine, sys};

/// Where PID 1 runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// PID 1 of a development PID namespace: mounts `/proc` only, ends by exiting.
    Namespace,
    /// PID 1 of a machine: boots it ([`machine::boot`]), ends it by `reboot(2)`.
    Machine,
}

/// The settings of PID 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub mode: Mode,
    /// The agent's program and arguments. Maintenance mode appends `--maintenance --reason TEXT`.
    pub agent: Vec<OsString>,
    /// The agent's configuration file, without which it is not started. A line `maintenance = true`
    /// before the first table selects maintenance mode. With `None` the agent is always started.
    pub node_config: Option<PathBuf>,
    /// How long the agent may take to exit after SIGTERM.
    pub grace_ms: u32,
    /// How long the agent may take to stop all pods before that, unless it asks for more.
    pub drain_ms: u32,
    /// A new agent that sends no message within this time counts as hung; `None` disables the
    /// timeout.
    pub first_message_ms: Option<u32>,
}

/// A nonblocking pipe that receives a byte for each SIGTERM and SIGINT, so that a poll loop can
/// shut down cleanly. Children do not inherit it. Call this once per process.
///
/// # Errors
/// [`crate::Error::Sys`].
pub fn end_signals() -> crate::Result<OwnedFd> {
    sys::signal_pipe(&[libc::SIGTERM, libc::SIGINT])
        .map_err(|e| crate::Error::sys("sigaction", "SIGTERM", e))
}

/// Runs as PID 1. Returns the namespace's exit code: 0 after a clean shutdown, 1 if this process is
/// not PID 1 or cannot mount `/proc`. On a machine it never returns.
///
/// SIGTERM and SIGPWR shut the node down and power a machine off; SIGINT reboots it. A second
/// signal skips the drain. SIGKILL from the parent namespace acts as a power cut.
#[must_use]
pub fn main(config: &Config) -> i32 {
    if std::process::id() != 1 {
        log(format_args!("init must run as PID 1, but this process is PID {}", std::process::id()));
        return 1;
    }
    let booted = match config.mode {
        Mode::Machine => {
            let booted = machine::boot();
            // The boot code is not needed again.
            sys::release_program_pages();
            Some(booted)
        }
        Mode::Namespace => {
            if let Err(e) = mount_proc() {
                log(format_args!("cannot mount /proc: {}", std::io::Error::from(e)));
                return 1;
            }
            None
        }
    };
    let settings = Settings {
        drain_ms: config.drain_ms.into(),
        grace_ms: config.grace_ms.into(),
        first_message_ms: config.first_message_ms.map(u64::from),
        kexec: booted.is_some(),
        trial_until_ms: booted.as_ref().and_then(|b| b.cmdline.trial_s).map(|s| s * 1000),
    };
    match shell::Shell::new(config, settings, booted) {
        Ok(mut shell) => shell.run(),
        Err(e) => {
            log(format_args!("signals: {}", std::io::Error::from(e)));
            if config.mode == Mode::Machine {
                // Memory or descriptors ran out before anything started. The kernel panics if PID 1
                // exits.
                machine::halt(machine::Power::Reboot);
            }
            1
        }
    }
}

/// Writes a line to standard error. Unlike `eprintln!` it does not panic if that fails.
fn log(line: std::fmt::Arguments<'_>) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "quelea init: {line}");
}

fn mount_proc() -> rustix::io::Result<()> {
    use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
    // The mount must not propagate to the host, however the namespace was created.
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("proc", "/proc", "proc", flags, None::<&std::ffi::CStr>)
}
