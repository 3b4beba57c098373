//! A layer on disk: written and hashed, then indexed; verified again after an unclean shutdown.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::drop_behind::{self, DropBehind};
use super::ingest::IngestDir;
use super::partial::PartialLayerGuard;
use super::{LayerRecord, Store, lock};
use crate::digest::{Digest, Hasher};
use crate::disk::{self, NewFile};
use crate::error::{Error, Result};
use crate::record::BlobKind;
use crate::sandbox::SandboxCommand;
use crate::scan::Tar;
use crate::{tarfmt, tree};

/// The index's name carries its format: another format is another file beside it.
const INDEX: &str = "idx.v1";
const META: &str = "meta.v1";
/// Largest metadata file; follows from the limit on names in a layer.
const META_BYTES_MAX: u64 = 2 * tree::TEXT_BYTES_MAX as u64;
/// Bytes written between two checks of the free space.
const SPACE_CHECK_BYTES: u64 = 64 << 20;
/// After building a larger index, free heap memory is returned to the kernel: imports are rare and
/// the agent runs for months.
const LARGE_INDEX_BYTES: u64 = 1 << 20;
/// Buffer for reading a layer back.
const READ_BYTES: usize = 256 << 10;

/// A layer's metadata, stored as `meta.v1`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Meta {
    size_bytes: u64,
    /// Older stores have an fs-verity digest here; nothing reads it.
    unused: Digest,
    index_bytes: u64,
    index_digest: Digest,
    /// See [`tree::Tree::inherit`].
    pub(crate) inherit: Vec<Vec<u8>>,
}

impl Meta {
    /// Postcard, then the SHA-256 of it.
    fn encode(&self) -> Vec<u8> {
        // Serialising plain data into a growing vector has no failure.
        let mut out = postcard::to_vec(self).unwrap_or_default();
        let sum = Digest::of(&out);
        out.extend(sum.0);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Meta> {
        let (body, sum) = bytes.split_last_chunk::<32>()?;
        if Digest::of(body).0 != *sum {
            return None;
        }
        postcard::from_bytes(body).ok()
    }
}

impl PartialEq for Meta {
    fn eq(&self, other: &Meta) -> bool {
        self.size_bytes == other.size_bytes
            && self.index_bytes == other.index_bytes
            && self.index_digest == other.index_digest
            && self.inherit == other.inherit
    }
}

#[derive(Debug)]
pub(crate) struct LayerFiles {
    pub(crate) tar: PathBuf,
    pub(crate) index: PathBuf,
    pub(crate) meta: Meta,
}

impl LayerFiles {
    /// Whether the tar ends inside a block. EROFS could not read that block, so the layer is
    /// unpacked instead.
    pub(crate) fn lacks_padding(&self) -> bool {
        tarfmt::padding(self.meta.size_bytes) > 0
    }
}

/// A layer's tar, open for reading.
pub(super) struct TarFile {
    pub(super) file: File,
    path: PathBuf,
    pub(super) size_bytes: u64,
    sandbox: Option<SandboxCommand>,
}

impl TarFile {
    fn open(path: &Path, sandbox: Option<SandboxCommand>) -> Result<TarFile> {
        let file = File::open(path).map_err(|e| Error::io("open", path, e))?;
        let size_bytes = file.metadata().map_err(|e| Error::io("stat", path, e))?.len();
        Ok(TarFile { file, path: path.into(), size_bytes, sandbox })
    }

    pub(super) fn scanner(&self) -> Tar<'_> {
        let TarFile { file, path, size_bytes, sandbox } = self;
        Tar { file, path, size_bytes: *size_bytes, sandbox: *sandbox }
    }

