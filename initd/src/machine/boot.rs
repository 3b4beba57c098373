//! The boot sequence, phase by phase.

use super::cmdline::{Cmdline, Ip};
use super::console::log;
use super::disk::{self, Outcome, encrypted};
use super::helpers::Helper;
use super::phase::{self, Action, Event, Machine, Phase};
use super::watchdog::Watchdog;
use super::{
    BOOT_FILE, BootState, NODE_CONFIG, coldplug, identity, monotonic_ms, mounts, netd, netlink,
    pstore, read, state, uevent, uptime_us,
};
use abi::boot::Wish;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::{ClockId, clock_gettime};
use std::{
    io::Read as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{ChildStdout, Command, Stdio},
    time::{Duration, Instant},
};

/// A helper's report line is truncated to this length.
const REPORT_BYTES_MAX: usize = 4096;
/// The entry that systemd-boot has started (the Boot Loader Interface).
const LOADER_ENTRY: &str =
    "/sys/firmware/efi/efivars/LoaderEntrySelected-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// How often the watchdog is fed while waiting for a helper.
const PET_SLICE: Duration = Duration::from_secs(1);

/// Boots the machine. PID 1 must call this before it starts any thread or child.
///
/// It waits at most `quelea.net.wait` for the network. Without a network it still returns, and
/// records the fault in [`BootState::machine`].
#[must_use]
pub fn boot() -> BootState {
    let mut boot = Boot {
        cmdline: Cmdline::default(),
        netd: Helper::new(netd::NETD),
        plugd: Helper::new(uevent::PLUGD),
        netd_stdout: None,
        disk: None,
        outcome: None,
        hostname: None,
        watchdog: Watchdog::none(),
        facts: String::new(),
        faults: Vec::new(),
    };
    let mut machine = Machine::new(phase::DRAIN_US);
    let mut phase = Some(Phase::Early);
    let mut actions = Vec::new();
    while let Some(current) = phase.take() {
        let start = uptime_us();
        let ok = boot.run(current, &mut machine);
        boot.facts +=
            &format!("phase={} start_us={start} end_us={} ok={ok}\n", current.name(), uptime_us());
        machine.step(uptime_us(), Event::Done { ok }, &mut actions);
        for action in actions.drain(..) {
            match action {
                Action::Enter(next) => phase = Some(next),
                Action::Report(at) => log!("{} after {} ms", at.name(), uptime_us() / 1000),
            }
        }
    }
    boot.write_facts();
    BootState::new(machine, boot.cmdline, boot.faults, (boot.netd, boot.plugd), boot.watchdog)
}

struct Boot {
    cmdline: Cmdline,
    netd: Helper,
    plugd: Helper,
    /// The pipe for netd's report line.
    netd_stdout: Option<ChildStdout>,
    /// The pipe for the disk helper's report line and its timeout, or why it did not start. `None`
    /// keeps state in memory.
    disk: Option<std::result::Result<(ChildStdout, Duration), disk::Error>>,
    /// What the disk helper has reported.
    outcome: Option<Outcome>,
    hostname: Option<String>,
    watchdog: Watchdog,
    /// Lines of [`BOOT_FILE`].
    facts: String,
    /// One sentence for each failure.
    faults: Vec<String>,
}

impl Boot {
    fn run(&mut self, phase: Phase, machine: &mut Machine) -> bool {
        match phase {
            Phase::Early => self.early(),
            Phase::Coldplug => {
                let mut coldplug = coldplug::Coldplug::open();
                let first = coldplug.run_network();
                // The DHCP server, the switch and the disk need time, so the other modules load
                // meanwhile. But an installed machine has its network settings on its disk.
                if self.cmdline.slot.is_none() {
                    self.begin_network();
                }
                let report = coldplug.run().and(&first);
                let coldplug::Report { loaded, failed, took_ms } = report;
                log!("coldplug: {loaded} modules in {took_ms} ms, {failed} failed");
                super::sysctls::scale_to_memory();
                // A disk that appears late needs its driver too.
                self.plugd = Helper::plugd();
                self.begin_disk();
                self.watchdog = Watchdog::open(self.cmdline.watchdog);
                self.watchdog.tend(monotonic_ms(), true);
                if self.cmdline.slot.is_some() {
                    self.await_installation();
                    self.begin_network();
                }
                if failed > 0 {
                    self.fault(phase, format!("{failed} kernel modules could not be loaded"));
                }
                failed == 0
            }
            Phase::NetUp => self.network(),
            Phase::State => {
                // An installed machine has its host name on its disk.
                self.await_disk();
                self.await_key();
                let mut faults = state::settle(&self.cmdline, self.hostname.as_deref());
                faults.extend(self.mount_state());
                let now_s = clock_gettime(ClockId::Realtime).tv_sec;
                pstore::harvest(Path::new(mounts::STATE_DIR), u64::try_from(now_s).unwrap_or(0));
                let ok = faults.is_empty();
                for fault in faults {
                    self.fault(phase, fault);
                }
                let configured = Path::new(NODE_CONFIG).exists();
                machine.step(uptime_us(), Event::Configured(configured), &mut Vec::new());
                ok
            }
            _ => true,
        }
    }

