//! Services: one address for all replicas of an app, balanced at the client's own node.
//!
//! ```text
//!   client ──to 10.191.0.7:80──▶ its node: this table ──to 10.128.3.2:80──▶ a replica
//!          ◀─from 10.191.0.7:80─              ▲       ◀─from 10.128.3.2:80─
//!                                             └── who is ready, from the directory
//! ```
//!
//! A connection keeps its replica until it ends, however the replicas change; new ones go to those that are ready, in turn, and where none is, to
//! those that are told to stop and still accept, or else those that run. One whose replica
//! has not answered yet gets another at the client's next try, on another node if there is one: a machine that has just lost its power costs
//! one second (a SYN is sent again after that, RFC 6298) and no failed request. A node that leaves first tries unanswered is passed over from then
//! on, long before it is declared dead. When it is, its established connections are reset.
//!
//! A client outside of the flock comes in by a published port: then the node that was asked keeps this table, and the replica's node remembers
//! by which node answers go back ([`Services::from_outside`]), so that the replica sees the client's own address. Of two connections that would look the same
//! to a replica, the later one gets another port on its way there (`flows.rs`).
//!
//! Pure: packets' headers in, addresses out. IPv4, TCP and UDP.
//!
//! The table holds [`FLOWS_MAX`] connections. Those that ended are forgotten soon; one that is idle goes only when there is no room else.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::forwarding::End;
use crate::session::PeerId;
use crate::wire::{Inner, PROTOCOL_TCP, PROTOCOL_UDP};

mod flows;
#[allow(clippy::indexing_slicing)] // Operations of six bytes.
pub(crate) mod fuzz;
mod kept;

use flows::{ENDED, Flow, Flows, Key, Kind};
pub use kept::{ConnectionEntry, kept};

/// Connections of one node, as client's node and as replica's node together.
pub const FLOWS_MAX: usize = 65_536;
/// A client's next try is taken for one after this; before, it is the same packet on two ways.
const AGAIN_US: u64 = 200_000;
/// A node that has answered nothing for so long is passed over ...
const SILENT_US: u64 = 300_000;
/// ... and tried again after this, if gossip has not given it up by then.
const FORGIVEN_US: u64 = 5_000_000;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// The bits of [`Flow::ended`].
const CLIENT: u8 = 1;
const REPLICA: u8 = 2;

/// An address and a port.
pub type Place = (Ipv4Addr, u16);

/// Machines that publish a port, by their addresses; none where all do.
pub type Machines = Option<Arc<BTreeSet<Ipv4Addr>>>;

/// The replicas of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// All that still run, also those that take nothing new.
    pub backends: Vec<Backend>,
    /// Whatever one client begins goes to the same replica, for as long as that takes anything.
    pub sticky: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backend {
    pub ip: Ipv4Addr,
    /// It is ready and not about to leave.
    pub takes: bool,
    /// It is told to stop and still accepts: it gets new connections where no other replica takes any.
    pub terminating: bool,
    /// It runs and is not ready: it gets new connections where there is no other. Apps may each be ready only once they have reached the other.
    pub running: bool,
    /// Its node did not answer gossip of late.
    pub suspect: bool,
    /// How far it is, up to [`FAR`]: those that are nearer come first. 0 where that is the same to all.
    pub distance: u8,
    /// Its port, if it is another than the one that is asked.
    pub port: Option<u16>,
}

/// The greatest distance of a replica.
pub const FAR: u8 = 3;

impl Backend {
    /// A replica like any other.
    #[must_use]
    pub fn new(ip: Ipv4Addr, takes: bool) -> Self {
        Self {
            ip,
            takes,
            terminating: false,
            running: false,
            suspect: false,
            distance: 0,
            port: None,
        }
    }
}

/// All services of the flock, and the ports by which the world reaches them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// By the service's address.
    pub services: BTreeMap<Ipv4Addr, Service>,
    /// Published ports: whether TCP, and the number; each by some machines, and the service behind it.
    pub published: BTreeMap<(bool, u16), Vec<(Machines, Place)>>,
    /// Whether replicas that are not in it are gone. An agent that has just started has not heard of all.
    pub complete: bool,
    /// Replicas may be missing for a moment: the agent has just restarted, or a node is fenced.
    pub recovering: bool,
}

/// What becomes of a packet to a service's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outward {
    /// It goes to this replica; from another place if that is the client itself, which would take no packet from its own address, or if another connection
    /// of the client looks the same there.
    To(Place, Option<Place>),
    /// Nobody is there to take it: the sender is told at once.
    Refused,
    /// No replica is known yet: dropped, so that the client retransmits.
    Early,
    /// It belongs to no connection that is known here: reset, so that the client begins anew.
    Unknown,
    /// The table is full of connections in use.
    Full,
}

/// A client that is to be told that its connection is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reset {
    pub client: End,
    /// The address and port that it speaks with.
    pub from: Place,
    pub to: Place,
    /// The number that it expects next.
    pub sequence: u32,
}

