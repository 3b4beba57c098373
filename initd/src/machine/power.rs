//! Shutdown: terminates and kills all processes, unmounts the file systems and powers off or
//! reboots.

use super::{console::log, mounts, phase::Power};
use rustix::{
    process::{Pid, Signal, WaitOptions, kill_process, waitpid},
    system::{RebootCommand, reboot},
};
use std::{
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// How long processes have between SIGTERM and SIGKILL.
const TERM_MS: u64 = 2_000;
/// How long to wait for killed processes. One that is stuck in the kernel must not block the
/// shutdown.
const KILL_MS: u64 = 3_000;
/// The most processes signalled in one round; `cgroup.kill` catches the rest.
const PROCESSES_MAX: usize = 65_536;

/// Performs a whole shutdown, for a PID 1 other than `init::main`. Pods should be drained first.
pub fn halt(power: Power) -> ! {
    log!("{}: terminating the remaining processes", power.name());
    end_processes();
    log!("{}: unmounting file systems", power.name());
    // sync(2) blocks forever on a dead disk, so it runs on a thread with a timeout.
    if let Ok(thread) = std::thread::Builder::new().spawn(sync_and_unmount) {
        let start = Instant::now();
        while !thread.is_finished() && start.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    end(power)
}

/// Powers off or reboots. Everything must be stopped and unmounted.
pub(super) fn end(power: Power) -> ! {
    log!("{}: now", power.name());
    let ended = reboot(match power {
        Power::Off => RebootCommand::PowerOff,
        Power::Reboot => RebootCommand::Restart,
        Power::Halt => RebootCommand::Halt,
        Power::Kexec => RebootCommand::Kexec,
    });
    log!("{}: {}", power.name(), ended.err().map_or_else(String::new, |e| e.to_string()));
    if power == Power::Kexec {
        // kexec failed, so reboot through the firmware into the last good kernel.
        let _ = reboot(RebootCommand::Restart);
    }
    // The firmware does not support the action. PID 1 must not exit, or the kernel would panic.
    let _ = reboot(RebootCommand::Halt);
    loop {
        std::thread::sleep(Duration::from_secs(3600));
    }
}

pub(crate) fn has_shutdown_hook() -> bool {
    Path::new(super::SHUTDOWN_HOOK).exists()
}

/// Runs the shutdown hook, syncs, then unmounts every file system or makes it read-only.
pub(crate) fn sync_and_unmount() {
    if has_shutdown_hook() {
        // Not waited for by its status: PID 1's loop reaps it.
        let hook = Command::new(super::SHUTDOWN_HOOK).stdout(Stdio::piped()).spawn();
        if let Some(mut output) = hook.ok().and_then(|mut child| child.stdout.take()) {
            let _ = std::io::copy(&mut output, &mut std::io::sink());
        }
    }
    rustix::fs::sync();
    // A snapshot keeps a file of the state disk open.
    let state = blockdev::MappedDevice(blockdev::STATE_DEVICE.into());
    let _ = blockdev::snapshot::Origin::try_lock(&state).and_then(|it| it.discard_all());
    mounts::unmount_all();
}

/// Kills every cgroup but PID 1's own, which also catches processes that fork faster than they are
/// signalled.
pub(crate) fn kill_cgroups() {
    for entry in std::fs::read_dir(mounts::CGROUP_ROOT).into_iter().flatten().flatten() {
        // PID 1 is in `init`.
        if entry.file_name() != "init" {
            let _ = std::fs::write(entry.path().join("cgroup.kill"), "1");
        }
    }
}

fn end_processes() {
    signal_all(Signal::TERM);
    if !gone_within(TERM_MS) {
        kill_cgroups();
        signal_all(Signal::KILL);
        if !gone_within(KILL_MS) {
            log!("{} processes could not be killed", processes().len());
        }
    }
}

fn signal_all(signal: Signal) {
    for pid in processes() {
        let _ = kill_process(pid, signal);
    }
}

fn gone_within(ms: u64) -> bool {
    let start = Instant::now();
    loop {
        while matches!(waitpid(None, WaitOptions::NOHANG), Ok(Some(_))) {}
        if processes().is_empty() {
            return true;
        }
        if start.elapsed() >= Duration::from_millis(ms) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Everything but PID 1 and the kernel's own threads, which have no command line.
fn processes() -> Vec<Pid> {
    std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
            let user = std::fs::read(Path::new("/proc").join(pid.to_string()).join("cmdline"));
            let ours = user.is_ok_and(|line| !line.is_empty());
            (pid != 1 && ours).then(|| Pid::from_raw(pid)).flatten()
        })
        .take(PROCESSES_MAX)
        .collect()
}
