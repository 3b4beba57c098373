//! Packets between sites: address translation, the choice of a gateway, and the filter. No IO.
//!
//! ```text
//!   pod ─▶ its node ─▶ gateway ═ link ═ gateway ─▶ the replica's node ─▶ replica
//!          service,    translates       translates   filter
//!          filter
//! ```
//!
//! Two sites may have the same pod range, so a site never sees another's addresses. It sees
//! *aliases* in 240.0.0.0/4, which no network routes: four fixed bits, six for the site's local
//! number, and the low 22 bits of the address, which identify it within any range.
//!
//! The translation is one to one, and the client's node picks the replica. Gateways therefore hold
//! no connection state, and any of them can carry any packet.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::addr::Range4;
use crate::connections::DirectPacket;
use crate::service::{self, Place, Service, ShardAccess};
use crate::wire::{Inner, PROTOCOL_TCP};

/// The number of the local site. Its aliases are service addresses that never fail over.
pub const LOCAL: u8 = 0;
pub use addr::SITE_NUMBER_MAX as NUMBER_MAX;
/// The number under which apps without a local spec get one address for all their sites. It is not
/// 63, whose last alias is the broadcast address.
pub const ANYCAST: u8 = 62;

const ALIASES: u32 = 0xf000_0000;
const HOST_BITS: u32 = 22;
const HOST_MASK: u32 = (1 << HOST_BITS) - 1;

const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The alias of an address of the site with this number.
#[must_use]
pub fn alias(site: u8, address: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(ALIASES | u32::from(site & 63) << HOST_BITS | address.to_bits() & HOST_MASK)
}

/// The site number in an alias; `None` for other addresses.
#[must_use]
pub fn site_of(address: Ipv4Addr) -> Option<u8> {
    let bits = address.to_bits();
    (bits & ALIASES == ALIASES).then_some((bits >> HOST_BITS & 63) as u8)
}

pub(crate) fn is_alias(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(ip) if site_of(ip).is_some())
}

/// The address in `range` that an alias stands for.
pub(crate) fn unalias(range: Range4, alias: Ipv4Addr) -> Option<Ipv4Addr> {
    let high = range.prefix().network().to_bits() & !HOST_MASK;
    let address = Ipv4Addr::from_bits(high | alias.to_bits() & HOST_MASK);
    range.contains(address).then_some(address)
}

/// The server ports that a rule opens; empty for all.
pub type Ports = Vec<u16>;

/// What the pods of one app may do across sites. Everything else is denied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// By site number, the ports that clients there may connect to.
    pub from: BTreeMap<u8, Vec<Ports>>,
    /// By the alias of an imported app's address, the ports of its replicas that may be used.
    pub to: BTreeMap<Ipv4Addr, Vec<Ports>>,
}

/// One node's routes to other sites, and its rules for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// By site number, the overlay addresses of the local gateways whose link to it is up.
    pub gateways: BTreeMap<u8, Vec<Ipv4Addr>>,
    /// Backends in other sites, by service address. They add to those of a local service.
    pub services: BTreeMap<Ipv4Addr, Service>,
    /// The alias of each imported replica, with the alias of its app's address.
    pub replicas: HashMap<Ipv4Addr, Ipv4Addr>,
    /// By the address of a local pod, or of the node itself for its ingress.
    pub access: HashMap<Ipv4Addr, Arc<Access>>,
}

impl Table {
    /// Whether a local client may connect to this port of a remote replica.
    #[must_use]
    pub fn may_connect(&self, client: Ipv4Addr, (replica, port): Place) -> bool {
        let rules = || self.access.get(&client)?.to.get(self.replicas.get(&replica)?);
        opens(rules(), port)
    }

    /// Whether a remote client may connect to this port of a local pod.
    #[must_use]
    pub fn may_accept(&self, client: Ipv4Addr, (pod, port): Place) -> bool {
        let rules = || self.access.get(&pod)?.from.get(&site_of(client)?);
        opens(rules(), port)
    }

    /// The gateway for a flow. Flows are spread by a hash, so each keeps its packets in order.
    pub(crate) fn gateway(&self, (from, to): (Place, Place)) -> Option<Ipv4Addr> {
        let gateways = self.gateways.get(&site_of(to.0)?)?;
        let ports = u32::from(from.1) << 16 | u32::from(to.1);
        let flow = Ipv4Addr::from_bits(from.0.to_bits() ^ to.0.to_bits().rotate_left(8) ^ ports);
        gateways.iter().copied().max_by_key(|gateway| service::weight(flow, *gateway))
    }

