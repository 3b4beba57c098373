//! One worker's packet pipeline, which combines routing, sessions and offloads. It does no IO
//! itself and writes through [`Ports`].

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use compact::BTreeMap;
use limits::Limit;
use rand::Rng;

use super::fair_queue::Tenant;
use super::tables::{Snapshot, Tables};
use super::{MTU_DEFAULT, MTU_MAX};
use crate::connections::Key;
use crate::counters::{Count, DropReason};
use crate::forwarding::{End, Path, Verdict, icmp};
use crate::fragments::{self, Reassembly};
use crate::gauges::Owner;
use crate::gso::{Coalescer, LargePacket, OriginalHeaders, PushResult, open_checksum};
use crate::keys::PublicKey;
use crate::mss;
use crate::policy::Policy;
use crate::service::{ShardAccess, Table};
use crate::session::{Bucket, Lane, Output, PeerId};
use crate::status::CountersRef;
use crate::wire::{
    self, DATA_HEADER_LEN, DATA_OVERHEAD, GSO_NONE, Inner, META_LEN, Meta, PROTOCOL_TCP, TAG_LEN,
    VnetHdr,
};

mod admit;
mod arrivals;
mod batch;
mod lanes;
mod local;
mod path;
mod peers;
mod pieces;
mod recent;
mod sites;
mod track;
mod translate;
mod uplink;

use arrivals::Clients;
pub(super) use arrivals::Run;
pub(super) use batch::BATCH_MAX_BYTES;
use batch::Batch;
use lanes::Lanes;
use path::Fit;
use peers::PeerViews;
pub(super) use peers::Peers;
use pieces::Pieces;
pub(super) use sites::Border;
use translate::Route;
use uplink::Uplink;

/// The packets that a pod may send to the name server. A flood would otherwise fill that server's
/// socket, which then drops the queries of other pods.
const QUERIES_PER_S_MAX: u32 = 20_000;
const QUERIES_BURST: u32 = 4_096;

/// The bytes that may wait in either direction, on a machine with this much memory.
pub(super) fn queue_bytes_max(memory_bytes: u64) -> usize {
    (memory_bytes / 256).clamp(1 << 20, 16 << 20) as usize
}

/// The result of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendResult {
    Ok,
    /// The socket is full: try again later.
    Full,
    /// Larger than the route's MTU; it was not fragmented.
    TooBig,
    Failed,
}

/// The engine's outputs: the UDP sockets and the TUNs.
pub(super) trait Ports {
    /// Sends datagrams of `segment` bytes each, the last may be shorter.
    fn send(&mut self, to: (Lane, SocketAddr), bytes: &[u8], segment: usize) -> SendResult;
    /// What has been sent but has not left the machine, with the kernel's overhead.
    fn unsent_bytes(&mut self) -> usize;
    /// Writes a packet to a TUN that takes headers: `head`, then ranges of `buffer`.
    fn write(
        &mut self,
        to: End,
        header: &VnetHdr,
        head: &[u8],
        payloads: &[Range<usize>],
        buffer: &[u8],
    ) -> bool;
    /// Whether the TUN accepts large packets and partial checksums.
    fn offload(&self, to: End) -> bool;
}

pub(super) struct Engine<R> {
    /// This and the next four are parts of the latest [`Snapshot`].
    pub(super) path: Path,
    policy: Policy,
    services: Arc<Table>,
    sites: Option<Arc<crate::sites::Table>>,
    border: Option<Arc<Border>>,
    peers: PeerViews,
    flows: ShardAccess,
    lanes: Lanes,
    /// A bit for each shard that this worker cleans up after a change of the tables.
    own_shards: u16,
    pub(super) counters: CountersRef,
    rng: R,
    coalescer: Coalescer,
    /// The service flow of the packet being coalesced: its client's port and its key.
    following: Option<(u16, Key)>,
    batch: Batch,
    /// Whose packets are being handled, and are in the batch.
    tenant: Tenant,
    uplink: Uplink,
    clients: Clients,
    pieces: Pieces,
    reassembly: Reassembly,
    /// The IP id of the last packet that was fragmented for a peer.
    fragment_id: u16,
    /// The latest time passed in.
    pub(super) now_us: u64,
    /// The agent's lease has run out, so pods that must not run twice have no network.
    pub(super) is_fencing: bool,
    /// Sessions or paths have changed since this flag was cleared.
    pub(super) has_news: bool,
    /// The control messages from other sites, until the worker takes them.
    pub(super) messages: Vec<(PublicKey, Vec<u8>)>,
    query_buckets: BTreeMap<End, Bucket>,
    icmp_buckets: BTreeMap<End, Bucket>,
    icmp: Vec<u8>,
    flat: Vec<u8>,
    outputs: Vec<Output>,
    frame: u8,
}

