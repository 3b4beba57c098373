//! The host firewall for the pod network: one nftables table, rewritten in a single transaction on
//! each change, without the `nft` program. Other tables are not touched.
//!
//! ```text
//! input        from mesh0: accept replies and pings, reject the rest
//! forward      clamp the MSS of TCP from and to mesh0
//!              to mesh0: accept replies and published ports, drop the rest
//!              between other links: drop, unless the host has turned forwarding on
//! prerouting   DNAT of published ports to their service address, through two maps
//! output       the same for the host's own programs, including 127.0.0.1
//! postrouting  from mesh0 to anywhere else: masquerade
//! ```
//!
//! Other programs may delete it: Debian's `/etc/nftables.conf` begins with `flush ruleset`.
//! [`Table`] detects that. An owned table would be spared, but then a saved ruleset that names it
//! could no longer be loaded.
//!
//! [`Edge`] adds the rules for further addresses and uplinks, the ingress and IPv6.

mod edge;
mod forwarding;
mod message;
pub mod replica;
mod rule;
mod trial;

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::net::Ipv4Addr;

use abi::netlink::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, attribute, attributes};
use compact::Sort as _;

use crate::Error;
use crate::listening::InUse;
pub use edge::Edge;
pub use forwarding::GuardedLinks;
pub(crate) use forwarding::forward_from_pods;
pub(crate) use message::generation;
use message::{
    Batch, DELETE_TABLE, GET_CHAIN, GET_ELEMENTS, GET_RULE, NEW_CHAIN, NEW_ELEMENTS, NEW_RULE,
    NEW_SET, NEW_TABLE, nested, number, text, value,
};
use rule::{ESTABLISHED, NFPROTO_IPV4, RELATED, Step, TCP, UDP};
pub(crate) use trial::TrialPort;

pub const TABLE: &str = "quelea";

/// The most map elements per message, because an attribute's length has 16 bits.
const ELEMENTS_MAX: usize = 1024;
/// How often a write is repeated if other transactions interleave with it. After that the table's
/// state counts as unknown.
const TRIES_MAX: usize = 4;

/// A range of host ports that is forwarded to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortMapping {
    pub tcp: bool,
    /// The first host port.
    pub port: u16,
    /// The last host port; equal to `port` for a single one.
    pub end_port: u16,
    /// The host address; `None` means all of them. Only the host itself can reach a port on
    /// 127.0.0.1.
    pub address: Option<Ipv4Addr>,
    /// The service, and its first port.
    pub to: (Ipv4Addr, u16),
}

impl PortMapping {
    /// Each host port with its target.
    pub fn ports(self) -> impl Iterator<Item = (u16, (Ipv4Addr, u16))> {
        let (ip, first) = self.to;
        (self.port..=self.end_port).zip(first..=u16::MAX).map(move |(port, to)| (port, (ip, to)))
    }
}

impl PortMapping {
    /// Whether this port is among them.
    #[must_use]
    pub fn has(&self, one: &InUse) -> bool {
        (self.tcp, self.address) == (one.tcp, one.address)
            && (self.port..=self.end_port).contains(&one.port)
    }

    /// The ranges that remain without the ports in `some`.
    #[must_use]
    pub fn without(self, some: &[InUse]) -> Vec<Self> {
        let mut left: Vec<Self> = Vec::new();
        let mut gone: Vec<u16> =
            some.iter().filter(|one| self.has(one)).map(|one| one.port).collect();
        gone.sort_unstable();
        let mut next = u32::from(self.port);
        for end in gone.into_iter().map(u32::from).chain([u32::from(self.end_port) + 1]) {
            if next < end {
                // Both values are ports, so they fit 16 bits.
                let (port, end_port) = (next as u16, (end - 1) as u16);
                let to = (self.to.0, self.to.1.saturating_add(port - self.port));
                left.push(Self { port, end_port, to, ..self });
            }
            next = end + 1;
        }
        left
    }
}

/// Replaces the table.
///
/// # Errors
/// [`Error::Netlink`] without privileges or nf_tables. The previous table stays.
pub fn apply(published: &[PortMapping]) -> Result<(), Error> {
    write(published, &Edge::default())
}

