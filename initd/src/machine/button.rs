//! The power button: the kernel's ACPI events over generic netlink. Needs the module `button`, no
//! daemon.
//!
//! ```text
//! CTRL_CMD_GETFAMILY acpi_event ─▶ family id, id of acpi_mc_group
//!                               ─▶ join ─▶ acpi_genl_event {class, bus, type, data}
//! ```
//! Layouts: include/uapi/linux/{netlink,genetlink}.h, drivers/acpi/event.c.

use abi::netlink::{attribute, attributes, find_attribute, messages, request, u16_at, u32_at};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

use super::sys;

/// The most events read in one call.
const EVENTS_MAX: usize = 16;
/// Enough for the family description; events are much shorter.
const PACKET_BYTES_MAX: usize = 4096;
/// Packets read in search of the reply. The kernel queues it before send(2) returns.
const ANSWERS_MAX: usize = 4;

const FAMILY: &[u8] = b"acpi_event\0";
const GROUP: &[u8] = b"acpi_mc_group";
const POWER: &[u8] = b"button/power";

const GENERIC_HEADER_BYTES: usize = 4;
const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const CTRL_ATTR_MCAST_GROUPS: u16 = 7;
const CTRL_ATTR_MCAST_GRP_NAME: u16 = 1;
const CTRL_ATTR_MCAST_GRP_ID: u16 = 2;
const ACPI_GENL_ATTR_EVENT: u16 = 1;
/// `device_class` of `struct acpi_genl_event`.
const CLASS_BYTES: usize = 20;

#[derive(Debug)]
pub(super) struct Button {
    socket: OwnedFd,
    family: u16,
}

impl Button {
    /// Subscribes. `ENOENT`: this machine has no ACPI events.
    pub(super) fn open() -> Result<Self, Errno> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let generic = Some(netlink::GENERIC);
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, generic)?;
        rustix::net::bind(&socket, &netlink::SocketAddrNetlink::new(0, 0))?;
        send(&socket, &get_family(FAMILY), SendFlags::empty())?;
        for _ in 0..ANSWERS_MAX {
            let mut packet = [0; PACKET_BYTES_MAX];
            let (len, _) = recv(&socket, &mut packet[..], RecvFlags::DONTWAIT)?;
            let answer = packet.get(..len).unwrap_or_default();
            if let Some((family, group)) = parse_family(answer) {
                sys::join_netlink_group(&socket, group)?;
                return Ok(Self { socket, family });
            }
        }
        Err(Errno::NOENT)
    }

    /// Whether it has been pressed since the last call. Never waits.
    pub(super) fn pressed(&self) -> bool {
        let mut pressed = false;
        for _ in 0..EVENTS_MAX {
            let mut packet = [0; PACKET_BYTES_MAX];
            match recv(&self.socket, &mut packet[..], RecvFlags::DONTWAIT) {
                Ok((len, _)) => {
                    pressed |= is_power(packet.get(..len).unwrap_or_default(), self.family);
                }
                // Events were lost. If a press was among them, the user will press again.
                Err(Errno::NOBUFS | Errno::INTR) => {}
                Err(_) => break,
            }
        }
        pressed
    }
}