    /// Passes the index to `sink` and returns the layer's metadata.
    fn index(&self, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<Meta> {
        let (mut sha, mut index_bytes) = (Hasher::new(), 0);
        let inherit = self.scanner().index(&mut |piece| {
            sha.update(piece);
            index_bytes += piece.len() as u64;
            sink(piece)
        })?;
        let (size_bytes, index_digest) = (self.size_bytes, sha.finish());
        Ok(Meta { size_bytes, unused: Digest([0; 32]), index_bytes, index_digest, inherit })
    }
}

/// Writes an uncompressed tar into `ingest/` and commits it to `layers/`.
#[derive(Debug)]
pub(crate) struct LayerWriter {
    store: Store,
    dir: IngestDir,
    tar: NewFile,
    sha: Hasher,
    size: u64,
    diff_id: Digest,
    next_space_check: u64,
    stored: u64,
    partial_guard: PartialLayerGuard,
    /// `None` if the whole tar is read again to unpack it.
    drop_behind: Option<DropBehind>,
}

impl LayerWriter {
    pub(crate) fn new(store: &Store, diff_id: Digest) -> Result<LayerWriter> {
        let dir = store.ingest_dir()?;
        let tar = NewFile::create(dir.path.join("tar"))?;
        let partial_guard = PartialLayerGuard::new(store, diff_id, &dir.path.join("tar"))?;
        Ok(LayerWriter {
            store: store.clone(),
            dir,
            tar,
            sha: Hasher::new(),
            size: 0,
            diff_id,
            next_space_check: 0,
            stored: 0,
            partial_guard,
            drop_behind: (!store.unpacks()).then(DropBehind::default),
        })
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Bytes allocated on disk; holes are not counted.
    pub(crate) fn stored(&self) -> u64 {
        self.stored
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let limit = self.store.shared.limits.image_bytes_max;
        let found = self.size + bytes.len() as u64;
        if found > limit {
            return Err(Error::TooBig {
                what: "uncompressed size of a layer in bytes",
                limit,
                found,
            });
        }
        if found >= self.next_space_check {
            self.store.check_space(bytes.len() as u64)?;
            self.next_space_check = found + SPACE_CHECK_BYTES;
        }
        self.sha.update(bytes);
        self.size = found;
        for piece in bytes.chunks(drop_behind::ALIGNMENT as usize) {
            self.stored += self.tar.write_sparse(piece)?;
        }
        self.partial_guard.set_length(self.size);
        self.tar.start_writeback();
        if let Some(policy) = &mut self.drop_behind {
            policy.observe(bytes);
            std::iter::from_fn(|| policy.next_due()).for_each(|range| self.tar.drop_cache(range));
        }
        Ok(())
    }

    /// Verifies, indexes, syncs, renames.
    pub(crate) fn commit(self) -> Result<LayerRecord> {
        let LayerWriter { store, dir, tar, sha, diff_id, partial_guard, .. } = self;
        let found = sha.finish();
        if found != diff_id {
            return Err(Error::DigestMismatch { kind: BlobKind::Layer, expected: diff_id, found });
        }
        partial_guard.complete();
        let verified = TarFile::open(&dir.path.join("tar"), store.sandbox)?;
        let mut index = NewFile::create(dir.path.join(INDEX))?;
        let meta = verified.index(&mut |piece| index.write(piece))?;
        index.sync()?;
        disk::write_file(dir.path.join(META), &meta.encode())?;
        tar.sync()?;
        disk::sync_dir(&dir.path)?;
        let to = store.layer_dir(&diff_id);
        // A concurrent download may have committed first, or an incomplete old copy may be in the
        // way.
        match disk::rename(&dir.path, &to) {
            Err(Error::Io { op: "rename", errno: Errno::NOTEMPTY | Errno::EXIST, .. }) => {
                if store.layer_record(&diff_id)?.is_none() {
                    store.discard_layer(&diff_id)?;
                    disk::rename(&dir.path, &to)?;
                }
            }
            other => other?,
        }
        lock(&store.shared.suspect).remove(&diff_id);
        #[cfg(target_os = "linux")]
        if store.unpacks() && !store.has_unpacked(&diff_id) {
            // The layer is stored regardless. Its first mount retries and reports the error.
            let _ = store.make_directory(&diff_id, &verified);
        }
        if meta.index_bytes > LARGE_INDEX_BYTES {
            crate::sys::trim_heap();
        }
        Ok(LayerRecord::unpacked(diff_id, meta.size_bytes))
    }
}

impl Store {
    fn layer_meta(&self, diff_id: &Digest) -> Result<Option<Meta>> {
        let path = self.layer_dir(diff_id).join(META);
        let bytes = disk::read_file(&path, "size of a layer's metadata in bytes", META_BYTES_MAX)?;
        Ok(bytes.and_then(|b| Meta::decode(&b)))
    }

    /// Returns the layer if all its files exist with the recorded sizes.
    pub(crate) fn layer_record(&self, diff_id: &Digest) -> Result<Option<LayerRecord>> {
        let Some(meta) = self.layer_meta(diff_id)? else { return Ok(None) };
        let dir = self.layer_dir(diff_id);
        let is = |name: &str, len| std::fs::metadata(dir.join(name)).is_ok_and(|m| m.len() == len);
        let Meta { size_bytes, index_bytes, .. } = meta;
        let whole = is("tar", size_bytes) && is(INDEX, index_bytes);
        Ok(whole.then_some(LayerRecord::unpacked(*diff_id, size_bytes)))
    }

