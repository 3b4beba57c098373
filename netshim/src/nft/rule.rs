//! Builds nf_tables rules from steps, each of which is a few kernel expressions.

use std::net::{IpAddr, Ipv4Addr};

use abi::netlink::attribute;

use super::PortMapping;
use super::message::{nested, number, text, value};
use crate::podnet::HOST_INTERFACE;

pub(super) const NFPROTO_IPV4: u8 = 2;
pub(super) const NFPROTO_IPV6: u8 = 10;
pub(super) const ESTABLISHED: u32 = 1 << 1;
pub(super) const RELATED: u32 = 1 << 2;
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

/// One step of a rule.
#[derive(Clone, Copy)]
pub(super) enum Step {
    InterfaceIn(bool),
    InterfaceOut(bool),
    /// The packet arrived on, or leaves by, the link of this [`link_name`].
    LinkIn([u8; 16]),
    LinkOut([u8; 16]),
    /// It arrived on a bridge.
    FromBridge,
    /// Any of these bits of the connection's state.
    State(u32),
    /// The packet travels in the reply direction.
    Reply,
    /// Its destination was translated.
    Translated(bool),
    Family(u8),
    Protocol(u8),
    /// The ICMP type.
    IcmpType(u8),
    /// The destination is an address of this machine.
    ToThisMachine,
    ToOtherMachine,
    /// Not 127.0.0.0/8.
    ToNoLoopback,
    /// The source is an address of this machine.
    FromThisMachine,
    Source(IpAddr),
    /// The IPv4 source ends in 1, which in the pod network only nodes' addresses do.
    FromGateway,
    Destination(IpAddr),
    /// The destination before it was translated.
    OriginalDestination(Ipv4Addr),
    /// SNAT to the destination before it was translated.
    Hairpin,
    /// Gives a reply its final source at once, which NAT would do only after routing.
    RestoreSource,
    SetDestination(Ipv4Addr),
    /// The destination port of TCP or UDP.
    Port(u16),
    /// The same from the first to the last of these.
    Ports(u16, u16),
    Accept,
    Drop,
    /// Reject with an ICMP error or a reset.
    Refuse,
    Reset,
    Masquerade,
    /// A TCP SYN or SYN-ACK.
    Syn,
    /// Clamp the MSS to the MTU of the routes in both directions.
    ClampSegments,
    /// DNAT through a map that is keyed by protocol and port, in the second variant also by
    /// destination address.
    Translate(&'static str),
    TranslateByAddress(&'static str),
}

/// The name of a link or of its kind, padded as the kernel has it.
pub(super) fn link_name(name: &str) -> [u8; 16] {
    std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(0))
}

/// A map key: the address if there is one, then the protocol and the port, each padded to a word.
pub(super) fn key(address: Option<Ipv4Addr>, protocol: u8, port: u16) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    let words = [protocol, 0, 0, 0, high, low, 0, 0];
    address.iter().flat_map(Ipv4Addr::octets).chain(words).collect()
}

/// A map value.
pub(super) fn target((ip, port): (Ipv4Addr, u16)) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    ip.octets().into_iter().chain([high, low, 0, 0]).collect()
}

/// Parses a key and its value.
pub(super) fn read(key: &[u8], to: &[u8]) -> Option<PortMapping> {
    let (address, words) = key.split_at_checked(key.len().checked_sub(8)?)?;
    let port = |at: &[u8]| at.first_chunk::<2>().map(|port| u16::from_be_bytes(*port));
    let (asked, ip) = (port(words.get(4..)?)?, Ipv4Addr::from(*to.first_chunk::<4>()?));
    Some(PortMapping {
        tcp: *words.first()? == TCP,
        port: asked,
        end_port: asked,
        address: address.first_chunk::<4>().map(|ip| Ipv4Addr::from(*ip)),
        to: (ip, port(to.get(4..)?)?),
    })
}

/// An expression: its name and its attributes, each an integer in network order or nested data.
fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[attribute(1, &text(name)), nested(2, attributes)])
}

/// The register for all steps but map lookups; no step needs another's value.
const REGISTER: u32 = 1;
/// The first of the 32-bit registers, which alias the same memory. A map key is consecutive
/// registers.
const WORDS: u32 = 8;
const EQUAL: u32 = 0;
const UNEQUAL: u32 = 1;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;

