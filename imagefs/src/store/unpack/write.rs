//! Writes the directory of a layer.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags, chmodat, chownat,
    linkat, makedev, mkdirat, mknodat, openat, setxattr, symlinkat, syncfs, unlinkat, utimensat,
};
use rustix::io::Errno;

use super::{PIECE_BYTES, open_dir};
use crate::digest::Digest;
use crate::disk;
use crate::error::{Error, Result};
use crate::scan::Entry;
use crate::store::Store;
use crate::store::layer::TarFile;
use crate::tree::{Body, Node, NodeId};

/// Bytes written between two checks of the free space.
const SPACE_CHECK_BYTES: u64 = 64 << 20;
/// The same for entries, each of which takes an inode.
const SPACE_CHECK_ENTRIES: u64 = 16;

impl Store {
    /// The directory of a layer, made if it is not there.
    pub(crate) fn unpacked(&self, diff_id: &Digest) -> Result<PathBuf> {
        let at = self.unpacked_dir(diff_id);
        if !at.is_dir() {
            match self.verified_tar(diff_id)? {
                Some(tar) => self.make_directory(diff_id, &tar)?,
                None => {
                    self.discard_layer(diff_id)?;
                    return Err(self.missing_layer(diff_id));
                }
            }
        }
        Ok(at)
    }

    /// Unpacks a verified tar.
    pub(in crate::store) fn make_directory(&self, diff_id: &Digest, tar: &TarFile) -> Result<()> {
        let new = self.ingest_dir()?;
        let make = |name: &str| {
            let path = new.path.join(name);
            disk::make_dir(&path)?;
            open_dir(rustix::fs::CWD, path.as_os_str().as_bytes())
                .map_err(|e| Error::io("open", &path, e))
        };
        let (files, links) = (make("files")?, make("links")?);
        let piece = vec![0; PIECE_BYTES];
        let mut writer = Writer { store: self, tar: &tar.file, links, piece, written: 0 };
        let mut open = Vec::new();
        let mut count = 0_u64;
        tar.scanner().entries(&mut |entry| {
            if count.is_multiple_of(SPACE_CHECK_ENTRIES) {
                self.check_space(0).inspect_err(|error| {
                    if matches!(error, Error::NoInodes { .. }) {
                        self.shared.refused_bytes.fetch_max(tar.size_bytes, Ordering::Relaxed);
                    }
                })?;
            }
            count += 1;
            writer.add(&files, &mut open, entry)
        })?;
        close_dirs(&mut open, 0)?;
        let path = new.path.join("files");
        let fail = |e| Error::io("unpack a layer into", &path, e);
        // One sync for all files, before the rename publishes them.
        syncfs(&files).map_err(fail)?;
        match disk::rename(&path, &self.unpacked_dir(diff_id)) {
            // Another thread was first.
            Err(Error::Io { op: "rename", errno: Errno::NOTEMPTY | Errno::EXIST, .. }) => Ok(()),
            other => other,
        }
    }
}

struct Writer<'a> {
    store: &'a Store,
    tar: &'a File,
    /// Hard-linked files are created here, named by node id, and linked from here.
    links: OwnedFd,
    piece: Vec<u8>,
    written: u64,
}

/// A directory that is being filled.
struct OpenDir {
    fd: OwnedFd,
    node: Node,
    /// Within the layer; for error messages.
    path: PathBuf,
}

/// Closes all but the first `depth` directories. Their attributes are set only now, because filling
/// a directory changes its time.
fn close_dirs(open: &mut Vec<OpenDir>, depth: usize) -> Result<()> {
    while open.len() > depth
        && let Some(dir) = open.pop()
    {
        set_attributes(&dir.fd, b".", &dir.node).map_err(|e| Error::io("unpack", &dir.path, e))?;
    }
    Ok(())
}

