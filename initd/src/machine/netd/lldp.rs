//! Learns the switch and its port behind each of the machine's ports (IEEE 802.1AB). It sends
//! nothing.

use abi::network::LLDP_FILE;
use compact::BTreeMap;
use rustix::fd::{AsFd as _, BorrowedFd, OwnedFd};
use rustix::net::{RecvFlags, recv};

use super::super::{cmdline::Device, sys};
use super::{links::Link, replace, settings};

const ETHERTYPE: u16 = 0x88cc;
/// The nearest bridge, which forwards none of these frames.
const GROUP: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x0e];
/// Longer names are cut.
const NAME_BYTES_MAX: usize = 63;
/// The most frames read from a port in one poll.
const BURST_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
struct Neighbour {
    switch: String,
    port: String,
    ttl_s: u16,
}

fn text(bytes: &[u8]) -> String {
    let printable = bytes.iter().filter(|it| it.is_ascii_graphic() || **it == b' ');
    String::from_iter(printable.take(NAME_BYTES_MAX).map(|it| char::from(*it))).trim().to_owned()
}

/// A chassis or port ID: a subtype, then a MAC address or a name.
fn id(value: &[u8], mac_subtype: u8) -> Option<String> {
    let (subtype, rest) = value.split_first()?;
    let mac = rest.try_into().ok().filter(|_| *subtype == mac_subtype);
    Some(mac.map_or_else(|| text(rest), |mac| Device::Mac(mac).to_string()))
}

fn parse(frame: &[u8]) -> Option<Neighbour> {
    let mut rest = frame.strip_prefix(&GROUP)?.get(8..)?;
    let mut values = [&[][..]; 6];
    while let Some((head, tail)) = rest.split_first_chunk().filter(|(head, _)| **head != [0, 0]) {
        let head = usize::from(u16::from_be_bytes(*head));
        let value;
        (value, rest) = tail.split_at_checked(head & 0x1ff)?;
        values.get_mut(head >> 9).into_iter().for_each(|slot| *slot = value);
    }
    let [_, chassis, port, ttl, description, name] = values;
    let (chassis, name, description) = (id(chassis, 4)?, text(name), text(description));
    // A port that is identified by its MAC address has its name in the description.
    let is_described = port.first() == Some(&3) && !description.is_empty();
    Some(Neighbour {
        switch: if name.is_empty() { chassis } else { name },
        port: if is_described { description } else { id(port, 3)? },
        ttl_s: u16::from_be_bytes(*ttl.first_chunk()?),
    })
}

struct Port {
    name: String,
    socket: OwnedFd,
    /// With the time at which it expires.
    neighbour: Option<(Neighbour, u64)>,
}

#[derive(Default)]
pub(super) struct Lldp {
    ports: BTreeMap<u32, Port>,
    published: String,
}

impl Lldp {
    /// Listens on the ports that have a carrier. A moved cable thus forgets its switch.
    pub(super) fn follow(&mut self, ports: &[Link]) {
        self.ports.retain(|index, _| ports.iter().any(|it| it.index == *index && it.carrier));
        for Link { index, name, .. } in ports.iter().filter(|it| it.carrier) {
            if !self.ports.contains_key(index)
                && let Ok(socket) = sys::packet_socket(*index, ETHERTYPE)
                && sys::join_link_group(&socket, *index, GROUP).is_ok()
            {
                self.ports.insert(*index, Port { name: name.clone(), socket, neighbour: None });
            }
        }
    }

    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.ports.values().map(|port| port.socket.as_fd())
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.ports.values().filter_map(|port| Some(port.neighbour.as_ref()?.1)).min()
    }

    pub(super) fn poll(&mut self, now_us: u64) {
        let mut text = String::new();
        for port in self.ports.values_mut() {
            let mut frame = [0; 1514];
            for _ in 0..BURST_MAX {
                let Ok((len, _)) = recv(&port.socket, &mut frame[..], RecvFlags::empty()) else {
                    break;
                };
                if let Some(neighbour) = frame.get(..len).and_then(parse) {
                    let ends_us = now_us + u64::from(neighbour.ttl_s) * 1_000_000;
                    port.neighbour = Some((neighbour, ends_us));
                }
            }
            port.neighbour.take_if(|(_, ends_us)| *ends_us <= now_us);
            if let Some((it, _)) = &port.neighbour {
                text.extend([&port.name, "\t", &it.switch, "\t", &it.port, "\n"]);
            }
        }
        if text != self.published {
            let _ = replace(&settings::run(LLDP_FILE), &text);
            self.published = text;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(values: &[(u16, &[u8])]) -> Vec<u8> {
        let mut frame = [&GROUP[..], &[2; 6], &ETHERTYPE.to_be_bytes()].concat();
        for (kind, value) in values {
            frame.extend((kind << 9 | value.len() as u16).to_be_bytes().iter().chain(*value));
        }
        frame
    }

    #[test]
    fn names_are_preferred_to_mac_addresses() {
        let bare =
            [(1, &b"\x04\x02\0\0\0\0\x01"[..]), (2, b"\x03\x02\0\0\0\0\x07"), (3, b"\0\x78")];
        let found = |more: &[(u16, &[u8])]| {
            parse(&frame(&[&bare, more].concat())).map(|it| (it.switch, it.port, it.ttl_s)).unwrap()
        };
        assert_eq!(found(&[]), ("02:00:00:00:00:01".into(), "02:00:00:00:00:07".into(), 120));
        let named = found(&[(127, b"other"), (4, b"swp7"), (5, b"tor\t1\n\x1b"), (0, b"")]);
        assert_eq!(named, ("tor1".into(), "swp7".into(), 120));
        assert_eq!(found(&[(2, b"\x05Ethernet1/7"), (4, b"to a1-01")]).1, "Ethernet1/7");
        assert_eq!(parse(&frame(&bare[..2])), None);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_frames_do_not_panic(rest: Vec<u8>) {
            let _ = parse(&[frame(&[]), rest].concat());
        }
    }
}
