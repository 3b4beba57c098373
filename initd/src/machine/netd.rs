//! The network helper process: carrier detection, DHCP or a static address, IPv6, lease renewal and
//! the clock.
//!
//! PID 1 starts it under the name [`NETD`] and reads one line from its stdout: `up …` or `off`.
//! Untrusted packets are parsed here with minimal capabilities, never in PID 1. After a crash PID 1
//! restarts it, and pods keep running.
//!
//! Every port is brought up. Without network settings, each one with a carrier requests a lease,
//! the boot port before the others. The first to get one is the primary: its routes, host name,
//! servers and labels apply until its lease ends. The others get only their address. With settings,
//! the primary is their `flock`.

mod cards;
mod clock;
mod devices;
pub(super) mod ethtool;
mod facts;
mod layout;
mod links;
mod lldp;
mod nic;
mod rdnss;
mod reconfigure;
mod settings;

use super::{
    cmdline::{Cmdline, Ip},
    coldplug::Coldplug,
    console::log,
    dhcp::{Change, Lease},
    identity, state, sys,
};
use abi::network::{Kind, Network};
use clock::Clock;
use compact::BTreeMap;
use facts::Facts;
use links::{Link, LinkWatcher};
use lldp::Lldp;
use nic::Nic;
use reconfigure::Configuration;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::AsFd as _,
    io::Errno,
};
use settings::Settings;
use std::{
    io::Write as _,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
};

pub(super) use clock::CLOCK_FILE;
pub(super) use links::{first_mac, lowest_mac};

/// The name (argv\[0\]) this role runs under.
pub(crate) const NETD: &str = "quelea-netd";
/// The network's state for the agent: `key=value` lines, replaced atomically.
pub(crate) const NET_FILE: &str = "/run/quelea/net";
/// The polling interval for devices and carriers if the kernel sends no notifications.
const SCAN_US: u64 = 100_000;
/// The polling interval while there is no address, even with notifications.
const RESCAN_US: u64 = 5_000_000;
/// How long a packet socket stays open for replies. It is closed afterwards, as it costs a copy of
/// every frame.
const LISTEN_US: u64 = 2_000_000;
/// With an IPv6 address, how long to wait for DHCP before the network counts as up without IPv4.
const IPV6_ONLY_WAIT_US: u64 = 5_000_000;
/// How long the boot waits for the time, if there is a time server.
const TIME_WAIT_US: u64 = 1_500_000;
/// If there is no network device after this time, that is logged.
const DEVICELESS_US: u64 = 2_000_000;
/// How long the other ports wait for the boot port to get a carrier.
const BOOT_PORT_WAIT_US: u64 = 20_000_000;
/// And then its lease. Classic spanning tree blocks a port for up to 50 s.
const SPANNING_TREE_WAIT_US: u64 = 60_000_000;
/// The metric of the routes of a lease under network settings, where static routes come first. The
/// flock's network comes last.
const LEASE_METRIC: u32 = 100;

/// The helper's entry point. It exits with 0 if there is nothing to maintain. `again` is true for a
/// restart after a crash.
#[must_use]
pub(crate) fn main(again: bool) -> i32 {
    let line = std::fs::read_to_string("/proc/cmdline").unwrap_or_default();
    let mut netd = Netd::new(Cmdline::parse(&line), again);
    if netd.cmdline.ip == Ip::Off {
        netd.publish();
        report("off");
        return 0;
    }
    if let Err(e) = sys::keep_network_rights() {
        log!("net: cannot drop capabilities: {e}");
    }
    loop {
        netd.turn();
    }
}

fn via(lease: &Lease) -> String {
    if lease.server.is_unspecified() { "static".into() } else { format!("dhcp:{}", lease.server) }
}

/// What the console and PID 1 have been told.
struct Reports {
    /// The report line has been sent to PID 1.
    is_done: bool,
    no_time: bool,
    no_device: bool,
    up_since_us: Option<u64>,
}

