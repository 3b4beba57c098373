//! Unpacks layers into `unpacked/<diff_id>/`: all of them on kernels that cannot mount EROFS from
//! files, and unpadded tars on any. The directory has the same contents as the mounted index, and
//! can be recreated from the tar at any time.

#[cfg(target_os = "linux")]
mod write;

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use rustix::fs::{AtFlags, Mode, OFlags, openat};
use rustix::io::Errno;

use super::layer::TarFile;
use super::{Store, lock};
use crate::digest::Digest;
use crate::disk;
use crate::error::{Error, Result};
use crate::scan::Entry;
use crate::tree::Body;

/// Bytes copied or compared at a time; zeros of this length become a hole.
const PIECE_BYTES: usize = 64 << 10;

impl Store {
    /// Layers are unpacked as they come in, from now on.
    pub(crate) fn unpack_layers(&self) {
        self.shared.unpacks.store(true, Ordering::Relaxed);
    }

    pub(super) fn unpacks(&self) -> bool {
        self.shared.unpacks.load(Ordering::Relaxed)
    }

    /// Disk space for layers of this total size: unpacked layers are stored twice.
    #[must_use]
    pub fn stored_bytes(&self, layer_bytes: u64) -> u64 {
        if self.unpacks() { layer_bytes.saturating_mul(2) } else { layer_bytes }
    }

    /// The size of the largest layer that had too many files for the disk since the last call. Its
    /// files are gone again, so the disk shows no shortage, but removing images may make it fit.
    #[must_use]
    pub fn take_refused_bytes(&self) -> u64 {
        self.shared.refused_bytes.swap(0, Ordering::Relaxed)
    }

    pub(super) fn unpacked_dir(&self, diff_id: &Digest) -> PathBuf {
        self.shared.root.join("unpacked").join(diff_id.hex())
    }

    pub(crate) fn has_unpacked(&self, diff_id: &Digest) -> bool {
        self.unpacked_dir(diff_id).is_dir()
    }

    /// Whether the files of an unpacked layer are those in its tar. True for one that is not
    /// unpacked.
    pub(super) fn unpacked_is_sound(&self, diff_id: &Digest, tar: &TarFile) -> Result<bool> {
        let at = self.unpacked_dir(diff_id);
        let root = match open_dir(rustix::fs::CWD, at.as_os_str().as_bytes()) {
            Ok(root) => root,
            Err(Errno::NOENT) => return Ok(true),
            Err(e) => return Err(Error::io("open", &at, e)),
        };
        let (mut dirs, mut sound) = (vec![root], true);
        tar.scanner().entries(&mut |entry| {
            sound = sound && matches_entry(&mut dirs, &entry, &tar.file).unwrap_or(false);
            Ok(())
        })?;
        Ok(sound)
    }

    /// Removes the directory of a layer, unless a container may use it.
    pub(super) fn forget_unpacked(&self, diff_id: &Digest) -> Result<()> {
        let at = self.unpacked_dir(diff_id);
        if lock(&self.shared.pins).contains_key(diff_id) || !at.is_dir() {
            return Ok(());
        }
        disk::remove_tree(&self.trash(&at)?)
    }

    /// Removes all directories of layers that no container may use.
    pub(crate) fn forget_all_unpacked(&self) -> Result<()> {
        let names = disk::names(&self.shared.root.join("unpacked"))?;
        names.iter().filter_map(|n| Digest::from_hex(n)).try_for_each(|d| self.forget_unpacked(&d))
    }
}

fn open_dir(above: impl std::os::fd::AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(above, name, flags, Mode::empty())
}

/// Whether an entry exists and, if it is a file, has the tar's bytes. Attributes are not compared:
/// the file system's journal protects them. `dirs` holds the path to the previous entry.
fn matches_entry(dirs: &mut Vec<OwnedFd>, entry: &Entry, tar: &File) -> std::io::Result<bool> {
    if entry.depth == 0 {
        return Ok(true);
    }
    dirs.truncate(entry.depth);
    let (Some(dir), name) = (dirs.last(), &entry.name[..]) else { return Ok(false) };
    match entry.node.body {
        Body::Dir(_) => {
            dirs.push(open_dir(dir, name)?);
            Ok(true)
        }
        Body::File { offset, size } => {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = File::from(openat(dir, name, flags, Mode::empty())?);
            Ok(file.metadata()?.len() == size && same_bytes(&file, tar, offset, size)?)
        }
        _ => Ok(rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()),
    }
}

fn same_bytes(file: &File, tar: &File, offset: u64, size: u64) -> std::io::Result<bool> {
    let (mut ours, mut theirs) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
    let mut at = 0;
    while at < size {
        let length = (size - at).min(PIECE_BYTES as u64) as usize;
        let (ours, theirs) = (&mut ours[..length], &mut theirs[..length]);
        file.read_exact_at(ours, at)?;
        tar.read_exact_at(theirs, offset + at)?;
        if ours != theirs {
            return Ok(false);
        }
        at += length as u64;
    }
    Ok(true)
}
