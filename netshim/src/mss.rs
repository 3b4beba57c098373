//! TCP MSS clamping (RFC 9293, 3.7.1), for paths with a smaller MTU than both ends assume. No IO.

use crate::wire::{self, Inner, PROTOCOL_TCP};

const SYN: u8 = 0x02;
/// Bytes of a TCP header without options: the size does not count those (RFC 6691).
const TCP_HEADER: usize = 20;
const CHECKSUM_AT: usize = 16;
const OPTION_END: u8 = 0;
const OPTION_NOP: u8 = 1;
const OPTION_MSS: u8 = 2;

/// Lowers the MSS in a SYN or SYN-ACK to fit packets of `mtu` bytes, and leaves other packets
/// alone. `open` means that the transport checksum is still partial.
pub(crate) fn clamp(packet: &mut [u8], inner: &Inner, mtu: usize, open: bool) {
    if inner.protocol != PROTOCOL_TCP || inner.fragment {
        return;
    }
    let Some(tcp) = packet.get_mut(inner.header_len..) else { return };
    if tcp.get(13).is_none_or(|flags| flags & SYN == 0) {
        return;
    }
    // Options of the IP header are rare and few; RFC 6691 leaves them out as well.
    let most = mtu.saturating_sub(if inner.is_ipv4() { 20 } else { 40 } + TCP_HEADER);
    let most = u16::try_from(most).unwrap_or(u16::MAX);
    let Some(at) = find(tcp) else { return };
    let Some(value) = tcp.get_mut(at..).and_then(|rest| rest.first_chunk_mut::<2>()) else {
        return;
    };
    let announced = u16::from_be_bytes(*value);
    if announced <= most {
        return;
    }
    *value = most.to_be_bytes();
    if !open {
        // A value at an odd offset straddles two checksum words, which swaps the weights of its
        // bytes.
        let word = |value: u16| if at % 2 == 0 { value } else { value.swap_bytes() };
        wire::adjust(tcp, CHECKSUM_AT, &[(word(announced), word(most))], false);
    }
}

/// The offset of the MSS option's value.
fn find(tcp: &[u8]) -> Option<usize> {
    let end = 4 * usize::from(tcp.get(12)? >> 4);
    let mut at = TCP_HEADER;
    while at < end {
        match *tcp.get(at)? {
            OPTION_END => return None,
            OPTION_NOP => at += 1,
            OPTION_MSS => return (tcp.get(at + 1) == Some(&4) && at + 4 <= end).then_some(at + 2),
            _ => at += usize::from(*tcp.get(at + 1)?).max(2),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::{fold, pseudo_sum, sum_words};

    /// A segment with these flags and options, and its checksum.
    fn segment(ipv4: bool, flags: u8, options: &[u8]) -> Vec<u8> {
        let len = (TCP_HEADER + options.len()) as u8;
        let mut packet = if ipv4 {
            let mut ip = vec![0x45, 0, 0, 20 + len, 0, 7, 0x40, 0, 64, PROTOCOL_TCP, 0, 0];
            ip.extend_from_slice(&[100, 64, 1, 2, 100, 64, 2, 2]);
            ip
        } else {
            let mut ip = vec![0x60, 0, 0, 0, 0, len, PROTOCOL_TCP, 64];
            ip.extend_from_slice(&[0xfd; 32]);
            ip
        };
        let at = packet.len();
        packet.extend_from_slice(&[0x30, 0x39, 0, 80, 0, 0, 0, 1, 0, 0, 0, 0, len << 2, flags]);
        packet.extend_from_slice(&[1, 0, 0, 0, 0, 0]);
        packet.extend_from_slice(options);
        let inner = Inner::parse(&packet).unwrap();
        let sum = !fold(sum_words(pseudo_sum(&inner, packet.len() - at), &packet[at..]));
        packet[at + 16..at + 18].copy_from_slice(&sum.to_be_bytes());
        packet
    }

    fn announced(packet: &[u8]) -> Option<u16> {
        let tcp = &packet[if packet[0] >> 4 == 4 { 20 } else { 40 }..];
        let at = find(tcp)?;
        Some(u16::from_be_bytes([tcp[at], tcp[at + 1]]))
    }

    fn is_summed(packet: &[u8]) -> bool {
        let inner = Inner::parse(packet).unwrap();
        let tcp = &packet[inner.header_len..];
        fold(sum_words(pseudo_sum(&inner, tcp.len()), tcp)) == 0xffff
    }

    #[test]
    fn the_mss_of_a_syn_is_clamped_to_the_path() {
        for (ipv4, most) in [(true, 1_176), (false, 1_156)] {
            // 1,360, at an even place and at an odd one.
            for options in [&[2, 4, 5, 80, 1, 3, 3, 7][..], &[1, 2, 4, 5, 80, 3, 3, 7]] {
                for flags in [SYN, SYN | 0x10] {
                    let mut packet = segment(ipv4, flags, options);
                    let inner = Inner::parse(&packet).unwrap();
                    clamp(&mut packet, &inner, 1_400, false);
                    assert_eq!(announced(&packet), Some(if ipv4 { 1_360 } else { 1_340 }));
                    clamp(&mut packet, &inner, 1_216, false);
                    assert_eq!(announced(&packet), Some(most));
                    clamp(&mut packet, &inner, 1_300, false);
                    assert_eq!(announced(&packet), Some(most), "never more");
                    assert!(is_summed(&packet));
                }
            }
        }
    }

    #[test]
    fn other_packets_are_left_alone() {
        let options = [2, 4, 5, 80];
        for (flags, options) in
            [(0x10, &options[..]), (SYN, &[]), (SYN, &[0, 2, 4, 5]), (SYN, &[2, 3, 5, 80])]
        {
            let packet = segment(true, flags, options);
            let mut clamped = packet.clone();
            clamp(&mut clamped, &Inner::parse(&packet).unwrap(), 1_216, false);
            assert_eq!(clamped, packet);
        }
    }

    proptest! {
        #[test]
        fn any_options_keep_their_length_and_checksum(
            words in 0usize..=10, options in prop::collection::vec(0u8..6, 40), mtu in 0usize..2_000,
        ) {
            let packet = segment(true, SYN, &options[..words * 4]);
            let mut clamped = packet.clone();
            clamp(&mut clamped, &Inner::parse(&packet).unwrap(), mtu, false);
            prop_assert!(is_summed(&clamped));
            prop_assert!(announced(&clamped) <= announced(&packet));
        }
    }
}