struct Netd {
    cmdline: Cmdline,
    labels: Vec<String>,
    watch: LinkWatcher,
    scan_at_us: u64,
    nics: BTreeMap<u32, Nic>,
    primary: Option<u32>,
    orders: u64,
    /// With the time since which there is one.
    address6: Option<((Ipv6Addr, u8), u64)>,
    dns6: rdnss::Servers,
    published: String,
    clock: Clock,
    lldp: Lldp,
    settings: Settings,
    configuration: Configuration,
    reports: Reports,
}

impl Netd {
    fn new(cmdline: Cmdline, again: bool) -> Self {
        Self {
            cmdline,
            labels: identity::firmware().labels,
            watch: LinkWatcher::new(),
            scan_at_us: 0,
            nics: BTreeMap::new(),
            primary: None,
            orders: 0,
            address6: None,
            dns6: rdnss::Servers::default(),
            published: String::new(),
            clock: Clock::new(state::image_floor_s()),
            lldp: Lldp::default(),
            settings: Settings::open(),
            configuration: Configuration::new(now_us()),
            reports: Reports {
                is_done: again,
                no_time: again,
                no_device: again,
                up_since_us: None,
            },
        }
    }

    /// One iteration of the main loop.
    fn turn(&mut self) {
        let now = now_us();
        while let Some(network) = self.settings.poll(now) {
            self.reconfigure(network, now);
        }
        if self.watch.has_changed(|kind, body| self.dns6.take(now, kind, body))
            || now >= self.scan_at_us
        {
            self.scan(now);
        }
        let mut changed = false;
        for nic in self.nics.values_mut() {
            match nic.poll(now) {
                Some(Change::Granted(lease)) => {
                    self.orders += 1;
                    nic.grant(lease, self.orders);
                    changed = true;
                }
                Some(Change::Lost) if nic.lease.is_some() => {
                    nic.lose("DHCP lease ended");
                    changed = true;
                }
                Some(Change::Lost) | None => {}
            }
        }
        if changed {
            self.scan(now);
        }
        self.lldp.poll(now);
        let waited = now.saturating_sub(self.configuration.started_us) / 1_000_000;
        let before_running = !self.reports.is_done && waited < u64::from(self.cmdline.net_wait_s);
        self.clock.poll(now, before_running);
        self.report_once(now);
        self.wait();
    }

    fn network(&self) -> &Network {
        &self.configuration.network
    }

    /// Scans devices, carriers and IPv6 addresses.
    fn scan(&mut self, now: u64) {
        let again = if self.watch.fd().is_none() { SCAN_US } else { RESCAN_US };
        let ports = self.watch.scan(!self.configuration.has_devices());
        self.tune_new_ports(&ports);
        self.lldp.follow(&ports);
        if self.configuration.has_other_ports(&ports) {
            self.settings.retry();
        }
        let flock = self.configuration.flock().and_then(|device| links::by_name(&device.name));
        match self.configuration.has_devices() {
            true => self.begin_configured(now),
            false => self.begin_ports(&ports, now),
        }
        let ours = |index| match &flock {
            Some(flock) => flock.index == index,
            None => ports.iter().any(|link| link.index == index),
        };
        let fixed = match self.network().node_address() {
            Some(IpAddr::V6(address)) => Some((address, self.configuration.prefix_len())),
            _ => None,
        };
        let (old, new) = (self.address6.map(|(it, _)| it), fixed.or_else(|| links::address6(ours)));
        if let Some((address, prefix)) = new.filter(|_| new != old) {
            log!(
                "net: address6={address}/{prefix} via={}",
                if fixed.is_some() { "static" } else { "ra" }
            );
        }
        self.address6 = new.map(|it| (it, self.address6.map_or(now, |(_, since)| since)));
        let is_silent = ports.is_empty() && !self.reports.no_device;
        if is_silent && now >= self.configuration.started_us + DEVICELESS_US {
            self.reports.no_device = true;
            let missing = Coldplug::open().missing_network();
            let seen = if missing.is_empty() {
                "no network card was found on the PCI bus".into()
            } else {
                format!("PCI devices without a driver: {}", missing.join(", "))
            };
            log!("net: no network device; {seen}");
        }
        self.settle(flock.as_ref());
        // Without any device, scan again soon: one may be appearing, and a missing driver should be
        // reported early.
        self.scan_at_us = match self.primary {
            None if is_silent => now + SCAN_US,
            None => now + again,
            Some(_) if again == SCAN_US => now + RESCAN_US,
            Some(_) => u64::MAX,
        };
    }

