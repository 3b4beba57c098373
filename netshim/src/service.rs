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
//! the later one gets another source port (`connections.rs`).
//!
//! This module does no IO, and handles TCP and UDP over IPv4.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::addr::Affinity;
use crate::connections::{Connections, Direction, Flow, Key, Kind, Segment, ShareFull, State};
use crate::forwarding::End;
use crate::sites;
use crate::wire::{Inner, PROTOCOL_TCP, PROTOCOL_UDP};

mod backend;
mod cleanup;
#[allow(clippy::indexing_slicing)] // Operations of six bytes.
pub(crate) mod fuzz;
mod published;
mod shards;
mod silent;

pub use backend::{Backend, Condition, Conditions, FAR, REMOTE};
use compact::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};
pub(crate) use shards::{Journal, ShardAccess, Shards};
use silent::SilentPeers;

pub use crate::connections::{ConnectionEntry, kept};

/// A repeated SYN counts as a retransmission after this time. Earlier, it is a duplicate.
const RETRANSMIT_US: u64 = 200_000;

/// An address and a port.
pub type Place = (Ipv4Addr, u16);

/// The addresses of the machines that publish a port; `None` means all.
pub type Machines = Option<Arc<BTreeSet<Ipv4Addr>>>;

/// Published ports, keyed by whether they are TCP and by number, each with its machines and its
/// service.
pub type PublishedPorts = BTreeMap<(bool, u16), Vec<(Machines, Place)>>;

/// The replicas of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// All running replicas, including those that take no new connections.
    pub backends: Arc<[Backend]>,
    /// Session affinity: a client's connections go to the same replica while that one accepts any.
    pub sticky: bool,
    /// The ports that pods connect to, each with the replicas' port behind it.
    pub ports: Box<[(u16, u16)]>,
}

/// All services of the cluster, and their published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// By the service's address.
    pub services: BTreeMap<Ipv4Addr, Service>,
    #[serde(with = "published")]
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
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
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

    /// The service for this destination, which is a service address or a machine's published port.
    pub(crate) fn lookup(&self, protocol: u8, to: Place, to_machine: bool) -> Option<Place> {
        if to_machine {
            let published = self.published.get(&(protocol == PROTOCOL_TCP, to.1))?;
            let here =
                |machines: &Machines| machines.as_ref().is_none_or(|all| all.contains(&to.0));
            return published.iter().find(|(machines, _)| here(machines)).map(|(_, place)| *place);
        }
        self.services.contains_key(&to.0).then_some(to)
    }

    /// The replicas' port for a pod's connection to a service address.
    pub(crate) fn target_port(&self, (address, port): Place) -> u16 {
        let ports = self.services.get(&address).map_or(&[][..], |service| &service.ports);
        ports.iter().find(|(own, _)| *own == port).map_or(port, |(_, target)| *target)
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
    /// The client's pod or the port has used up its share of the table.
    Full,
}

impl Outward {
    fn of(flow: &Flow) -> Self {
        Self::To(flow.backend, Some(flow.seen()).filter(|seen| *seen != flow.client))
    }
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
    /// For [`Services::advance`].
    pub(crate) key: Key,
}

/// Whom a local pod's reply is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    Local(Inward),
    /// An address of the peer to return it through, and the client's real address.
    External(Ipv4Addr, Place),
}

/// The services and one shard of this node's connection table.
#[derive(Debug)]
pub(crate) struct Services {
    table: Arc<Table>,
    /// It has the backends in other sites.
    remote: Option<Arc<sites::Table>>,
    pub(crate) connections: Connections,
    cleanup: cleanup::Cleanup,
    /// The round-robin counter.
    turn: usize,
    silent: Arc<SilentPeers>,
}

impl Services {
    pub(crate) fn new(connections: Connections) -> Self {
        let (table, cleanup, silent) = Default::default();
        Self { table, remote: None, connections, cleanup, turn: 0, silent }
    }

    /// As [`Connections::restore`].
    pub(crate) fn restore(&mut self, now_us: u64, boot_s: u32, file: &[u8]) {
        self.connections.restore(now_us, boot_s, file);
        let flows = (0..).map_while(|at| self.connections.get(at));
        let clients = flows.filter(|flow| matches!(flow.kind, Kind::Client { .. }));
        clients.for_each(|flow| _ = self.cleanup.backends.insert(flow.backend.0));
    }

    /// Replaces the services. [`Services::clean_up`] then resets the clients of removed replicas.
    pub(crate) fn set(&mut self, table: Arc<Table>) {
        self.table = table;
        self.find_orphans();
    }

