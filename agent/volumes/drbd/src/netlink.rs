//! DRBD's generic netlink interface, version 1 (linux/drbd_genl.h). A resource has one minor.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use abi::netlink::{NLA_F_NESTED, attribute, find_attribute, messages, request, u16_at, u32_at};
use replication::{Disk, Link, Resource};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use crate::metadata::ACTIVE_EXTENTS;

const NLMSG_ERROR: u16 = 2;
const CONTROLLER: u16 = 16;
const VERSION: u8 = 1;
const NO_MINOR: u32 = u32::MAX;

// Commands.
const GET_STATUS: u8 = 2;
const NEW_MINOR: u8 = 5;
const NEW_RESOURCE: u8 = 7;
const RESOURCE_OPTIONS: u8 = 9;
const CONNECT: u8 = 10;
const DISCONNECT: u8 = 11;
const ATTACH: u8 = 12;
const RESIZE: u8 = 13;
const PRIMARY: u8 = 14;
const SECONDARY: u8 = 15;
const DETACH: u8 = 18;
const SUSPEND_IO: u8 = 23;
const RESUME_IO: u8 = 24;
const DOWN: u8 = 27;

// Top-level attributes.
const REPLY: u16 = 1;
const CONTEXT: u16 = 2;
const DISK_CONF: u16 = 3;
const RESOURCE_CONF: u16 = 4;
const NET_CONF: u16 = 5;
const ROLE_PARMS: u16 = 6;
const RESIZE_PARMS: u16 = 7;
const STATE_INFO: u16 = 8;
const DISCONNECT_PARMS: u16 = 12;
const DETACH_PARMS: u16 = 13;

/// The size of struct genlmsghdr and struct drbd_genlmsghdr.
const HEADER_BYTES: usize = 12;

fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &parts.concat())
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_ne_bytes())
}

fn flag(kind: u16, value: bool) -> Vec<u8> {
    attribute(kind, &[value.into()])
}

fn text(kind: u16, value: &[u8]) -> Vec<u8> {
    attribute(kind, &[value, &[0]].concat())
}

/// A struct sockaddr_in or sockaddr_in6.
fn address(kind: u16, address: SocketAddr) -> Vec<u8> {
    let (family, rest) = match address.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, [&ip.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(ip) => (libc::AF_INET6, [&[0; 4][..], &ip.octets(), &[0; 4]].concat()),
    };
    let head = [(family as u16).to_ne_bytes(), address.port().to_be_bytes()].concat();
    attribute(kind, &[head, rest].concat())
}

/// Sends a request, and returns the body of its one reply.
fn exchange(family: u16, body: &[u8]) -> io::Result<Vec<u8>> {
    let (kind, generic) = (SocketType::RAW, Some(netlink::GENERIC));
    let socket = socket_with(AddressFamily::NETLINK, kind, SocketFlags::CLOEXEC, generic)?;
    let (mut socket, mut reply) = (File::from(socket), vec![0; 8192]);
    socket.write_all(&request(family, 0, 1, body))?;
    let len = socket.read(&mut reply)?;
    let message = messages(&reply[..len]).next().ok_or(io::ErrorKind::InvalidData)?;
    match u32_at(message.body, 0).filter(|_| message.kind == NLMSG_ERROR) {
        Some(code) => Err(io::Error::from_raw_os_error(code.cast_signed().saturating_neg())),
        None => Ok(message.body.to_vec()),
    }
}

/// The family's number, if the loaded driver speaks this version.
pub(crate) fn family() -> io::Result<u16> {
    // CTRL_CMD_GETFAMILY, by name.
    let reply = exchange(CONTROLLER, &[&[3, 1, 0, 0][..], &text(2, b"drbd")].concat())?;
    let field = |kind| find_attribute(reply.get(4..)?, kind);
    let is_known = field(3).and_then(|bytes| u32_at(bytes, 0)) == Some(VERSION.into());
    let number = field(1).and_then(|bytes| u16_at(bytes, 0)).filter(|_| is_known);
    number.ok_or_else(|| io::ErrorKind::Unsupported.into())
}

/// A DRBD device. Its resource has its number in its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Minor {
    pub(crate) family: u16,
    pub(crate) number: u32,
}

/// What the kernel says of a device.
pub(crate) struct Status {
    /// Without the fields that DRBD does not know.
    pub(crate) resource: Resource,
    /// Its current UUID; `None` without a disk.
    pub(crate) uuid: Option<u64>,
    /// The attributes with the addresses of its connection; empty if it has none.
    addresses: Vec<Vec<u8>>,
}

impl Status {
    /// Whether the connection is configured between these addresses.
    pub(crate) fn connects(&self, own: SocketAddr, peer: SocketAddr) -> bool {
        self.addresses == [address(3, own), address(4, peer)]
    }
}

