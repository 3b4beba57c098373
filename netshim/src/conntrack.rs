//! The host's conntrack table: its size, and the deletion of stale UDP entries when published ports
//! change.
//!
//! The kernel applies NAT rules to the first packet of a flow and reuses the result for the rest. A
//! UDP flow has no end: a client that keeps sending from one port keeps its entry and never reaches
//! an app that was published meanwhile. kube-proxy deletes such entries too.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, UdpSocket};

use abi::netlink::{
    self, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, attribute, find_attribute, read_replies,
};

use crate::addr::Range4;
use crate::nft::PortMapping;
use crate::service::Place;
use crate::sys;
use crate::wire::PROTOCOL_UDP;

// linux/netfilter/nfnetlink.h, linux/netfilter/nfnetlink_conntrack.h
const SUBSYSTEM: u16 = 1;
const GET: u16 = 1;
const DELETE: u16 = 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;

/// One direction of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Tuple {
    from: Place,
    to: Place,
    protocol: u8,
}

impl Tuple {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let of = |group, kind| find_attribute(find_attribute(bytes, group)?, kind);
        let address = |kind| Some(Ipv4Addr::from(*of(1, kind)?.first_chunk::<4>()?));
        let port = |kind| Some(u16::from_be_bytes(*of(2, kind)?.first_chunk::<2>()?));
        Some(Self {
            from: (address(1)?, port(2)?),
            to: (address(2)?, port(3)?),
            protocol: *of(2, 1)?.first()?,
        })
    }
}

/// Deletes the UDP entries for this machine whose translation disagrees with `ports`. `range`
/// contains all service addresses.
///
/// # Errors
/// Netlink errors. A remaining entry expires once its client pauses for 30 s, or 120 s if it got a
/// reply.
pub(crate) fn delete_stale(ports: &[PortMapping], range: Range4) -> io::Result<()> {
    let datagrams = ports.iter().filter(|port| !port.tcp);
    let targets: HashMap<(Option<Ipv4Addr>, u16), Place> =
        datagrams.flat_map(|of| of.ports().map(|(port, to)| ((of.address, port), to))).collect();
    let (mut stale, mut local) = (Vec::new(), HashMap::new());
    request(GET, NLM_F_DUMP, &[], |body| {
        let side = |kind| find_attribute(body, kind);
        let Some((original, reply)) = side(ORIGINAL).zip(side(REPLY)) else { return };
        let Some((request_tuple, reply_tuple)) = Tuple::parse(original).zip(Tuple::parse(reply))
        else {
            return;
        };
        let (ip, port) = request_tuple.to;
        let to = targets.get(&(Some(ip), port)).or_else(|| targets.get(&(None, port)));
        let is_stale = match to {
            Some(place) => reply_tuple.from != *place,
            None => range.contains(reply_tuple.from.0) && !range.contains(ip),
        };
        // Traffic that is only forwarded to the same port on another machine is left alone.
        if request_tuple.protocol == PROTOCOL_UDP
            && is_stale
            && *local.entry(ip).or_insert_with(|| is_local(ip))
        {
            stale.push(original.to_vec());
        }
    })?;
    for original in &stale {
        match request(DELETE, NLM_F_ACK, &attribute(ORIGINAL | NLA_F_NESTED, original), |_| {}) {
            // The entry has expired meanwhile.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            result => result?,
        }
    }
    Ok(())
}

/// The table's entries, and the most that it may have. `None` if it has no limit.
pub(crate) fn usage() -> Option<(u32, u32)> {
    let read = |name: &str| {
        let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
        std::fs::read_to_string(path).ok()?.trim().parse().ok()
    };
    read("count").zip(read("max").filter(|max| *max > 0))
}

/// Only local addresses can be bound.
fn is_local(ip: Ipv4Addr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn request(what: u16, flags: u16, of: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut socket = File::from(sys::netlink_socket(libc::NETLINK_NETFILTER)?);
    let body = [&[libc::AF_INET as u8, 0, 0, 0], of].concat();
    socket.write_all(&netlink::request(SUBSYSTEM << 8 | what, flags, 0, &body))?;
    read_replies(&mut socket, 0, |_, body| each(body.get(4..).unwrap_or_default()))
}
