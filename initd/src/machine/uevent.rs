//! The hotplug helper process: waits for kernel uevents and loads drivers for new devices.
//!
//! PID 1 starts it under the name [`PLUGD`]. While idle it keeps no module index, so it costs a
//! page or two.

use super::{
    coldplug::{Coldplug, Report},
    console::log,
};
use compact::BTreeSet;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::OwnedFd,
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SocketFlags, SocketType, bind,
        netlink::{KOBJECT_UEVENT, SocketAddrNetlink},
        recvfrom, socket_with,
        sockopt::set_socket_recv_buffer_size,
    },
};
use std::time::Duration;

/// The name (argv\[0\]) this role runs under.
pub(crate) const PLUGD: &str = "quelea-plugd";
/// Largest event; the kernel's own limit is 2048 bytes (`UEVENT_BUFFER_SIZE`) and the path.
const EVENT_BYTES_MAX: usize = 8192;
/// The most distinct devices in one batch. A larger batch triggers a full rescan.
const BATCH_MAX: usize = 256;
/// How long to wait for more events of a batch, since one card adds several devices.
const QUIET_MS: i64 = 50;
/// The minimum interval between batches, so that a flapping device cannot keep a CPU busy.
const PAUSE: Duration = Duration::from_millis(500);
/// The socket's receive buffer.
const BUFFER_BYTES: usize = 256 << 10;

/// The helper's entry point. It returns only if uevents are unavailable.
#[must_use]
pub(crate) fn main() -> i32 {
    let socket = match open() {
        Ok(socket) => socket,
        Err(e) => {
            log!("hotplug: cannot listen for kernel device events: {e}");
            return 1;
        }
    };
    // Devices may have appeared since coldplug.
    log_report("late", &Coldplug::open().run_quietly());
    super::firmware::free("/".as_ref());
    loop {
        let mut aliases = BTreeSet::new();
        let whole = gather(&socket, &mut aliases);
        if !whole {
            log_report("rescan after missed device events", &Coldplug::open().run_quietly());
        } else if !aliases.is_empty() {
            let mut coldplug = Coldplug::open();
            let mut sum = Report::default();
            for alias in &aliases {
                let report = coldplug.modprobe(alias);
                sum.loaded += report.loaded;
                sum.failed += report.failed;
            }
            log_report("new device", &sum);
            coldplug.report_missing(|alias| aliases.contains(alias));
        }
        std::thread::sleep(PAUSE);
    }
}

fn log_report(why: &str, report: &Report) {
    if report.loaded + report.failed > 0 {
        log!("hotplug: {why}: {} modules loaded, {} failed", report.loaded, report.failed);
    }
}

fn open() -> Result<OwnedFd, Errno> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(KOBJECT_UEVENT),
    )?;
    // Group 1 is the kernel's; udev's own is 2.
    bind(&socket, &SocketAddrNetlink::new(0, 1))?;
    let _ = set_socket_recv_buffer_size(&socket, BUFFER_BYTES);
    Ok(socket)
}

/// Waits for an event and collects those that follow closely. Returns `false` if events were lost.
fn gather(socket: &OwnedFd, aliases: &mut BTreeSet<String>) -> bool {
    let mut buffer = [0; EVENT_BYTES_MAX];
    loop {
        let quiet = Timespec { tv_sec: 0, tv_nsec: QUIET_MS * 1_000_000 };
        let timeout = (!aliases.is_empty()).then_some(&quiet);
        match poll(&mut [PollFd::new(socket, PollFlags::IN)], timeout) {
            Ok(0) => return true,
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return true,
        }
        match recvfrom(socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((len, _, Some(from))) => {
                let kernel = SocketAddrNetlink::try_from(from).is_ok_and(|from| from.pid() == 0);
                let bytes = buffer.get(..len).unwrap_or_default();
                let Some(alias) = kernel.then(|| added(bytes)).flatten() else { continue };
                if aliases.len() >= BATCH_MAX {
                    return false;
                }
                aliases.insert(alias.to_owned());
            }
            Ok(_) | Err(Errno::INTR | Errno::AGAIN) => {}
            Err(Errno::NOBUFS) => return false,
            Err(_) => return true,
        }
    }
}

/// The alias of a device that was added: `add@PATH`, then `KEY=VALUE`, each ended by NUL.
fn added(event: &[u8]) -> Option<&str> {
    let mut fields = event.split(|byte| *byte == 0);
    if !fields.next()?.starts_with(b"add@") {
        return None;
    }
    let alias = fields.find_map(|field| field.strip_prefix(b"MODALIAS="))?;
    std::str::from_utf8(alias).ok().filter(|alias| !alias.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_new_devices_with_an_alias_count() {
        let event = b"add@/devices/pci0000:00/0000:00:04.0\0ACTION=add\0SUBSYSTEM=pci\0MODALIAS=pci:v00001AF4\0";
        assert_eq!(added(event), Some("pci:v00001AF4"));
        assert_eq!(added(b"remove@/devices/x\0MODALIAS=pci:v1\0"), None);
        assert_eq!(added(b"add@/devices/x\0ACTION=add\0"), None);
        assert_eq!(added(b"add@/devices/x\0MODALIAS=\0"), None);
        assert_eq!(added(b"libudev\0\xfe\xed\xca\xfe"), None, "another program's");
        assert_eq!(added(b""), None);
    }

    proptest! {
        #[test]
        fn arbitrary_events_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = added(&bytes);
        }
    }
}
