//! A DHCPv4 client on one device: smoltcp's state machine over a packet socket.
//!
//! The kernel handles the address once it is configured, and smoltcp must not answer for it: it
//! would reset every flow that it does not know. So smoltcp sees only ARP replies and those DHCP
//! replies that [`gate`] passes. A NAK restarts the client after an exponential backoff.

mod gate;
mod replay;

use super::cmdline::NTP_MAX;
use abi::network::{Prefix, Route};
use gate::Gate;
use smoltcp::{
    iface::{Config, Interface, SocketHandle, SocketSet},
    phy::{self, Checksum, Device, DeviceCapabilities, Medium},
    socket::dhcpv4,
    time::{Duration, Instant},
    wire::{DhcpPacket, EthernetAddress, IpCidr},
};
use std::net::{IpAddr, Ipv4Addr};

/// The most frames handled in one poll. The rest stay in the socket, which drops them when its
/// buffer is full.
const BURST_MAX: usize = 64;
/// Longer frames are truncated and fail their checksum.
const FRAME_BYTES_MAX: usize = 1514;
/// A longer host name or label list from a server is ignored.
const TEXT_BYTES_MAX: usize = 255;
/// Labels as `key=value,key=value`. The code is from the site-specific range (RFC 3942).
const OPT_LABELS: u8 = 224;
/// Seed nodes as `IP:PORT`, separated by spaces or commas. The code is from the same range.
const OPT_SEEDS: u8 = 225;
const OPT_ROUTER: u8 = 3;
const OPT_NTP: u8 = 42;
const OPT_HOSTNAME: u8 = 12;
const OPT_LEASE: u8 = 51;
/// Classless static routes (RFC 3442).
const OPT_ROUTES: u8 = 121;
/// The requested options. 1 is the subnet mask, and 6 has the name servers.
const REQUESTED_OPTIONS: &[u8] =
    &[1, OPT_ROUTES, OPT_ROUTER, 6, OPT_HOSTNAME, OPT_NTP, OPT_LEASE, OPT_LABELS, OPT_SEEDS];
/// The backoff after the first NAK; each further one doubles it.
const NAK_BACKOFF_US: u64 = 1_000_000;
/// The longest backoff after a NAK.
const NAK_BACKOFF_US_MAX: u64 = 64_000_000;

/// Sends and receives Ethernet frames.
pub(super) trait Wire {
    /// The next frame, if one is queued.
    fn receive(&mut self) -> Option<Vec<u8>>;
    /// Sends a frame. Errors count as packet loss.
    fn send(&mut self, frame: &[u8]);
}

/// A lease and the options that came with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) address: Ipv4Addr,
    pub(super) prefix: u8,
    pub(super) gateway: Option<Ipv4Addr>,
    /// Without the default route.
    pub(super) routes: Vec<Route>,
    pub(super) dns: Vec<Ipv4Addr>,
    pub(super) server: Ipv4Addr,
    pub(super) lease_s: Option<u32>,
    pub(super) hostname: Option<String>,
    pub(super) labels: Option<String>,
    pub(super) ntp: Vec<Ipv4Addr>,
    pub(super) seeds: Option<String>,
}

impl Lease {
    /// RFC 2131 §3.3.
    pub(super) fn is_infinite(&self) -> bool {
        self.lease_s == Some(u32::MAX)
    }