    /// Returns the files to mount. A layer that existed at an unclean shutdown is rehashed first;
    /// if corrupt it is removed and reported missing.
    pub(crate) fn layer_files(&self, diff_id: &Digest) -> Result<LayerFiles> {
        let dir = self.layer_dir(diff_id);
        let missing = || self.missing_layer(diff_id);
        if lock(&self.shared.suspect).contains(diff_id) {
            let (tar, unpacked) = self.check_layer(diff_id)?;
            if !tar {
                self.discard_layer(diff_id)?;
                return Err(missing());
            }
            if !unpacked {
                self.forget_unpacked(diff_id)?;
            }
            lock(&self.shared.suspect).remove(diff_id);
        }
        self.layer_record(diff_id)?.ok_or_else(missing)?;
        let meta = self.layer_meta(diff_id)?.ok_or_else(missing)?;
        Ok(LayerFiles { tar: dir.join("tar"), index: dir.join(INDEX), meta })
    }

    pub(super) fn missing_layer(&self, diff_id: &Digest) -> Error {
        let path = self.layer_dir(diff_id);
        Error::MissingBlob { kind: BlobKind::Layer, digest: *diff_id, path }
    }

    /// Creates an empty layer for probing how the kernel mounts layers.
    pub(crate) fn empty_layer(&self, dir: &IngestDir) -> Result<LayerFiles> {
        let (tar, index) = (dir.path.join("tar"), dir.path.join(INDEX));
        // Two blocks of zeros end a tar; a whole page keeps it mappable.
        let bytes = [0; 4096];
        disk::write_file(tar.clone(), &bytes)?;
        let mut file = NewFile::create(index.clone())?;
        let meta = TarFile::open(&tar, None)?.index(&mut |piece| file.write(piece))?;
        Ok(LayerFiles { tar, index, meta })
    }

    /// The stored layer that is quickest to verify, for the same probe on a full disk.
    pub(crate) fn smallest_layer(&self) -> Option<LayerFiles> {
        let names = disk::names(&self.shared.root.join("layers")).ok()?;
        let bytes = |it: &Digest| self.layer_dir(it).join("tar").metadata().map(|tar| tar.len());
        let all = names.iter().filter_map(|name| Digest::from_hex(name));
        self.layer_files(&all.min_by_key(|it| bytes(it).unwrap_or(u64::MAX))?).ok()
    }

    /// Hashes a layer's tar again. `None`: it does not match its digest.
    pub(super) fn verified_tar(&self, diff_id: &Digest) -> Result<Option<TarFile>> {
        let mut tar = TarFile::open(&self.layer_dir(diff_id).join("tar"), self.sandbox)?;
        let (mut sha, mut buffer) = (Hasher::new(), vec![0; READ_BYTES]);
        loop {
            match tar.file.read(&mut buffer).map_err(|e| Error::io("read", &tar.path, e))? {
                0 => return Ok((sha.finish() == *diff_id).then_some(tar)),
                n => sha.update(buffer.get(..n).unwrap_or_default()),
            }
        }
    }

    /// Verifies a layer's tar, index, metadata and unpacked directory.
    pub fn layer_is_sound(&self, diff_id: &Digest) -> Result<bool> {
        self.check_layer(diff_id).map(|(tar, unpacked)| tar && unpacked)
    }

    /// Returns whether tar and index are intact, and whether the unpacked directory is.
    fn check_layer(&self, diff_id: &Digest) -> Result<(bool, bool)> {
        let Some(tar) = self.verified_tar(diff_id)? else { return Ok((false, false)) };
        let unpacked = self.unpacked_is_sound(diff_id, &tar)?;
        let index = self.layer_dir(diff_id).join(INDEX);
        let Ok(mut file) = File::open(&index) else { return Ok((false, unpacked)) };
        let (mut there, mut same) = (Vec::new(), true);
        let meta = tar.index(&mut |piece| {
            there.resize(piece.len(), 0);
            same &= file.read_exact(&mut there).is_ok() && there == piece;
            Ok(())
        })?;
        let whole = file.metadata().is_ok_and(|m| m.len() == meta.index_bytes);
        Ok((same && whole && self.layer_meta(diff_id)? == Some(meta), unpacked))
    }
}
