//! A floating address on its link: finds the interface, adds and removes the address, and speaks
//! ARP (RFC 5227) or neighbour discovery (RFC 4861) for it.

mod frames;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};

use abi::rtnetlink::{Address, Rtnetlink};

pub use self::frames::Claim;
use crate::podnet::HOST_INTERFACE;
use crate::sys;

const LOOPBACK_INDEX: u32 = 1;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Documentation addresses, which only a default route leads to.
const FAR4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const FAR6: Ipv6Addr = Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1);

/// The interface on whose subnet a floating address is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interface {
    index: u32,
    pub mac: [u8; 6],
    /// The machine's own address in that subnet.
    own: IpAddr,
    /// The default router, if it is reached through this interface.
    pub gateway: Option<IpAddr>,
}

/// What the machine has of a floating address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survey {
    /// `None` if no interface with a carrier is in its subnet.
    pub interface: Option<Interface>,
    /// It is there as [`Host::hold`] adds it.
    pub is_held: bool,
    /// It is there in another way, so it belongs to the machine and must not be touched.
    pub is_own: bool,
}

/// The addresses of the calling thread's network namespace.
#[derive(Debug)]
pub struct Host(Rtnetlink);

fn host_len(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn is_in_subnet(ip: IpAddr, subnet: &Address) -> bool {
    let common_bits = match (ip, subnet.ip) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return false,
    };
    subnet.len < host_len(ip) && common_bits >= subnet.len.into()
}

impl Host {
    /// # Errors
    /// The netlink socket cannot be opened.
    pub fn open() -> io::Result<Self> {
        sys::netlink_socket(libc::NETLINK_ROUTE).map(Rtnetlink::new).map(Self)
    }

    /// # Errors
    /// The kernel does not answer.
    pub fn survey(&mut self, ip: IpAddr) -> io::Result<Survey> {
        let (all, mut survey) = (self.0.all_addresses()?, Survey::default());
        for address in all.iter().filter(|address| address.ip == ip) {
            let is_floating = address.is_deprecated && address.len == host_len(ip);
            (survey.is_held, survey.is_own) =
                (survey.is_held || is_floating, survey.is_own || !is_floating);
        }
        let mesh0 = sys::interface_index(HOST_INTERFACE).ok();
        for near in all.iter().filter(|it| is_in_subnet(ip, it) && Some(it.index) != mesh0) {
            let Some(mac) = self.0.connected_mac(near.index)? else { continue };
            let route = self.0.gateway(if ip.is_ipv4() { FAR4.into() } else { FAR6.into() });
            let gateway = route.filter(|(index, _)| *index == near.index).map(|(_, router)| router);
            survey.interface = Some(Interface { index: near.index, mac, own: near.ip, gateway });
            break;
        }
        Ok(survey)
    }

    /// Adds or renews the address, on loopback if there is no interface. The kernel removes it
    /// after `lifetime_s`, and never chooses it as the source of a connection.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn hold(&mut self, ip: IpAddr, on: Option<&Interface>, lifetime_s: u32) -> io::Result<()> {
        self.0.deprecated_address_add(on.map_or(LOOPBACK_INDEX, |it| it.index), ip, lifetime_s)
    }

    /// Removes the address wherever [`Self::hold`] has added it.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn release(&mut self, ip: IpAddr) -> io::Result<()> {
        let all = self.0.all_addresses()?;
        let mut held = all.iter().filter(|it| it.ip == ip && it.is_deprecated);
        held.try_for_each(|it| self.0.address_delete(it.index, ip, host_len(ip)))
    }
}

/// A non-blocking socket for ARP or neighbour discovery on one interface.
#[derive(Debug)]
pub struct Socket {
    interface: Interface,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Arp(File, Ipv4Addr),
    /// A raw ICMPv6 socket, which sends and receives like a datagram socket.
    Discovery(UdpSocket),
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.kind {
            Kind::Arp(socket, _) => socket.as_fd(),
            Kind::Discovery(socket) => socket.as_fd(),
        }
    }
}

impl Socket {
    /// # Errors
    /// The kernel has no packet sockets, or the process lacks `CAP_NET_RAW`.
    pub fn open(interface: Interface) -> io::Result<Self> {
        let kind = match interface.own {
            IpAddr::V4(own) => Kind::Arp(sys::arp_socket(interface.index)?.into(), own),
            IpAddr::V6(_) => Kind::Discovery(sys::discovery_socket(interface.index)?.into()),
        };
        Ok(Self { interface, kind })
    }

    #[must_use]
    pub fn interface(&self) -> &Interface {
        &self.interface
    }

    /// Tells all neighbours that this interface has the address.
    ///
    /// # Errors
    /// The packet cannot be sent.
    pub fn announce(&self, ip: IpAddr) -> io::Result<()> {
        match ip {
            IpAddr::V4(ip) => {
                self.send(&frames::arp_request(self.interface.mac, ip, ip), ALL_NODES)
            }
            IpAddr::V6(ip) => self.send(&frames::advertisement(self.interface.mac, ip), ALL_NODES),
        }
    }

    /// Asks who has an address.
    ///
    /// # Errors
    /// The packet cannot be sent.
    pub fn ask(&self, ip: IpAddr) -> io::Result<()> {
        let mac = self.interface.mac;
        match (ip, &self.kind) {
            (IpAddr::V4(ip), Kind::Arp(_, own)) => {
                self.send(&frames::arp_request(mac, *own, ip), ALL_NODES)
            }
            (IpAddr::V6(ip), Kind::Discovery(_)) => {
                self.send(&frames::solicitation(mac, ip), frames::solicited_node(ip))
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// `group` is for neighbour discovery; an ARP frame holds its own destination.
    fn send(&self, bytes: &[u8], group: Ipv6Addr) -> io::Result<()> {
        match &self.kind {
            Kind::Arp(socket, _) => { socket }.write(bytes),
            Kind::Discovery(socket) => {
                socket.send_to(bytes, SocketAddrV6::new(group, 0, 0, self.interface.index))
            }
        }
        .map(drop)
    }

    /// Reads the packets that have arrived, up to `count_max`, and returns what other machines
    /// claim in them.
    pub fn claims(&self, count_max: usize) -> impl Iterator<Item = Claim> {
        let read = || {
            let mut buffer = [0; 128];
            Some(match &self.kind {
                Kind::Arp(socket, _) => {
                    let length = { socket }.read(&mut buffer).ok()?;
                    frames::parse_arp(buffer.get(..length)?)
                }
                Kind::Discovery(socket) => {
                    let length = socket.recv(&mut buffer).ok()?;
                    frames::parse_advertisement(buffer.get(..length)?)
                }
            })
        };
        let claims = std::iter::from_fn(read).take(count_max).flatten();
        claims.filter(|claim| claim.mac != self.interface.mac)
    }
}