/// An answer to a client, as the client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inward {
    pub from: Place,
    pub to: Place,
    pub end: End,
    /// The connection's place in the table, until something else is asked of it.
    pub flow: u32,
}

/// What a TCP header says that matters here.
#[derive(Debug, Clone, Copy)]
struct Segment {
    flags: u8,
    /// The number behind its last byte.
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
        Some(Self { flags, end })
    }

    /// Which sides of a connection it ends, sent by this one.
    fn ends(&self, side: u8) -> u8 {
        match self.flags {
            flags if flags & RST != 0 => ENDED,
            flags if flags & FIN != 0 => side,
            _ => 0,
        }
    }
}

/// Services, and the connections that this node keeps for them.
#[derive(Debug, Default)]
pub struct Services {
    table: Table,
    flows: Flows,
    /// Whose turn it is.
    turn: usize,
    /// Peers that were asked and have answered nothing since.
    silent: BTreeMap<PeerId, u64>,
}

impl Services {
    /// Whether anything passes through here: else no packet is looked up.
    pub fn in_use(&self) -> bool {
        !self.is_empty()
    }

    /// Connections that are kept.
    pub fn len(&self) -> usize {
        self.flows.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.flows.len() == 0
    }

    /// Takes over what an earlier agent has left, and tells from now on what changes. `true` if that was of another build: it is written anew.
    pub(crate) fn restore(&mut self, now_us: u64, file: &[u8]) -> bool {
        self.flows.restore(now_us, file)
    }

    /// Writes what has changed: an entry's place in the file, and its bytes.
    pub(crate) fn changes(&mut self, write: impl FnMut(u64, &[u8])) {
        self.flows.changes(write);
    }

    /// Replaces the services. Returns the clients whose replicas are gone: each is to be told.
    pub fn set(&mut self, table: Table) -> Vec<Reset> {
        self.table = table;
        let there: HashSet<Ipv4Addr> =
            self.table.services.values().flat_map(|s| s.backends.iter().map(|b| b.ip)).collect();
        let mut resets = Vec::new();
        // At most FLOWS_MAX.
        for at in 0..self.flows.places() as u32 {
            let Some(flow) = self.flows.get(at).copied() else { continue };
            let Kind::Client { end, front } = flow.kind else { continue };
            // One that was never answered finds another replica by itself.
            if self.table.complete && !there.contains(&flow.backend.0) && flow.answered {
                if flow.protocol == PROTOCOL_TCP && flow.ended == 0 {
                    let (to, sequence) = (flow.client, flow.sequence);
                    resets.push(Reset { client: end, from: front, to, sequence });
                }
                self.flows.remove(at);
            }
        }
        resets
    }

    /// Whether there is a service with this address.
    pub fn has(&self, ip: Ipv4Addr) -> bool {
        self.table.services.contains_key(&ip)
    }

    /// The service that a packet to this place is for: by its own address, or by a published port of a machine.
    pub fn asked(&self, protocol: u8, to: Place, to_machine: bool) -> Option<Place> {
        if to_machine {
            let published = self.table.published.get(&(protocol == PROTOCOL_TCP, to.1))?;
            let here =
                |machines: &Machines| machines.as_ref().is_none_or(|all| all.contains(&to.0));
            return published.iter().find(|(machines, _)| here(machines)).map(|(_, place)| *place);
        }
        self.table.services.contains_key(&to.0).then_some(to)
    }

    /// A packet of a client here to `front`, which leads to `service`. `end_of` says where an address is; none if nowhere.
    pub fn outward(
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
        if let Some(at) = known
            && let Some(flow) = self.flows.get_mut(at)
        {
            let waits = !flow.answered && now_us >= flow.tried_us + AGAIN_US;
            let anew = segment.is_some() && flow.ended != 0;
            if !(opens && (waits || anew)) {
                flow.last_us = now_us;
                let way = flow.way();
                self.flows.end(at, segment.map_or(0, |segment| segment.ends(CLIENT)));
                return way;
            }
            let failed = if waits { Some(flow.backend.0) } else { None };
            self.flows.remove(at);
            return self.open(
                now_us,
                from,
                inner.protocol,
                (client, front),
                service,
                failed,
                end_of,
            );
        }
        if !opens {
            return Outward::Unknown;
        }
        self.open(now_us, from, inner.protocol, (client, front), service, None, end_of)
    }