    fn early(&mut self) -> bool {
        let uname = rustix::system::uname();
        let release = uname.release().to_string_lossy().into_owned();
        // Printed before anything can fail.
        log!("{} is PID 1 on Linux {release}", env!("CARGO_PKG_VERSION"));
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let mut ok = true;
        if let Err(e) = mounts::leave_rootfs() {
            ok = false;
            self.fault(Phase::Early, e.to_string());
        }
        for fault in mounts::mount_all() {
            ok = false;
            self.fault(Phase::Early, fault);
        }
        mounts::open_console();
        match mounts::cgroups() {
            Ok(lacking) if lacking.is_empty() => {}
            Ok(lacking) => {
                log!(
                    "early: this kernel has no cgroup controller {}; the matching pod limits \
                     are not enforced",
                    lacking.join(", ")
                );
            }
            Err(e) => {
                ok = false;
                self.fault(Phase::Early, e.to_string());
            }
        }
        mounts::limits();
        Helper::serial();
        self.cmdline = Cmdline::parse(&read("/proc/cmdline"));
        self.cmdline.take_loader_entry(&std::fs::read(LOADER_ENTRY).unwrap_or_default());
        for warning in &self.cmdline.warnings {
            log!("cmdline: {warning}");
        }
        ok
    }

    fn begin_network(&mut self) {
        (self.netd, self.netd_stdout) = Helper::netd();
    }

    fn begin_disk(&mut self) {
        let wish = disk::wish(&self.cmdline);
        self.disk = (wish != Wish::Memory).then(|| disk::start(&wish, &self.cmdline));
    }

    fn await_disk(&mut self) {
        match self.disk.take() {
            None => {}
            Some(Ok((stdout, limit))) => {
                let line = read_line(stdout, limit, &mut self.watchdog);
                self.outcome = Some(disk::handle_report(line.as_deref()));
            }
            Some(Err(why)) => self.outcome = Some(Outcome::Fault(why.to_string())),
        }
    }

    /// Without its disk, an installed machine has no keys, and anybody could adopt it.
    fn await_installation(&mut self) {
        loop {
            self.await_disk();
            let is_fault = matches!(self.outcome, Some(Outcome::Fault(_)));
            if !is_fault || Path::new(NODE_CONFIG).exists() || encrypted::locked_device().is_some()
            {
                return;
            }
            if self.cmdline.trial_s.is_some() {
                log!("state: this kernel does not find the installed disk; going back");
                super::power::halt(super::Power::Reboot);
            }
            log!("state: still waiting for the disk that this machine is installed on");
            std::thread::sleep(PET_SLICE);
            self.begin_disk();
        }
    }

    /// No agent runs beside a locked disk.
    fn await_key(&mut self) {
        if let Err(error) = disk::tpm::end_boot() {
            self.fault(Phase::State, format!("cannot extend the TPM's PCR 15: {error}"));
        }
        while encrypted::locked_device().is_some() {
            if let Some(Outcome::Fault(why)) = &self.outcome {
                log!("state: {why}");
            }
            if self.cmdline.trial_s.is_some() {
                log!("state: this image cannot unlock the disk; going back");
                super::power::halt(super::Power::Reboot);
            }
            let mut command = Command::new("/proc/self/exe");
            let server = command.arg0(encrypted::UNLOCKER).stdout(Stdio::piped()).spawn();
            // It prints a line when it has the key.
            if let Some(stdout) = server.ok().and_then(|mut child| child.stdout.take()) {
                read_line(stdout, Duration::MAX, &mut self.watchdog);
            }
            std::thread::sleep(PET_SLICE);
            self.begin_disk();
            self.await_disk();
        }
    }