fn meta(register: u32, key: u32) -> Vec<u8> {
    expression("meta", &[number(1, register), number(2, key)])
}

fn compare(operation: u32, bytes: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, REGISTER), number(2, operation), value(3, bytes)])
}

/// Loads bytes of a header.
fn payload(register: u32, header: u32, offset: u32, len: u32) -> Vec<u8> {
    let from = [number(2, header), number(3, offset), number(4, len)].concat();
    expression("payload", &[number(1, register), from])
}

fn bits(mask: &[u8]) -> Vec<u8> {
    let zero = vec![0; mask.len()];
    // At most 4.
    let len = number(3, mask.len() as u32);
    expression(
        "bitwise",
        &[number(1, REGISTER), number(2, REGISTER), len, value(4, mask), value(5, &zero)],
    )
}

fn connection(key: u32) -> Vec<u8> {
    expression("ct", &[number(1, REGISTER), number(2, key)])
}

/// NFT_CT_DST_IP in the direction IP_CT_DIR_ORIGINAL.
fn original_destination() -> Vec<u8> {
    expression("ct", &[number(1, REGISTER), number(2, 20), attribute(3, &[0])])
}

/// Translates one side of the connection to the loaded IPv4 address.
fn nat(is_destination: bool) -> Vec<u8> {
    let kind = number(1, is_destination.into());
    expression("nat", &[kind, number(2, NFPROTO_IPV4.into()), number(3, REGISTER)])
}

/// Overwrites the IPv4 source, and updates the checksums of the header and of TCP or UDP.
fn write_source() -> Vec<u8> {
    let fields = [(5, REGISTER), (2, NETWORK), (3, 12), (4, 4), (6, 1), (7, 10), (8, 1)];
    expression("payload", &fields.map(|(kind, value)| number(kind, value)))
}

/// The routing type of the packet's source (1) or destination (2) address.
fn address_type(which: u32) -> Vec<u8> {
    expression("fib", &[number(1, REGISTER), number(2, 3), number(3, which)])
}

fn verdict(code: u32) -> Vec<u8> {
    let verdict = nested(2, &[number(1, code)]);
    expression("immediate", &[number(1, 0), nested(2, &[verdict])])
}

/// Translates the destination through a map, keyed by the loaded registers.
fn translate(map: &str) -> [Vec<u8>; 2] {
    let lookup = [attribute(1, &text(map)), number(2, WORDS), number(3, WORDS)];
    let family = number(2, u32::from(NFPROTO_IPV4));
    let nat = [number(1, 1), family, number(3, WORDS), number(5, WORDS + 1)];
    [expression("lookup", &lookup), expression("nat", &nat)]
}