    fn open(
        &mut self,
        now_us: u64,
        from: End,
        protocol: u8,
        (client, front): (Place, Place),
        service: Place,
        failed: Option<Ipv4Addr>,
        end_of: impl Fn(Ipv4Addr) -> Option<End>,
    ) -> Outward {
        let Some((chosen, end)) = self.choose(now_us, (client.0, service.0), failed, end_of) else {
            return if self.table.recovering { Outward::Early } else { Outward::Refused };
        };
        let backend = (chosen.ip, chosen.port.unwrap_or(service.1));
        let kind = Kind::Client { end: from, front };
        let flow = Flow {
            kind,
            protocol,
            client,
            seen: kind.seen(client, backend, client.1),
            backend,
            answered: false,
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

    /// The next replica in turn, the best there are: not the one that has failed nor one of its node, none of a node that is silent or suspected; of
    /// those the nearest. Terminating ones come later: the end of a replica may be heard before its successor is ready. Last come those that are not.
    fn choose(
        &mut self,
        now_us: u64,
        (client, service): (Ipv4Addr, Ipv4Addr),
        failed: Option<Ipv4Addr>,
        end_of: impl Fn(Ipv4Addr) -> Option<End>,
    ) -> Option<(Backend, End)> {
        self.silent.retain(|_, since_us| now_us < *since_us + FORGIVEN_US);
        let failed_end = failed.and_then(&end_of).filter(|end| matches!(end, End::Peer(_)));
        let silent = |end: End| {
            let End::Peer(peer) = end else { return false };
            self.silent.get(&peer).is_some_and(|since_us| now_us >= *since_us + SILENT_US)
        };
        let mut best: Vec<(Backend, End)> = Vec::new();
        let mut rank = u8::MAX;
        let service = self.table.services.get(&service)?;
        for backend in service.backends.iter().filter(|b| b.takes || b.terminating || b.running) {
            let Some(end) = end_of(backend.ip) else { continue };
            let doubt = u8::from(backend.suspect || silent(end))
                + 2 * u8::from(Some(end) == failed_end)
                + 4 * u8::from(Some(backend.ip) == failed)
                + 8 * u8::from(!backend.takes)
                + 8 * u8::from(!backend.takes && !backend.terminating);
            let mine = doubt * (FAR + 1) + backend.distance.min(FAR);
            if mine < rank {
                best.clear();
                rank = mine;
            }
            if mine == rank {
                best.push((*backend, end));
            }
        }
        if service.sticky {
            // The same on each node that the client may come in by; who leaves takes nobody else's clients along (rendezvous hashing).
            return best.into_iter().max_by_key(|(backend, _)| weight(client, backend.ip));
        }
        self.turn = self.turn.wrapping_add(1);
        best.get(self.turn.checked_rem(best.len())?).copied()
    }

    /// A packet of whatever source that may be an answer to a client here.
    pub fn inward(&mut self, now_us: u64, inner: &Inner, packet: &[u8]) -> Option<Inward> {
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
            // Sent again it may end before what came last.
            if flow.sequence == 0 || segment.end.wrapping_sub(flow.sequence) < 1 << 31 {
                flow.sequence = segment.end;
            }
            self.flows.end(at, segment.ends(REPLICA));
        }
        if first {
            self.flows.note(at);
        }
        Some(answer)
    }

    /// A packet to a pod's own address. A SYN from the port of a closed service connection to that pod
    /// drops the old flow, which would claim the replies.
    pub fn direct(&mut self, inner: &Inner, packet: &[u8]) {
        if inner.protocol == PROTOCOL_TCP
            && Segment::of(inner, packet).is_some_and(|segment| segment.flags & (SYN | ACK) == SYN)
            && let Some((client, pod)) = places(inner)
            && let Some(at) = self.flows.of_replica(Key::new(PROTOCOL_TCP, pod, client))
            && self.flows.get(at).is_some_and(|flow| flow.ended != 0)
        {
            self.flows.remove(at);
        }
    }

    /// More of an answer has come at once, up to this sequence number; nothing else was asked in between.
    pub fn grown(&mut self, flow: u32, sequence: u32) {
        let Some(flow) = self.flows.get_mut(flow) else { return };
        // As above.
        if sequence.wrapping_sub(flow.sequence) < 1 << 31 {
            flow.sequence = sequence;
        }
    }

    /// A peer has sent something: it is not silent.
    pub fn heard(&mut self, peer: PeerId) {
        if !self.silent.is_empty() {
            self.silent.remove(&peer);
        }
    }

    /// A packet of a client outside of the flock has come to a pod here, by the peer with this gateway: answers go back there. Returns the client as its
    /// replica is to see it; `None` if there is no room.
    pub fn from_outside(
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
            ended: 0,
            tried_us: now_us,
            last_us: now_us,
            sequence: 0,
        };
        self.flows.insert(now_us, flow).map(|flow| flow.seen)
    }

    /// By which peer a packet of a pod here goes back to a client outside of the flock, and that client: an address of that peer.
    pub fn to_outside(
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

/// How much a client is drawn to a replica: any two bits of the addresses change half of it (splitmix64).
fn weight(client: Ipv4Addr, replica: Ipv4Addr) -> u64 {
    let mut x = u64::from(client.to_bits()) << 32 | u64::from(replica.to_bits());
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// Source and destination; none for fragments, IPv6 and what has no ports.
pub(crate) fn places(inner: &Inner) -> Option<(Place, Place)> {
    match (inner.source, inner.destination, inner.ports?) {
        (IpAddr::V4(from), IpAddr::V4(to), (source, port)) => Some(((from, source), (to, port))),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
