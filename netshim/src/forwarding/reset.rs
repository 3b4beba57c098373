//! TCP resets (RFC 9293, 3.10.7.1), so that a client fails at once instead of timing out.

use std::net::{IpAddr, Ipv4Addr};

use crate::wire::{Inner, PROTOCOL_TCP, fill_ipv4_checksum, fold, sum_words};

const RST: u8 = 0x04;
const ACK: u8 = 0x10;
const TTL: u8 = 64;

/// The reset for a segment of an unknown connection. Returns `None` for resets and for anything but
/// TCP over IPv4.
pub(crate) fn answer(inner: &Inner, packet: &[u8]) -> Option<[u8; 40]> {
    let (IpAddr::V4(source), IpAddr::V4(destination)) = (inner.source, inner.destination) else {
        return None;
    };
    let (from, to) = inner.ports.filter(|_| inner.protocol == PROTOCOL_TCP)?;
    let tcp = packet.get(inner.header_len..)?;
    let [_, _, _, _, s0, s1, s2, s3, a0, a1, a2, a3, words, flags] = *tcp.first_chunk::<14>()?;
    if flags & RST != 0 {
        return None;
    }
    let way = ((destination, to), (source, from));
    if flags & ACK != 0 {
        return Some(segment(way, u32::from_be_bytes([a0, a1, a2, a3]), None));
    }
    let payload = tcp.len().checked_sub(4 * usize::from(words >> 4))?;
    let counted = payload + usize::from(flags & 1) + usize::from(flags >> 1 & 1);
    // A packet is below 64 KiB.
    let next = u32::from_be_bytes([s0, s1, s2, s3]).wrapping_add(counted as u32);
    Some(segment(way, 0, Some(next)))
}

/// Builds a reset with the sequence number that the receiver expects (RFC 5961), or one that
/// acknowledges its data.
pub(crate) fn segment(
    (from, to): ((Ipv4Addr, u16), (Ipv4Addr, u16)),
    sequence: u32,
    acknowledges: Option<u32>,
) -> [u8; 40] {
    let mut packet = [0; 40];
    let flags = RST | if acknowledges.is_some() { ACK } else { 0 };
    let fields: [(usize, &[u8]); 10] = [
        (0, &[0x45, 0, 0, 40, 0, 0, 0x40, 0, TTL, PROTOCOL_TCP]),
        (12, &from.0.octets()),
        (16, &to.0.octets()),
        (20, &from.1.to_be_bytes()),
        (22, &to.1.to_be_bytes()),
        (24, &sequence.to_be_bytes()),
        (28, &acknowledges.unwrap_or(0).to_be_bytes()),
        (32, &[0x50, flags]),
        (34, &[0, 0]),
        (38, &[0, 0]),
    ];
    for (at, bytes) in fields {
        packet.iter_mut().skip(at).zip(bytes).for_each(|(to, from)| *to = *from);
    }
    fill_ipv4_checksum(&mut packet, 20);
    let (header, tcp) = packet.split_at(20);
    let pseudo = sum_words(0, header.get(12..).unwrap_or_default()) + 20 + u64::from(PROTOCOL_TCP);
    let [high, low] = (!fold(sum_words(pseudo, tcp))).to_be_bytes();
    packet[36] = high;
    packet[37] = low;
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resets_have_valid_checksums_and_sequence_numbers() {
        let (from, to) = ((Ipv4Addr::new(10, 0, 0, 1), 80), (Ipv4Addr::new(10, 0, 0, 2), 999));
        let mut packet = segment((to, from), 5, None);
        for (flags, sequence, acknowledges) in [(0x02, 0, 6), (0x10, 77, 0)] {
            packet[33] = flags;
            packet[31] = if flags == 0x10 { 77 } else { 0 };
            let inner = Inner::parse(&packet).unwrap();
            let answer = answer(&inner, &packet).unwrap();
            let inner = Inner::parse(&answer).unwrap();
            assert_eq!((inner.source, inner.ports), (IpAddr::V4(from.0), Some((80, 999))));
            assert_eq!((answer[27], answer[31]), (sequence, acknowledges));
            let sum = crate::wire::pseudo_sum(&inner, 20);
            assert_eq!(fold(sum_words(sum, &answer[20..])), 0xffff);
        }
        packet[33] = 0x14;
        assert_eq!(answer(&Inner::parse(&packet).unwrap(), &packet), None, "no answer to a reset");
    }
}
