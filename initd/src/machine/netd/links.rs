//! Lists the machine's network devices with their carrier state and IPv6 addresses.

use super::super::{
    cmdline::{Device, parse_mac},
    console::log,
    netlink::{Listener, request},
};
use compact::{BTreeMap, Sort as _};
use rustix::fd::BorrowedFd;
use std::{net::Ipv6Addr, path::Path};

/// Further devices are left alone.
pub(crate) const DEVICES_MAX: usize = 16;

/// A port, a bond or a VLAN.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) name: String,
    pub(super) index: u32,
    /// A port's own, also in a bond.
    pub(super) mac: [u8; 6],
    /// Empty unless it is a port.
    pub(super) driver: String,
    pub(super) pci: String,
    pub(super) carrier: bool,
}

impl Link {
    /// Whether the configured device selects this one.
    pub(super) fn is(&self, device: Option<&Device>) -> bool {
        match device {
            None => true,
            Some(Device::Name(name)) => *name == self.name,
            Some(Device::Mac(mac)) => *mac == self.mac,
        }
    }
}

pub(super) fn by_name(name: &str) -> Option<Link> {
    let dir = Path::new("/sys/class/net").join(name);
    let read = |file| std::fs::read_to_string(dir.join(file)).unwrap_or_default();
    let mac = |file| parse_mac(read(file).trim());
    let driver = std::fs::read_link(dir.join("device/driver")).unwrap_or_default();
    Some(Link {
        name: name.into(),
        index: read("ifindex").trim().parse().ok()?,
        mac: mac("bonding_slave/perm_hwaddr").or_else(|| mac("address"))?,
        driver: driver.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        pci: abi::network::pci_address(&dir.join("device")),
        // Unreadable (EINVAL) while the device is down.
        carrier: read("carrier").trim() == "1",
    })
}

/// The ports, which are the devices with hardware behind them, by name.
fn links() -> Vec<Link> {
    let entries = std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    let ports = entries.filter(|entry| entry.path().join("device").exists());
    let mut links = Vec::from_iter(ports.filter_map(|it| by_name(it.file_name().to_str()?)));
    links.stable_sort_by(|a, b| a.name.cmp(&b.name));
    links.truncate(DEVICES_MAX);
    links
}

/// The hardware address of the first device, for a host name of last resort.
pub(in crate::machine) fn first_mac() -> Option<[u8; 6]> {
    links().first().map(|link| link.mac)
}

/// The lowest hardware address, for an identity of last resort: names may change from boot to boot.
pub(in crate::machine) fn lowest_mac() -> Option<[u8; 6]> {
    links().iter().map(|link| link.mac).min()
}

/// The last known state of the devices.
#[derive(Debug)]
pub(super) struct LinkWatcher {
    known: BTreeMap<u32, bool>,
    listener: Option<Listener>,
}

impl LinkWatcher {
    /// Subscribes to change notifications. If that fails, the caller has to poll.
    pub(super) fn new() -> Self {
        let listener = Listener::open();
        if let Err(e) = &listener {
            log!("net: {e}");
        }
        Self { known: BTreeMap::new(), listener: listener.ok() }
    }

    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.listener.as_ref().map(Listener::fd)
    }

    /// Whether a device, a carrier or an IPv6 address has changed since the last call.
    pub(super) fn has_changed(&self, each: impl FnMut(u16, &[u8])) -> bool {
        self.listener.as_ref().is_some_and(|listener| listener.drain(each))
    }

    /// Brings each new port up once, and logs carrier changes.
    pub(super) fn scan(&mut self, accept_ra: bool) -> Vec<Link> {
        let links = links();
        self.known.retain(|index, _| links.iter().any(|link| link.index == *index));
        for link in &links {
            match self.known.insert(link.index, link.carrier) {
                None => {
                    autoconfigure(&link.name, accept_ra);
                    if let Err(e) = request("link up", &link.name, |rt| {
                        rt.link_up(link.index, Default::default())
                    }) {
                        log!("net: {e}");
                    }
                }
                Some(before) if before != link.carrier => {
                    log!("net: {} carrier {}", link.name, if link.carrier { "up" } else { "down" });
                }
                Some(_) => {}
            }
        }
        links
    }
}

/// Sets up SLAAC, which the kernel handles alone. Addresses derive from the prefix and the MAC
/// address, so they are stable across boots. The value 2 accepts advertisements even while
/// forwarding (ip-sysctl.rst).
pub(super) fn autoconfigure(device: &str, accept_ra: bool) {
    let accept_ra = if accept_ra { "2" } else { "0" };
    let dir = Path::new("/proc/sys/net/ipv6/conf").join(device);
    for (name, value) in
        [("accept_ra", accept_ra), ("autoconf", "1"), ("addr_gen_mode", "0"), ("use_tempaddr", "0")]
    {
        // A kernel without IPv6 lacks these files.
        let _ = std::fs::write(dir.join(name), value);
    }
}

/// The lowest global address of the devices in `indexes` that is ready to be used, with its prefix
/// length.
pub(super) fn address6(indexes: impl Fn(u32) -> bool) -> Option<(Ipv6Addr, u8)> {
    lowest6(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default(), indexes)
}

/// `fd77… 02 40 00 80 eth0`: address, index, prefix length, scope, flags, all hexadecimal.
fn lowest6(text: &str, indexes: impl Fn(u32) -> bool) -> Option<(Ipv6Addr, u8)> {
    // IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_TENTATIVE.
    const UNUSABLE: u32 = 0x08 | 0x20 | 0x40;
    let hex = |word: &str| u32::from_str_radix(word, 16).ok();
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_ascii_whitespace();
            let address = u128::from_str_radix(words.next()?, 16).ok()?;
            let (index, prefix) = (hex(words.next()?)?, hex(words.next()?)?);
            let (scope, flags) = (hex(words.next()?)?, hex(words.next()?)?);
            let good = scope == 0 && flags & UNUSABLE == 0 && indexes(index);
            good.then_some((Ipv6Addr::from_bits(address), u8::try_from(prefix).ok()?))
        })
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn global_addresses_that_are_ready() {
        let text = "\
            00000000000000000000000000000001 01 80 10 80       lo\n\
            fe80000000000000505400fffe000001 02 40 20 80     eth0\n\
            fd77000000000000505400fffe000009 02 40 00 40     eth0\n\
            fd77000000000000505400fffe000002 03 40 00 80     eth1\n\
            fd77000000000000505400fffe000003 02 40 00 80     eth0\n\
            rubbish\n";
        let want = |text: &str| Some((text.parse::<Ipv6Addr>().unwrap(), 64));
        assert_eq!(lowest6(text, |index| index == 2), want("fd77::5054:ff:fe00:3"));
        assert_eq!(lowest6(text, |_| true), want("fd77::5054:ff:fe00:2"));
        assert_eq!(lowest6(text, |index| index == 9), None);
    }

    #[test]
    fn a_device_is_selected_by_name_or_mac_address() {
        let link =
            Link { name: "eth0".into(), index: 2, mac: [2, 0, 0, 0, 0, 1], ..Link::default() };
        assert!(link.is(None));
        assert!(link.is(Some(&Device::Name("eth0".into()))));
        assert!(!link.is(Some(&Device::Name("eth1".into()))));
        assert!(link.is(Some(&Device::Mac([2, 0, 0, 0, 0, 1]))));
        assert!(!link.is(Some(&Device::Mac([2; 6]))));
    }
}
