//! Layers on their way in, readable as far as they have come: who wants one need not wait until another has all of it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::{Store, lock};
use crate::digest::Digest;
use crate::error::{Error, Result};

const COMING: u8 = 0;
const WHOLE: u8 = 1;
const FAILED: u8 = 2;

/// A layer that is being received. Nothing of it is verified before its end: each receiver compares the whole with its digest.
#[derive(Clone, Debug)]
pub struct PartialLayer(Arc<Flow>);

#[derive(Debug)]
struct Flow {
    tar: File,
    come: AtomicU64,
    state: AtomicU8,
}

impl PartialLayer {
    /// Reads what has come at this place. 0: the end. None: no more has come yet.
    ///
    /// # Errors
    /// The layer does not come, or its file cannot be read.
    pub fn read_at(&self, out: &mut [u8], at: u64) -> io::Result<Option<usize>> {
        // Looked at first: what has come by its end is all.
        let state = self.0.state.load(Ordering::Acquire);
        let left = self.0.come.load(Ordering::Acquire).saturating_sub(at);
        let length = out.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        match state {
            FAILED => Err(io::ErrorKind::ConnectionAborted.into()),
            COMING if length == 0 => Ok(None),
            _ => self.0.tar.read_at(out.get_mut(..length).unwrap_or_default(), at).map(Some),
        }
    }
}

/// Shows a layer that is being written; it is hidden again with this.
#[derive(Debug)]
pub(super) struct Shown {
    store: Store,
    diff_id: Digest,
    arriving: PartialLayer,
}

impl Shown {
    pub(super) fn new(store: &Store, diff_id: Digest, tar: &Path) -> Result<Shown> {
        let tar = File::open(tar).map_err(|e| Error::io("open", tar, e))?;
        let flow = Flow { tar, come: AtomicU64::new(0), state: AtomicU8::new(COMING) };
        let arriving = PartialLayer(Arc::new(flow));
        // Of two that write the same layer the first is shown.
        lock(&store.shared.arriving).entry(diff_id).or_insert_with(|| arriving.clone());
        Ok(Shown { store: store.clone(), diff_id, arriving })
    }

    /// So many bytes are in the file.
    pub(super) fn come(&self, bytes: u64) {
        self.arriving.0.come.store(bytes, Ordering::Release);
    }

    /// All bytes are there, and right.
    pub(super) fn whole(&self) {
        self.arriving.0.state.store(WHOLE, Ordering::Release);
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        let state = &self.arriving.0.state;
        // One that is whole stays readable for who reads it.
        let _ = state.compare_exchange(COMING, FAILED, Ordering::AcqRel, Ordering::Acquire);
        let mut all = lock(&self.store.shared.arriving);
        if all.get(&self.diff_id).is_some_and(|a| Arc::ptr_eq(&a.0, &self.arriving.0)) {
            all.remove(&self.diff_id);
        }
    }
}

impl Store {
    /// A layer that is being received now.
    #[must_use]
    pub fn arriving(&self, diff_id: &Digest) -> Option<PartialLayer> {
        lock(&self.shared.arriving).get(diff_id).cloned()
    }
}