    /// As [`Services::set`], for the backends in other sites.
    pub(crate) fn set_remote(&mut self, remote: Option<Arc<sites::Table>>) {
        self.remote = remote;
        self.find_orphans();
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
        let opens = segment.is_none_or(|segment| segment.opens());
        let key = Key::new(inner.protocol, client, front);
        let mut failed = None;
        if let Some((at, flow)) = self.connections.find(Direction::Request, key) {
            let waits = !flow.answered && flow.age_us(now_us) >= RETRANSMIT_US;
            let anew = segment.is_some() && flow.ended != 0;
            if !(opens && (waits || anew)) {
                let passes = self.connections.observe(now_us, at, Direction::Request, segment);
                return passes.map_or(Outward::Full, |_| Outward::of(&flow));
            }
            failed = waits.then_some(flow.backend.0);
            self.connections.remove(at);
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
        let mut flow = Flow::new(now_us, kind, protocol, (client, backend));
        flow.crosses_host |= end == End::Host;
        let Ok((_, flow)) = self.connections.insert(now_us, flow) else { return Outward::Full };
        self.cleanup.backends.insert(backend.0);
        if let End::Peer(peer) = end {
            self.silent.await_reply(now_us, peer);
        }
        Outward::of(&flow)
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
        let failed_end = failed.and_then(&end_of).filter(|end| matches!(end, End::Peer(_)));
        let silent = |end| matches!(end, End::Peer(peer) if self.silent.contains(now_us, peer));
        let mut best: Vec<(Backend, End)> = Vec::new();
        let mut rank = u16::MAX;
        let local = self.table.services.get(&service);
        let remote = self.remote.as_ref().and_then(|sites| sites.services.get(&service));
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
        let key = Key::new(inner.protocol, from, to);
        let (at, flow) = self.connections.find(Direction::Reply, key)?;
        let Kind::Client { end, front } = flow.kind else { return None };
        let _ = self.connections.observe(now_us, at, Direction::Reply, Segment::of(inner, packet));
        Some(Inward { from: front, to: flow.client, end, key })
    }

    /// Handles a local pod's packet that may be a reply to any client.
    pub(crate) fn reply(&mut self, now_us: u64, inner: &Inner, packet: &[u8]) -> Option<Reply> {
        let (from, to) = places(inner)?;
        let key = Key::new(inner.protocol, from, to);
        let (at, flow) = self.connections.find(Direction::Reply, key)?;
        // If the entry is removed, it is the client's next packet that is dropped.
        let _ = self.connections.observe(now_us, at, Direction::Reply, Segment::of(inner, packet));
        match flow.kind {
            Kind::Client { end, front } => {
                Some(Reply::Local(Inward { from: front, to: flow.client, end, key }))
            }
            Kind::Replica { gateway } => Some(Reply::External(gateway, flow.client)),
            Kind::Direct { .. } => None,
        }
    }

    /// Notes the end of replies that have followed one of [`Services::inward`] without a lookup.
    pub(crate) fn advance(&mut self, key: Key, sequence: u32) {
        if let Some((at, _)) = self.connections.find(Direction::Reply, key) {
            self.connections.advance(at, sequence);
        }
    }

    /// For a reply to a client at `end`: its source and destination as the replica sent it.
    pub(crate) fn original_reply(
        &self,
        end: End,
        protocol: u8,
        (front, client): (Place, Place),
    ) -> Option<(Place, Place)> {
        let key = Key::new(protocol, client, front);
        let (_, flow) = self.connections.find(Direction::Request, key)?;
        (flow.kind == Kind::Client { end, front }).then_some((flow.backend, flow.seen()))
    }

    /// Handles a packet to a pod's own address. A SYN from the port of a closed service connection
    /// to that pod drops the old flow, which would otherwise capture the replies.
    pub(crate) fn direct(&mut self, inner: &Inner, packet: &[u8]) {
        if Segment::of(inner, packet).is_some_and(|segment| segment.opens())
            && let Some((client, pod)) = places(inner)
            && let key = Key::new(PROTOCOL_TCP, pod, client)
            && let Some((at, flow)) = self.connections.find(Direction::Reply, key)
            && flow.ended != 0
        {
            self.connections.remove(at);
        }
    }

    /// Handles an external client's packet that reached a local pod through the peer with this
    /// gateway, where replies must return. Returns the source that the replica sees.
    ///
    /// # Errors
    /// The packet must be dropped.
    pub(crate) fn external_request(
        &mut self,
        now_us: u64,
        gateway: Ipv4Addr,
        (client, backend): (Place, Place),
        (inner, packet): (&Inner, &[u8]),
    ) -> Result<Place, ShareFull> {
        let segment = Segment::of(inner, packet);
        let key = Key::new(inner.protocol, client, backend).by(gateway);
        let (at, flow) = match self.connections.find(Direction::Request, key) {
            Some(known) => known,
            None => {
                let kind = Kind::Replica { gateway };
                let mut flow = Flow::new(now_us, kind, inner.protocol, (client, backend));
                // The entry node knows the connection. If the replica does not, it resets it.
                if segment.is_some_and(|segment| !segment.opens()) {
                    (flow.state, flow.answered) = (State::Established, true);
                }
                self.connections.insert(now_us, flow)?
            }
        };
        self.connections.observe(now_us, at, Direction::Request, segment).map(|_| flow.seen())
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
