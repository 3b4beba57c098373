//! PID 1's helper processes. Each runs under its own name and is restarted after a crash.

use super::{console::log, netd, serial, uevent};
use std::{
    os::unix::process::CommandExt as _,
    process::{ChildStdout, Command, Stdio},
};

/// The longest restart backoff.
pub(super) const PAUSE_MS_MAX: u64 = 30_000;

#[derive(Debug)]
pub(super) struct Helper {
    name: &'static str,
    pid: Option<u32>,
    falls: u32,
}

impl Helper {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, pid: None, falls: 0 }
    }

    /// Starts the network helper, and returns the pipe for its report line.
    pub(super) fn netd() -> (Self, Option<ChildStdout>) {
        let mut helper = Self::new(netd::NETD);
        let stdout = helper.spawn(0);
        (helper, stdout)
    }

    /// Starts the hotplug helper.
    pub(super) fn plugd() -> Self {
        let mut helper = Self::new(uevent::PLUGD);
        let _ = helper.spawn(0);
        helper
    }

    /// Starts the helper for the firmware's serial console, if there is one. It is not restarted.
    pub(super) fn serial() {
        if let Some((port, _)) = serial::port() {
            log!("console: also on {port}, which the firmware names");
            let _ = Self::new(serial::SERIAL).spawn(0);
        }
    }

    /// Call this for every reaped child. Returns whether it was this helper, which is then
    /// restarted if `is_wanted`.
    pub(super) fn reaped(&mut self, pid: i32, is_wanted: bool) -> bool {
        if self.pid.is_none_or(|own| u32::try_from(pid) != Ok(own)) {
            return false;
        }
        self.pid = None;
        if is_wanted {
            self.falls = self.falls.saturating_add(1);
            let pause_ms = (250u64 << self.falls.min(8)).min(PAUSE_MS_MAX);
            log!("{} crashed; restarting in {pause_ms} ms", self.name);
            let _ = self.spawn(pause_ms);
        }
        true
    }

    fn spawn(&mut self, pause_ms: u64) -> Option<ChildStdout> {
        let spawned = Command::new("/proc/self/exe")
            .arg0(self.name)
            .arg(pause_ms.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn();
        match spawned {
            // Not waited for here: PID 1 reaps whatever ends.
            Ok(mut child) => {
                self.pid = Some(child.id());
                child.stdout.take()
            }
            Err(e) => {
                log!("start {}: {e}", self.name);
                None
            }
        }
    }
}
