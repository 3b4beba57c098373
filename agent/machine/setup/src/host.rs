//! Facts about this machine and process: CPUs, memory, kernel version and clocks.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Instant;

pub use gossip::wall_ms;

/// Memory reserved for the kernel and the agent: this or a sixteenth, whichever is less.
const BASE_RESERVE_BYTES: u64 = 256 << 20;
/// A large machine reserves its memory divided by this: page tables, connection tables and socket
/// buffers grow with it.
const MEMORY_RESERVE_DIVISOR: u64 = 64;
/// One in this many CPUs is reserved for the agent and the pods' traffic.
const CPU_RESERVE_DIVISOR: u64 = 16;
/// Marks a state directory whose node has had the large reserve from its first start.
const SCALED_RESERVE_NAME: &str = "scaled-reserve";
/// The default limit of pods on a node; its IPv4 prefix holds 253.
pub const PODS_MAX: u32 = 250;

/// Microseconds on a monotonic clock since this process started, and milliseconds since 1970.
#[derive(Clone, Copy)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Self {
        Self { start: Instant::now() }
    }

    /// Monotonic microseconds; never 0.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX).saturating_add(1)
    }

    /// Milliseconds since 1970; 0 if the machine's clock is before.
    pub fn wall_ms(&self) -> u64 {
        wall_ms()
    }
}

/// The CPUs that this process may use, in millicores.
pub fn cpu_milli() -> u64 {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u64::try_from(cpus).unwrap_or(1).saturating_mul(1000)
}

/// The machine's memory in bytes; 0 if unknown.
pub fn total_bytes() -> u64 {
    field_kib(&meminfo(), "MemTotal:").unwrap_or(0) << 10
}

/// The file reports no size, so `read_to_string` would take eight calls for it.
fn meminfo() -> String {
    let mut text = [0; 4_096];
    let length = File::open("/proc/meminfo").and_then(|mut file| file.read(&mut text));
    String::from_utf8_lossy(&text[..length.unwrap_or(0)]).into_owned()
}

/// The bytes that programs can still allocate, swap included, and the bytes that a new node keeps
/// from its pods. Both are 0 if unknown.
pub fn available_and_reserve_bytes() -> (u64, u64) {
    let text = meminfo();
    let [total, available, swap] = ["MemTotal:", "MemAvailable:", "SwapFree:"]
        .map(|it| field_kib(&text, it).unwrap_or(0) << 10);
    (available + swap, total - less_reserve(0, total, true).1)
}

/// Bytes of memory for the pods of a new node: the total less the reserve.
pub fn memory_bytes() -> u64 {
    less_reserve(0, total_bytes(), true).1
}

/// Millicores and bytes of memory for the pods of the node with this state directory. Call it
/// before the gossip log is opened.
///
/// A node that release 0.5 has run keeps the base reserve. Its pods may fill it, and would not all
/// be admitted again after an update or a reboot.
pub fn allocatable(state: &Path) -> (u64, u64) {
    less_reserve(cpu_milli(), total_bytes(), has_scaled_reserve(state))
}

fn has_scaled_reserve(state: &Path) -> bool {
    let marker = state.join(SCALED_RESERVE_NAME);
    if !state.join("gossip").exists() {
        // Without the marker the capacity only grows, which refuses no pod.
        let _ = std::fs::create_dir_all(state).and_then(|()| std::fs::write(&marker, ""));
    }
    marker.exists()
}

fn less_reserve(cpu_milli: u64, total_bytes: u64, is_scaled: bool) -> (u64, u64) {
    let base_bytes = BASE_RESERVE_BYTES.min(total_bytes / 16);
    if !is_scaled {
        return (cpu_milli, total_bytes - base_bytes);
    }
    let cpus = cpu_milli / 1000 / CPU_RESERVE_DIVISOR;
    (cpu_milli - cpus * 1000, total_bytes - base_bytes.max(total_bytes / MEMORY_RESERVE_DIVISOR))
}

/// The oldest tested kernel. overlayfs on idmapped layers needs 5.19.
const LINUX_MIN: (u32, u32) = (6, 1);

/// An error message with upgrade instructions if this machine's kernel is too old.
#[must_use]
pub fn old_kernel() -> Option<OldKernel> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let system = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    too_old(release.trim(), &system)
}

/// A kernel that is too old to run images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldKernel {
    /// Its `uname -r`.
    pub release: String,
    /// How to get a newer one on this distribution.
    pub fix: String,
}

impl OldKernel {
    /// The problem without its fix.
    #[must_use]
    pub fn problem(&self) -> String {
        let (major, minor) = LINUX_MIN;
        format!("Linux {} cannot run images, which need {major}.{minor} or newer", self.release)
    }
}

impl std::fmt::Display for OldKernel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.problem(), self.fix)
    }
}

