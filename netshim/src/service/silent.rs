//! The peers that have not replied since a SYN was sent to them. All workers share this.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::session::{PEERS_MAX, PeerId};

/// A node that has not answered for this long is skipped.
const SILENT_US: u64 = 300_000;
/// A skipped node is tried again after this time, unless gossip has declared it dead.
const RETRY_US: u64 = 5_000_000;
const CHUNK: usize = 128;

/// For each peer, when it is tried again; 0 if it has replied.
#[derive(Debug, Default)]
pub(crate) struct SilentPeers([OnceLock<Box<[AtomicU64; CHUNK]>>; PEERS_MAX / CHUNK]);

impl SilentPeers {
    fn get(&self, PeerId(id): PeerId) -> Option<&AtomicU64> {
        self.0.get(usize::from(id) / CHUNK)?.get()?.get(usize::from(id) % CHUNK)
    }

    /// Notes a new connection to a peer.
    pub(super) fn await_reply(&self, now_us: u64, peer: PeerId) {
        if let Some(chunk) = self.0.get(usize::from(peer.0) / CHUNK) {
            chunk.get_or_init(|| Box::new([const { AtomicU64::new(0) }; CHUNK]));
        }
        if let Some(retry_us) = self.get(peer).filter(|it| it.load(Relaxed) <= now_us) {
            retry_us.store(now_us + RETRY_US, Relaxed);
        }
    }

    /// Notes any packet of a peer. Most only read.
    pub(crate) fn on_packet(&self, peer: PeerId) {
        if let Some(retry_us) = self.get(peer).filter(|it| it.load(Relaxed) != 0) {
            retry_us.store(0, Relaxed);
        }
    }

    pub(super) fn contains(&self, now_us: u64, peer: PeerId) -> bool {
        let retry_us = self.get(peer).map_or(0, |it| it.load(Relaxed));
        now_us < retry_us && now_us + RETRY_US >= retry_us + SILENT_US
    }
}