    /// Checks a packet between a local and a remote address. Unlike the flock's own policy this
    /// checks every packet, so a rule that is removed also ends its connections.
    pub(crate) fn passes(
        &self,
        now_us: u64,
        (inner, packet): (&Inner, &[u8]),
        flows: &mut ShardAccess,
    ) -> bool {
        let Some((from, to)) = service::places(inner) else { return false };
        let is_request = self.allows(from.0, to);
        if inner.protocol == PROTOCOL_TCP {
            let flags = packet.get(inner.header_len + 13).copied().unwrap_or(SYN);
            return is_request || flags & (SYN | ACK) != SYN && self.allows(to.0, from);
        }
        let (protocol, is_from_pod) = (inner.protocol, site_of(from.0).is_none());
        let packet =
            DirectPacket { protocol, from, to, is_ipv6: false, is_from_pod, segment: None };
        match is_request {
            true => flows.of(from.1).connections.direct_request(now_us, &packet, false).is_ok(),
            false => {
                self.allows(to.0, from) && flows.of(to.1).connections.direct_reply(now_us, &packet)
            }
        }
    }

    fn allows(&self, client: Ipv4Addr, server: Place) -> bool {
        match site_of(client) {
            Some(_) => self.may_accept(client, server),
            None => self.may_connect(client, server),
        }
    }
}

fn opens(rules: Option<&Vec<Ports>>, port: u16) -> bool {
    rules.into_iter().flatten().any(|ports| ports.is_empty() || ports.contains(&port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::PROTOCOL_UDP;

    const POD: Ipv4Addr = Ipv4Addr::new(10, 128, 1, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 128, 1, 3);

    struct Filter {
        table: Table,
        connections: ShardAccess,
    }

    /// `POD` serves port 80 to site 1, and may use port 53 of the replica `alias(2, POD)`.
    fn filter() -> Filter {
        let app = alias(2, Ipv4Addr::new(10, 191, 0, 1));
        let access =
            Access { from: [(1, vec![vec![80]])].into(), to: [(app, vec![vec![53]])].into() };
        let table = Table {
            replicas: [(alias(2, POD), app)].into(),
            access: [(POD, Arc::new(access))].into(),
            ..Table::default()
        };
        let shards = crate::service::Shards::new(4_096, vec![Default::default(); 4]);
        Filter { table, connections: ShardAccess::new(shards.into()) }
    }

    fn passes(filter: &mut Filter, now_us: u64, tcp: Option<u8>, from: Place, to: Place) -> bool {
        let inner = Inner {
            source: from.0.into(),
            destination: to.0.into(),
            header_len: 20,
            protocol: if tcp.is_some() { PROTOCOL_TCP } else { PROTOCOL_UDP },
            ttl: 64,
            later_fragment: false,
            fragment: false,
            ports: Some((from.1, to.1)),
        };
        let mut packet = [0; 40];
        packet[33] = tcp.unwrap_or(0);
        filter.table.passes(now_us, (&inner, &packet), &mut filter.connections)
    }

    proptest::proptest! {
        #[test]
        fn an_alias_leads_back_to_its_address(site in 0..=ANYCAST, len in 10..=16u8, bits: u32) {
            let range = crate::addr::Prefix4::new(Ipv4Addr::new(10, 200, 0, 0), len).unwrap();
            let address = range.address(bits);
            proptest::prop_assert_eq!(site_of(address), None);
            proptest::prop_assert_eq!(site_of(alias(site, address)), Some(site));
            let back = unalias(Range4::new(range).unwrap(), alias(site, address));
            proptest::prop_assert_eq!(back, Some(address));
        }
    }

    #[test]
    fn tcp_opens_only_to_the_allowed_site_pod_and_port() {
        let mut filter = filter();
        let mut tcp = |flags, from, to| passes(&mut filter, 0, Some(flags), from, to);
        let client = (alias(1, OTHER), 40_000);
        assert!(tcp(SYN, client, (POD, 80)));
        assert!(tcp(SYN | ACK, (POD, 80), client));
        assert!(!tcp(SYN, client, (POD, 81)));
        assert!(!tcp(ACK, client, (POD, 81)));
        assert!(!tcp(SYN, client, (OTHER, 80)));
        assert!(!tcp(SYN, (alias(2, OTHER), 40_000), (POD, 80)));
        assert!(!tcp(SYN, (POD, 80), client), "a server may not call its client");
        assert!(!tcp(SYN, (alias(2, POD), 53), (POD, 22)), "nor may a remote one");
    }

    #[test]
    fn udp_replies_need_a_request_and_its_rule() {
        let mut filter = filter();
        let (client, server) = ((POD, 40_000), (alias(2, POD), 53));
        assert!(!passes(&mut filter, 0, None, server, client));
        assert!(passes(&mut filter, 0, None, client, server));
        assert!(passes(&mut filter, 1, None, server, client));
        assert!(!passes(&mut filter, 1, None, server, (POD, 40_001)));
        assert!(!passes(&mut filter, 181_000_000, None, server, client));
        filter.table.access.clear();
        assert!(!passes(&mut filter, 1, None, server, client));
    }
}
