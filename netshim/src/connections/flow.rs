//! One entry of the connection table, and how packets change its state.

use std::net::Ipv4Addr;

use crate::forwarding::End;
use crate::gauges::Owner;
use crate::service::Place;
use crate::wire::{Inner, PROTOCOL_TCP};

pub(crate) const FIN: u8 = 0x01;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

/// The bits of [`Flow::ended`], when both sides have closed.
pub(crate) const ENDED: u8 = Direction::Request as u8 | Direction::Reply as u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Request = 1,
    Reply = 2,
}

/// The relevant fields of a TCP header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Segment {
    pub(crate) flags: u8,
    pub(crate) has_data: bool,
    /// The sequence number after its last byte.
    pub(crate) end: u32,
    pub(crate) acknowledges: u32,
}

impl Segment {
    /// `None` for other protocols, and for a truncated header.
    pub(crate) fn of(inner: &Inner, packet: &[u8]) -> Option<Self> {
        let tcp = packet.get(inner.header_len..).filter(|_| inner.protocol == PROTOCOL_TCP)?;
        let [.., s0, s1, s2, s3, a0, a1, a2, a3, words, flags] = *tcp.first_chunk::<14>()?;
        let payload = tcp.len().checked_sub(4 * usize::from(words >> 4))?;
        let counted = u32::from(flags & SYN != 0) + u32::from(flags & FIN != 0);
        // A packet is below 64 KiB.
        let end = u32::from_be_bytes([s0, s1, s2, s3]).wrapping_add(payload as u32 + counted);
        let acknowledges = u32::from_be_bytes([a0, a1, a2, a3]);
        Some(Self { flags, has_data: payload > 0, end, acknowledges })
    }

    pub(crate) fn opens(&self) -> bool {
        self.flags & (SYN | ACK | RST) == SYN
    }
}

/// The protocol, the source, the destination and what else tells two flows apart, in one number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Key(u128);

impl Key {
    pub(crate) fn new(protocol: u8, from: Place, to: Place) -> Self {
        let place = |(ip, port): Place| u128::from(ip.to_bits()) << 16 | u128::from(port);
        Self(u128::from(protocol) << 96 | place(from) << 48 | place(to))
    }

    /// For a client that entered through the node with this gateway. Node prefixes have 24 bits.
    pub(crate) fn by(self, gateway: Ipv4Addr) -> Self {
        Self(self.0 | u128::from(gateway.to_bits() >> 8) << 104)
    }

    /// For [`Kind::Direct`]. No gateway is a multicast address.
    pub(crate) fn direct(self, is_ipv6: bool) -> Self {
        self.by(Ipv4Addr::new(224, 0, is_ipv6.into(), 0))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A service's client is local, or entered through this node.
    Client { end: End, front: Place },
    /// The replica is local, and an external client entered through the peer with this gateway.
    Replica { gateway: Ipv4Addr },
    /// Nothing is translated. The entry admits replies that a policy would deny, or counts a pod's
    /// connection through the host. IPv6 addresses are represented by IPv4 ones.
    Direct { is_ipv6: bool, is_from_pod: bool },
}

/// It decides an entry's timeout, and whether the entry may be evicted. The file of `persist.rs`
/// has its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// TCP that one side has closed.
    HalfClosed,
    /// UDP whose client has sent nothing since the first reply.
    Exchange,
    /// TCP that both sides have closed, or one has reset.
    Closed,
    /// TCP whose client has not acknowledged the SYN-ACK, or UDP without a reply.
    Handshake,
    /// UDP whose client has gone on after a reply.
    Stream,
    Established,
    /// TCP that may be established. It gets keepalive probes until one of its ends answers.
    Probed,
}

impl State {
    pub(crate) const ALL: [Self; 7] = [
        Self::HalfClosed,
        Self::Exchange,
        Self::Closed,
        Self::Handshake,
        Self::Stream,
        Self::Established,
        Self::Probed,
    ];

    /// How long an entry lasts without a packet.
    pub(crate) fn timeout_s(self) -> u32 {
        match self {
            Self::Handshake => 30,
            // The replica's kernel keeps a closed connection this long (TIME_WAIT), and would
            // confuse an identical new one with it.
            Self::Closed => 60,
            // Linux's tcp_keepalive_intvl.
            Self::Probed => 75,
            Self::Exchange | Self::Stream => 180,
            // As kube-proxy sets it: a client may close its side and wait long for the answer.
            Self::HalfClosed => 3_600,
            // As in conntrack.
            Self::Established => 432_000,
        }
    }

    /// Whether the entry counts against its owner's share, and is never evicted.
    pub(crate) fn is_protected(self) -> bool {
        self >= Self::Stream
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) kind: Kind,
    pub(crate) protocol: u8,
    pub(crate) client: Place,
    /// The source port that the replica sees.
    pub(crate) seen_port: u16,
    pub(crate) backend: Place,
    pub(crate) state: State,
    /// The host's conntrack table has an entry for it too.
    pub(crate) crosses_host: bool,
    pub(crate) answered: bool,
    /// The latest data came from the client.
    pub(crate) awaits_data: bool,
    /// A bit for each [`Direction`] that has been closed.
    pub(crate) ended: u8,
    /// The keepalive probes without an answer.
    pub(crate) probes: u8,
    /// When it was opened. It wraps after 49 days.
    pub(crate) opened_ms: u32,
    /// The time of its last packet, on the table's clock.
    pub(crate) last_s: u32,
    /// The sequence number that the client expects next.
    pub(crate) sequence: u32,
}

