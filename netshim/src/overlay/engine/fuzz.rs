//! Fuzzes two engines that are connected in memory. The functions panic if an invariant breaks.

use std::net::{IpAddr, Ipv4Addr};

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::addr::{OVERLAY4, Prefix6};
use crate::connections;
use crate::forwarding::{OwnPrefixes, PeerPrefixes, PodId, Pods, Routes};
use crate::ipam::PodAddr;
use crate::keys::{Psk, SecretKey};
use crate::service::Shards;
use crate::session::{Identity, Sessions};

pub(in super::super) const MEMORY_BYTES: u64 = 128 << 20;
const MTU: u16 = 1_400;
const POD: End = End::Pod(PodId(2));
/// Steps of one run.
const OPS_MAX: usize = 64;

/// Ports that record their output.
#[derive(Default)]
pub(super) struct Wires {
    pub(super) sent: Vec<(SocketAddr, Vec<u8>, usize)>,
    pub(super) written: Vec<(End, VnetHdr, Vec<u8>)>,
    pub(super) offload: bool,
    /// The socket is full.
    pub(super) full: bool,
    /// Largest datagram, if not 0.
    pub(super) narrow: usize,
    /// The largest datagram that arrives, if not 0; larger ones are dropped silently.
    pub(super) carries: usize,
    /// Probe replies are lost, as with a peer on an earlier build.
    pub(super) mute: bool,
    /// The lane of each send, and those that a firewall drops.
    pub(super) lanes: Vec<Lane>,
    pub(super) closed_lanes: Vec<Lane>,
}

impl Ports for Wires {
    fn send(&mut self, (lane, to): (Lane, SocketAddr), bytes: &[u8], segment: usize) -> SendResult {
        assert!(segment > 0 && bytes.len() <= BATCH_MAX_BYTES);
        if self.full {
            return SendResult::Full;
        }
        if self.narrow != 0 && segment.min(bytes.len()) > self.narrow {
            return SendResult::TooBig;
        }
        let (whole, last) = bytes.split_at(bytes.len() - bytes.len() % segment);
        let arrives = |len: usize| {
            len > 0
                && (self.carries == 0 || len <= self.carries)
                && !(self.mute && len == DATA_OVERHEAD)
        };
        if self.closed_lanes.contains(&lane) {
            return SendResult::Ok;
        }
        self.lanes.push(lane);
        if arrives(segment.min(whole.len())) {
            self.sent.push((to, bytes.to_vec(), segment));
        } else if arrives(last.len()) {
            self.sent.push((to, last.to_vec(), segment));
        }
        SendResult::Ok
    }

    fn unsent_bytes(&mut self) -> usize {
        0
    }

    fn write(
        &mut self,
        to: End,
        header: &VnetHdr,
        head: &[u8],
        payloads: &[Range<usize>],
        buffer: &[u8],
    ) -> bool {
        let mut packet = head.to_vec();
        payloads.iter().for_each(|r| packet.extend_from_slice(&buffer[r.clone()]));
        self.written.push((to, *header, packet));
        true
    }

    fn offload(&self, _to: End) -> bool {
        self.offload
    }
}

impl<R: Rng> Engine<R> {
    /// A node's only worker, without lanes.
    pub(super) fn alone(path: Path, sessions: Sessions, counters: CountersRef, rng: R) -> Self {
        let shards = Shards::new(connections::capacity_for(MEMORY_BYTES), vec![counters.clone()]);
        let peers = Peers::new(sessions, path.mtu);
        Self::new(&Tables::new(path, peers, shards), None, counters, rng, MEMORY_BYTES)
    }

    /// The tables that this worker routes by.
    #[cfg(test)]
    pub(in super::super) fn tables(&self) -> Tables {
        let peers = self.peers.shared.shared.clone();
        let keys = crate::lock::lock(&peers).sessions.keys();
        let (path, policy, services) =
            (self.path.clone(), self.policy.clone(), self.services.clone());
        let (sites, border) = (self.sites.clone(), self.border.clone());
        let snapshot = Snapshot { path, keys, policy, services, sites, border };
        Tables { snapshot, peers, flows: ShardAccess::new(self.flows.shards.clone()) }
    }

    /// Changes the tables as the agent does.
    #[cfg(test)]
    pub(in super::super) fn change(
        &mut self,
        ports: &mut impl Ports,
        change: impl FnOnce(&mut Tables),
    ) {
        let mut tables = self.tables();
        change(&mut tables);
        self.install(tables.snapshot, ports);
    }

    /// Handles the result of one receive call at once.
    pub(super) fn udp_datagrams(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        buffer: &mut [u8],
        segment: usize,
        ports: &mut Wires,
    ) {
        let (mut runs, segment) = (Vec::new(), segment.max(1));
        self.open_datagrams(now_us, from, (buffer, segment), &mut runs, ports);
        for Run { peer, range, .. } in runs {
            self.deliver_run(now_us, peer, (&mut buffer[range], segment), ports);
        }
    }
}

