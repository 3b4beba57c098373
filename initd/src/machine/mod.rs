//! Everything that PID 1 does on a real machine, from boot to power-off.
//!
//! ```text
//! kernel ─▶ init::main ─▶ machine::boot ─▶ [the agent runs] ─▶ BootState::end ─▶ off
//!                           │ Early     root, mounts, cgroup v2, limits
//!                           │ Coldplug  modules by modalias (network first) and modules-load.d;
//!                           │           watchdog; starts quelea-netd and quelea-disk
//!                           │ NetUp     waits for quelea-netd: carrier, DHCP or static address
//!                           └ State     host name, clock floor, entropy, /var/lib/quelea
//! ```
//!
//! - [`phase`]: the machine's state machine. [`cmdline`], `modules`, `smbios`: parsers.
//! - `netd`: the helper process for the network and the clock.
//! - `coldplug`: loads drivers at boot. `uevent`: the helper process that loads them later.
//! - `serial`: the helper process for the firmware's serial console.
//! - [`disk`]: the helper process for the state disk.
//! - `watchdog`, `button`, `kexec`: resetting, powering off and replacing the kernel.
//!
//! Invariants: no input makes this code panic or exit. A failed phase is logged and recorded, and
//! the boot continues. PID 1 parses no data from a network or a disk. A disk is written only if it
//! has our label, or if it is blank and the boot arguments ask to format it.
//!
//! The node's configuration is not handled here. The files in `/etc/quelea` arrive with the boot,
//! and the agent reads them.

mod boot;
mod booted;
mod button;
pub mod cmdline;
mod coldplug;
pub(crate) mod console;
mod dhcp;
pub mod disk;
mod firmware;
mod helpers;
mod identity;
pub(crate) mod kexec;
mod missing;
mod modules;
mod mounts;
mod netd;
mod netlink;
pub mod phase;
mod power;
mod pstore;
mod serial;
mod smbios;
mod sntp;
mod state;
mod sys;
mod sysctls;
mod uevent;
mod watchdog;

use rustix::process::{Pid, Signal, kill_process};
use std::{ffi::OsStr, path::Path, time::Duration};

pub use boot::boot;
pub use booted::BootState;
pub use coldplug::unusable_devices;
pub use console::write_kernel_log;
pub use modules::matches;
pub use netd::ethtool::firmware_version as port_firmware;
pub use phase::Power;
pub use power::halt;
pub(crate) use power::{has_shutdown_hook, kill_cgroups, sync_and_unmount};
pub use watchdog::lacks_watchdog;

/// The node's configuration file. Without it the machine is in maintenance.
pub const NODE_CONFIG: &str = "/etc/quelea/node.toml";
/// If this program exists, it runs when all processes have ended, before anything is unmounted.
pub const SHUTDOWN_HOOK: &str = "/run/quelea/quelea-save-state";
/// What the boot found, for the agent: `key=value` lines.
pub const BOOT_FILE: &str = "/run/quelea/boot";

/// Runs the role that the binary's name selects. Returns `None` for `init` and for unknown names.
///
/// - `modprobe`: called by the kernel for a missing file system or protocol.
/// - `poweroff`, `reboot`: signal PID 1.
/// - `quelea-netd`, `quelea-plugd`, `quelea-disk`, `quelea-kexec`, `quelea-serial`: run by PID 1.
#[must_use]
pub fn personality<'a>(mut args: impl Iterator<Item = &'a OsStr>) -> Option<i32> {
    let name = Path::new(args.next()?).file_name()?.to_str()?;
    let signal_init =
        |signal| Pid::from_raw(1).map_or(1, |pid| i32::from(kill_process(pid, signal).is_err()));
    match name {
        "modprobe" => {
            let alias = args.filter_map(OsStr::to_str).find(|arg| !arg.starts_with('-'))?;
            let report = coldplug::Coldplug::open().modprobe(alias);
            Some(i32::from(report.failed > 0))
        }
        "poweroff" => Some(signal_init(Signal::POWER)),
        "reboot" => Some(signal_init(Signal::INT)),
        serial::SERIAL => Some(serial::main()),
        disk::DISK => Some(disk::main(args)),
        kexec::LOADER => Some(kexec::main(args.next().map(Path::new))),
        netd::NETD | uevent::PLUGD => {
            let pause_ms = args.next().and_then(OsStr::to_str).and_then(|ms| ms.parse().ok());
            let pause_ms: u64 = pause_ms.unwrap_or(0);
            std::thread::sleep(Duration::from_millis(pause_ms.min(helpers::PAUSE_MS_MAX)));
            Some(if name == netd::NETD { netd::main(pause_ms > 0) } else { uevent::main() })
        }
        _ => None,
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Microseconds since the kernel started, sleep included.
fn uptime_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000
        + u64::try_from(now.tv_nsec).unwrap_or(0) / 1000
}

/// Milliseconds on the clock used for deadlines, which stops while the machine is suspended.
pub(crate) fn monotonic_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1000
        + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}