impl AsFd for Button {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Builds a request for a generic netlink family's description.
fn get_family(name: &[u8]) -> Vec<u8> {
    let body = [&[CTRL_CMD_GETFAMILY, 1, 0, 0][..], &attribute(CTRL_ATTR_FAMILY_NAME, name)];
    request(GENL_ID_CTRL, 0, 0, &body.concat())
}

/// Type and attributes of the first message of a packet.
fn message(packet: &[u8]) -> Option<(u16, &[u8])> {
    let first = messages(packet).next()?;
    Some((first.kind, first.body.get(GENERIC_HEADER_BYTES..)?))
}

/// Text up to the first zero.
fn text(bytes: &[u8]) -> &[u8] {
    bytes.split(|b| *b == 0).next().unwrap_or_default()
}

/// Family id and the id of its group, from the answer to [`get_family`].
fn parse_family(packet: &[u8]) -> Option<(u16, u32)> {
    let (kind, body) = message(packet)?;
    if kind != GENL_ID_CTRL {
        return None;
    }
    let family = find_attribute(body, CTRL_ATTR_FAMILY_ID)?;
    let groups = find_attribute(body, CTRL_ATTR_MCAST_GROUPS)?;
    let group = attributes(groups).find_map(|(_, group)| {
        let name = find_attribute(group, CTRL_ATTR_MCAST_GRP_NAME)?;
        let id = find_attribute(group, CTRL_ATTR_MCAST_GRP_ID)?;
        if text(name) == GROUP { u32_at(id, 0) } else { None }
    })?;
    Some((u16_at(family, 0)?, group))
}

/// Whether a packet reports a press of the power button.
fn is_power(packet: &[u8], family: u16) -> bool {
    message(packet).is_some_and(|(kind, body)| {
        kind == family
            && attributes(body).any(|(kind, event)| {
                kind == ACPI_GENL_ATTR_EVENT
                    && event.get(..CLASS_BYTES).is_some_and(|class| text(class) == POWER)
            })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn packet(kind: u16, body: &[u8]) -> Vec<u8> {
        request(kind, 0, 0, &[&[1, 1, 0, 0], body].concat())
    }

    fn event(class: &[u8]) -> Vec<u8> {
        let mut event = class.to_vec();
        event.resize(CLASS_BYTES, 0);
        event.extend(b"LNXPWRBN:00\0\0\0\0\0");
        event.extend([0x80, 0, 0, 0, 1, 0, 0, 0]);
        attribute(ACPI_GENL_ATTR_EVENT, &event)
    }

    #[test]
    fn the_family_and_its_group_are_found() {
        let group = |name: &[u8], id: u32| {
            [
                attribute(CTRL_ATTR_MCAST_GRP_ID, &id.to_ne_bytes()),
                attribute(CTRL_ATTR_MCAST_GRP_NAME, name),
            ]
            .concat()
        };
        let groups =
            [attribute(1, &group(b"other\0", 3)), attribute(2, &group(b"acpi_mc_group\0", 9))];
        let body = [
            attribute(CTRL_ATTR_FAMILY_NAME, FAMILY),
            attribute(CTRL_ATTR_FAMILY_ID, &25u16.to_ne_bytes()),
            // With the flag of nested attributes.
            attribute(CTRL_ATTR_MCAST_GROUPS | 0x8000, &groups.concat()),
        ]
        .concat();
        assert_eq!(parse_family(&packet(GENL_ID_CTRL, &body)), Some((25, 9)));
        assert_eq!(parse_family(&packet(2, &body)), None, "an error is no answer");
        for cut in 0..body.len() {
            let _ = parse_family(&packet(GENL_ID_CTRL, &body[..cut]));
        }
    }

    #[test]
    fn only_the_power_button_counts() {
        assert!(is_power(&packet(25, &event(b"button/power")), 25));
        for (class, family) in
            [(&b"button/sleep"[..], 25), (b"ac_adapter", 25), (b"button/powers", 25), (POWER, 26)]
        {
            assert!(!is_power(&packet(25, &event(class)), family), "{class:?}");
        }
    }

    #[test]
    fn the_family_request_is_well_formed() {
        let request = get_family(FAMILY);
        assert_eq!(request.len(), 36);
        assert_eq!(message(&request).map(|m| m.0), Some(GENL_ID_CTRL));
        let (_, body) = message(&request).expect("message");
        assert_eq!(attributes(body).collect::<Vec<_>>(), [(CTRL_ATTR_FAMILY_NAME, FAMILY)]);
    }

    #[test]
    fn the_kernel_answers_for_a_family_that_it_has() {
        // Every kernel has `nlctrl`; acpi_event only where there is ACPI.
        let flags = SocketFlags::CLOEXEC;
        let socket =
            socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::GENERIC))
                .expect("socket");
        send(&socket, &get_family(b"nlctrl\0"), SendFlags::empty()).expect("send");
        let mut bytes = [0; PACKET_BYTES_MAX];
        let (len, _) = recv(&socket, &mut bytes[..], RecvFlags::empty()).expect("recv");
        let (kind, body) = message(&bytes[..len]).expect("a message");
        assert_eq!(kind, GENL_ID_CTRL);
        let id = attributes(body).find(|(kind, _)| *kind == CTRL_ATTR_FAMILY_ID).expect("id");
        assert_eq!(u16_at(id.1, 0), Some(GENL_ID_CTRL));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse_family(&bytes);
            let _ = is_power(&bytes, 25);
            let _ = parse_family(&packet(GENL_ID_CTRL, &bytes));
            let _ = is_power(&packet(25, &bytes), 25);
        }
    }
}
