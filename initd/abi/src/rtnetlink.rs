//! Links, addresses and routes through rtnetlink(7).
//!
//! Every request fails with the errno that the kernel reports for it, and then changes nothing.

mod host;
mod lan;
mod queries;

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

pub use self::queries::Address;
use crate::netlink::{
    self, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, attributes,
    find_attribute, u32_at,
};

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTM_NEWQDISC: u16 = 36;
const TCA_KIND: u16 = 1;
const TC_H_ROOT: u32 = u32::MAX;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_TXQLEN: u16 = 13;
const IFLA_LINKINFO: u16 = 18;
const IFLA_GSO_MAX_SEGS: u16 = 40;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_BROADCAST: u16 = 4;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
const IFA_F_NODAD: u32 = 0x02;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_PREFSRC: u16 = 7;
const IFF_UP: u32 = 1;
const RT_TABLE_MAIN: u8 = 254;
const RT_TABLE_LOCAL: u8 = 255;
const RTPROT_STATIC: u8 = 4;
const RTN_UNICAST: u8 = 1;
const RT_SCOPE_LINK: u8 = 253;
const RT_SCOPE_UNIVERSE: u8 = 0;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// What to set on a link besides bringing it up.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkSettings {
    pub mtu: Option<u16>,
    pub queue_len: Option<u32>,
    /// The most segments that one GSO packet may hold.
    pub gso_max_segments: Option<u32>,
}

/// A client for the network namespace in which its socket was opened.
#[derive(Debug)]
pub struct Rtnetlink {
    socket: File,
    sequence: u32,
}

impl AsFd for Rtnetlink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Rtnetlink {
    /// Takes a blocking `NETLINK_ROUTE` socket.
    #[must_use]
    pub fn new(socket: OwnedFd) -> Self {
        Self { socket: socket.into(), sequence: 0 }
    }

