//! Chooses the UDP flow to a peer for each packet, so that bonds, ECMP and the receive queues of a
//! network card can spread the traffic.
//!
//! Each worker has seven lanes, whose source ports are its own. All lead to the peer's one port. A
//! firewall may still drop them, so a lane is used only while its probes are answered. The main
//! lane, from port to port, takes its packets otherwise, and all packets behind NAT.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use rand::Rng;

use super::{Engine, Ports};
use crate::forwarding::{End, PodId};
use crate::session::{LANES_PER_WORKER, Lane, PeerId, WORKERS_MAX};
use crate::wire::{DATA_HEADER_LEN, DATA_OVERHEAD, Inner, META_LEN, Meta, Part};

/// Small packets share system calls only within a lane, and fill no link. So a sender's flows are
/// spread only for this long after it has sent a packet of this size.
const BULK_US: u64 = 10_000_000;
const BULK_BYTES: usize = 1_200;
/// The interval of probes on a lane that packets want.
const PROBE_US: u64 = 1_000_000;
/// A lane is given up after so many probes without an answer.
const CREDIT: u8 = 3;
/// Such a probe has a payload, because an empty packet is a keepalive.
const PROBE_BYTES: usize = DATA_OVERHEAD + 1;

/// For each lane to one peer, how many more probes it may lose. Any worker may get the answer.
pub(crate) struct LaneCredits([AtomicU8; WORKERS_MAX * LANES_PER_WORKER as usize]);

impl Default for LaneCredits {
    fn default() -> Self {
        Self([const { AtomicU8::new(0) }; _])
    }
}

/// One worker's probes to one peer.
#[derive(Default)]
pub(super) struct LaneProbes {
    /// 0 before the first.
    due_us: u64,
    /// A bit for each lane that has been wanted since the last.
    wanted: u8,
}

pub(super) struct Lanes {
    /// The number before this worker's first lane; `None` if it has none.
    base: Option<u8>,
    pub(super) workers: u8,
    /// By pod, and 0 for the host, until when its flows are spread.
    bulk_until_us: Vec<u64>,
    /// The lane for the packet at hand.
    pub(super) wanted: Lane,
}

impl Lanes {
    pub(super) fn new(worker: Option<u8>, workers: u8) -> Self {
        let base = worker.map(|worker| worker * LANES_PER_WORKER);
        Self { base, workers, bulk_until_us: Vec::new(), wanted: Lane::MAIN }
    }

    /// Chooses for a packet of `len` bytes.
    pub(super) fn choose(&mut self, now_us: u64, from: End, inner: &Inner, len: usize) {
        let Some(base) = self.base else { return };
        let sender = if let End::Pod(PodId(id)) = from { usize::from(id) } else { 0 };
        if len >= BULK_BYTES {
            self.bulk_until_us.resize(self.bulk_until_us.len().max(sender + 1), 0);
            self.bulk_until_us.get_mut(sender).into_iter().for_each(|it| *it = now_us + BULK_US);
        }
        if self.bulk_until_us.get(sender).is_none_or(|until_us| now_us >= *until_us) {
            // A peer gives the main lane to the same worker as a lone worker's others.
            return self.wanted = Lane(base + u8::from(self.workers > 1));
        }
        let bits = |address| match address {
            IpAddr::V4(ip) => ip.to_bits(),
            IpAddr::V6(ip) => ip.to_bits() as u32,
        };
        let (source, destination) = inner.ports.unwrap_or_default();
        let addresses = bits(inner.source).rotate_left(16) ^ bits(inner.destination);
        let flow = u64::from(addresses) << 32 | u64::from(source) << 16 | u64::from(destination);
        let hash = (flow ^ flow >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32;
        self.wanted = Lane(base + 1 + (hash % u64::from(LANES_PER_WORKER - 1)) as u8);
    }
}

impl<R: Rng> Engine<R> {
    /// The lane that takes a batch in place of the wanted one. It sends the probes that are due.
    pub(super) fn usable_lane(
        &mut self,
        peer: PeerId,
        wanted: Lane,
        ports: &mut impl Ports,
    ) -> Lane {
        let now_us = self.now_us;
        let view = self.lanes.base.and_then(|base| Some((base, self.peers.get(now_us, peer)?)));
        let Some((base, view)) = view.filter(|(_, view)| !view.is_translated) else {
            return Lane::MAIN;
        };
        let (Some((session, to)), Some(credits)) = (&view.session, &view.credits) else {
            return Lane::MAIN;
        };
        let credit = |Lane(lane)| credits.0.get(usize::from(lane));
        // The first probes cover all lanes, so that the answers are there before any bulk data.
        view.probes.wanted |= if view.probes.due_us == 0 { u8::MAX } else { 1 << wanted.socket() };
        if now_us >= view.probes.due_us && view.probes.wanted > 1 {
            let wanted = std::mem::take(&mut view.probes.wanted);
            view.probes.due_us = now_us + PROBE_US;
            for lane in (1..LANES_PER_WORKER).filter(|n| wanted >> n & 1 != 0) {
                let lane = Lane(base + lane);
                credit(lane).map(|it| it.try_update(Relaxed, Relaxed, |n| n.checked_sub(1)));
                let mut probe = [0; PROBE_BYTES];
                let meta = Meta { part: Part::Probe, frame: lane.0, ..Meta::WHOLE };
                probe[DATA_HEADER_LEN..DATA_HEADER_LEN + META_LEN].copy_from_slice(&meta.emit());
                if session.seal((lane, self.lanes.workers), &mut probe, PROBE_BYTES).is_some() {
                    ports.send((lane, *to), &probe, PROBE_BYTES);
                }
            }
        }
        if credit(wanted).is_some_and(|it| it.load(Relaxed) > 0) { wanted } else { Lane::MAIN }
    }

    /// A peer has answered the probe of a lane. Releases without lanes do so too.
    pub(super) fn lane_answered(&mut self, peer: PeerId, Lane(lane): Lane) {
        let credits = self.peers.get(self.now_us, peer).and_then(|view| view.credits.as_ref());
        if let Some(credit) = credits.and_then(|it| it.0.get(usize::from(lane))) {
            credit.store(CREDIT, Relaxed);
        }
    }
}