impl Flow {
    /// A flow before its first packet.
    pub(crate) fn new(now_us: u64, kind: Kind, protocol: u8, ends: (Place, Place)) -> Self {
        let (client, backend) = ends;
        // A policy admits the first reply as long as later ones.
        let admits_replies = matches!(kind, Kind::Direct { .. }) && protocol != PROTOCOL_TCP;
        Self {
            kind,
            protocol,
            client,
            seen_port: client.1,
            backend,
            state: if admits_replies { State::Exchange } else { State::Handshake },
            crosses_host: matches!(kind, Kind::Client { end: End::Host, .. }),
            answered: false,
            awaits_data: false,
            ended: 0,
            probes: 0,
            opened_ms: (now_us / 1_000) as u32,
            last_s: 0,
            sequence: 0,
        }
    }

    pub(crate) fn age_us(&self, now_us: u64) -> u64 {
        u64::from(((now_us / 1_000) as u32).wrapping_sub(self.opened_ms)) * 1_000
    }

    /// Whether a service's client is its own replica. Only such replies go to a service address.
    pub(super) fn is_hairpin(&self) -> bool {
        matches!(self.kind, Kind::Client { .. }) && self.client.0 == self.backend.0
    }

    /// The source that the replica sees: the client's own address, unless that is also the
    /// replica's.
    pub(crate) fn seen(&self) -> Place {
        match self.kind {
            Kind::Client { front, .. } if self.is_hairpin() => (front.0, self.seen_port),
            _ => (self.client.0, self.seen_port),
        }
    }

    /// `None` for replies of [`Kind::Direct`], which are found by their request's key.
    pub(super) fn key(&self, direction: Direction) -> Option<Key> {
        let key = |from, to| Key::new(self.protocol, from, to);
        Some(match (direction, self.kind) {
            (Direction::Request, Kind::Client { front, .. }) => key(self.client, front),
            (Direction::Request, Kind::Replica { gateway }) => {
                key(self.client, self.backend).by(gateway)
            }
            (Direction::Request, Kind::Direct { is_ipv6, .. }) => {
                key(self.client, self.backend).direct(is_ipv6)
            }
            (Direction::Reply, Kind::Direct { .. }) => return None,
            (Direction::Reply, _) => key(self.backend, self.seen()),
        })
    }

    /// A pod pays for its own connections. Other clients can have any address, so the port that
    /// they connect to pays for them.
    pub(crate) fn owner(&self) -> Owner {
        match self.kind {
            Kind::Client { end: End::Pod(_), .. } | Kind::Direct { is_from_pod: true, .. } => {
                Owner::Pod(self.client.0)
            }
            Kind::Client { front, .. } => Owner::Port(front),
            Kind::Replica { .. } | Kind::Direct { .. } => Owner::Port(self.backend),
        }
    }

    /// Notes a packet, and returns the state that follows from it.
    pub(super) fn observe(&mut self, direction: Direction, segment: Option<Segment>) -> State {
        self.answered |= direction == Direction::Reply;
        match (segment, self.state, direction) {
            (Some(segment), ..) => self.observe_tcp(direction, segment),
            (None, state, _) if self.protocol == PROTOCOL_TCP => state,
            (None, State::Handshake, Direction::Reply) => State::Exchange,
            (None, State::Exchange, Direction::Request) if self.answered => State::Stream,
            (None, state, _) => state,
        }
    }

    fn observe_tcp(&mut self, direction: Direction, segment: Segment) -> State {
        let is_syn = segment.flags & SYN != 0;
        let completes_handshake = match direction {
            Direction::Request if segment.opens() && self.ended != 0 => {
                (self.ended, self.answered) = (0, false);
                return State::Handshake;
            }
            Direction::Request => {
                self.awaits_data |= segment.has_data;
                // A sender with a forged address does not know this number. A SYN-ACK may carry
                // data (RFC 7413), which the client need not accept.
                let is_exact = self.sequence.wrapping_sub(segment.acknowledges) < 1 << 11;
                self.answered && segment.flags & ACK != 0 && is_exact
            }
            Direction::Reply => {
                if is_syn || matches!(self.state, State::Handshake | State::Probed) {
                    self.sequence = segment.end;
                }
                self.advance(segment.end);
                self.awaits_data &= !segment.has_data;
                segment.has_data
            }
        };
        self.ended |= match segment.flags {
            flags if flags & RST != 0 => ENDED,
            flags if flags & FIN != 0 => direction as u8,
            _ => 0,
        };
        match self.state {
            _ if self.ended == ENDED => State::Closed,
            State::Handshake | State::Probed if is_syn => self.state,
            State::Handshake if !completes_handshake => State::Handshake,
            _ if self.ended != 0 => State::HalfClosed,
            _ => State::Established,
        }
    }

    /// Notes the end of a reply. A retransmission may end before the latest segment.
    pub(crate) fn advance(&mut self, sequence: u32) {
        if self.sequence == 0 || sequence.wrapping_sub(self.sequence) < 1 << 31 {
            self.sequence = sequence;
        }
    }
}