impl<R: Rng> Engine<R> {
    /// The engine of the worker with this number, of so many. With `None` it is the only one, and
    /// has no lanes.
    pub(super) fn new(
        tables: &Tables,
        worker: Option<(u8, u8)>,
        counters: CountersRef,
        mut rng: R,
        memory_bytes: u64,
    ) -> Self {
        let ((number, workers), queue_bytes) =
            (worker.unwrap_or((0, 1)), queue_bytes_max(memory_bytes));
        counters.limit(Limit::SendQueue).set_max(queue_bytes as u64);
        counters.limit(Limit::ReceiveQueue).set_max(queue_bytes as u64);
        counters.limit(Limit::DnsRate).set_max(QUERIES_BURST.into());
        let Snapshot { path, keys, policy, services, sites, border } = tables.snapshot.clone();
        let mut peers = PeerViews::new(tables.peers.clone(), number);
        peers.set_keys(keys);
        let mut flows = ShardAccess::new(tables.flows.shards.clone());
        let own =
            (number..).step_by(workers.into()).take_while(|n| usize::from(*n) < flows.shards.len());
        let own_shards = own.fold(0, |bits, shard| bits | 1 << shard);
        (flows.due_us, flows.watched) = (Some(0), own_shards);
        Self {
            path,
            policy,
            services,
            sites,
            border,
            peers,
            flows,
            lanes: Lanes::new(worker.map(|_| number), workers),
            own_shards,
            counters,
            clients: Clients::new(rng.next_u64(), queue_bytes),
            rng,
            coalescer: Coalescer::default(),
            following: None,
            batch: Batch::new(),
            tenant: Tenant::Tun(End::Host),
            uplink: Uplink::new(queue_bytes),
            pieces: Pieces::default(),
            reassembly: Reassembly::default(),
            fragment_id: u16::from(number) << 12,
            now_us: 0,
            is_fencing: false,
            has_news: false,
            messages: Vec::new(),
            icmp_buckets: BTreeMap::new(),
            icmp: Vec::new(),
            query_buckets: BTreeMap::new(),
            flat: Vec::new(),
            outputs: Vec::new(),
            frame: 0,
        }
    }

    /// Routes by a new snapshot. It removes the connections that this has ended.
    pub(super) fn install(&mut self, snapshot: Snapshot, ports: &mut impl Ports) {
        self.flush(ports);
        let Snapshot { path, keys, policy, services, sites, border } = snapshot;
        if !Arc::ptr_eq(&path.routes, &self.path.routes) {
            self.icmp_buckets.clear();
        }
        (self.path, self.policy, self.services) = (path, policy, services);
        (self.sites, self.border) = (sites, border);
        self.peers.set_keys(keys);
        self.pieces.retain(|peer| self.peers.key(peer).is_some());
        self.query_buckets
            .retain(|end, _| matches!(end, End::Pod(id) if self.path.pods.get(*id).is_some()));
        self.flows.watched |= self.own_shards;
        self.maintain_connections(self.now_us, ports);
    }

    /// The key of the peer that has this number now.
    pub(super) fn peer_key(&self, peer: PeerId) -> Option<PublicKey> {
        self.peers.key(peer)
    }

    /// Says whose packets come next.
    pub(super) fn serve(&mut self, tenant: Tenant, ports: &mut impl Ports) {
        if tenant != self.tenant {
            self.flush(ports);
            self.tenant = tenant;
        }
    }

    /// Updates the counters that say how full the limits are.
    pub(super) fn report(&mut self) {
        self.reassembly.report(&self.counters);
        self.counters.limit(Limit::SendQueue).set_used(self.uplink.bytes() as u64);
        self.flows.timer.report(&self.counters);
        self.peers.shared.timer.report(&self.counters);
    }

    /// Whether packets wait for the link.
    pub(super) fn has_unsent(&self) -> bool {
        self.uplink.bytes() > 0
    }