fn write(published: &[PortMapping], edge: &Edge) -> Result<(), Error> {
    table(published, edge).commit().map_err(|errno| failed("write nftables table", errno))
}

/// Removes the table, which need not be there, and the forwarding that it guards.
///
/// # Errors
/// [`Error::Netlink`], [`Error::File`].
pub fn remove() -> Result<(), Error> {
    GuardedLinks::disable()?;
    remove_table(TABLE).map_err(|errno| failed("delete nftables table", errno))
}

fn remove_table(name: &str) -> io::Result<()> {
    let mut batch = Batch::default();
    let own = || attribute(1, &text(name));
    // Creating it first makes the deletion succeed if it was missing.
    batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
    batch.message(DELETE_TABLE, NLM_F_ACK, &[own()]);
    batch.commit()
}

fn failed(op: &'static str, errno: io::Error) -> Error {
    Error::Netlink { op, object: format!("`inet {TABLE}`"), errno }
}

/// The published ports in the kernel's table, which an earlier agent may have written. It omits
/// loopback ports reserved for host programs.
///
/// # Errors
/// [`Error::Netlink`].
pub fn published() -> Result<Vec<PortMapping>, Error> {
    let mut found = Vec::new();
    for map in [&BY_PORT, &BY_ADDRESS] {
        let read = elements(map, |element| {
            let data = |kind| {
                let (_, data) = attributes(element).find(|(found, _)| *found == kind)?;
                attributes(data).next().map(|(_, bytes)| bytes)
            };
            let port = data(1).zip(data(2)).and_then(|(key, to)| rule::read(key, to));
            found.extend(port.filter(|port| !port.to.0.is_loopback()));
        });
        read.map_err(|errno| failed("read nftables table", errno))?;
    }
    found.stable_sort();
    Ok(found)
}

/// The table as it was last written, for detecting changes by other programs.
#[derive(Debug, Default)]
pub struct Table {
    fingerprint: Option<Fingerprint>,
}

#[derive(Debug)]
struct Fingerprint {
    /// The ruleset generation at that time.
    generation: u32,
    /// A hash of the kernel's dump of the table.
    hash: u64,
}

impl Table {
    /// Replaces the table.
    ///
    /// # Errors
    /// As [`apply`].
    pub fn write(&mut self, published: &[PortMapping], edge: &Edge) -> Result<(), Error> {
        let look = |errno| failed("read nftables table", errno);
        self.fingerprint = None;
        for _ in 0..TRIES_MAX {
            let before = message::generation().map_err(look)?;
            write(published, edge)?;
            let hash = hash().map_err(look)?;
            // If another transaction came in between, the hash may describe its result. The kernel
            // skips generation 0.
            let generation = before.wrapping_add(1).max(1);
            if message::generation().map_err(look)? == generation {
                self.fingerprint = Some(Fingerprint { generation, hash });
                break;
            }
        }
        Ok(())
    }

    /// Whether the table is unchanged. While no ruleset changes, this costs one small request.
    ///
    /// # Errors
    /// [`Error::Netlink`].
    pub fn is_intact(&mut self) -> Result<bool, Error> {
        let look = |errno| failed("read nftables table", errno);
        let Some(fingerprint) = &mut self.fingerprint else { return Ok(false) };
        let generation = message::generation().map_err(look)?;
        if generation == fingerprint.generation {
            return Ok(true);
        }
        if hash().map_err(look)? != fingerprint.hash {
            return Ok(false);
        }
        // This generation was read before the check, so a change in between is caught next time.
        fingerprint.generation = generation;
        Ok(true)
    }
}

