//! One session's data keys: sealing and opening in place. All workers use them at once.
//!
//! A packet's counter is its nonce. It consists of its [`Lane`], the sender's number of workers,
//! [`HAS_LANES`] and a number that one
//! atomic addition takes from that lane, so no nonce is used twice.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

use ring::aead::{AES_128_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::replay::ReplayWindow;
use crate::counters::DropReason;
use crate::wire::{DATA_HEADER_LEN, DataHeader, TAG_LEN};

pub(crate) const WORKERS_MAX: usize = 16;
pub(crate) const LANES_PER_WORKER: u8 = 8;
/// Set in every counter since 0.6. It says that the sender has a replay window for each lane, and
/// accepts packets of any MTU. Earlier releases take such a counter for an ordinary one.
const HAS_LANES: u64 = 1 << 48;
const WORKERS_SHIFT: u32 = 49;
const LANE_SHIFT: u32 = 56;

/// One UDP flow to a peer, with a counter and a replay window of its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lane(pub(crate) u8);

impl Lane {
    /// The flow between the overlay's ports. It is the only one that all workers may use.
    pub(crate) const MAIN: Self = Self(0);

    pub(crate) fn of(counter: u64) -> Self {
        Self((counter >> LANE_SHIFT) as u8)
    }

    /// Which of its worker's sockets sends it.
    pub(crate) fn socket(self) -> usize {
        usize::from(self.0 % LANES_PER_WORKER)
    }
}

/// What a peer's packets have told about its release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    Unknown,
    WithoutLanes,
    WithLanes,
}

/// The cipher of the data packets of a session: the initiator offers, the responder chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cipher {
    /// Where both ends have AES instructions.
    Aes128Gcm,
    ChaCha20Poly1305,
}

impl Cipher {
    pub(super) fn code(self) -> u8 {
        match self {
            Cipher::Aes128Gcm => 1,
            Cipher::ChaCha20Poly1305 => 2,
        }
    }

    pub(super) fn parse(code: u8) -> Option<Self> {
        match code {
            1 => Some(Cipher::Aes128Gcm),
            2 => Some(Cipher::ChaCha20Poly1305),
            _ => None,
        }
    }
}

/// A key pair that both ends have agreed on.
pub(crate) struct Session {
    pub(super) params: SessionParams,
    pub(super) created_us: u64,
    seal: LessSafeKey,
    open: LessSafeKey,
    /// The peer's [`Release`].
    release: AtomicU8,
    lanes: [OnceLock<Box<WorkerLanes>>; WORKERS_MAX],
}

/// The counters of one worker here, and the windows for the peer's worker with the same number.
/// The counters fill a cache line of their own.
#[derive(Default)]
#[repr(C, align(64))]
struct WorkerLanes {
    sent: [AtomicU64; LANES_PER_WORKER as usize],
    windows: [OnceLock<Box<ReplayWindow>>; LANES_PER_WORKER as usize],
}

/// The negotiated parameters of a new session.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SessionParams {
    pub(super) cipher: Cipher,
    pub(super) local_index: u32,
    pub(super) remote_index: u32,
    pub(super) initiator: bool,
    /// Noise's two keys: initiator to responder, and back.
    pub(super) split: ([u8; 32], [u8; 32]),
}

/// A session on its way to the next process.
#[derive(Serialize, Deserialize)]
pub(super) struct SessionRecord {
    params: SessionParams,
    created_us: u64,
    release: u8,
    /// For each lane in use, the next number to send, and one above the highest received.
    lanes: Vec<(Lane, u64, u64)>,
}

impl Session {
    pub(super) fn new(params: SessionParams, now_us: u64) -> Option<Self> {
        let (to_responder, to_initiator) = &params.split;
        let (seal, open) = if params.initiator {
            (to_responder, to_initiator)
        } else {
            (to_initiator, to_responder)
        };
        Some(Self {
            seal: data_key(params.cipher, seal)?,
            open: data_key(params.cipher, open)?,
            params,
            created_us: now_us,
            release: AtomicU8::new(Release::Unknown as u8),
            lanes: Default::default(),
        })
    }

    pub(crate) fn local_index(&self) -> u32 {
        self.params.local_index
    }

    pub(crate) fn release(&self) -> Release {
        match self.release.load(Relaxed) {
            0 => Release::Unknown,
            1 => Release::WithoutLanes,
            _ => Release::WithLanes,
        }
    }

    /// The packets of all lanes.
    pub(super) fn sent(&self) -> u64 {
        let lanes = self.lanes.iter().filter_map(OnceLock::get);
        lanes.flat_map(|it| &it.sent).map(|sent| sent.load(Relaxed)).sum()
    }

    fn lane(&self, lane: Lane) -> Option<(&AtomicU64, &OnceLock<Box<ReplayWindow>>)> {
        let lanes = self.lanes.get(usize::from(lane.0 / LANES_PER_WORKER))?;
        let lanes = lanes.get_or_init(Box::default);
        lanes.sent.get(lane.socket()).zip(lanes.windows.get(lane.socket()))
    }

