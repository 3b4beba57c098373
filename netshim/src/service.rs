//! Services: one address for all replicas of an app, load-balanced on the client's node.
//!
//! ```text
//!   client ──to 10.191.0.7:80──▶ its node: this table ──to 10.128.3.2:80──▶ a replica
//!          ◀─from 10.191.0.7:80─              ▲       ◀─from 10.128.3.2:80─
//!                                             └── ready replicas, from the directory
//! ```
//!
//! A connection keeps its replica until it ends. New ones go round-robin to ready replicas, else to
//! terminating ones that still accept, else to running ones. If a replica has not answered, the
//! client's retransmission goes to another one, on another node if possible. A machine that has
//! just lost power thus costs one second (the SYN retransmission timeout, RFC 6298) and no failed
//! request. A node that leaves SYNs unanswered is skipped long before it is declared dead.
//! Established connections are reset only when their replica has ended or been replaced.
//!
//! An external client enters through a published port. The entry node then tracks the connection,
//! and the replica's node remembers where to return replies (`external_request`), so
//! the replica sees the client's real address. If two connections would look the same to a replica,
//! the later one gets another source port (`flows.rs`).
//!
//! This module does no IO, and handles TCP and UDP over IPv4.
//!
//! The table holds [`FLOWS_MAX`] connections. Closed ones expire soon; idle ones are evicted only
//! when it is full.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::addr::Affinity;
use crate::forwarding::End;
use crate::session::PeerId;
use crate::wire::{Inner, PROTOCOL_TCP, PROTOCOL_UDP};

mod backend;
mod flows;
#[allow(clippy::indexing_slicing)] // Operations of six bytes.
pub(crate) mod fuzz;
mod persist;

pub use backend::{Backend, Condition, Conditions, FAR, REMOTE};
use compact::{BTreeMap, BTreeSet};
use flows::{ENDED, Flow, Flows, Key, Kind};
pub use persist::{ConnectionEntry, kept};

/// The limit on a node's connections, in the client's and the replica's role together.
pub const FLOWS_MAX: usize = 65_536;
/// A repeated SYN counts as a retransmission after this time. Earlier, it is a duplicate.
const RETRANSMIT_US: u64 = 200_000;
/// A node that has not answered for this long is skipped.
const SILENT_US: u64 = 300_000;
/// A skipped node is tried again after this time, unless gossip has declared it dead.
const SILENT_RETRY_US: u64 = 5_000_000;
/// A younger connection is taken for a single request, which its client can repeat elsewhere.
const REQUEST_US: u64 = 6_000_000;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// The bits of [`Flow::ended`].
const CLIENT: u8 = 1;
const REPLICA: u8 = 2;

/// An address and a port.
pub type Place = (Ipv4Addr, u16);

/// The addresses of the machines that publish a port; `None` means all.
pub type Machines = Option<Arc<BTreeSet<Ipv4Addr>>>;

/// Published ports, keyed by whether they are TCP and by number, each with its machines and its
/// service.
pub type PublishedPorts = BTreeMap<(bool, u16), Vec<(Machines, Place)>>;

/// The replicas of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// All running replicas, including those that take no new connections.
    pub backends: Arc<[Backend]>,
    /// Session affinity: a client's connections go to the same replica while that one accepts any.
    pub sticky: bool,
    /// The ports that pods connect to, each with the replicas' port behind it.
    pub ports: Box<[(u16, u16)]>,
}

/// All services of the cluster, and their published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// By the service's address.
    pub services: BTreeMap<Ipv4Addr, Service>,
    pub published: PublishedPorts,
    /// The replicas of dead nodes that keep their TCP connections, each with whether a replacement
    /// has been started.
    pub lost: BTreeMap<Ipv4Addr, bool>,
    /// Whether a missing replica is really gone. A freshly started agent does not know them all
    /// yet.
    pub complete: bool,
    /// Replicas may be missing for a moment: the agent has just restarted, or a node is fenced or
    /// has just died.
    pub recovering: bool,
}

/// A change of a [`Table`]. Its cost does not depend on the services that stay as they are.
#[derive(Debug, Clone, Default)]
pub struct TableUpdate {
    /// Its services are added or replaced; its other fields replace the table's.
    pub changed: Table,
    /// The addresses of services that are gone.
    pub removed: Vec<Ipv4Addr>,
}

