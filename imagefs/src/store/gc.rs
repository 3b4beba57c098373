//! Garbage collection of blobs that no reference, pin or running container uses.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use compact::{BTreeMap, BTreeSet};

use super::{Store, lock};
use crate::digest::Digest;
use crate::disk;
use crate::error::{Error, Result};
use crate::record::ImageRecord;

/// Digest to number of pins.
pub(super) type Pins = BTreeMap<Digest, usize>;

/// Keeps an image's blobs; see [`Store::pin`].
#[derive(Debug)]
pub struct Pin {
    store: Store,
    digests: BTreeSet<Digest>,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = lock(&self.store.shared.pins);
        for d in &self.digests {
            if let Some(n) = pins.get_mut(d) {
                *n -= 1;
                if *n == 0 {
                    pins.remove(d);
                }
            }
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcReport {
    pub blobs: u64,
    pub layers: u64,
    /// Bytes given back, as the sum of file sizes.
    pub freed_bytes: u64,
}

fn digests(record: &ImageRecord) -> impl Iterator<Item = Digest> {
    [record.manifest_digest, record.config_digest]
        .into_iter()
        .chain(record.layers.iter().map(|l| l.diff_id))
}

impl Store {
    /// Keeps the blobs of an image from [`gc`](Self::gc) while the guard lives: during a fetch,
    /// while a container runs.
    pub fn pin(&self, record: &ImageRecord) -> Pin {
        self.pin_digests(digests(record))
    }

    pub(crate) fn pin_digests(&self, digests: impl IntoIterator<Item = Digest>) -> Pin {
        let digests: BTreeSet<_> = digests.into_iter().collect();
        let mut pins = lock(&self.shared.pins);
        for d in &digests {
            *pins.entry(*d).or_insert(0) += 1;
        }
        drop(pins);
        Pin { store: self.clone(), digests }
    }

    /// Every reference with the time of its last [`link`](Self::link) or
    /// [`mark_used`](Self::mark_used). That is the reference file's mtime, so it survives a reboot.
    pub fn list_used(&self) -> Result<Vec<(ImageRecord, SystemTime)>> {
        let used = |record: ImageRecord| {
            let path = self.ref_path(&record.reference);
            let metadata = std::fs::metadata(&path).map_err(|e| Error::io("stat", &path, e))?;
            let at = metadata.modified().map_err(|e| Error::io("stat", &path, e))?;
            Ok((record, at))
        };
        self.list()?.into_iter().map(used).collect()
    }

    /// Updates the time of last use of all references to this manifest.
    pub fn mark_used(&self, manifest: &Digest) -> Result<()> {
        for record in self.list()?.iter().filter(|r| r.manifest_digest == *manifest) {
            let path = self.ref_path(&record.reference);
            let file = std::fs::File::open(&path).map_err(|e| Error::io("open", &path, e))?;
            file.set_modified(SystemTime::now()).map_err(|e| Error::io("utimensat", &path, e))?;
        }
        Ok(())
    }

    /// Removes every blob and layer that no reference, no pin and no record in `keep` names. `keep`
    /// is what running containers use.
    pub fn gc(&self, keep: &[ImageRecord]) -> Result<GcReport> {
        let _gate = lock(&self.shared.gate);
        let mut live: BTreeSet<Digest> = lock(&self.shared.pins).keys().copied().collect();
        live.extend(self.list()?.iter().chain(keep).flat_map(digests));
        let mut report = GcReport::default();
        let mut trash = Vec::new();
        for kind in ["blobs/sha256", "layers", "unpacked"] {
            let dir = self.shared.root.join(kind);
            for name in disk::names(&dir)? {
                if Digest::from_hex(&name).is_some_and(|d| live.contains(&d)) {
                    continue;
                }
                let path = dir.join(name);
                report.freed_bytes += size_of(&path);
                match kind {
                    "layers" => report.layers += 1,
                    // The layer itself has been counted.
                    "unpacked" => {}
                    _ => report.blobs += 1,
                }
                trash.push(self.trash(&path)?);
            }
        }
        trash.iter().try_for_each(|path| disk::remove_tree(path))?;
        Ok(report)
    }

    /// Moves a path to `trash/` durably, so that a power cut cannot leave it half deleted in place.
    pub(super) fn trash(&self, path: &Path) -> Result<PathBuf> {
        let n = self.shared.next.fetch_add(1, Ordering::Relaxed);
        let to = self.shared.root.join("trash").join(n.to_string());
        disk::rename(path, &to)?;
        Ok(to)
    }

    pub(super) fn discard_layer(&self, diff_id: &Digest) -> Result<()> {
        self.forget_unpacked(diff_id)?;
        let trash = self.trash(&self.layer_dir(diff_id))?;
        lock(&self.shared.suspect).remove(diff_id);
        disk::remove_tree(&trash)
    }
}

/// Total file size below a path; hard links count once.
fn size_of(path: &Path) -> u64 {
    let Ok(found) = std::fs::symlink_metadata(path) else { return 0 };
    if !found.is_dir() {
        return found.len() / found.nlink().max(1);
    }
    fstree::measure(path, fstree::ENTRIES_MAX).map_or(0, |usage| usage.apparent_bytes)
}