fn node6(n: u16) -> Prefix6 {
    format!("fd00:1:2:0:0:{n:x}::/96").parse().expect("a prefix")
}

pub(in super::super) fn underlay(n: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n as u8], 7401))
}

fn pod(n: u16) -> PodAddr {
    let ip6 = std::net::Ipv6Addr::new(0xfd00, 1, 2, 0, 0, n, 0, 0x102);
    PodAddr { ip4: Ipv4Addr::new(100, 64, n as u8, 2), ip6 }
}

/// Nodes 1 and 2 with a pod each, and a session between the two.
pub(in super::super) struct Pair {
    pub(in super::super) now_us: u64,
    pub(in super::super) engines: [Engine<Xoshiro256PlusPlus>; 2],
    wires: [Wires; 2],
}

impl Pair {
    fn new(offload: bool) -> Self {
        Self::with_egress(offload, false)
    }

    pub(in super::super) fn with_egress(offload: bool, egress: bool) -> Self {
        let keys = [1u8, 2].map(|n| SecretKey::from_bytes([n; 32]));
        let engine = |at: usize| {
            let (me, other) = (at as u16 + 1, 2 - at as u16);
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(at as u64);
            let (key, psk) = (keys[at].clone(), Psk::from_bytes([9; 32]));
            let identity = Identity { key, psk, boot: 1, aes: true };
            let mut sessions = Sessions::new(identity, 0, &mut rng);
            let ids = sessions.set_peers(&[(keys[1 - at].public_key(), underlay(other))]);
            let id = ids[0].expect("there is room");
            let (prefix4, prefix6) = (OVERLAY4.node(other), node6(other));
            let peer = PeerPrefixes { id, prefix4, prefix6, machine: underlay(other).ip() };
            let own = OwnPrefixes {
                range4: OVERLAY4,
                machine: underlay(me).ip(),
                prefix4: OVERLAY4.node(me),
                prefix6: node6(me),
                overlay6: "fd00:1:2::/48".parse().expect("a prefix"),
                egress,
            };
            let mut pods = Pods::default();
            pods.insert(pod(me)).expect("there is room");
            let path = Path {
                routes: Routes::new(own, &[peer]).into(),
                pods,
                host: true,
                names: false,
                mtu: MTU,
            };
            Engine::alone(path, sessions, CountersRef::default(), rng)
        };
        let wires = [0, 1].map(|_| Wires { offload, ..Wires::default() });
        let mut pair = Self { now_us: 1_000, engines: [engine(0), engine(1)], wires };
        pair.hello();
        pair
    }

    /// The datagram in which node 2 would send this packet.
    #[cfg(test)]
    pub(in super::super) fn sealed(&mut self, packet: &[u8]) -> Vec<u8> {
        let parts = [&[0; DATA_HEADER_LEN][..], &Meta::WHOLE.emit(), packet, &[0; TAG_LEN]];
        let mut datagram = parts.concat();
        let sessions = &mut self.engines[1].peers.shared.lock().sessions;
        sessions.seal(self.now_us, PeerId(0), &mut datagram).expect("a session");
        datagram
    }

    /// A good packet from pod to pod gets through.
    fn hello(&mut self) {
        let mut packet = vec![0x45, 0, 0, 33, 0, 7, 0x40, 0, 64, wire::PROTOCOL_UDP, 0, 0];
        packet.extend_from_slice(&pod(1).ip4.octets());
        packet.extend_from_slice(&pod(2).ip4.octets());
        packet.extend_from_slice(&[0x30, 0x39, 0, 53, 0, 13, 0, 0]);
        packet.extend_from_slice(b"hello");
        wire::fill_ipv4_checksum(&mut packet, 20);
        self.wires[1].written.clear();
        self.tun(VnetHdr::default(), &packet);
        self.settle();
        let got =
            self.wires[1].written.iter().any(|(to, _, p)| *to == POD && p.ends_with(b"hello"));
        assert!(got, "the session carries");
    }

    fn tun(&mut self, header: VnetHdr, packet: &[u8]) {
        let mut bytes = header.emit().to_vec();
        bytes.extend_from_slice(packet);
        self.engines[0].tun_packet(self.now_us, POD, true, &mut bytes, &mut self.wires[0]);
    }

    /// Carries datagrams until nothing moves.
    fn settle(&mut self) {
        loop {
            for at in 0..2 {
                self.engines[at].flush(&mut self.wires[at]);
                self.engines[at].timer(self.now_us, &mut self.wires[at]);
            }
            let moved = [0, 1].map(|at| std::mem::take(&mut self.wires[at].sent));
            if moved.iter().all(Vec::is_empty) {
                return;
            }
            for (from, sent) in moved.into_iter().enumerate() {
                let to = 1 - from;
                for (addr, mut bytes, segment) in sent {
                    assert_eq!(addr, underlay(to as u16 + 1), "to whom nobody knows");
                    let addr = underlay(from as u16 + 1);
                    let wires = &mut self.wires[to];
                    self.engines[to].udp_datagrams(self.now_us, addr, &mut bytes, segment, wires);
                }
            }
        }
    }