/// Like [`old_kernel`], for a machine with this `uname -r` and /etc/os-release.
#[must_use]
pub fn too_old(release: &str, system: &str) -> Option<OldKernel> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else { return None };
    if (major, minor) >= LINUX_MIN {
        return None;
    }
    let field = |name: &str| {
        let value = system.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default().trim_matches('"').to_owned()
    };
    let fix = match (field("ID").as_str(), field("VERSION_CODENAME").as_str()) {
        ("debian", codename @ "bullseye") => {
            let arch = if release.ends_with("-arm64") { "arm64" } else { "amd64" };
            format!("run `apt-get install -t {codename}-backports linux-image-{arch}` and reboot")
        }
        ("ubuntu", "jammy") => {
            "run `apt-get install linux-generic-hwe-22.04` and reboot".to_owned()
        }
        _ => "install a newer kernel, such as that of Debian 12 or Ubuntu 24.04".to_owned(),
    };
    Some(OldKernel { release: release.to_owned(), fix })
}

/// Resident memory of this process, in bytes; 0 if unknown.
pub fn rss_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    field_kib(&text, "VmRSS:").unwrap_or(0) << 10
}

/// Anonymous resident memory of this process, in bytes.
#[must_use]
pub fn own_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    field_kib(&text, "RssAnon:").unwrap_or(0) << 10
}

pub fn field_kib(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// CPU time of this process since its start, in microseconds; 0 if unknown.
pub fn own_cpu_us() -> u64 {
    use nix::sys::resource::{UsageWho, getrusage};

    let us = |t: nix::sys::time::TimeVal| {
        let seconds = u64::try_from(t.tv_sec()).unwrap_or(0);
        seconds.saturating_mul(1_000_000).saturating_add(u64::try_from(t.tv_usec()).unwrap_or(0))
    };
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |u| us(u.user_time()) + us(u.system_time()))
}

/// The kernel's release; empty if unknown.
pub fn kernel() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    text.trim().to_owned()
}

/// When the kernel started, in milliseconds since 1970 by the current clock; 0 if unknown.
pub fn booted_ms() -> u64 {
    let text = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds = text.split_ascii_whitespace().next().and_then(|s| s.parse::<f64>().ok());
    seconds.map_or(0, |s| Clock::start().wall_ms().saturating_sub((s * 1000.0) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_cpus_and_memory() {
        assert!(cpu_milli() >= 1000);
        assert!(memory_bytes() > 64 << 20);
        assert!(rss_bytes() > 100 << 10 && own_bytes() < rss_bytes());
        assert_eq!(field_kib("VmRSS:\t  123 kB\n", "VmRSS:"), Some(123));
    }

    #[test]
    fn the_reserve_grows_only_on_large_machines() {
        let reserve = |cpus: u64, mib: u64, is_scaled| {
            let (cpu_milli, bytes) = less_reserve(cpus * 1000, mib << 20, is_scaled);
            (cpus - cpu_milli / 1000, mib - (bytes >> 20))
        };
        assert_eq!(reserve(2, 128, true), (0, 8));
        assert_eq!(reserve(15, 16 << 10, true), (0, 256));
        assert_eq!(reserve(16, 64 << 10, true), (1, 1 << 10));
        assert_eq!(reserve(64, 1 << 20, true), (4, 16 << 10));
        assert_eq!(reserve(64, 1 << 20, false), (0, 256));
    }

    #[test]
    fn an_upgraded_node_keeps_its_reserve_and_so_does_a_new_one() {
        let dir = scratch::temp_dir("reserve");
        let (new, upgraded) = (dir.join("new"), dir.join("upgraded"));
        assert!(has_scaled_reserve(&new));
        for state in [&new, &upgraded] {
            std::fs::create_dir_all(state.join("gossip")).unwrap();
        }
        for _restart in 0..2 {
            assert!(has_scaled_reserve(&new) && !has_scaled_reserve(&upgraded));
        }
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn the_error_for_an_old_kernel_says_what_to_install() {
        for release in ["6.1.0-28-amd64", "6.8.0", "6.12.6-amd64", "7.0.1", "6.18.5", ""] {
            assert_eq!(too_old(release, ""), None, "{release}");
        }
        let bullseye = "ID=debian\nVERSION_CODENAME=bullseye\n";
        let message = too_old("5.10.0-28-amd64", bullseye).unwrap().to_string();
        assert!(message.contains("-t bullseye-backports") && message.contains("6.1"), "{message}");
        let jammy = "VERSION_CODENAME=jammy\nID=ubuntu\n";
        assert!(too_old("5.15.0-91-generic", jammy).unwrap().fix.contains("hwe-22.04"));
        assert!(too_old("6.0.9", "ID=\"alpine\"").unwrap().fix.contains("Debian 12"));
    }
}