    fn is_fenced(&self, end: End) -> bool {
        self.is_fencing && matches!(end, End::Pod(id) if self.path.pods.exclusive.contains(&id))
    }

    /// Handles a packet from a pod's or the host's TUN, preceded by its vnet header if the TUN uses
    /// them.
    pub(super) fn tun_packet(
        &mut self,
        now_us: u64,
        from: End,
        has_header: bool,
        bytes: &mut [u8],
        ports: &mut impl Ports,
    ) {
        self.now_us = now_us;
        let (header, packet) = if has_header {
            match VnetHdr::split(bytes) {
                Some(split) => split,
                None => return self.counters.dropped(DropReason::Malformed),
            }
        } else {
            (VnetHdr::default(), bytes)
        };
        self.counters.add(Count::TunRxPackets, 1);
        self.counters.add(Count::TunRxBytes, packet.len() as u64);
        let Some(inner) = Inner::parse(packet) else {
            return self.counters.dropped(DropReason::Malformed);
        };
        if self.is_fenced(from) {
            self.counters.dropped(DropReason::Fenced);
        } else if !inner.fragment {
            self.route_from_tun(now_us, from, header, inner, packet, ports);
        } else if header.needs_checksum || header.gso_type != GSO_NONE {
            self.counters.dropped(DropReason::BadOffload);
        } else if let Some((inner, mut whole)) = self.reassemble(from, &inner, packet) {
            self.route_from_tun(now_us, from, header, inner, &mut whole, ports);
        }
    }

    fn route_from_tun(
        &mut self,
        now_us: u64,
        from: End,
        header: VnetHdr,
        mut inner: Inner,
        packet: &mut [u8],
        ports: &mut impl Ports,
    ) {
        let mut large = if header.gso_type == GSO_NONE {
            None
        } else {
            match LargePacket::parse(&header, &inner, packet) {
                Some(large) if large.largest() <= usize::from(self.path.mtu) => Some(large),
                Some(large) if from == End::Host && inner.protocol != PROTOCOL_TCP => {
                    return self.one_by_one(&large, inner.header_len, packet, ports);
                }
                _ => return self.counters.dropped(DropReason::BadOffload),
            }
        };
        let open = header.needs_checksum;
        if from == End::Host {
            // The MTU of `mesh0` says nothing about the overlay's.
            mss::clamp(packet, &inner, self.path.mtu.into(), open);
        }
        let way = match &self.border {
            Some(border) => border.export(&mut inner, packet, open).map(Route::to),
            None => self.outward(now_us, from, &mut inner, packet, open, ports),
        };
        let Some(way) = way else { return };
        let len = packet.len();
        let is_oversized = large.is_none() && len > usize::from(self.path.mtu);
        let may_fragment = large.is_none()
            && len > usize::from(MTU_DEFAULT.min(self.path.mtu))
            && fragments::may_fragment(from, &inner, packet);
        let is_large = large.is_some() || may_fragment;
        let verdict = match way.to {
            Some(to) => self.path.pass(from, to, &inner, len, is_large),
            None => match self.route_across_sites(now_us, from, &mut inner, packet, open) {
                Some(Verdict::Forward(to)) => self.path.pass(from, to, &inner, len, is_large),
                Some(denial) => denial,
                None => {
                    let verdict = self.decide(now_us, from, &inner, len, is_large);
                    self.admit((from, way.is_translated()), verdict, &inner, packet)
                }
            },
        };
        if let Verdict::Forward(End::Peer(_)) = verdict {
            self.lanes.choose(now_us, from, &inner, len);
        }
        match verdict {
            Verdict::Drop(why) => self.counters.dropped(why),
            Verdict::Forward(to) if self.is_fenced(to) => self.counters.dropped(DropReason::Fenced),
            Verdict::Refuse(why, reason) => {
                self.counters.dropped(why);
                way.restore(packet, &mut inner, open);
                self.refuse(now_us, from, reason, &inner, packet, ports);
            }
            Verdict::Forward(End::Peer(peer))
                if is_oversized || may_fragment && self.has_default_mtu(peer) =>
            {
                wire::decrement_ttl(packet);
                self.in_fragments(now_us, peer, &header, &inner, packet, ports);
            }
            Verdict::Forward(to) => {
                let size = large.map_or(packet.len(), |l| l.largest());
                let fit = match to {
                    End::Peer(peer) => self.fit(now_us, peer, size, &mut large),
                    _ => Fit::Whole,
                };
                if let Fit::TooBig(mtu) = fit {
                    self.counters.dropped(DropReason::TooBig);
                    let reason = icmp::Reason::TooBig { mtu };
                    way.restore(packet, &mut inner, open);
                    return self.refuse(now_us, from, reason, &inner, packet, ports);
                }
                wire::decrement_ttl(packet);
                match (to, large) {
                    (End::Peer(peer), Some(large)) => {
                        self.large_to_peer(peer, fit, &large, packet, ports);
                    }
                    (End::Peer(peer), None) => {
                        self.clamp(peer, &inner, packet, open);
                        self.single_to_peer(peer, fit, &header, &inner, packet, ports);
                    }
                    (_, Some(large)) => self.local(to, large.header(), packet, ports),
                    (_, None) => self.single_to_local(to, &header, &inner, packet, ports),
                }
            }
        }
    }