    /// Everything that node 2 delivered is for its pod or itself, from a source that node 1 owns.
    fn check(&mut self) {
        for (to, _, packet) in std::mem::take(&mut self.wires[1].written) {
            let inner = Inner::parse(&packet).expect("a whole packet");
            let from = match inner.source {
                IpAddr::V4(ip) => OVERLAY4.node(1).is_some_and(|p| p.contains(ip)),
                IpAddr::V6(ip) => node6(1).contains(ip),
            };
            assert!(from, "node 1 speaks as {}", inner.source);
            match to {
                POD => {
                    let own = [IpAddr::V4(pod(2).ip4), IpAddr::V6(pod(2).ip6)];
                    assert!(own.contains(&inner.destination), "for {}", inner.destination);
                }
                End::Host => {}
                to => panic!("written to {to:?}"),
            }
        }
    }
}

/// Feeds an arbitrary datagram from a peer's address. It must get no reply, deliver nothing, and
/// leave the session intact.
pub fn datagram(bytes: &[u8]) {
    let mut pair = Pair::new(true);
    let Some((how, bytes)) = bytes.split_first() else { return };
    let from = underlay(u16::from(how % 4));
    let segment = if how & 0x40 == 0 { bytes.len().max(1) } else { usize::from(*how) };
    pair.wires[1].written.clear();
    let mut buffer = bytes.to_vec();
    let wires = &mut pair.wires[1];
    pair.engines[1].udp_datagrams(pair.now_us, from, &mut buffer, segment, wires);
    assert!(pair.wires[1].sent.is_empty(), "a stranger was answered");
    assert!(pair.wires[1].written.is_empty(), "a stranger's packet came out");
    pair.hello();
}

/// The input is a series of a length byte, an operation and a packet. Each comes from a pod, or
/// from a malicious peer that holds the key.
pub fn packet(bytes: &[u8]) {
    let Some((flags, mut rest)) = bytes.split_first() else { return };
    let mut pair = Pair::new(flags & 1 == 0);
    pair.wires[0].narrow = if flags & 2 != 0 { 1_300 } else { 0 };
    for _ in 0..OPS_MAX {
        let Some(([what, len, repeat], tail)) = rest.split_first_chunk::<3>() else { break };
        let (piece, tail) = tail.split_at(usize::from(*len).min(tail.len()));
        rest = tail;
        let mut packet = piece.to_vec();
        // Fuzzers rarely generate long inputs.
        packet.resize(piece.len() + usize::from(*repeat) * 64, 0x55);
        if what & 0x80 != 0 {
            right_lengths(&mut packet);
        }
        let (head, body) = packet.split_at(packet.len().min(META_LEN));
        match what % 4 {
            0 => {
                let mut bytes = packet.clone();
                let wires = &mut pair.wires[0];
                pair.engines[0].tun_packet(pair.now_us, POD, true, &mut bytes, wires);
            }
            1 => {
                let large = VnetHdr {
                    needs_checksum: true,
                    gso_type: if what & 4 == 0 { wire::GSO_TCPV4 } else { wire::GSO_UDP_L4 },
                    header_len: 0,
                    gso_size: u16::from(*len) * 8,
                    checksum_start: 20,
                    checksum_offset: if what & 4 == 0 { 16 } else { 6 },
                };
                pair.tun(large, &packet);
            }
            2 => pair.now_us += u64::from(*len) * 100_000,
            _ => {
                let meta: [u8; META_LEN] = head.try_into().unwrap_or_default();
                let meta = Meta::parse(meta).unwrap_or(Meta::WHOLE);
                let wires = &mut pair.wires[0];
                pair.engines[0].send_to(PeerId(0), meta, body.len(), wires, |out| {
                    out.copy_from_slice(body);
                    Some(())
                });
            }
        }
        pair.settle();
        pair.check();
    }
    pair.wires[0].narrow = 0;
    pair.now_us += 10_000_000;
    pair.hello();
}

/// Fixes up version, lengths and addresses, so that the packet passes the first checks.
fn right_lengths(packet: &mut [u8]) {
    let len = packet.len() as u16;
    if packet.len() >= 20 && packet[0] & 1 == 0 {
        packet[0] = 0x45;
        packet[2..4].copy_from_slice(&len.to_be_bytes());
        packet[12..16].copy_from_slice(&pod(1).ip4.octets());
        packet[16..20].copy_from_slice(&pod(2).ip4.octets());
        wire::fill_ipv4_checksum(packet, 20);
    } else if packet.len() >= 40 {
        packet[0] = 0x60;
        packet[4..6].copy_from_slice(&(len - 40).to_be_bytes());
        packet[8..24].copy_from_slice(&pod(1).ip6.octets());
        packet[24..40].copy_from_slice(&pod(2).ip6.octets());
    }
}
