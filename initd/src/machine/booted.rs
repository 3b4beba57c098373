//! What PID 1 keeps and monitors after boot, while the agent runs.

use super::button::Button;
use super::cmdline::{Cmdline, Ip};
use super::helpers::Helper;
use super::kexec::{LoadError, Loader};
use super::phase::{Machine, Phase};
use super::watchdog::Watchdog;
use super::{Power, monotonic_ms, netd::NET_FILE, power};
use crate::init::core::Input;
use rustix::fd::{AsFd as _, BorrowedFd};
use std::{collections::VecDeque, path::Path};

/// The state of a machine after boot.
#[derive(Debug)]
pub struct BootState {
    /// The phase state machine. The owner feeds it all further events.
    pub machine: Machine,
    pub cmdline: Cmdline,
    /// One sentence for each boot failure.
    pub faults: Vec<String>,
    netd: Helper,
    plugd: Helper,
    watchdog: Watchdog,
    button: Option<Button>,
    loading: Option<Loader>,
    /// If the boot got no address, the time of the next check for one.
    address_at_ms: Option<u64>,
}

/// The interval of that check.
const ADDRESS_EVERY_MS: u64 = 1_000;

impl BootState {
    pub(super) fn new(
        machine: Machine,
        cmdline: Cmdline,
        faults: Vec<String>,
        (netd, plugd): (Helper, Helper),
        watchdog: Watchdog,
    ) -> Self {
        // ENOENT: a machine without ACPI has no such button.
        let button = Button::open().ok();
        if cmdline.trial_s.is_some() {
            // If a kernel on trial panics, the machine must reboot into the last good one.
            let panic_s = super::read("/proc/sys/kernel/panic");
            if panic_s.trim() == "0" {
                let _ = std::fs::write("/proc/sys/kernel/panic", "10");
            }
        }
        let address_at_ms = machine.faults().any(|phase| phase == Phase::NetUp).then_some(0);
        Self {
            address_at_ms,
            machine,
            cmdline,
            faults,
            netd,
            plugd,
            watchdog,
            button,
            loading: None,
        }
    }

    /// Call this for every unknown child that PID 1 reaps. Returns whether it was a helper, which
    /// is then restarted.
    pub fn reaped(&mut self, pid: i32) -> bool {
        let network = self.cmdline.ip != Ip::Off;
        self.netd.reaped(pid, network) || self.plugd.reaped(pid, true)
    }

    /// The variant for `init::main`. Nothing is restarted during shutdown.
    pub(crate) fn reaped_with(
        &mut self,
        pid: u32,
        status: i32,
        way_down: bool,
        inputs: &mut VecDeque<Input>,
    ) {
        if let Some(loading) = self.loading.take_if(|l| l.pid == pid) {
            inputs.push_back(Input::Loaded(loading.result(status)));
        } else if !way_down {
            let _ = i32::try_from(pid).map(|pid| self.reaped(pid));
        }
    }

    /// Services the watchdog and the power button. `fresh` means that the agent is healthy or that
    /// PID 1 is within a deadline.
    pub(crate) fn tend(&mut self, fresh: bool, inputs: &mut VecDeque<Input>) {
        self.watchdog.tend(monotonic_ms(), fresh);
        let now_ms = monotonic_ms();
        if let Some(late) = self.loading.take_if(|l| l.until_ms <= now_ms) {
            // Its exit is ignored from now on.
            let _ = i32::try_from(late.pid).map(|pid| crate::sys::kill(pid, libc::SIGKILL));
            inputs.push_back(Input::Loaded(Err(LoadError::Timeout)));
        }
        if self.address_at_ms.is_some_and(|at| at <= now_ms) {
            if Path::new(NET_FILE).exists() {
                self.address_at_ms = None;
                forget_faults(Path::new(super::BOOT_FILE), Phase::NetUp);
                inputs.push_back(Input::Recovered(Phase::NetUp));
            } else {
                self.address_at_ms = Some(now_ms + ADDRESS_EVERY_MS);
            }
        }
        if self.button.as_ref().is_some_and(Button::pressed) {
            inputs.push_back(Input::Button("the power button was pressed"));
        }
    }

    /// The descriptors to poll.
    pub(crate) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.button.iter().map(|button| button.as_fd())
    }

    /// The next deadline.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let load = self.loading.as_ref().map(|l| l.until_ms);
        self.watchdog.next_ms().into_iter().chain(self.address_at_ms).chain(load).min()
    }

    /// Starts loading the kernel in a directory. [`Input::Loaded`] follows when the loader is
    /// reaped.
    pub(crate) fn load_kernel(&mut self, dir: &Path) -> Result<(), LoadError> {
        self.loading = Some(Loader::start(dir)?);
        Ok(())
    }

    /// The last step of a shutdown, after everything is stopped and unmounted.
    pub(crate) fn end(&mut self, power: Power) -> ! {
        self.watchdog.disarm();
        power::end(power)
    }
}

/// Removes the faults of a recovered phase from [`super::BOOT_FILE`].
fn forget_faults(file: &Path, phase: Phase) {
    let gone = format!("fault={}: ", phase.name());
    let Ok(text) = std::fs::read_to_string(file) else { return };
    let lines = text.lines().filter(|line| !line.starts_with(&gone));
    let left: String = lines.flat_map(|line| [line, "\n"]).collect();
    // The agent may be reading it.
    let _ = abi::file::replace(file, left.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_fault_is_removed_from_the_boot_file() {
        let file = std::env::temp_dir().join(format!("quelea-boot-{}", std::process::id()));
        let text = "state=memory\nfault=net-up: no address after 3 s\nfault=state: net-up: no disk\nuuid=x\n";
        std::fs::write(&file, text).expect("write");
        forget_faults(&file, Phase::NetUp);
        let left = std::fs::read_to_string(&file).expect("read");
        assert_eq!(left, "state=memory\nfault=state: net-up: no disk\nuuid=x\n");
        std::fs::remove_file(&file).expect("remove");
        forget_faults(&file, Phase::NetUp);
        assert!(!file.exists(), "nothing is made where nothing was");
    }
}