/// Decodes union drbd_state, and the counters beside it.
fn resource(info: &[u8]) -> Option<Resource> {
    let state = u32_at(find_attribute(info, 2)?, 0)?;
    let counter = |kind| Some(u64::from_ne_bytes(*find_attribute(info, kind)?.first_chunk()?));
    let disk = |bits: u32| match bits & 15 {
        4 => Disk::Inconsistent,
        5 | 7 => Disk::Consistent,
        8 => Disk::UpToDate,
        _ => Disk::Diskless,
    };
    let (left, total) = (counter(10).unwrap_or(0), counter(11).unwrap_or(0));
    Some(Resource {
        is_primary: state & 3 == 1,
        peer_is_primary: state >> 2 & 3 == 1,
        link: match state >> 4 & 31 {
            0 => Link::StandAlone,
            1..10 => Link::Connecting,
            10 => Link::Connected,
            _ => Link::Resyncing,
        },
        disk: disk(state >> 9),
        peer_disk: disk(state >> 13),
        // Suspended by a user, for lack of data, or for fencing.
        is_frozen: state & (1 << 17 | 3 << 21) != 0,
        bytes: counter(3)? * 512,
        synced_percent: (total.saturating_sub(left) * 100).checked_div(total).unwrap_or(0) as u8,
        ..Resource::default()
    })
}

/// max-buffers. A resynchronisation copies at most half of it in 100 ms: 1.25 GiB/s with 8 GiB of
/// memory.
fn buffer_pages() -> u32 {
    let info = rustix::system::sysinfo();
    (info.totalram * u64::from(info.mem_unit) / 4096 / 32).clamp(2048, 65536) as u32
}

/// c-min-rate, the speed of a resynchronisation while pods use the disk: a tenth of the link, which
/// several volumes may share with the pods' own traffic.
fn busy_resync_kib_per_s(link_mbit: u64) -> u32 {
    (link_mbit.saturating_mul(1_000_000) / 8 / 1024 / 10).clamp(64 << 10, 1 << 20) as u32
}

impl Minor {
    /// Returns DRBD's code, and the reply's attributes.
    fn send(self, command: u8, minor: u32, parts: &[Vec<u8>]) -> io::Result<(i32, Vec<u8>)> {
        let header = [[command, VERSION, 0, 0], minor.to_ne_bytes(), [0; 4]].concat();
        let reply = exchange(self.family, &[header, parts.concat()].concat())?;
        let code = u32_at(&reply, 8).ok_or(io::ErrorKind::InvalidData)?;
        Ok((code.cast_signed(), reply.get(HEADER_BYTES..).unwrap_or_default().to_vec()))
    }

    fn call(self, command: u8, minor: u32, parts: &[Vec<u8>]) -> io::Result<()> {
        match self.send(command, minor, parts)? {
            // A state has changed, or there was nothing to change.
            (1..=4 | 101, _) => Ok(()),
            (code, reply) => {
                let words = find_attribute(&reply, REPLY).and_then(|all| find_attribute(all, 1));
                let words = String::from_utf8_lossy(words.unwrap_or(b"see the kernel's log"));
                let words = words.trim_end_matches('\0');
                Err(io::Error::other(format!("DRBD refuses with code {code}: {words}")))
            }
        }
    }

    fn name(self) -> Vec<u8> {
        text(2, format!("quelea-{}", self.number).as_bytes())
    }

    /// `None` if the device does not exist.
    pub(crate) fn status(self) -> io::Result<Option<Status>> {
        let (_, reply) = self.send(GET_STATUS, self.number, &[])?;
        let Some(info) = find_attribute(&reply, STATE_INFO) else { return Ok(None) };
        let context = find_attribute(&reply, CONTEXT).unwrap_or_default();
        let address = |kind| Some(attribute(kind, find_attribute(context, kind)?));
        let addresses = [3, 4].into_iter().filter_map(address).collect();
        let uuid =
            find_attribute(info, 7).and_then(|all| Some(u64::from_ne_bytes(*all.first_chunk()?)));
        Ok(Some(Status {
            uuid,
            resource: resource(info).ok_or(io::ErrorKind::InvalidData)?,
            addresses,
        }))
    }