    /// Routes a packet from a TUN. A pod may reach the ingress of any node and, with a grant, the
    /// API of its own. It has a share of the name server.
    fn decide(
        &mut self,
        now_us: u64,
        from: End,
        inner: &Inner,
        len: usize,
        is_large: bool,
    ) -> Verdict {
        match self.path.decide(from, inner, len, is_large) {
            Verdict::Refuse(DropReason::Machine, _)
                if self.policy.is_for_ingress(inner) || self.policy.is_for_api(inner) =>
            {
                self.path.pass(from, End::Host, inner, len, is_large)
            }
            verdict @ Verdict::Forward(End::Names) => {
                let new = || Bucket::new(QUERIES_PER_S_MAX, QUERIES_BURST, now_us);
                let bucket = self.query_buckets.entry(from).or_insert_with(new);
                let has_share = bucket.take(now_us);
                let used = QUERIES_BURST - bucket.left(now_us);
                self.counters.limit(Limit::DnsRate).set_used(used.into());
                if has_share {
                    return verdict;
                }
                let pod = Owner::Pod(self.short_address(inner.source));
                self.counters.refuse(Limit::DnsRate, Some(pod));
                Verdict::Drop(DropReason::DnsLimit)
            }
            verdict => verdict,
        }
    }

    fn large_to_peer(
        &mut self,
        peer: PeerId,
        fit: Fit,
        large: &LargePacket,
        packet: &[u8],
        ports: &mut impl Ports,
    ) {
        self.frame = self.frame.wrapping_add(1);
        let Some(heads) = large.heads(packet) else {
            return self.counters.dropped(DropReason::BadOffload);
        };
        for index in 0..large.count() {
            let len = large.segment_len(index);
            if let Fit::Pieces(room) = fit {
                let mut segment = vec![0; len];
                if heads.write(packet, index, &mut segment).is_some() {
                    self.in_pieces(peer, true, &segment, room, ports);
                }
                continue;
            }
            // SEGMENTS_MAX fits a u16.
            let meta = Meta {
                part: large.part(),
                partial_checksum: true,
                frame: self.frame,
                index: index as u16,
            };
            self.send_to(peer, meta, len, ports, |out| heads.write(packet, index, out));
        }
    }

    fn single_to_peer(
        &mut self,
        peer: PeerId,
        fit: Fit,
        header: &VnetHdr,
        inner: &Inner,
        packet: &mut [u8],
        ports: &mut impl Ports,
    ) {
        let Some(partial_checksum) = carry_checksum(header, inner, packet) else {
            return self.counters.dropped(DropReason::BadOffload);
        };
        if let Fit::Pieces(room) = fit {
            return self.in_pieces(peer, partial_checksum, packet, room, ports);
        }
        let meta = Meta { partial_checksum, ..Meta::WHOLE };
        self.send_to(peer, meta, packet.len(), ports, |out| {
            (out.len() == packet.len()).then(|| out.copy_from_slice(packet))
        });
    }