impl Step {
    pub(super) fn expressions(self) -> Vec<Vec<u8>> {
        // RTN_LOCAL of linux/rtnetlink.h.
        let local = || compare(EQUAL, &2u32.to_ne_bytes());
        let interface = |key, same| {
            let name = link_name(HOST_INTERFACE);
            vec![meta(REGISTER, key), compare(if same { EQUAL } else { UNEQUAL }, &name)]
        };
        let flags = |key, mask: u32, set: bool| {
            let operation = if set { UNEQUAL } else { EQUAL };
            vec![connection(key), bits(&mask.to_ne_bytes()), compare(operation, &[0; 4])]
        };
        let protocol = |register| meta(register, 16);
        let address = |register| payload(register, NETWORK, 16, 4);
        let port = |register| payload(register, TRANSPORT, 2, 2);
        let is_address = |ip: IpAddr, (v4_offset, v6_offset)| {
            let (family, offset, bytes) = match ip {
                IpAddr::V4(ip) => (NFPROTO_IPV4, v4_offset, ip.octets().to_vec()),
                IpAddr::V6(ip) => (NFPROTO_IPV6, v6_offset, ip.octets().to_vec()),
            };
            let load = payload(REGISTER, NETWORK, offset, bytes.len() as u32);
            vec![meta(REGISTER, 15), compare(EQUAL, &[family]), load, compare(EQUAL, &bytes)]
        };
        match self {
            Step::FromGateway => vec![payload(REGISTER, NETWORK, 15, 1), compare(EQUAL, &[1])],
            Step::Source(ip) => is_address(ip, (12, 8)),
            Step::Destination(ip) => is_address(ip, (16, 24)),
            Step::OriginalDestination(ip) => {
                vec![original_destination(), compare(EQUAL, &ip.octets())]
            }
            Step::Hairpin => vec![original_destination(), nat(false)],
            Step::RestoreSource => vec![original_destination(), write_source()],
            Step::SetDestination(ip) => {
                let load = [number(1, REGISTER), value(2, &ip.octets())];
                vec![expression("immediate", &load), nat(true)]
            }
            Step::Port(number) => vec![port(REGISTER), compare(EQUAL, &number.to_be_bytes())],
            Step::Ports(first, last) => {
                let (first, last) = (first.to_be_bytes(), last.to_be_bytes());
                vec![port(REGISTER), compare(AT_LEAST, &first), compare(AT_MOST, &last)]
            }
            Step::InterfaceIn(same) => interface(6, same),
            Step::InterfaceOut(same) => interface(7, same),
            Step::LinkIn(name) => vec![meta(REGISTER, 6), compare(EQUAL, &name)],
            Step::LinkOut(name) => vec![meta(REGISTER, 7), compare(EQUAL, &name)],
            // NFT_META_IIFKIND.
            Step::FromBridge => vec![meta(REGISTER, 26), compare(EQUAL, &link_name("bridge"))],
            Step::State(mask) => flags(0, mask, true),
            // IP_CT_DIR_REPLY of linux/netfilter/nf_conntrack_tuple_common.h.
            Step::Reply => vec![connection(1), compare(EQUAL, &[1])],
            // IPS_DST_NAT of linux/netfilter/nf_conntrack_common.h.
            Step::Translated(so) => flags(2, 1 << 5, so),
            Step::Family(family) => vec![meta(REGISTER, 15), compare(EQUAL, &[family])],
            Step::Protocol(number) => vec![protocol(REGISTER), compare(EQUAL, &[number])],
            Step::IcmpType(kind) => {
                vec![payload(REGISTER, TRANSPORT, 0, 1), compare(EQUAL, &[kind])]
            }
            Step::ToThisMachine => vec![address_type(2), local()],
            Step::ToOtherMachine => vec![address_type(2), compare(UNEQUAL, &2u32.to_ne_bytes())],
            Step::FromThisMachine => vec![address_type(1), local()],
            Step::ToNoLoopback => {
                vec![address(REGISTER), bits(&[255, 0, 0, 0]), compare(UNEQUAL, &[127, 0, 0, 0])]
            }
            Step::Accept => vec![verdict(1)],
            Step::Drop => vec![verdict(0)],
            // NFT_REJECT_ICMPX_UNREACH with NFT_REJECT_ICMPX_PORT_UNREACH.
            Step::Refuse => vec![expression("reject", &[number(1, 2), attribute(2, &[1])])],
            Step::Reset => vec![expression("reject", &[number(1, 1)])],
            Step::Masquerade => vec![expression("masq", &[])],
            Step::Syn => {
                vec![payload(REGISTER, TRANSPORT, 13, 1), bits(&[2]), compare(UNEQUAL, &[0])]
            }
            Step::ClampSegments => {
                // To network order: two bytes.
                let order = [(1, REGISTER), (2, REGISTER), (3, 1), (4, 2), (5, 2)];
                // The value of TCP option 2, after its kind and length. The kernel only ever lowers
                // it.
                let option = [attribute(2, &[2]), number(3, 2), number(4, 2), number(6, 1)];
                vec![
                    // NFT_RT_TCPMSS.
                    expression("rt", &[number(1, REGISTER), number(2, 3)]),
                    expression("byteorder", &order.map(|(kind, value)| number(kind, value))),
                    expression("exthdr", &[option.concat(), number(7, REGISTER)]),
                ]
            }
            Step::Translate(map) => {
                let [lookup, nat] = translate(map);
                vec![protocol(WORDS), port(WORDS + 1), lookup, nat]
            }
            Step::TranslateByAddress(map) => {
                let [lookup, nat] = translate(map);
                vec![address(WORDS), protocol(WORDS + 1), port(WORDS + 2), lookup, nat]
            }
        }
    }
}