    /// Seals datagrams of `segment` bytes each, `[header space | plaintext | tag space]`, in place
    /// and with consecutive counters. Returns `None` if one is too short. The peer's kernel chooses
    /// a worker by the lane and by this node's number of `workers`.
    pub(crate) fn seal(
        &self,
        (lane, workers): (Lane, u8),
        datagrams: &mut [u8],
        segment: usize,
    ) -> Option<()> {
        let lane = if self.release() == Release::WithLanes { lane } else { Lane::MAIN };
        let datagrams = datagrams.chunks_mut(segment.max(1));
        let first = self.lane(lane)?.0.fetch_add(datagrams.len() as u64, Relaxed);
        let workers = if lane == Lane::MAIN { 0 } else { u64::from(workers.wrapping_sub(1) & 15) };
        let counters =
            (u64::from(lane.0) << LANE_SHIFT | workers << WORKERS_SHIFT | HAS_LANES | first)..;
        for (counter, datagram) in counters.zip(datagrams) {
            let (header, rest) = datagram.split_first_chunk_mut::<DATA_HEADER_LEN>()?;
            let (plain, tag) = rest.split_last_chunk_mut::<TAG_LEN>()?;
            *header = DataHeader { receiver: self.params.remote_index, counter }.emit();
            let aad = Aad::from(&header[..]);
            let sealed = self.seal.seal_in_place_separate_tag(nonce(counter), aad, plain).ok()?;
            tag.copy_from_slice(sealed.as_ref());
        }
        Some(())
    }

    /// Opens a datagram in place; the plaintext lies behind the header. Only authentic packets move
    /// a window.
    ///
    /// # Errors
    /// The reason for dropping it.
    pub(crate) fn open(&self, header: DataHeader, datagram: &mut [u8]) -> Result<(), DropReason> {
        let parts = datagram.split_first_chunk_mut::<DATA_HEADER_LEN>();
        let (aad, sealed) = parts.ok_or(DropReason::OuterMalformed)?;
        self.open
            .open_in_place(nonce(header.counter), Aad::from(&aad[..]), sealed)
            .map_err(|_| DropReason::Unauthenticated)?;
        let (_, window) = self.lane(Lane::of(header.counter)).ok_or(DropReason::OuterMalformed)?;
        if !window.get_or_init(Box::default).commit(header.counter % HAS_LANES) {
            return Err(DropReason::Replayed);
        }
        if self.release() == Release::Unknown {
            let has_lanes = header.counter & HAS_LANES != 0;
            let release = if has_lanes { Release::WithLanes } else { Release::WithoutLanes };
            self.release.store(release as u8, Relaxed);
        }
        Ok(())
    }

    /// Nothing may be sealed with this session afterwards.
    pub(super) fn save(&self) -> SessionRecord {
        let mut lanes = Vec::new();
        for (worker, own) in (0..).zip(&self.lanes).filter_map(|(n, it)| Some((n, it.get()?))) {
            for (n, (sent, window)) in (0..).zip(own.sent.iter().zip(&own.windows)) {
                let (sent, end) = (sent.load(Relaxed), window.get().map_or(0, |it| it.end()));
                let lane = Lane(worker * LANES_PER_WORKER + n);
                lanes.extend((sent > 0 || end > 0).then_some((lane, sent, end)));
            }
        }
        let (params, release) = (self.params.clone(), self.release.load(Relaxed));
        SessionRecord { params, created_us: self.created_us, release, lanes }
    }

    pub(super) fn restore(record: SessionRecord) -> Option<Self> {
        let session = Self::new(record.params, record.created_us)?;
        session.release.store(record.release, Relaxed);
        for (lane, next, end) in record.lanes {
            let (sent, window) = session.lane(lane)?;
            sent.store(next, Relaxed);
            if end > 0 {
                window.get_or_init(Box::default).commit_below(end);
            }
        }
        Some(session)
    }
}

fn nonce(counter: u64) -> Nonce {
    let c = counter.to_le_bytes();
    Nonce::assume_unique_for_key([0, 0, 0, 0, c[0], c[1], c[2], c[3], c[4], c[5], c[6], c[7]])
}

/// Derives a cipher-specific key from Noise's, so that no key is used with two ciphers.
fn data_key(cipher: Cipher, noise: &[u8; 32]) -> Option<LessSafeKey> {
    let noise = hmac::Key::new(hmac::HMAC_SHA256, noise);
    let (algorithm, label) = match cipher {
        Cipher::Aes128Gcm => (&AES_128_GCM, &b"quelea data aes-128-gcm"[..]),
        Cipher::ChaCha20Poly1305 => (&CHACHA20_POLY1305, &b"quelea data chacha20-poly1305"[..]),
    };
    let derived = hmac::sign(&noise, label);
    let bytes = derived.as_ref().get(..algorithm.key_len())?;
    UnboundKey::new(algorithm, bytes).ok().map(LessSafeKey::new)
}