    /// Creates the device on these block devices.
    pub(crate) fn attach(
        self,
        data: &Path,
        meta: &Path,
        is_synchronous: bool,
        link_mbit: u64,
    ) -> io::Result<()> {
        self.call(NEW_RESOURCE, NO_MINOR, &[nested(CONTEXT, &[self.name()])])?;
        self.call(NEW_MINOR, self.number, &[nested(CONTEXT, &[number(1, 0), self.name()])])?;
        let path = |kind, path: &Path| text(kind, path.as_os_str().as_encoded_bytes());
        let settings = [
            path(1, data),
            path(2, meta),
            // External meta data of any size.
            number(3, (-2_i32).cast_unsigned()),
            // on-io-error detach; fencing resource-and-stonith, which freezes IO without a peer.
            number(6, 2),
            number(7, 2),
            number(10, ACTIVE_EXTENTS),
            // A resynchronisation begins with 40 MiB/s, and then keeps as much in flight as takes
            // 0.2 s, up to 4 GiB/s.
            number(8, 40 << 10),
            number(11, 5),
            number(12, 2),
            number(13, 0),
            number(14, 4 << 20),
            number(15, busy_resync_kib_per_s(link_mbit)),
            // disk-flushes
            flag(17, !is_synchronous),
        ];
        self.call(ATTACH, self.number, &[nested(DISK_CONF, &settings)])
    }

    pub(crate) fn connect(
        self,
        (own, peer): (SocketAddr, SocketAddr),
        secret: &str,
        discard: bool,
    ) -> io::Result<()> {
        let settings = [
            text(1, secret.as_bytes()),
            text(2, b"sha256"),
            // Protocol C: a write ends when both disks have it.
            number(6, 3),
            // connect-int 3 s, timeout 2 s, ping-int 3 s, ping-timeout 1 s. With ko-count, a peer
            // that answers pings has 20 s for a write.
            number(7, 3),
            number(8, 20),
            number(9, 3),
            number(10, 10),
            number(13, 10),
            number(14, buffer_pages()),
            flag(25, discard),
        ];
        let context = nested(CONTEXT, &[self.name(), address(3, own), address(4, peer)]);
        self.call(CONNECT, NO_MINOR, &[context, nested(NET_CONF, &settings)])
    }

    /// Always by force: otherwise a primary would go on without freezing.
    pub(crate) fn disconnect(self) -> io::Result<()> {
        let Some(status) = self.status()?.filter(|own| own.resource.link != Link::StandAlone)
        else {
            return Ok(());
        };
        let force = nested(DISCONNECT_PARMS, &[flag(1, true)]);
        self.call(DISCONNECT, NO_MINOR, &[nested(CONTEXT, &status.addresses), force])
    }

    pub(crate) fn promote(self, force: bool) -> io::Result<()> {
        self.call(PRIMARY, self.number, &[nested(ROLE_PARMS, &[flag(1, force)])])
    }

    pub(crate) fn demote(self) -> io::Result<()> {
        self.call(SECONDARY, self.number, &[nested(ROLE_PARMS, &[])])
    }

    /// Without this, a write that only an inconsistent peer has stored counts as done.
    pub(crate) fn freeze_without_data(self) -> io::Result<()> {
        let parts = [nested(CONTEXT, &[self.name()]), nested(RESOURCE_CONF, &[number(2, 1)])];
        self.call(RESOURCE_OPTIONS, NO_MINOR, &parts)
    }

    pub(crate) fn suspend(self) -> io::Result<()> {
        self.call(SUSPEND_IO, self.number, &[])
    }

    pub(crate) fn resume(self) -> io::Result<()> {
        self.call(RESUME_IO, self.number, &[])
    }

    /// The new blocks are zeros in both files, so they are not resynchronised.
    pub(crate) fn resize(self) -> io::Result<()> {
        self.call(RESIZE, self.number, &[nested(RESIZE_PARMS, &[flag(3, true)])])
    }

    /// Fails all IO from now on. The kernel panics if the disk then completes a request of a pod.
    pub(crate) fn force_detach(self) -> io::Result<()> {
        self.call(DETACH, self.number, &[nested(DETACH_PARMS, &[flag(1, true)])])
    }

    /// Demotes, detaches and deletes the device.
    pub(crate) fn down(self) -> io::Result<()> {
        self.call(DOWN, NO_MINOR, &[nested(CONTEXT, &[self.name()])])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_volume_resynchronises_with_a_tenth_of_a_fast_link() {
        let links_mbit = [0, 1_000, 10_000, 25_000, 100_000, u64::MAX];
        let mib_per_s = links_mbit.map(|mbit| busy_resync_kib_per_s(mbit) >> 10);
        assert_eq!(mib_per_s, [64, 64, 119, 298, 1024, 1024]);
    }

    #[test]
    fn a_frozen_primary_without_its_peer_is_decoded() {
        // Primary, peer unknown, WFConnection, UpToDate, peer's disk unknown, susp_fen.
        let state = 1 | 8 << 4 | 8 << 9 | 6 << 13 | 1 << 22;
        let info = [number(2, state), attribute(3, &2048_u64.to_ne_bytes())].concat();
        let expected = Resource {
            is_primary: true,
            is_frozen: true,
            link: Link::Connecting,
            disk: Disk::UpToDate,
            bytes: 1 << 20,
            ..Resource::default()
        };
        assert_eq!(resource(&info), Some(expected));
        assert_eq!(resource(&info[..8]), None);
    }
}