    pub fn link_up(&mut self, index: u32, settings: LinkSettings) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWLINK, 0);
        request.link_header(index, IFF_UP, IFF_UP);
        if let Some(mtu) = settings.mtu {
            request.attribute(IFLA_MTU, &u32::from(mtu).to_ne_bytes());
        }
        if let Some(len) = settings.queue_len {
            request.attribute(IFLA_TXQLEN, &len.to_ne_bytes());
        }
        if let Some(segments) = settings.gso_max_segments {
            request.attribute(IFLA_GSO_MAX_SEGS, &segments.to_ne_bytes());
        }
        self.execute(request)
    }

    /// Lets a link send without a queueing discipline. Fails if it has any but the default.
    pub fn qdisc_add_noqueue(&mut self, index: u32) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL);
        // A `tcmsg`: the family, the link, the handle, the parent, and a field for filters.
        request.bytes([0, index, 0, TC_H_ROOT, 0].map(u32::to_ne_bytes).as_flattened());
        request.attribute(TCA_KIND, b"noqueue\0");
        self.execute(request)
    }

    pub fn link_down(&mut self, index: u32) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWLINK, 0);
        request.link_header(index, 0, IFF_UP);
        self.execute(request)
    }

    /// Whether a link is up, and its MTU.
    pub fn link(&mut self, index: u32) -> io::Result<(bool, u32)> {
        let mut request = Request::new(RTM_GETLINK, 0);
        request.link_header(index, 0, 0);
        let mut found = None;
        self.exchange(request, |_, body| {
            let up = u32_at(body, 8).map(|flags| flags & IFF_UP != 0);
            let mtu = find_attribute(body.get(16..).unwrap_or_default(), IFLA_MTU);
            found = up.zip(mtu.and_then(|mtu| u32_at(mtu, 0)));
        })?;
        found.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    pub fn link_delete(&mut self, index: u32) -> io::Result<()> {
        let mut request = Request::new(RTM_DELLINK, 0);
        request.link_header(index, 0, 0);
        self.execute(request)
    }

    /// Adds a host address (/32 or /128) without a route; no duplicate address detection.
    pub fn address_add(&mut self, index: u32, addr: IpAddr) -> io::Result<()> {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let mut request = address_request(RTM_NEWADDR, flags, index, addr, host_len(addr));
        request.attribute(IFA_FLAGS, &(IFA_F_NODAD | IFA_F_NOPREFIXROUTE).to_ne_bytes());
        self.execute(request)
    }

    /// Adds or renews an address with its subnet route. The kernel removes it after `lifetime_s`;
    /// `None` makes it permanent.
    pub fn lease_add(
        &mut self,
        index: u32,
        addr: Ipv4Addr,
        len: u8,
        lifetime_s: Option<u32>,
    ) -> io::Result<()> {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let mut request = address_request(RTM_NEWADDR, flags, index, addr.into(), len);
        if len < 31 {
            request.attribute(IFA_BROADCAST, &broadcast(addr, len).octets());
        }
        // `struct ifa_cacheinfo`: preferred and valid lifetime, then two timestamps.
        let lifetime = lifetime_s.unwrap_or(u32::MAX).to_ne_bytes();
        request.attribute(IFA_CACHEINFO, [lifetime, lifetime, [0; 4], [0; 4]].as_flattened());
        self.execute(request)
    }

    /// Adds or renews a host address that is never chosen as a source. The kernel removes it after
    /// `lifetime_s`.
    pub fn deprecated_address_add(
        &mut self,
        index: u32,
        addr: IpAddr,
        lifetime_s: u32,
    ) -> io::Result<()> {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let mut request = address_request(RTM_NEWADDR, flags, index, addr, host_len(addr));
        request.attribute(IFA_FLAGS, &(IFA_F_NODAD | IFA_F_NOPREFIXROUTE).to_ne_bytes());
        let lifetimes = [0, lifetime_s, 0, 0].map(u32::to_ne_bytes);
        request.attribute(IFA_CACHEINFO, lifetimes.as_flattened());
        self.execute(request)
    }

    /// Removes an address and the routes that depend on it.
    pub fn address_delete(&mut self, index: u32, addr: IpAddr, len: u8) -> io::Result<()> {
        self.execute(address_request(RTM_DELADDR, 0, index, addr, len))
    }

    /// Adds a route through a link, replacing any route to the same prefix.
    pub fn route_add(
        &mut self,
        index: u32,
        to: IpAddr,
        len: u8,
        source: Option<IpAddr>,
    ) -> io::Result<()> {
        self.route(NLM_F_REPLACE, RT_TABLE_MAIN, index, (to, len), source)
    }

    /// Adds a host route to the local table, where it overrides wider local prefixes.
    pub fn route_add_local(&mut self, index: u32, to: IpAddr, source: IpAddr) -> io::Result<()> {
        self.route(NLM_F_REPLACE, RT_TABLE_LOCAL, index, (to, host_len(to)), Some(source))
    }

    /// Adds a route unless one to the prefix exists. Returns whether it was added.
    pub fn route_add_missing(
        &mut self,
        index: u32,
        to: IpAddr,
        len: u8,
        source: IpAddr,
    ) -> io::Result<bool> {
        match self.route(NLM_F_EXCL, RT_TABLE_MAIN, index, (to, len), Some(source)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// The same in the local table, which the kernel consults before any rule.
    pub fn route_add_before_rules(
        &mut self,
        index: u32,
        to: IpAddr,
        len: u8,
        source: IpAddr,
    ) -> io::Result<()> {
        match self.route(NLM_F_EXCL, RT_TABLE_LOCAL, index, (to, len), Some(source)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    fn route(
        &mut self,
        flags: u16,
        table: u8,
        index: u32,
        (to, len): (IpAddr, u8),
        source: Option<IpAddr>,
    ) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWROUTE, NLM_F_CREATE | flags);
        let scope = if to.is_ipv4() { RT_SCOPE_LINK } else { RT_SCOPE_UNIVERSE };
        request.bytes(&[family(to), len, 0, 0, table, RTPROT_STATIC, scope, RTN_UNICAST]);
        request.bytes(&0u32.to_ne_bytes());
        if len > 0 {
            request.address(RTA_DST, to);
        }
        request.attribute(RTA_OIF, &index.to_ne_bytes());
        if let Some(source) = source {
            request.address(RTA_PREFSRC, source);
        }
        self.execute(request)
    }

    fn execute(&mut self, request: Request) -> io::Result<()> {
        self.exchange(request, |_, _| {})
    }

    /// Sends a request and reads until its acknowledgement, error or end of dump.
    fn exchange(&mut self, request: Request, each: impl FnMut(u16, &[u8])) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        let Request { kind, flags, body } = request;
        self.socket.write_all(&netlink::request(kind, flags, self.sequence, &body))?;
        netlink::read_replies(&mut self.socket, self.sequence, each)
    }
}

fn new_link(name: &str) -> Request {
    let mut request = Request::new(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL);
    request.link_header(0, 0, 0);
    request.attribute(IFLA_IFNAME, format!("{name}\0").as_bytes());
    request
}

fn address_request(kind: u16, flags: u16, index: u32, addr: IpAddr, len: u8) -> Request {
    let mut request = Request::new(kind, flags);
    request.address_header(family(addr), len, index);
    request.address(IFA_LOCAL, addr);
    request.address(IFA_ADDRESS, addr);
    request
}

fn family(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { AF_INET } else { AF_INET6 }
}

fn host_len(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { 32 } else { 128 }
}

fn broadcast(addr: Ipv4Addr, len: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(addr.to_bits() | u32::MAX.checked_shr(u32::from(len)).unwrap_or(0))
}

/// A request under construction. Its body is a fixed header followed by attributes.
struct Request {
    kind: u16,
    flags: u16,
    body: Vec<u8>,
}

impl Request {
    fn new(kind: u16, flags: u16) -> Self {
        let ack = if flags & NLM_F_DUMP == NLM_F_DUMP { 0 } else { NLM_F_ACK };
        Self { kind, flags: flags | ack, body: Vec::new() }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.body.extend_from_slice(bytes);
    }

    fn link_header(&mut self, index: u32, flags: u32, change: u32) {
        self.bytes(&[0; 4]);
        self.bytes(&index.to_ne_bytes());
        self.bytes(&flags.to_ne_bytes());
        self.bytes(&change.to_ne_bytes());
    }

    fn address_header(&mut self, family: u8, len: u8, index: u32) {
        self.bytes(&[family, len, 0, 0]);
        self.bytes(&index.to_ne_bytes());
    }

    fn attribute(&mut self, kind: u16, value: &[u8]) {
        self.bytes(&netlink::attribute(kind, value));
    }

    fn address(&mut self, kind: u16, addr: IpAddr) {
        match addr {
            IpAddr::V4(v4) => self.attribute(kind, &v4.octets()),
            IpAddr::V6(v6) => self.attribute(kind, &v6.octets()),
        }
    }
}

fn parse_ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The link, address and prefix length of an RTM_NEWADDR body.
fn parse_address(body: &[u8]) -> Option<(u32, IpAddr, u8)> {
    let len = *body.get(1)?;
    let index = u32_at(body, 4)?;
    let mut found = None;
    for (kind, value) in attributes(body.get(8..)?) {
        // IFA_LOCAL is the own address on point-to-point links, IFA_ADDRESS the other end.
        if kind == IFA_LOCAL || (kind == IFA_ADDRESS && found.is_none()) {
            found = parse_ip(value).or(found);
        }
    }
    Some((index, found?, len))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn address_requests_round_trip() {
        let addr = IpAddr::from([10, 0, 0, 5]);
        let request = address_request(RTM_NEWADDR, 0, 7, addr, 24);
        assert_eq!(request.body[..16], [2, 24, 0, 0, 7, 0, 0, 0, 8, 0, 2, 0, 10, 0, 0, 5]);
        assert_eq!(parse_address(&request.body), Some((7, addr, 24)));
    }

    #[test]
    fn the_broadcast_address_has_all_host_bits_set() {
        assert_eq!(broadcast([10, 0, 0, 5].into(), 24), Ipv4Addr::new(10, 0, 0, 255));
        assert_eq!(broadcast([10, 0, 0, 5].into(), 32), Ipv4Addr::new(10, 0, 0, 5));
    }

    proptest! {
        #[test]
        fn arbitrary_bodies_do_not_panic(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse_address(&body);
        }
    }
}