impl Table {
    pub fn apply(&mut self, TableUpdate { mut changed, removed }: TableUpdate) {
        let mut services = std::mem::take(&mut self.services);
        for address in removed {
            services.remove(&address);
        }
        services.extend(std::mem::take(&mut changed.services));
        *self = Table { services, ..changed };
    }
}

/// The verdict on a packet to a service address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outward {
    /// Send it to this replica. The source is translated too if the client is the replica itself,
    /// which would drop packets from its own address, or if another connection would look the same
    /// there.
    To(Place, Option<Place>),
    /// There is no backend; reject it at once.
    Refused,
    /// No replica is known yet: dropped, so that the client retransmits.
    Early,
    /// It belongs to no known connection; reset it so that the client reconnects.
    Unknown,
    /// The table is full of connections in use.
    Full,
}

/// A reset to send to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reset {
    pub(crate) client: End,
    /// The address and port that the client connected to.
    pub(crate) from: Place,
    pub(crate) to: Place,
    /// The sequence number that it expects next.
    pub(crate) sequence: u32,
}

/// A reply with the addresses that the client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Inward {
    pub(crate) from: Place,
    pub(crate) to: Place,
    pub(crate) end: End,
    /// The connection's index in the table, valid until the next call.
    pub(crate) flow: u32,
}

/// The relevant fields of a TCP header.
#[derive(Debug, Clone, Copy)]
struct Segment {
    flags: u8,
    has_data: bool,
    /// The sequence number after its last byte.
    end: u32,
}

impl Segment {
    fn of(inner: &Inner, packet: &[u8]) -> Option<Self> {
        let tcp = packet.get(inner.header_len..)?;
        let [.., s0, s1, s2, s3, _, _, _, _, words, flags] = *tcp.first_chunk::<14>()?;
        let payload = tcp.len().checked_sub(4 * usize::from(words >> 4))?;
        let counted = u32::from(flags & SYN != 0) + u32::from(flags & FIN != 0);
        // A packet is below 64 KiB.
        let end = u32::from_be_bytes([s0, s1, s2, s3]).wrapping_add(payload as u32 + counted);
        Some(Self { flags, has_data: payload > 0, end })
    }

    /// The sides of the connection that this segment closes, if `side` sent it.
    fn ends(&self, side: u8) -> u8 {
        match self.flags {
            flags if flags & RST != 0 => ENDED,
            flags if flags & FIN != 0 => side,
            _ => 0,
        }
    }
}

/// The services and this node's connection table.
#[derive(Debug, Default)]
pub(crate) struct Services {
    table: Table,
    /// Backends in other sites, by service address.
    remote: BTreeMap<Ipv4Addr, Service>,
    flows: Flows,
    /// The round-robin counter.
    turn: usize,
    /// Peers that have not replied since a SYN was sent to them.
    silent: BTreeMap<PeerId, u64>,
    /// The time of the change of the table that is being applied.
    pub(crate) now_us: u64,
}

impl Services {
    /// Whether there is any service state. Otherwise packets skip the lookup.
    pub(crate) fn in_use(&self) -> bool {
        !self.is_empty()
    }

    /// The number of tracked connections.
    pub(crate) fn len(&self) -> usize {
        self.flows.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.flows.len() == 0
    }

    /// Restores the connections of an earlier agent and starts tracking changes. Returns `true` if
    /// the file has another format and must be rewritten.
    pub(crate) fn restore(&mut self, now_us: u64, file: &[u8]) -> bool {
        self.flows.restore(now_us, file)
    }

    /// Calls `write` with the file offset and bytes of each changed entry.
    pub(crate) fn changes(&mut self, write: impl FnMut(u64, &[u8])) {
        self.flows.changes(write);
    }

    /// Replaces the services, and returns the resets for clients of removed replicas.
    pub(crate) fn set(&mut self, table: Table) -> Vec<Reset> {
        self.table = table;
        self.drop_orphaned_flows()
    }

    /// As [`Services::set`], for the backends in other sites.
    pub(crate) fn set_remote(&mut self, remote: BTreeMap<Ipv4Addr, Service>) -> Vec<Reset> {
        self.remote = remote;
        self.drop_orphaned_flows()
    }