    /// Without settings: gives ports with a carrier an address, or a DHCP client.
    fn begin_ports(&mut self, ports: &[Link], now: u64) {
        for (_, mut nic) in self.nics.extract_if(.., |n, _| ports.iter().all(|it| it.index != *n)) {
            nic.lose("was unplugged");
        }
        let boot_port = settings::boot_port();
        let has_carrier = ports.iter().any(|it| it.carrier && Some(it.mac) == boot_port);
        let wait_us = if has_carrier { SPANNING_TREE_WAIT_US } else { BOOT_PORT_WAIT_US };
        let is_late = now >= self.configuration.since_us + wait_us;
        let is_open = is_late
            || self.cmdline.device.is_some()
            || self.nics.values().any(|it| it.lease.is_some());
        let first = boot_port.filter(|mac| !is_open && ports.iter().any(|it| it.mac == *mac));
        for link in ports.iter().filter(|it| it.carrier && first.is_none_or(|mac| it.mac == mac)) {
            if !link.is(self.cmdline.device.as_ref()) || self.nics.contains_key(&link.index) {
                continue;
            }
            let mut nic = Nic::new(link.clone(), None);
            let lease = match self.cmdline.ip {
                Ip::Dhcp => nic.start_client(now),
                // A static address goes to the first device with a carrier.
                Ip::Static { address, prefix, gateway } if self.nics.is_empty() => {
                    Some(given(address, prefix, gateway))
                }
                Ip::Static { .. } | Ip::Off => continue,
            };
            self.add(nic, lease);
        }
    }

    /// With settings: starts the DHCP clients of devices that have a carrier.
    fn begin_configured(&mut self, now: u64) {
        let mut new = Vec::new();
        for device in self.configuration.devices.iter().filter(|it| it.interface.dhcp4) {
            let link = links::by_name(&device.name);
            let link = link.filter(|it| it.carrier && !self.nics.contains_key(&it.index));
            let vlan = if let Kind::Vlan { id } = device.interface.kind { Some(id) } else { None };
            new.extend(link.map(|link| Nic::new(link, vlan)));
        }
        for mut nic in new {
            let lease = nic.start_client(now);
            self.add(nic, lease);
        }
    }

    fn add(&mut self, mut nic: Nic, lease: Option<Lease>) {
        if let Some(lease) = lease {
            self.orders += 1;
            nic.grant(lease, self.orders);
        }
        self.nics.insert(nic.link.index, nic);
    }