    /// All routes. A gateway outside the subnet is taken to be on the link, as it is for a rented
    /// server's /32.
    pub(super) fn all_routes(&self, metric: u32) -> impl Iterator<Item = Route> {
        let own = Prefix { address: self.address.into(), len: self.prefix };
        let default = self.gateway.map(|gateway| route(Prefix::all(own.address), gateway));
        self.routes.iter().copied().chain(default).map(move |it| Route {
            metric,
            on_link: it.via.is_some_and(|via| !own.contains(via)),
            ..it
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Granted(Lease),
    Lost,
}

/// The client of one device.
pub(super) struct Client {
    interface: Interface,
    sockets: SocketSet<'static>,
    handle: SocketHandle,
    gate: Gate,
    refusals: u32,
    quiet_until_us: u64,
}

impl Client {
    /// `seed` randomises transaction ids.
    pub(super) fn new(mac: [u8; 6], seed: u64, now_us: u64) -> Self {
        let mut config = Config::new(EthernetAddress(mac).into());
        config.random_seed = seed;
        let mut gate = Gate::default();
        let mut nothing = Frames { wire: &mut NoWire, gate: &mut gate, now_us };
        let interface = Interface::new(config, &mut nothing, instant(now_us));
        let mut socket = dhcpv4::Socket::new();
        let mut retry = socket.get_retry_config();
        // Switches drop the first frames while a port is learning, and the default ten seconds
        // would dominate the boot time.
        retry.discover_timeout = Duration::from_secs(2);
        retry.initial_request_timeout = Duration::from_secs(2);
        retry.request_retries = 3;
        // The default is half of the remaining time, which for an infinite lease is never.
        retry.max_renew_timeout = retry.min_renew_timeout;
        socket.set_retry_config(retry);
        socket.set_parameter_request_list(REQUESTED_OPTIONS);
        // smoltcp borrows the buffer for the socket's lifetime. One is leaked per device.
        socket.set_receive_packet_buffer(Box::leak(Box::new([0; FRAME_BYTES_MAX])));
        let mut sockets = SocketSet::new(Vec::with_capacity(1));
        let handle = sockets.add(socket);
        Self { interface, sockets, handle, gate, refusals: 0, quiet_until_us: 0 }
    }

    /// Handles received frames and sends any that are due.
    pub(super) fn poll(&mut self, now_us: u64, wire: &mut dyn Wire) -> Option<Change> {
        if now_us < self.quiet_until_us {
            return None;
        }
        let mut frames = Frames { wire, gate: &mut self.gate, now_us };
        self.interface.poll(instant(now_us), &mut frames, &mut self.sockets);
        if self.gate.take_refused() {
            let pause = NAK_BACKOFF_US << self.refusals.min(16);
            self.quiet_until_us = now_us + pause.min(NAK_BACKOFF_US_MAX);
            self.refusals = self.refusals.saturating_add(1);
        }
        let change = match self.sockets.get_mut::<dhcpv4::Socket<'_>>(self.handle).poll()? {
            dhcpv4::Event::Deconfigured => Change::Lost,
            dhcpv4::Event::Configured(config) => {
                let option = |kind| config.packet.as_ref().and_then(|packet| find(packet, kind));
                let text = |kind| option(kind).and_then(printable);
                let mut routes = option(OPT_ROUTES).and_then(routes).unwrap_or_default();
                let default = routes.iter().find_map(|it| match it.via {
                    Some(IpAddr::V4(via)) if it.to.len == 0 => Some(via),
                    _ => None,
                });
                routes.retain(|it| it.to.len > 0);
                // smoltcp ignores the option if it lists several routers.
                let router = option(OPT_ROUTER).and_then(|all| addresses(all).first().copied());
                Change::Granted(Lease {
                    address: config.address.address(),
                    prefix: config.address.prefix_len(),
                    // Many sites leave the default route out of the list, against the RFC.
                    gateway: default.or(router),
                    routes,
                    dns: config.dns_servers.iter().copied().collect(),
                    server: config.server.identifier,
                    lease_s: option(OPT_LEASE)
                        .and_then(|b| Some(u32::from_be_bytes(b.try_into().ok()?))),
                    hostname: text(OPT_HOSTNAME),
                    labels: text(OPT_LABELS),
                    ntp: option(OPT_NTP).map(addresses).unwrap_or_default(),
                    seeds: text(OPT_SEEDS),
                })
            }
        };
        if matches!(change, Change::Granted(_)) {
            self.refusals = 0;
        }
        // Renewals are sent from the address, and ARP for the server needs it too.
        self.interface.update_ip_addrs(|addresses| {
            addresses.clear();
            if let Change::Granted(lease) = &change {
                let cidr = smoltcp::wire::Ipv4Cidr::new(lease.address, lease.prefix);
                let _ = addresses.push(IpCidr::Ipv4(cidr));
            }
        });
        self.interface.routes_mut().remove_default_ipv4_route();
        if let Change::Granted(Lease { gateway: Some(gateway), .. }) = change {
            let _ = self.interface.routes_mut().add_default_ipv4_route(gateway);
        }
        Some(change)
    }

    /// The frame that granted the current lease.
    pub(super) fn ack(&self) -> &[u8] {
        self.gate.ack()
    }

    /// A client that holds the lease of an earlier [`Client::ack`], without any server. `None` if
    /// the frame grants this device no infinite lease.
    pub(super) fn resume(
        mac: [u8; 6],
        seed: u64,
        now_us: u64,
        ack: &[u8],
    ) -> Option<(Self, Lease)> {
        let mut client = Self::new(mac, seed, now_us);
        let mut server = replay::Replay::new(ack);
        // Each step of the exchange may take a poll, and the offer is held back for a while.
        let lease = [0, 0, 1, 1, 1].into_iter().find_map(|waits| {
            match client.poll(now_us + waits * gate::OFFERS_US, &mut server)? {
                Change::Granted(lease) => Some(lease),
                Change::Lost => None,
            }
        })?;
        lease.is_infinite().then_some((client, lease))
    }

    /// When [`Client::poll`] is due even without a frame.
    pub(super) fn next_deadline(&mut self, now_us: u64) -> Option<u64> {
        if now_us < self.quiet_until_us {
            return Some(self.quiet_until_us);
        }
        let at = self.interface.poll_at(instant(now_us), &self.sockets);
        let at = at.map(|at| u64::try_from(at.total_micros()).unwrap_or(0));
        at.into_iter().chain(self.gate.next_deadline()).min()
    }

    /// Takes the console messages about the servers' behaviour.
    pub(super) fn take_notes(&mut self) -> Vec<String> {
        self.gate.take_notes()
    }
}

fn instant(now_us: u64) -> Instant {
    Instant::from_micros(i64::try_from(now_us).unwrap_or(i64::MAX))
}

fn find<'a>(packet: &'a DhcpPacket<&'a [u8]>, kind: u8) -> Option<&'a [u8]> {
    packet.options().find(|option| option.kind == kind).map(|option| option.data)
}

/// Accepts untrusted text only if it is printable ASCII of bounded length. Trailing NULs, which old
/// servers send, are removed.
fn printable(bytes: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(bytes).ok()?.trim_end_matches('\0');
    let good = !text.is_empty()
        && text.len() <= TEXT_BYTES_MAX
        && text.bytes().all(|b| b.is_ascii_graphic() || b == b' ');
    good.then(|| text.to_owned())
}

/// Parses an untrusted list of host addresses, keeping only as many as are ever used.
fn addresses(bytes: &[u8]) -> Vec<Ipv4Addr> {
    let (all, _) = bytes.as_chunks::<4>();
    all.iter()
        .map(|octets| Ipv4Addr::from(*octets))
        .filter(|ip| !ip.is_unspecified() && !ip.is_multicast() && !ip.is_broadcast())
        .take(NTP_MAX)
        .collect()
}

fn route(to: Prefix, via: Ipv4Addr) -> Route {
    Route { to, via: (!via.is_unspecified()).then_some(via.into()), metric: 0, on_link: false }
}

/// Parses untrusted routes: a prefix length, the significant bytes of the prefix, and a router.
fn routes(mut bytes: &[u8]) -> Option<Vec<Route>> {
    let mut all = Vec::new();
    while let Some((len, rest)) = bytes.split_first() {
        let (significant, rest) = rest.split_at_checked(usize::from(len.div_ceil(8)))?;
        let mut address = [0; 4];
        address.get_mut(..significant.len())?.copy_from_slice(significant);
        let via: &[u8; 4];
        (via, bytes) = rest.split_first_chunk()?;
        all.push(route(Prefix { address: address.into(), len: *len }.subnet(), (*via).into()));
    }
    Some(all)
}

/// Whether smoltcp may see a frame: ARP answers, and UDP to port 68 in an unfragmented IPv4 packet.
fn is_relevant(frame: &[u8]) -> bool {
    const ARP: &[u8] = &[0x08, 0x06];
    const IPV4: &[u8] = &[0x08, 0x00];
    match frame.get(12..14) {
        Some(ARP) => frame.get(20..22) == Some(&[0, 2]),
        Some(IPV4) => {
            let Some(first) = frame.get(14) else { return false };
            let header = usize::from(first & 0x0f) * 4;
            let whole = frame.get(20..22).is_some_and(|b| b[0] & 0x3f == 0 && b[1] == 0);
            whole
                && frame.get(23) == Some(&17)
                && frame.get(14 + header + 2..14 + header + 4) == Some(&[0, 68])
        }
        _ => false,
    }
}

struct Frames<'w> {
    wire: &'w mut dyn Wire,
    gate: &'w mut Gate,
    now_us: u64,
}
struct RxFrame(Vec<u8>);
struct TxFrame<'a> {
    wire: &'a mut dyn Wire,
    gate: &'a mut Gate,
}
struct NoWire;