    fn drop_orphaned_flows(&mut self) -> Vec<Reset> {
        if self.is_empty() {
            return Vec::new();
        }
        let services = self.table.services.values().chain(self.remote.values());
        let there: HashSet<Ipv4Addr> =
            services.flat_map(|s| s.backends.iter().map(|b| b.ip)).collect();
        let mut resets = Vec::new();
        // At most FLOWS_MAX.
        for at in 0..self.flows.places() as u32 {
            let Some(flow) = self.flows.get(at).copied() else { continue };
            let Kind::Client { end, front } = flow.kind else { continue };
            // An unanswered connection moves to another replica at its next retransmission.
            if self.table.complete && !there.contains(&flow.backend.0) && flow.answered {
                if flow.protocol == PROTOCOL_TCP && flow.ended != ENDED {
                    let is_request = flow.awaits_data && self.now_us < flow.tried_us + REQUEST_US;
                    let lost = self.table.lost.get(&flow.backend.0);
                    if lost.is_some_and(|has_replacement| !(*has_replacement && is_request)) {
                        continue;
                    }
                    let (to, sequence) = (flow.client, flow.sequence);
                    resets.push(Reset { client: end, from: front, to, sequence });
                }
                self.flows.remove(at);
            }
        }
        resets
    }

    /// Like [`Services::set`], for a change of the current table.
    pub(crate) fn update(&mut self, update: TableUpdate) -> Vec<Reset> {
        let mut table = std::mem::take(&mut self.table);
        table.apply(update);
        self.set(table)
    }

    /// Whether there is a service with this address.
    pub(crate) fn has(&self, ip: Ipv4Addr) -> bool {
        self.table.services.contains_key(&ip) || self.remote.contains_key(&ip)
    }

    /// The service for this destination, which is a service address or a machine's published port.
    pub(crate) fn lookup(&self, protocol: u8, to: Place, to_machine: bool) -> Option<Place> {
        if to_machine {
            let published = self.table.published.get(&(protocol == PROTOCOL_TCP, to.1))?;
            let here =
                |machines: &Machines| machines.as_ref().is_none_or(|all| all.contains(&to.0));
            return published.iter().find(|(machines, _)| here(machines)).map(|(_, place)| *place);
        }
        self.table.services.contains_key(&to.0).then_some(to)
    }

    /// The replicas' port for a pod's connection to a service address.
    pub(crate) fn target_port(&self, (address, port): Place) -> u16 {
        let ports = self.table.services.get(&address).map_or(&[][..], |service| &service.ports);
        ports.iter().find(|(own, _)| *own == port).map_or(port, |(_, target)| *target)
    }

    /// Handles a local client's packet to `front`, which leads to `service`. `end_of` locates an
    /// address.
    pub(crate) fn outward(
        &mut self,
        now_us: u64,
        from: End,
        (inner, packet): (&Inner, &[u8]),
        service: Place,
        end_of: impl Fn(Ipv4Addr) -> Option<End>,
    ) -> Outward {
        let Some((client, front)) = places(inner) else { return Outward::Refused };
        let segment = match inner.protocol {
            PROTOCOL_TCP => match Segment::of(inner, packet) {
                Some(segment) => Some(segment),
                None => return Outward::Refused,
            },
            PROTOCOL_UDP => None,
            _ => return Outward::Refused,
        };
        let opens = segment.is_none_or(|s| s.flags & (SYN | ACK | RST) == SYN);
        let known = self.flows.of_client(Key::new(inner.protocol, client, front));
        let mut failed = None;
        if let Some(at) = known
            && let Some(flow) = self.flows.get_mut(at)
        {
            let waits = !flow.answered && now_us >= flow.tried_us + RETRANSMIT_US;
            let anew = segment.is_some() && flow.ended != 0;
            if !(opens && (waits || anew)) {
                flow.last_us = now_us;
                flow.awaits_data |= segment.is_some_and(|segment| segment.has_data);
                let way = flow.way();
                self.flows.end(at, segment.map_or(0, |segment| segment.ends(CLIENT)));
                return way;
            }
            failed = waits.then_some(flow.backend.0);
            self.flows.remove(at);
        } else if !opens {
            return Outward::Unknown;
        }
        let affinity = match *packet {
            [_, tos, _, _, _, _, _, _, ttl, ..] if from == End::Host => {
                Affinity::from_header(tos, ttl)
            }
            _ => None,
        };
        self.open(
            now_us,
            from,
            inner.protocol,
            (client, front),
            service,
            (affinity, failed),
            end_of,
        )
    }