    /// Chooses the primary device, applies routes and resolvers, and publishes the result.
    fn settle(&mut self, flock: Option<&Link>) {
        let leased = self.nics.iter().filter(|(_, nic)| nic.lease.is_some());
        self.primary = match flock {
            Some(link) => {
                let is_static = self.network().node_address().is_some();
                let is_leased = leased.clone().any(|(index, _)| *index == link.index);
                (is_leased || is_static && link.carrier).then_some(link.index)
            }
            None => choose(self.primary, leased.map(|(index, nic)| (*index, nic.order))),
        };
        // The primary's come last, since they may replace routes that another has had.
        let (primary, others): (Vec<_>, Vec<_>) =
            self.nics.iter_mut().partition(|(index, _)| Some(**index) == self.primary);
        for (at, (_, nic)) in (0..).zip(others) {
            nic.set_routes(flock.map(|_| LEASE_METRIC + at));
        }
        for (_, nic) in primary {
            nic.set_routes(Some(flock.map_or(0, |_| 2 * LEASE_METRIC)));
        }
        for device in self.configuration.devices.iter().filter(|it| it.interface.dhcp4) {
            let _ = devices::add_routes(device);
        }
        let given =
            self.network().dns.iter().copied().chain(self.cmdline.dns.iter().map(SocketAddr::ip));
        let nics =
            self.nics.iter().filter(|(index, _)| flock.is_some() || Some(**index) == self.primary);
        let leased =
            nics.flat_map(|(_, nic)| &nic.lease).flat_map(|it| &it.dns).map(|ip| IpAddr::V4(*ip));
        let all = given.chain(leased).chain(self.dns6.iter().map(IpAddr::V6));
        let lines: String = all.map(|ip| format!("nameserver {ip}\n")).collect();
        if !lines.is_empty() {
            let _ = replace(Path::new("/etc/resolv.conf"), &lines);
        }
        self.publish();
    }

    fn facts(&self) -> Facts<'_> {
        let primary = self.primary.and_then(|index| self.nics.get(&index));
        let lease = self.configuration.fixed.as_ref().or(primary.and_then(|it| it.lease.as_ref()));
        let others = self.nics.iter().filter(|(index, _)| Some(**index) != self.primary);
        let others =
            others.filter_map(|(_, nic)| Some((nic.link.name.as_str(), nic.lease.as_ref()?)));
        let flock = self.configuration.flock().map(|device| device.name.as_str());
        Facts {
            device: flock.or(primary.map(|nic| nic.link.name.as_str())),
            lease,
            address6: self.address6.map(|(it, _)| it),
            via: match lease {
                Some(lease) => via(lease),
                None if self.network().node_address().is_some() => "static".into(),
                None if self.address6.is_some() => "ra".into(),
                None => "off".into(),
            },
            seeds: &self.cmdline.seeds,
            ntp: self.network().ntp.iter().chain(&self.cmdline.ntp).copied().collect(),
            has_settings: flock.is_some(),
            labels: &self.labels,
            others: others.collect(),
        }
    }

    /// Writes [`NET_FILE`] if its content has changed. Without an address there is no file, unless
    /// the network is configured that way.
    fn publish(&mut self) {
        let up =
            self.primary.is_some() || self.address6.is_some() || self.configuration.fixed.is_some();
        let facts = self.facts();
        let text = if up || self.cmdline.ip == Ip::Off { facts.text() } else { String::new() };
        let ntp: Vec<SocketAddr> = if up { facts.ntp() } else { Vec::new() };
        self.clock.follow(now_us(), ntp);
        if text == self.published {
            return;
        }
        let done = if text.is_empty() {
            std::fs::remove_file(NET_FILE)
        } else {
            replace(Path::new(NET_FILE), &text)
        };
        if let Err(e) = done {
            log!("net: cannot write {NET_FILE}: {e}");
        }
        self.published = text;
    }

    /// Reports to PID 1 as soon as there is an address and, if there is a time server, the time.
    fn report_once(&mut self, now: u64) {
        let alone = self.address6.is_some_and(|(_, since)| now >= since + IPV6_ONLY_WAIT_US);
        if self.reports.is_done || !(self.primary.is_some() || alone) {
            return;
        }
        let up_since_us = *self.reports.up_since_us.get_or_insert(now);
        if !self.clock.has_servers() && !self.reports.no_time {
            self.reports.no_time = true;
            log!(
                "clock: no time server (DHCP option 42, quelea.ntp=): the clock is not \
                 synchronized; add quelea.ntp=IP to the kernel command line"
            );
        }
        let waits = self.clock.has_servers() && !self.clock.is_synced();
        if waits && now < up_since_us + TIME_WAIT_US {
            return;
        }
        self.reports.is_done = true;
        let facts = self.facts();
        let name = facts.lease.and_then(|lease| lease.hostname.as_deref());
        let name = name.filter(|name| super::cmdline::hostname_is_valid(name));
        let device = facts.device.unwrap_or("none");
        report(&name.map_or(format!("up device={device}"), |name| {
            format!("up device={device} hostname={name}")
        }));
    }

    fn next_deadline(&mut self, now: u64) -> u64 {
        let mut until = self.scan_at_us;
        for nic in self.nics.values_mut() {
            until = until.min(nic.next_deadline(now).unwrap_or(u64::MAX));
        }
        let others =
            [self.clock.next_deadline(), self.lldp.next_deadline(), self.settings.next_deadline()];
        until = others.into_iter().flatten().fold(until, u64::min);
        if !self.reports.is_done {
            if let Some(up) = self.reports.up_since_us {
                until = until.min(up + TIME_WAIT_US);
            } else if let Some((_, since)) = self.address6 {
                until = until.min(since + IPV6_ONLY_WAIT_US);
            }
        }
        until
    }

    /// Blocks until an event or the next deadline.
    fn wait(&mut self) {
        let now = now_us();
        let left_us = self.next_deadline(now).saturating_sub(now).min(3_600_000_000);
        let timeout = Timespec {
            tv_sec: i64::try_from(left_us / 1_000_000).unwrap_or(3600),
            tv_nsec: i64::try_from(left_us % 1_000_000 * 1000).unwrap_or(0),
        };
        let packets = self.nics.values().filter_map(|nic| nic.socket.as_ref());
        let fds = [self.watch.fd(), self.clock.fd(), self.settings.fd()].into_iter().flatten();
        let fds = fds.chain(self.lldp.fds()).chain(packets.map(|packets| packets.0.as_fd()));
        let mut fds = Vec::from_iter(fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        match poll(&mut fds, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => std::thread::sleep(std::time::Duration::from_micros(SCAN_US)),
        }
    }
}