/// Hashes the kernel's dump of the table, including handles, which are never reused.
fn hash() -> io::Result<u64> {
    let mut hasher = DefaultHasher::new();
    let own = || attribute(1, &text(TABLE));
    for chain in CHAINS.into_iter().chain([&edge::HANDOVER, &edge::REPLIES, &edge::HAIRPIN]) {
        let name = attribute(3, &text(chain.name));
        let got = message::get(GET_CHAIN, &[own(), name], |body| body.hash(&mut hasher));
        found(got)?;
    }
    found(message::dump(GET_RULE, &[own()], |body| body.hash(&mut hasher)))?;
    for map in [&BY_PORT, &BY_ADDRESS] {
        // The kernel lists elements in no particular order.
        let mut sum = 0_u64;
        elements(map, |element| {
            let mut one = DefaultHasher::new();
            element.hash(&mut one);
            sum = sum.wrapping_add(one.finish());
        })?;
        sum.hash(&mut hasher);
    }
    Ok(hasher.finish())
}

/// The elements of a map, none if it is missing.
fn elements(map: &Map, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let of = [attribute(1, &text(TABLE)), attribute(2, &text(map.name))];
    found(message::dump(GET_ELEMENTS, &of, |body| {
        let lists = attributes(body).filter(|(kind, _)| *kind == 3);
        lists.flat_map(|(_, list)| attributes(list)).for_each(|(_, element)| each(element));
    }))
}

/// Treats a missing object as empty.
fn found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| match error.raw_os_error() {
        Some(libc::ENOENT) => Ok(()),
        _ => Err(error),
    })
}

/// A base chain with its hook and priority (linux/netfilter_ipv4.h).
struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
}

const PREROUTING: Chain = Chain { name: "prerouting", kind: "nat", hook: 0, priority: -100 };
const INPUT: Chain = Chain { name: "input", kind: "filter", hook: 1, priority: 0 };
const FORWARD: Chain = Chain { name: "forward", kind: "filter", hook: 2, priority: 0 };
/// For connections from host programs to a published port.
const OUTPUT: Chain = Chain { name: "output", kind: "nat", hook: 3, priority: -100 };
const POSTROUTING: Chain = Chain { name: "postrouting", kind: "nat", hook: 4, priority: 100 };
const CHAINS: [&Chain; 5] = [&PREROUTING, &INPUT, &FORWARD, &OUTPUT, &POSTROUTING];

/// A map from published ports to targets. One rule per port would make every packet traverse them
/// all.
struct Map {
    name: &'static str,
    /// Its number within the transaction.
    id: u32,
    /// Six bits per key part, in the type numbering that `nft` needs to print the map.
    key_type: u32,
    key_len: u32,
}

const IP_AND_PORT: u32 = 7 << 6 | 13;
const PROTOCOL_AND_PORT: u32 = 12 << 6 | 13;
/// Ports published on all host addresses.
const BY_PORT: Map = Map { name: "published", id: 1, key_type: PROTOCOL_AND_PORT, key_len: 8 };
/// Ports published on one address.
const BY_ADDRESS: Map =
    Map { name: "published_at", id: 2, key_type: 7 << 12 | PROTOCOL_AND_PORT, key_len: 12 };