    fn open(
        &mut self,
        now_us: u64,
        from: End,
        protocol: u8,
        (client, front): (Place, Place),
        service: Place,
        preference: (Option<Affinity>, Option<Ipv4Addr>),
        end_of: impl Fn(Ipv4Addr) -> Option<End>,
    ) -> Outward {
        let Some((chosen, end)) = self.choose(now_us, (client.0, service.0), preference, end_of)
        else {
            return if self.table.recovering { Outward::Early } else { Outward::Refused };
        };
        let backend = (chosen.ip, chosen.port.map_or(service.1, u16::from));
        let kind = Kind::Client { end: from, front };
        let flow = Flow {
            kind,
            protocol,
            client,
            seen: kind.seen(client, backend, client.1),
            backend,
            answered: false,
            awaits_data: false,
            ended: 0,
            tried_us: now_us,
            last_us: now_us,
            sequence: 0,
        };
        let Some(flow) = self.flows.insert(now_us, flow) else { return Outward::Full };
        if let End::Peer(peer) = end {
            // At most one entry a peer.
            self.silent.entry(peer).or_insert(now_us);
        }
        flow.way()
    }

    /// Picks the next of the best replicas. It avoids the failed one and its node, and silent or
    /// suspected nodes, and prefers the nearest. Terminating replicas are the first fallback,
    /// because a replica may end before its successor is ready. Unready ones come last.
    fn choose(
        &mut self,
        now_us: u64,
        (client, service): (Ipv4Addr, Ipv4Addr),
        (affinity, failed): (Option<Affinity>, Option<Ipv4Addr>),
        end_of: impl Fn(Ipv4Addr) -> Option<End>,
    ) -> Option<(Backend, End)> {
        self.silent.retain(|_, since_us| now_us < *since_us + SILENT_RETRY_US);
        let failed_end = failed.and_then(&end_of).filter(|end| matches!(end, End::Peer(_)));
        let silent = |end: End| {
            let End::Peer(peer) = end else { return false };
            self.silent.get(&peer).is_some_and(|since_us| now_us >= *since_us + SILENT_US)
        };
        let mut best: Vec<(Backend, End)> = Vec::new();
        let mut rank = u16::MAX;
        let (local, remote) = (self.table.services.get(&service), self.remote.get(&service));
        let service = local.or(remote)?;
        let backends = local.into_iter().chain(remote).flat_map(|service| service.backends.iter());
        for (backend, readiness) in backends.filter_map(|b| Some((b, b.rank()?))) {
            let Some(end) = end_of(backend.ip) else { continue };
            let doubt = u8::from(backend.is(Condition::Suspect) || silent(end))
                + 2 * u8::from(Some(end) == failed_end)
                + 4 * u8::from(Some(backend.ip) == failed)
                + 8 * readiness;
            // A session must find its replica through every node.
            let distance = if affinity.is_some() { 0 } else { backend.distance.min(FAR) };
            let mine = u16::from_be_bytes([doubt, distance]);
            if mine < rank {
                best.clear();
                rank = mine;
            }
            if mine == rank {
                best.push((*backend, end));
            }
        }
        let class = affinity.map(|affinity| Ipv4Addr::from_bits(affinity.number().into()));
        if let Some(client) = class.or(service.sticky.then_some(client)) {
            // Rendezvous hashing gives the same result on every entry node, and a removed replica
            // affects only its own clients.
            return best.into_iter().max_by_key(|(backend, _)| weight(client, backend.ip));
        }
        self.turn = self.turn.wrapping_add(1);
        best.get(self.turn.checked_rem(best.len())?).copied()
    }

    /// Handles a packet, from any source, that may be a reply to a local client.
    pub(crate) fn inward(&mut self, now_us: u64, inner: &Inner, packet: &[u8]) -> Option<Inward> {
        let (from, to) = places(inner)?;
        let at = self.flows.of_replica(Key::new(inner.protocol, from, to))?;
        let flow = self.flows.get_mut(at)?;
        let Kind::Client { end, front } = flow.kind else { return None };
        let first = !std::mem::replace(&mut flow.answered, true);
        flow.last_us = now_us;
        let answer = Inward { from: front, to: flow.client, end, flow: at };
        if inner.protocol == PROTOCOL_TCP
            && let Some(segment) = Segment::of(inner, packet)
        {
            // A retransmission may end before the latest segment.
            if flow.sequence == 0 || segment.end.wrapping_sub(flow.sequence) < 1 << 31 {
                flow.sequence = segment.end;
            }
            flow.awaits_data &= !segment.has_data;
            self.flows.end(at, segment.ends(REPLICA));
        }
        if first {
            self.flows.note(at);
        }
        Some(answer)
    }