/// Keeps the current primary while it has a lease, else picks the device that got its lease first.
fn choose(now: Option<u32>, leased: impl Iterator<Item = (u32, u64)> + Clone) -> Option<u32> {
    now.filter(|index| leased.clone().any(|(other, _)| other == *index))
        .or_else(|| leased.min_by_key(|(_, order)| *order).map(|(index, _)| index))
}

fn given(address: Ipv4Addr, prefix: u8, gateway: Option<Ipv4Addr>) -> Lease {
    Lease {
        address,
        prefix,
        gateway,
        routes: Vec::new(),
        dns: Vec::new(),
        server: Ipv4Addr::UNSPECIFIED,
        lease_s: None,
        hostname: None,
        labels: None,
        ntp: Vec::new(),
        seeds: None,
    }
}

fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    abi::file::replace(path, text.as_bytes())
}

/// Prints the report line for PID 1, which reads it only during boot.
fn report(line: &str) {
    let mut out = std::io::stdout();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

fn seed() -> u64 {
    let mut bytes = [0; 8];
    // Early in a boot without an entropy source the generator is not seeded. Weak bytes are better
    // than none here.
    let flags = rustix::rand::GetRandomFlags::NONBLOCK | rustix::rand::GetRandomFlags::INSECURE;
    let _ = rustix::rand::getrandom(&mut bytes[..], flags);
    u64::from_ne_bytes(bytes) ^ now_us()
}

fn now_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000
        + u64::try_from(now.tv_nsec).unwrap_or(0) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_to_get_a_lease_is_primary_until_it_ends() {
        let choose = |now, leased: &[(u32, u64)]| choose(now, leased.iter().copied());
        assert_eq!(choose(None, &[]), None);
        assert_eq!(choose(None, &[(2, 7), (3, 1)]), Some(3));
        assert_eq!(choose(Some(2), &[(2, 7), (3, 1)]), Some(2));
        assert_eq!(choose(Some(2), &[(3, 1)]), Some(3));
    }
}
