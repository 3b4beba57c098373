//! ARP frames with their Ethernet header, and neighbour discovery messages from the ICMPv6 header
//! on. The kernel fills in the ICMPv6 checksum.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The Ethernet type, then: Ethernet addresses of 6 bytes, IPv4 addresses of 4.
const ARP_HEADER: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
/// The options with the sender's and with the target's MAC address: type, and length in 8 bytes.
const SOURCE_MAC: [u8; 2] = [1, 1];
const TARGET_MAC: [u8; 2] = [2, 1];

/// A machine's statement that it has an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub ip: IpAddr,
    pub mac: [u8; 6],
    /// It was told to all neighbours, and is no part of a lookup.
    pub is_announcement: bool,
}

pub(super) fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let (sender, target) = (sender.octets(), target.octets());
    [&[0xff; 6][..], &mac, &ARP_HEADER, &ARP_REQUEST, &mac, &sender, &[0; 6], &target].concat()
}

pub(super) fn parse_arp(frame: &[u8]) -> Option<Claim> {
    let body = frame.get(12..)?.strip_prefix(&ARP_HEADER)?.get(2..)?;
    let (mac, body) = body.split_first_chunk::<6>()?;
    let (sender, target) = (body.first_chunk::<4>()?, body.get(10..)?.first_chunk::<4>()?);
    Some(Claim { ip: (*sender).into(), mac: *mac, is_announcement: sender == target })
}

pub(super) fn advertisement(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    [&[ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..], &ip.octets(), &TARGET_MAC, &mac].concat()
}

pub(super) fn solicitation(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets(), &SOURCE_MAC, &mac].concat()
}

/// The multicast group in which the owner of an address listens (RFC 4291, section 2.7.1).
pub(super) fn solicited_node(ip: Ipv6Addr) -> Ipv6Addr {
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    Ipv6Addr::from_bits(group.to_bits() | ip.to_bits() & 0xff_ffff)
}

pub(super) fn parse_advertisement(message: &[u8]) -> Option<Claim> {
    let ([ADVERTISEMENT, 0, _, _, flags, ..], body) = message.split_first_chunk::<8>()? else {
        return None;
    };
    let (ip, options) = body.split_first_chunk::<16>()?;
    let mac =
        options.chunks(8).find_map(|option| option.strip_prefix(&TARGET_MAC)?.try_into().ok());
    Some(Claim { ip: (*ip).into(), mac: mac?, is_announcement: flags & SOLICITED == 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_are_read_back_and_cut_ones_are_not() {
        let (mac, v4, v6) =
            ([2; 6], Ipv4Addr::new(10, 0, 0, 50), "fd00::a:1234:5678".parse().unwrap());
        let (arp, advertisement) = (arp_request(mac, v4, v4), advertisement(mac, v6));
        let claim = |ip, is_announcement| Some(Claim { ip, mac, is_announcement });
        assert_eq!(parse_arp(&arp), claim(v4.into(), true));
        assert_eq!(parse_arp(&arp_request(mac, v4, [10, 0, 0, 1].into())), claim(v4.into(), false));
        assert_eq!(parse_advertisement(&advertisement), claim(v6.into(), true));
        assert_eq!(parse_advertisement(&solicitation(mac, v6)), None);
        assert!((0..arp.len()).all(|end| parse_arp(&arp[..end]).is_none()));
        assert!((0..32).all(|end| parse_advertisement(&advertisement[..end]).is_none()));
        assert_eq!(solicited_node(v6).to_string(), "ff02::1:ff34:5678");
    }
}