    /// For a reply to a client at `end`: its source and destination as the replica sent it.
    pub(crate) fn original_reply(
        &self,
        end: End,
        protocol: u8,
        (front, client): (Place, Place),
    ) -> Option<(Place, Place)> {
        let flow = self.flows.get(self.flows.of_client(Key::new(protocol, client, front))?)?;
        (flow.kind == Kind::Client { end, front }).then_some((flow.backend, flow.seen))
    }

    /// Handles a packet to a pod's own address. A SYN from the port of a closed service connection
    /// to that pod drops the old flow, which would otherwise capture the replies.
    pub(crate) fn direct(&mut self, inner: &Inner, packet: &[u8]) {
        if inner.protocol == PROTOCOL_TCP
            && Segment::of(inner, packet).is_some_and(|segment| segment.flags & (SYN | ACK) == SYN)
            && let Some((client, pod)) = places(inner)
            && let Some(at) = self.flows.of_replica(Key::new(PROTOCOL_TCP, pod, client))
            && self.flows.get(at).is_some_and(|flow| flow.ended != 0)
        {
            self.flows.remove(at);
        }
    }

    /// Advances a flow's sequence number for coalesced segments. No other call may come between
    /// this and [`Services::inward`].
    pub(crate) fn advance(&mut self, flow: u32, sequence: u32) {
        let Some(flow) = self.flows.get_mut(flow) else { return };
        // As above.
        if sequence.wrapping_sub(flow.sequence) < 1 << 31 {
            flow.sequence = sequence;
        }
    }

    /// Records that a peer has sent something, so it is not silent.
    pub(crate) fn on_peer_packet(&mut self, peer: PeerId) {
        if !self.silent.is_empty() {
            self.silent.remove(&peer);
        }
    }

    /// Handles an external client's packet that reached a local pod through the peer with this
    /// gateway, where replies must return. Returns the source that the replica sees, or `None` if
    /// the table is full.
    pub(crate) fn external_request(
        &mut self,
        now_us: u64,
        gateway: Ipv4Addr,
        inner: &Inner,
        packet: &[u8],
    ) -> Option<Place> {
        let (client, backend) = places(inner)?;
        let segment = Segment::of(inner, packet).filter(|_| inner.protocol == PROTOCOL_TCP);
        let key = Key::new(inner.protocol, client, backend).by(gateway);
        if let Some(at) = self.flows.of_client(key)
            && let Some(flow) = self.flows.get_mut(at)
        {
            flow.last_us = now_us;
            if segment.is_some_and(|s| s.flags & (SYN | ACK) == SYN) {
                flow.ended = 0;
            }
            let seen = flow.seen;
            self.flows.end(at, segment.map_or(0, |segment| segment.ends(CLIENT)));
            return Some(seen);
        }
        let flow = Flow {
            kind: Kind::Replica { gateway },
            protocol: inner.protocol,
            client,
            seen: client,
            backend,
            answered: true,
            awaits_data: false,
            ended: 0,
            tried_us: now_us,
            last_us: now_us,
            sequence: 0,
        };
        self.flows.insert(now_us, flow).map(|flow| flow.seen)
    }

    /// For a local pod's reply to an external client: an address of the peer to return it through,
    /// and the client's real address.
    pub(crate) fn external_reply(
        &mut self,
        now_us: u64,
        inner: &Inner,
        packet: &[u8],
    ) -> Option<(Ipv4Addr, Place)> {
        let (from, to) = places(inner)?;
        let at = self.flows.of_replica(Key::new(inner.protocol, from, to))?;
        let flow = self.flows.get_mut(at)?;
        let Kind::Replica { gateway } = flow.kind else { return None };
        flow.last_us = now_us;
        let client = flow.client;
        if inner.protocol == PROTOCOL_TCP
            && let Some(segment) = Segment::of(inner, packet)
        {
            self.flows.end(at, segment.ends(REPLICA));
        }
        Some((gateway, client))
    }
}

/// The rendezvous weight of a client and a replica (splitmix64).
pub(crate) fn weight(client: Ipv4Addr, replica: Ipv4Addr) -> u64 {
    let mut x = u64::from(client.to_bits()) << 32 | u64::from(replica.to_bits());
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// The source and destination; `None` for fragments, IPv6 and protocols without ports.
pub(crate) fn places(inner: &Inner) -> Option<(Place, Place)> {
    match (inner.source, inner.destination, inner.ports?) {
        (IpAddr::V4(from), IpAddr::V4(to), (source, port)) => Some(((from, source), (to, port))),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
