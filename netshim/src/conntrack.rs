//! What the kernel remembers of datagrams (conntrack) when published ports change.
//!
//! The kernel translates the first packet of a connection as the firewall says, and all that follow as it did the first. Datagrams have no end: a client that
//! goes on sending from one port keeps its entry, whatever the firewall says by now, and never reaches an app that was published meanwhile. kube-proxy deletes
//! such entries as well.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, UdpSocket};

use crate::addr::Range4;
use crate::netlink::{attributes, replies};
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
const NESTED: u16 = 0x8000;

const REQUEST: u16 = 0x1;
const ACK: u16 = 0x4;
const DUMP: u16 = 0x300;

/// A side of an entry: source, destination and protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Tuple {
    from: Place,
    to: Place,
    protocol: u8,
}

impl Tuple {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let of = |group: u16, kind: u16| {
            let group = attributes(bytes).find(|(k, _)| *k == group)?.1;
            attributes(group).find(|(k, _)| *k == kind).map(|(_, value)| value)
        };
        let address = |kind| Some(Ipv4Addr::from(*of(1, kind)?.first_chunk::<4>()?));
        let port = |kind| Some(u16::from_be_bytes(*of(2, kind)?.first_chunk::<2>()?));
        Some(Self {
            from: (address(1)?, port(2)?),
            to: (address(2)?, port(3)?),
            protocol: *of(2, 1)?.first()?,
        })
    }
}

/// Forgets datagrams to this machine that the kernel leads elsewhere than these ports do. `range` has the addresses of all services.
///
/// # Errors
/// Of netlink. What was not forgotten is over once its client pauses for 30 s, or 120 s if it was answered.
pub(crate) fn forget(ports: &[PortMapping], range: Range4) -> io::Result<()> {
    let datagrams = ports.iter().filter(|port| !port.tcp);
    let leads: HashMap<(Option<Ipv4Addr>, u16), Place> =
        datagrams.flat_map(|of| of.ports().map(|(port, to)| ((of.address, port), to))).collect();
    let (mut stale, mut local) = (Vec::new(), HashMap::new());
    request(GET, DUMP, &[], |body| {
        let side = |kind| attributes(body).find(|(k, _)| *k == kind).map(|(_, value)| value);
        let Some((original, reply)) = side(ORIGINAL).zip(side(REPLY)) else { return };
        let Some((asked, answer)) = Tuple::parse(original).zip(Tuple::parse(reply)) else { return };
        let (ip, port) = asked.to;
        let to = leads.get(&(Some(ip), port)).or_else(|| leads.get(&(None, port)));
        let wrong = match to {
            Some(place) => answer.from != *place,
            None => range.contains(answer.from.0) && !range.contains(ip),
        };
        // What only passes through, to such a port of another machine, goes on.
        if asked.protocol == PROTOCOL_UDP
            && wrong
            && *local.entry(ip).or_insert_with(|| is_local(ip))
        {
            stale.push(original.to_vec());
        }
    })?;
    for original in &stale {
        // A tuple is below 100 bytes.
        let len = ((4 + original.len()) as u16).to_ne_bytes();
        let attribute = [&len[..], &(ORIGINAL | NESTED).to_ne_bytes(), original].concat();
        match request(DELETE, ACK, &attribute, |_| {}) {
            // It has ended by itself.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Only an address of this machine can be bound to.
fn is_local(ip: Ipv4Addr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn request(what: u16, flags: u16, of: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut socket = File::from(sys::netlink_socket(libc::NETLINK_NETFILTER)?);
    // A tuple is below 100 bytes.
    let mut message = ((20 + of.len()) as u32).to_ne_bytes().to_vec();
    message.extend_from_slice(&(SUBSYSTEM << 8 | what).to_ne_bytes());
    message.extend_from_slice(&(REQUEST | flags).to_ne_bytes());
    message.extend_from_slice(&[0; 8]);
    message.extend_from_slice(&[libc::AF_INET as u8, 0, 0, 0]);
    message.extend_from_slice(of);
    socket.write_all(&message)?;
    replies(&mut socket, 0, |_, body| each(body.get(4..).unwrap_or_default()))
}