    fn network(&mut self) -> bool {
        // Index 1 is the loopback device of every network namespace.
        let lo = netlink::request("link up", "lo", |rt| rt.link_up(1, Default::default()));
        if let Err(e) = &lo {
            self.fault(Phase::NetUp, e.to_string());
        }
        let Some(stdout) = self.netd_stdout.take() else {
            self.fault(Phase::NetUp, format!("{} could not be started", netd::NETD));
            return false;
        };
        let wait = Duration::from_secs(u64::from(self.cmdline.net_wait_s));
        match read_line(stdout, wait, &mut self.watchdog) {
            Some(line) if line == "off" => {
                log!("net: off, as configured on the kernel command line");
                lo.is_ok()
            }
            Some(line) => {
                let name = line.split(' ').find_map(|word| word.strip_prefix("hostname="));
                self.hostname = name.map(str::to_owned);
                lo.is_ok()
            }
            None => {
                let (s, mode) = (self.cmdline.net_wait_s, &self.cmdline.ip);
                let what = if *mode == Ip::Dhcp { "a link and a DHCP lease" } else { "a link" };
                log!("net: no address after {s} s; continuing the boot while waiting for {what}");
                self.faults.push(format!("{}: no address after {s} s", Phase::NetUp.name()));
                false
            }
        }
    }

    /// Mounts the disk or a tmpfs at `/var/lib/quelea`, and returns the failures.
    fn mount_state(&mut self) -> Vec<String> {
        let outcome = self.outcome.take().unwrap_or(Outcome::Memory);
        let mut faults = Vec::new();
        if let Outcome::Disk(name) = &outcome {
            log!("state: on {name}");
            self.facts += &format!("state=disk\nstate_device={name}\n");
            return faults;
        }
        self.facts += "state=memory\n";
        if let Outcome::Fault(why) = outcome {
            faults.push(why);
        }
        log!("state: in memory only: the node's data will be lost at the next boot");
        if let Err(e) = mounts::mount_state_in_memory() {
            faults.push(e.to_string());
        }
        faults
    }

    /// Prints a fault to the console and records it.
    fn fault(&mut self, phase: Phase, why: String) {
        log!("{}: {why}", phase.name());
        self.faults.push(format!("{}: {why}", phase.name()));
    }

    fn write_facts(&mut self) {
        for fault in &self.faults {
            self.facts += &format!("fault={}\n", one_line(fault));
        }
        if let Some(slot) = self.cmdline.slot {
            self.facts +=
                &format!("slot={}\ntrial={}\n", slot.slot.name(), self.cmdline.trial_s.is_some());
        }
        self.facts += &identity::boot_lines(&self.cmdline);
        let _ = std::fs::create_dir_all("/run/quelea");
        let _ = std::fs::write(BOOT_FILE, &self.facts);
    }
}

fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Reads one line while feeding the watchdog. Returns `None` on a timeout or if the helper crashes.
fn read_line(mut from: ChildStdout, wait: Duration, watchdog: &mut Watchdog) -> Option<String> {
    let start = Instant::now();
    let mut line = Vec::new();
    loop {
        watchdog.tend(monotonic_ms(), true);
        let left = wait.checked_sub(start.elapsed())?.min(PET_SLICE);
        let timeout = Timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(left.subsec_nanos()),
        };
        let ready = poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&timeout));
        if matches!(ready, Err(rustix::io::Errno::INTR)) {
            continue;
        }
        if ready.ok()? == 0 {
            continue;
        }
        let mut bytes = [0; 256];
        let len = from.read(&mut bytes).ok().filter(|len| *len > 0)?;
        line.extend_from_slice(bytes.get(..len)?);
        if let Some(end) = line.iter().position(|b| *b == b'\n') {
            return String::from_utf8(line.get(..end)?.to_vec()).ok();
        }
        if line.len() > REPORT_BYTES_MAX {
            return None;
        }
    }
}
