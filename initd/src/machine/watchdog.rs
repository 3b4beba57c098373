//! The watchdog device. It is fed while the machine is healthy, so that the hardware resets a
//! machine that hangs.
//!
//! `/dev/watchdog` is armed once it is opened (Documentation/watchdog/watchdog-api.rst). A magic
//! close disarms it at the very end of a clean shutdown, unless the driver has `nowayout`.

use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::cmdline::WatchdogMode;
use super::console::log;
use super::{coldplug, read, sys};
use rustix::fd::OwnedFd;

/// The timeout requested from the driver.
const TIMEOUT_S: i32 = 30;
/// The longest interval between two feeds.
const PET_MS_MAX: u64 = 5_000;
/// The second name is that of kernels without the numbered ones.
const DEVICES: [&str; 2] = ["/dev/watchdog0", "/dev/watchdog"];

/// A watchdog, or the absence of one.
#[derive(Debug)]
pub(super) struct Watchdog {
    device: Option<OwnedFd>,
    every_ms: u64,
    next_ms: u64,
    /// Feeding is suspended, and that has been logged.
    starved: bool,
}

impl Watchdog {
    /// No device: feeding does nothing.
    pub(super) fn none() -> Self {
        Self { device: None, every_ms: PET_MS_MAX, next_ms: 0, starved: false }
    }

    /// Opens the available device and logs which it is.
    pub(super) fn open(mode: WatchdogMode) -> Self {
        if mode == WatchdogMode::Off {
            log!("watchdog: off, as configured on the kernel command line");
            return Self::none();
        }
        let find = || DEVICES.into_iter().find(|path| Path::new(path).exists());
        // The BMC's watchdog is no device with a modalias.
        if find().is_none() && Path::new("/dev/ipmi0").exists() {
            coldplug::Coldplug::open().modprobe("ipmi_watchdog");
        }
        if find().is_none() && mode == WatchdogMode::Soft {
            let report = coldplug::Coldplug::open().modprobe("softdog");
            if report.failed > 0 {
                log!("watchdog: the softdog module could not be loaded");
            }
        }
        let Some(path) = find() else {
            log!("watchdog: no device found; this machine will not reboot by itself if it hangs");
            return Self::none();
        };
        match Self::at(Path::new(path)) {
            Ok(watchdog) => {
                let identity = read("/sys/class/watchdog/watchdog0/identity");
                let name = if identity.is_empty() { path } else { identity.trim() };
                let ms = watchdog.every_ms;
                log!("watchdog: using {name}, with a keepalive every {ms} ms");
                watchdog
            }
            Err(e) => {
                log!("watchdog: cannot open {path}: {e}");
                Self::none()
            }
        }
    }

    fn at(path: &Path) -> Result<Self, Errno> {
        let device = rustix::fs::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        // Some drivers have a fixed timeout; the shortest known is ten seconds.
        let timeout_s = sys::watchdog_timeout(&device, TIMEOUT_S).unwrap_or(10).max(1);
        let every_ms = (u64::try_from(timeout_s).unwrap_or(1) * 1000 / 4).min(PET_MS_MAX);
        Ok(Self { device: Some(device), every_ms, next_ms: 0, starved: false })
    }

    /// When the next feed is due; `None` without a device.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.device.as_ref().map(|_| self.next_ms)
    }

    /// Feeds the watchdog if that is due and `fresh` is set.
    pub(super) fn tend(&mut self, now_ms: u64, fresh: bool) {
        let Some(device) = &self.device else { return };
        if now_ms < self.next_ms {
            return;
        }
        self.next_ms = now_ms + self.every_ms;
        if fresh {
            // Any byte but the magic one.
            let _ = rustix::io::write(device, b"\0");
        }
        if self.starved == fresh {
            self.starved = !fresh;
            if self.starved {
                log!(
                    "watchdog: no keepalives, because the agent has stopped responding; the \
                     machine resets unless it recovers"
                );
            }
        }
    }

    /// Disarms the watchdog as the last step of a shutdown.
    pub(super) fn disarm(&mut self) {
        if let Some(device) = self.device.take() {
            let _ = rustix::io::write(&device, b"V");
        }
    }
}

/// Whether the machine has no watchdog, although its kernel command line wants one.
#[must_use]
pub fn lacks_watchdog() -> bool {
    !DEVICES.iter().any(|path| Path::new(path).exists())
        && super::cmdline::Cmdline::parse(&read("/proc/cmdline")).watchdog != WatchdogMode::Off
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_fed_when_due_and_healthy_and_disarmed_at_the_end() {
        let path = std::env::temp_dir().join(format!("quelea-watchdog-{}", std::process::id()));
        std::fs::write(&path, "").expect("file");
        let mut dog = Watchdog::at(&path).expect("open");
        assert_eq!(dog.every_ms, 2_500, "a device that cannot be told");
        let written = || std::fs::read(&path).expect("read");
        dog.tend(0, true);
        dog.tend(2_499, true);
        assert_eq!(written(), b"\0");
        assert_eq!(dog.next_ms(), Some(2_500));
        dog.tend(2_500, false);
        dog.tend(60_000, false);
        assert_eq!(written(), b"\0");
        assert!(dog.starved);
        dog.tend(63_000, true);
        dog.disarm();
        dog.tend(70_000, true);
        assert_eq!(written(), b"\0\0V");
        assert_eq!(dog.next_ms(), None);
        std::fs::remove_file(&path).expect("remove");
    }

    #[test]
    fn without_a_device_nothing_is_due() {
        let mut dog = Watchdog::none();
        dog.tend(0, true);
        dog.disarm();
        assert_eq!(dog.next_ms(), None);
        assert!(Watchdog::at(Path::new("/nonexistent/watchdog")).is_err());
    }
}
