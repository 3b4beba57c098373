//! Facts about this machine and process: CPUs, memory, kernel version and clocks.

use std::time::Instant;

pub use gossip::wall_ms;

/// Memory reserved for the kernel and the agent: 256 MiB or a sixteenth, whichever is less.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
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

/// Bytes of memory for pods: the total less the reserve.
pub fn memory_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = field_kib(&text, "MemTotal:").unwrap_or(0) << 10;
    total - RESERVE_BYTES_MAX.min(total / 16)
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