impl Wire for NoWire {
    fn receive(&mut self) -> Option<Vec<u8>> {
        None
    }
    fn send(&mut self, _: &[u8]) {}
}

impl phy::RxToken for RxFrame {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, f: F) -> R {
        f(&self.0)
    }
}

impl phy::TxToken for TxFrame<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, len: usize, f: F) -> R {
        let mut frame = vec![0; len];
        let result = f(&mut frame);
        self.gate.sent(&frame);
        self.wire.send(&frame);
        result
    }
}

impl Device for Frames<'_> {
    type RxToken<'a>
        = RxFrame
    where
        Self: 'a;
    type TxToken<'a>
        = TxFrame<'a>
    where
        Self: 'a;

    fn capabilities(&self) -> DeviceCapabilities {
        let mut caps = DeviceCapabilities::default();
        caps.medium = Medium::Ethernet;
        caps.max_transmission_unit = FRAME_BYTES_MAX;
        // A server on the same host leaves checksums to offloading that never happens (packet(7),
        // TP_STATUS_CSUMNOTREADY). So checksums are written but not verified.
        caps.checksum.udp = Checksum::Tx;
        caps.checksum.ipv4 = Checksum::Tx;
        caps
    }

    fn receive(&mut self, _: Instant) -> Option<(RxFrame, TxFrame<'_>)> {
        let Self { wire, gate, now_us } = self;
        let transmit = |frame, wire, gate| Some((RxFrame(frame), TxFrame { wire, gate }));
        if let Some(offer) = gate.due(*now_us) {
            return transmit(offer, &mut **wire, gate);
        }
        for _ in 0..BURST_MAX {
            let frame = wire.receive()?;
            if !is_relevant(&frame) {
                continue;
            }
            if let Some(frame) = gate.received(*now_us, frame) {
                return transmit(frame, &mut **wire, gate);
            }
        }
        None
    }

    fn transmit(&mut self, _: Instant) -> Option<TxFrame<'_>> {
        // Nothing is sent during the backoff after a NAK.
        (!self.gate.is_refused()).then_some(TxFrame { wire: self.wire, gate: self.gate })
    }
}

#[cfg(test)]
mod tests;