    /// Adds one inner packet, written by `fill`, to the batch. That is sealed as a whole.
    fn send_to(
        &mut self,
        peer: PeerId,
        meta: Meta,
        len: usize,
        ports: &mut impl Ports,
        fill: impl FnOnce(&mut [u8]) -> Option<()>,
    ) {
        let (to, total) = ((peer, self.lanes.wanted), DATA_OVERHEAD + len);
        if !self.batch.fits(to, total) {
            self.flush(ports);
        }
        let Some(datagram) = self.batch.room(total) else {
            return self.counters.dropped(DropReason::TooBig);
        };
        let Some(plain) = datagram.get_mut(DATA_HEADER_LEN..total - TAG_LEN) else { return };
        let Some((head, inner)) = plain.split_first_chunk_mut::<META_LEN>() else { return };
        *head = meta.emit();
        if fill(inner).is_none() {
            return self.counters.dropped(DropReason::BadOffload);
        }
        self.batch.commit(to, total);
    }

    fn route_from_peer(
        &mut self,
        now_us: u64,
        peer: PeerId,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Verdict {
        if let Some(border) = &self.border {
            let to = border.import(peer, inner, packet, open);
            return to.map_or(Verdict::Drop(DropReason::NotMine), Verdict::Forward);
        }
        let from = End::Peer(peer);
        if let Some(verdict) = self.route_across_sites(now_us, from, inner, packet, open) {
            return verdict;
        }
        let is_external = self.path.routes.is_outside(inner.source);
        let way = match self.inbound(now_us, peer, inner, packet, open) {
            Ok(way) => way,
            Err(why) => return Verdict::Drop(why),
        };
        let verdict = match way {
            Some(to) => self.path.pass(from, to, inner, packet.len(), false),
            None => self.path.decide(from, inner, packet.len(), false),
        };
        // A reply to a local client needs no check, because its request passed the policy.
        if way.is_none() || is_external {
            self.admit((from, is_external), verdict, inner, packet)
        } else {
            verdict
        }
    }

    /// An authentic inner packet at `range` of the receive buffer.
    fn peer_packet(
        &mut self,
        now_us: u64,
        peer: PeerId,
        meta: Meta,
        range: Range<usize>,
        buffer: &mut [u8],
        ports: &mut impl Ports,
    ) {
        let Some(packet) = buffer.get(range.clone()) else { return };
        let Some(inner) = Inner::parse(packet) else {
            return self.counters.dropped(DropReason::Malformed);
        };
        // The peer's pods may have a larger MTU than this node's.
        if packet.len() > usize::from(MTU_MAX) {
            self.counters.dropped(DropReason::TooBig);
        } else if !inner.fragment {
            self.deliver(now_us, peer, meta, (inner, range), buffer, ports);
        } else if meta.partial_checksum {
            self.counters.dropped(DropReason::BadOffload);
        } else if let Some((inner, mut whole)) = self.reassemble(End::Peer(peer), &inner, packet) {
            // Coalescing works on one buffer at a time.
            self.finish_coalesced(buffer, ports);
            self.deliver(now_us, peer, Meta::WHOLE, (inner, 0..whole.len()), &mut whole, ports);
        }
    }

    /// Routes a peer's whole packet, and writes or coalesces it.
    fn deliver(
        &mut self,
        now_us: u64,
        peer: PeerId,
        meta: Meta,
        (mut inner, range): (Inner, Range<usize>),
        buffer: &mut [u8],
        ports: &mut impl Ports,
    ) {
        let Some(packet) = buffer.get_mut(range.clone()) else { return };
        let from = End::Peer(peer);
        let seen = OriginalHeaders::of(peer, meta, packet);
        // The fast path is off until this packet is accepted, as it may change the decision.
        self.coalescer.remember(None);
        self.following = None;
        self.clamp(peer, &inner, packet, meta.partial_checksum);
        let verdict = self.route_from_peer(now_us, peer, &mut inner, packet, meta.partial_checksum);
        let to = match verdict {
            Verdict::Forward(to) if self.is_fenced(to) => {
                return self.counters.dropped(DropReason::Fenced);
            }
            Verdict::Forward(to) => to,
            Verdict::Drop(why) => return self.counters.dropped(why),
            Verdict::Refuse(why, reason) => {
                self.counters.dropped(why);
                return self.refuse(now_us, from, reason, &inner, packet, ports);
            }
        };
        if !meta.partial_checksum {
            self.finish_coalesced(buffer, ports);
            let Some(packet) = buffer.get(range) else { return };
            return self.local(to, VnetHdr::default(), packet, ports);
        }
        let Some(header) = open_checksum(&inner, packet) else {
            return self.counters.dropped(DropReason::BadOffload);
        };
        let mut pushed = PushResult::Never;
        if ports.offload(to) {
            pushed = self.coalescer.push(to, meta, &inner, packet, range.start);
            if pushed == PushResult::NotNow {
                self.finish_coalesced(buffer, ports);
                let Some(packet) = buffer.get(range.clone()) else { return };
                pushed = self.coalescer.push(to, meta, &inner, packet, range.start);
            }
        }
        if pushed == PushResult::Taken {
            self.coalescer.remember(seen);
        } else {
            self.finish_coalesced(buffer, ports);
            let Some(packet) = buffer.get(range) else { return };
            self.local(to, header, packet, ports);
        }
    }

    /// When [`Engine::timer`] is due.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let deadlines = [
            self.peers.next_deadline(),
            self.reassembly.next_deadline(),
            self.flows.due_us,
            self.uplink.next_deadline(),
            self.clients.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Does what is due.
    pub(super) fn timer(&mut self, now_us: u64, ports: &mut impl Ports) {
        self.now_us = now_us;
        self.peers.release(now_us);
        if self.peers.is_shared_due(now_us) {
            let mut peers = self.peers.shared.lock();
            if peers.sessions.next_deadline().is_some_and(|at| at <= now_us) {
                let before = peers.sessions.up().count();
                peers.sessions.timer(now_us, &mut self.rng, &mut self.outputs);
                self.has_news |= peers.sessions.up().count() != before;
            }
            drop(peers);
            self.act(ports);
            self.probe(now_us, ports);
        }
        self.reassembly.expire(now_us, &self.counters);
        self.clients.expire(now_us);
        if self.flows.due_us.is_some_and(|at| at <= now_us) {
            self.maintain_connections(now_us, ports);
        }
        self.flush(ports);
        self.drain_uplink(ports);
    }

    pub(super) fn ping(&mut self, now_us: u64, peer: &PublicKey, ports: &mut impl Ports) {
        self.peers.shared.lock().sessions.ping(now_us, peer, &mut self.outputs);
        self.act(ports);
    }

    fn act(&mut self, ports: &mut impl Ports) {
        for output in self.outputs.drain(..) {
            match output {
                Output::Send { to, bytes } => {
                    match ports.send((Lane::MAIN, to), &bytes, bytes.len()) {
                        SendResult::Ok => {
                            self.counters.add(Count::UdpTxCalls, 1);
                            self.counters.add(Count::UdpTxDatagrams, 1);
                            self.counters.add(Count::UdpTxBytes, bytes.len() as u64);
                        }
                        SendResult::TooBig => self.counters.dropped(DropReason::UnderlayMtu),
                        SendResult::Full | SendResult::Failed => {
                            self.counters.dropped(DropReason::SendFailed)
                        }
                    }
                }
                Output::Up(peer) => {
                    self.peers.invalidate(peer);
                    let Peers { sessions, paths, .. } = &mut *self.peers.shared.lock();
                    if let Some(endpoint) = sessions.endpoint(peer) {
                        paths.up(self.now_us, peer, endpoint);
                    }
                    self.has_news = true;
                    self.counters.add(Count::Handshakes, 1);
                }
                // The links between sites have a failure detector of their own.
                Output::Path(..) if self.border.is_some() => {}
                Output::Path(key, signal) => {
                    self.has_news |= self.peers.shared.lock().signals.insert((key, signal));
                }
                Output::Dropped(why, packets) => self.counters.dropped_many(why, packets),
            }
        }
    }
}

/// Whether a packet from a TUN can travel with a partial checksum. A checksum that the receiver
/// could not locate is completed here. Returns `None` if the vnet header is inconsistent.
fn carry_checksum(header: &VnetHdr, inner: &Inner, packet: &mut [u8]) -> Option<bool> {
    if !header.needs_checksum {
        return Some(false);
    }
    let (start, offset) = (usize::from(header.checksum_start), usize::from(header.checksum_offset));
    let findable = inner.checksum_offset() == Some(offset)
        && start == inner.header_len
        && packet.len() >= start + offset + 2;
    if findable {
        return Some(true);
    }
    wire::finish_checksum(packet, start, offset).then_some(false)
}

#[allow(clippy::indexing_slicing)] // Indexes of two nodes.
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;