fn table(published: &[PortMapping], edge: &Edge) -> Batch {
    use Step::{
        Accept, ClampSegments, Drop, Family, FromThisMachine, IcmpType, InterfaceIn, InterfaceOut,
        Masquerade, Protocol, Refuse, Reply, Reset, State, Syn, ToNoLoopback, ToThisMachine,
        Translate, TranslateByAddress, Translated,
    };
    let mut batch = Batch::default();
    let own = || attribute(1, &text(TABLE));
    // Create, delete and create again, so that this works whether or not the table exists. The
    // transaction is atomic.
    batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
    batch.message(DELETE_TABLE, 0, &[own()]);
    batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
    for map in [&BY_PORT, &BY_ADDRESS] {
        add_map(&mut batch, map);
        let here = |port: &&PortMapping| port.address.is_some() == (map.id == BY_ADDRESS.id);
        add_elements(&mut batch, map, published.iter().filter(here));
    }
    for chain in CHAINS {
        add_chain(&mut batch, TABLE, chain);
    }
    edge.add_rules(&mut batch, published);
    let from_pods = InterfaceIn(true);
    let to_pods = InterfaceOut(true);
    // Only replies are accepted, which cuts connections that were opened while the table was
    // missing.
    let replies = State(ESTABLISHED | RELATED);
    let v4 = Family(NFPROTO_IPV4);
    let (all, one) = (Translate(BY_PORT.name), TranslateByAddress(BY_ADDRESS.name));
    for (chain, rule) in [
        (&INPUT, &[from_pods, replies, Reply, Accept][..]),
        (&INPUT, &[from_pods, v4, Protocol(1), IcmpType(8), Accept]),
        (&INPUT, &[from_pods, Protocol(58), IcmpType(128), Accept]),
        (&INPUT, &[from_pods, Protocol(TCP), Reset]),
        (&INPUT, &[from_pods, Refuse]),
        // Many networks drop ICMP "too big".
        (&FORWARD, &[from_pods, Protocol(TCP), Syn, ClampSegments]),
        (&FORWARD, &[to_pods, Protocol(TCP), Syn, ClampSegments]),
        (&FORWARD, &[to_pods, replies, Reply, Accept]),
        (&FORWARD, &[to_pods, Translated(true), Accept]),
        (&FORWARD, &[to_pods, Drop]),
        // A neighbour can send packets to 127.0.0.1, and DNAT runs before the kernel rejects them.
        // They must not reach a port published on loopback.
        (&PREROUTING, &[v4, ToNoLoopback, one]),
        (&PREROUTING, &[v4, ToNoLoopback, ToThisMachine, all]),
        (&OUTPUT, &[v4, one]),
        (&OUTPUT, &[v4, ToThisMachine, all]),
        (&POSTROUTING, &[v4, from_pods, InterfaceOut(false), Masquerade]),
        // A host program that connects to a published port gets mesh0's address, to which every pod
        // has a route.
        (&POSTROUTING, &[v4, to_pods, FromThisMachine, Translated(true), Masquerade]),
    ] {
        add_rule(&mut batch, TABLE, chain, rule);
    }
    // The table already exists; this message only requests the acknowledgement.
    batch.message(NEW_TABLE, NLM_F_CREATE | NLM_F_ACK, &[own()]);
    batch
}

fn add_rule(batch: &mut Batch, table: &str, chain: &Chain, rule: &[Step]) {
    let expressions: Vec<Vec<u8>> = rule.iter().flat_map(|step| step.expressions()).collect();
    let place = [attribute(1, &text(table)), attribute(2, &text(chain.name))].concat();
    batch.message(NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, &[place, nested(4, &expressions)]);
}

fn add_chain(batch: &mut Batch, table: &str, chain: &Chain) {
    let hook =
        [attribute(1, &chain.hook.to_be_bytes()), attribute(2, &chain.priority.to_be_bytes())];
    let attributes = [
        attribute(1, &text(table)),
        attribute(3, &text(chain.name)),
        nested(4, &hook),
        attribute(7, &text(chain.kind)),
    ];
    batch.message(NEW_CHAIN, NLM_F_CREATE, &attributes);
}

fn add_map(batch: &mut Batch, map: &Map) {
    const MAP: u32 = 0x8;
    let attributes = [
        attribute(1, &text(TABLE)),
        attribute(2, &text(map.name)),
        number(3, MAP),
        number(4, map.key_type),
        number(5, map.key_len),
        number(6, IP_AND_PORT),
        number(7, 8),
        number(10, map.id),
    ];
    batch.message(NEW_SET, NLM_F_CREATE, &attributes);
}

fn add_elements<'a>(batch: &mut Batch, map: &Map, ports: impl Iterator<Item = &'a PortMapping>) {
    let element = |published: &'a PortMapping| {
        let protocol = if published.tcp { TCP } else { UDP };
        published.ports().map(move |(port, to)| {
            let key = rule::key(published.address, protocol, port);
            nested(1, &[value(1, &key), value(2, &rule::target(to))])
        })
    };
    let elements: Vec<Vec<u8>> = ports.flat_map(element).collect();
    for some in elements.chunks(ELEMENTS_MAX) {
        let attributes =
            [attribute(1, &text(TABLE)), attribute(2, &text(map.name)), nested(3, some)];
        batch.message(NEW_ELEMENTS, NLM_F_CREATE, &attributes);
    }
}
