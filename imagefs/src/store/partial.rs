//! Layers that are still being written, so that peers can stream them before they are complete.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::{Store, lock};
use crate::digest::Digest;
use crate::error::{Error, Result};

const IN_PROGRESS: u8 = 0;
const COMPLETE: u8 = 1;
const FAILED: u8 = 2;

/// A layer that is being received. Its bytes are unverified: each reader checks the digest itself.
#[derive(Clone, Debug)]
pub struct PartialLayer(Arc<Download>);

#[derive(Debug)]
struct Download {
    tar: File,
    length: AtomicU64,
    state: AtomicU8,
}

impl PartialLayer {
    /// Reads at an offset. `Some(0)` is the end; `None` means that no more bytes have arrived yet.
    ///
    /// # Errors
    /// The download failed, or the file cannot be read.
    pub fn read_at(&self, out: &mut [u8], at: u64) -> io::Result<Option<usize>> {
        // Load the state first: once it is complete, the length is final.
        let state = self.0.state.load(Ordering::Acquire);
        let left = self.0.length.load(Ordering::Acquire).saturating_sub(at);
        let length = out.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        match state {
            FAILED => Err(io::ErrorKind::ConnectionAborted.into()),
            IN_PROGRESS if length == 0 => Ok(None),
            _ => self.0.tar.read_at(out.get_mut(..length).unwrap_or_default(), at).map(Some),
        }
    }
}

/// Lists a layer as partial until it is dropped.
#[derive(Debug)]
pub(super) struct PartialLayerGuard {
    store: Store,
    diff_id: Digest,
    arriving: PartialLayer,
}

impl PartialLayerGuard {
    pub(super) fn new(store: &Store, diff_id: Digest, tar: &Path) -> Result<PartialLayerGuard> {
        let tar = File::open(tar).map_err(|e| Error::io("open", tar, e))?;
        let flow = Download { tar, length: AtomicU64::new(0), state: AtomicU8::new(IN_PROGRESS) };
        let arriving = PartialLayer(Arc::new(flow));
        // If two writers store the same layer, the first one is listed.
        lock(&store.shared.arriving).entry(diff_id).or_insert_with(|| arriving.clone());
        Ok(PartialLayerGuard { store: store.clone(), diff_id, arriving })
    }

    pub(super) fn set_length(&self, bytes: u64) {
        self.arriving.0.length.store(bytes, Ordering::Release);
    }

    /// Marks the layer as complete and verified.
    pub(super) fn complete(&self) {
        self.arriving.0.state.store(COMPLETE, Ordering::Release);
    }
}

impl Drop for PartialLayerGuard {
    fn drop(&mut self) {
        let state = &self.arriving.0.state;
        // A complete layer stays readable for its current readers.
        let _ = state.compare_exchange(IN_PROGRESS, FAILED, Ordering::AcqRel, Ordering::Acquire);
        let mut all = lock(&self.store.shared.arriving);
        if all.get(&self.diff_id).is_some_and(|a| Arc::ptr_eq(&a.0, &self.arriving.0)) {
            all.remove(&self.diff_id);
        }
    }
}

impl Store {
    /// Returns the layer if it is being received right now.
    #[must_use]
    pub fn arriving(&self, diff_id: &Digest) -> Option<PartialLayer> {
        lock(&self.shared.arriving).get(diff_id).cloned()
    }
}