impl Writer<'_> {
    /// Creates the next entry. `open` holds the directories on the path to the previous one.
    fn add(&mut self, root: &OwnedFd, open: &mut Vec<OpenDir>, entry: Entry) -> Result<()> {
        let Entry { depth, name, id, node } = entry;
        close_dirs(open, depth)?;
        let Some(parent) = open.last() else {
            let fd = open_dir(root, b".").map_err(|e| Error::io("unpack", "/", e))?;
            open.push(OpenDir { fd, node, path: "/".into() });
            return Ok(());
        };
        let path = parent.path.join(OsStr::from_bytes(&name));
        match node.body {
            Body::Dir(_) => {
                let made = mkdirat(&parent.fd, &name, Mode::RWXU);
                let fd = made.and_then(|()| open_dir(&parent.fd, &name));
                let fd = fd.map_err(|e| Error::io("unpack", &path, e))?;
                open.push(OpenDir { fd, node, path });
                Ok(())
            }
            _ if node.nlink > 1 => self.link(id, &node, &parent.fd, &name, &path),
            _ => self.make(&node, &parent.fd, &name, &path),
        }
    }

    fn link(
        &mut self,
        id: NodeId,
        node: &Node,
        dir: &OwnedFd,
        name: &[u8],
        path: &Path,
    ) -> Result<()> {
        let number = id.to_string();
        let first = linkat(&self.links, &number, dir, name, AtFlags::empty());
        if !matches!(first, Err(Errno::NOENT | Errno::MLINK)) {
            return first.map_err(|e| Error::io("link", path, e));
        }
        // This is the file's first link, or the file system's link limit is reached: make a new
        // copy.
        let links = self.links.try_clone().map_err(|e| Error::io("dup", path, e))?;
        let _ = unlinkat(&links, &number, AtFlags::empty());
        self.make(node, &links, number.as_bytes(), path)?;
        linkat(&links, &number, dir, name, AtFlags::empty()).map_err(|e| Error::io("link", path, e))
    }

    /// Makes anything but a directory.
    fn make(&mut self, node: &Node, dir: &OwnedFd, name: &[u8], path: &Path) -> Result<()> {
        let fail = |e| Error::io("unpack", path, e);
        let device = |kind, major, minor| {
            mknodat(dir, name, kind, Mode::empty(), makedev(major, minor)).map_err(fail)
        };
        match &node.body {
            Body::File { offset, size } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = openat(dir, name, flags, Mode::RUSR | Mode::WUSR).map_err(fail)?;
                self.copy(&File::from(file), *offset, *size, path)?;
            }
            Body::Symlink(target) => symlinkat(&target[..], dir, name).map_err(fail)?,
            Body::Char { major, minor } => device(FileType::CharacterDevice, *major, *minor)?,
            Body::Block { major, minor } => device(FileType::BlockDevice, *major, *minor)?,
            Body::Fifo => device(FileType::Fifo, 0, 0)?,
            Body::Dir(_) => return Ok(()),
        }
        set_attributes(dir, name, node).map_err(fail)
    }

    fn copy(&mut self, to: &File, offset: u64, size: u64, path: &Path) -> Result<()> {
        let fail = |e| Error::io("unpack", path, e);
        let mut at = 0;
        while at < size {
            let length = (size - at).min(PIECE_BYTES as u64);
            if self.written / SPACE_CHECK_BYTES != (self.written + length) / SPACE_CHECK_BYTES
                || self.written == 0
            {
                self.store.check_space(length)?;
            }
            let piece = self.piece.get_mut(..length as usize).unwrap_or_default();
            self.tar.read_exact_at(piece, offset + at).map_err(fail)?;
            if piece.iter().any(|byte| *byte != 0) {
                to.write_all_at(piece, at).map_err(fail)?;
                self.written += length;
            }
            at += length;
        }
        to.set_len(size).map_err(fail)
    }
}

/// Sets owner, mode, xattrs and time, in that order: chown clears setuid bits and capabilities.
fn set_attributes(dir: &OwnedFd, name: &[u8], node: &Node) -> Result<(), Errno> {
    let a = &node.attrs;
    let (uid, gid) = (Uid::from_raw(a.uid), Gid::from_raw(a.gid));
    chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    if !matches!(node.body, Body::Symlink(_)) {
        chmodat(dir, name, Mode::from_raw_mode(a.mode.into()), AtFlags::empty())?;
    }
    if !a.xattrs.is_empty() {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = openat(dir, name, flags, Mode::empty())?;
        let path = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
        let plain = matches!(node.body, Body::File { .. } | Body::Dir(_));
        for (key, value) in &a.xattrs {
            match setxattr(&path, key.as_slice(), value, XattrFlags::empty()) {
                // xattr(7): symlinks and devices cannot have `user.*` attributes; a mounted layer
                // hides them too.
                Err(Errno::PERM) if !plain && key.starts_with(b"user.") => {}
                // The file system lacks ACLs; the mode bits are the closest match.
                Err(Errno::NOTSUP) if key.starts_with(b"system.") => {}
                other => other?,
            }
        }
    }
    let time = Timespec { tv_sec: a.mtime_s, tv_nsec: a.mtime_ns.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}
