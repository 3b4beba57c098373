//! TCP resets (RFC 9293, 3.10.7.1), so that a client fails at once instead of timing out, and
//! keepalive probes (3.8.4).

use std::net::IpAddr;

use crate::connections::{ACK, RST, Segment};
use crate::service::Place;
use crate::wire::{Inner, PROTOCOL_TCP, fill_ipv4_checksum, fold, sum_words};

const TTL: u8 = 64;
/// What a keepalive probe acknowledges, and so the sequence number of a reset that answers it.
const KEEPALIVE_MARK: u32 = 0x6b65_6570;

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
pub(crate) fn segment(way: (Place, Place), sequence: u32, acknowledges: Option<u32>) -> [u8; 40] {
    let flags = RST | if acknowledges.is_some() { ACK } else { 0 };
    build(way, flags, sequence, acknowledges.unwrap_or(0))
}

/// A segment that its receiver acknowledges if it has the connection, and resets otherwise.
/// `sequence` must be outside its window.
pub(crate) fn keepalive(way: (Place, Place), sequence: u32) -> [u8; 40] {
    build(way, ACK, sequence, KEEPALIVE_MARK)
}

/// Whether this is the reset for a [`keepalive`], which the connection's other end has no use for.
pub(crate) fn answers_keepalive(inner: &Inner, packet: &[u8]) -> bool {
    Segment::of(inner, packet).is_some_and(|it| (it.flags, it.end) == (RST, KEEPALIVE_MARK))
}

fn build((from, to): (Place, Place), flags: u8, sequence: u32, acknowledges: u32) -> [u8; 40] {
    let mut packet = [0; 40];
    let fields: [(usize, &[u8]); 10] = [
        (0, &[0x45, 0, 0, 40, 0, 0, 0x40, 0, TTL, PROTOCOL_TCP]),
        (12, &from.0.octets()),
        (16, &to.0.octets()),
        (20, &from.1.to_be_bytes()),
        (22, &to.1.to_be_bytes()),
        (24, &sequence.to_be_bytes()),
        (28, &acknowledges.to_be_bytes()),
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
    use std::net::Ipv4Addr;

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
