//! Sends a slot's files to another node in passes: first everything, then what has changed.
//!
//! A file is read again if its ctime, which programs cannot set, is newer than the last pass. Its
//! blocks are then compared by SHA-256 with those already sent. Writes through mmap update ctime
//! only if the page was clean, so each pass starts with a sync.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use containers::userns::IdMap;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use super::wire::{BLOCK_BYTES, Control, Entry, Frame, Kind, put};

/// Files and directories of one slot.
pub(super) const ENTRIES_MAX: usize = 1 << 21;
/// Deepest nesting; each level takes a file descriptor.
pub(super) const DEPTH_MAX: usize = 128;
/// File timestamps are coarse, and the clock may be adjusted during a pass.
const CTIME_MARGIN: Duration = Duration::from_secs(2);
/// Frames are flushed in batches of this size.
const BATCH_BYTES: usize = 256 << 10;

/// Size of a revision 3 `security.capability`, which includes a root uid.
const CAPABILITY_3_BYTES: usize = 24;

type Hash = [u8; 16];

/// The receiver's version of a path.
#[derive(Debug, Default)]
struct RemoteFile {
    /// Hashes of a file's blocks.
    blocks: Option<Vec<Hash>>,
    inode: u64,
    changed: (i64, i64),
}

/// Remembers what the receiver has, from one pass to the next.
#[derive(Debug, Default)]
pub struct Sender {
    /// The volume to send; `None` for all.
    only: Option<String>,
    sent: BTreeMap<Vec<u8>, RemoteFile>,
    /// The start of the previous pass.
    since: Option<SystemTime>,
    /// Send no file contents.
    metadata_only: bool,
    /// No pass follows the next one, which therefore needs no sync.
    is_ending: bool,
    image: Option<ImageDir>,
}

/// An image directory that is sent as a volume.
#[derive(Clone, Debug)]
struct ImageDir {
    volume: Vec<u8>,
    /// The pod's id map: volumes store ids as the pod sees them.
    ids: IdMap,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PassSummary {
    /// Bytes of files that were sent.
    pub bytes: u64,
    /// Files and directories there are.
    pub entries: u64,
}

struct Pass<'a> {
    only: Option<Vec<u8>>,
    before: BTreeMap<Vec<u8>, RemoteFile>,
    now: BTreeMap<Vec<u8>, RemoteFile>,
    /// The first path of each hard-linked file, by device (each image layer has its own) and inode.
    linked: BTreeMap<(u64, u64), Vec<u8>>,
    since: Option<SystemTime>,
    metadata_only: bool,
    image: Option<&'a ImageDir>,
    /// Nothing writes to the files, so a vanished file is an error.
    quiescent: bool,
    out: Vec<u8>,
    sink: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    done: PassSummary,
}

impl Sender {
    /// Sends one volume, or all.
    pub fn of(only: Option<String>) -> Self {
        Self { only, ..Self::default() }
    }

    /// Sends everything but file contents.
    pub fn metadata_only() -> Self {
        Self { metadata_only: true, ..Self::default() }
    }

    /// Sends an image directory as this volume.
    pub(super) fn of_image(volume: &str, ids: IdMap) -> Self {
        let image = ImageDir { volume: volume.as_bytes().to_vec(), ids };
        Self { image: Some(image), ..Self::default() }
    }

    /// Declares the next pass the last. `is_in_memory`: the files are on a tmpfs, where no sync
    /// cleans pages, so that writes through mmap leave no trace and every file has to be read.
    pub(super) fn prepare_last_pass(&mut self, is_in_memory: bool) {
        self.is_ending = true;
        self.since = self.since.filter(|_| !is_in_memory);
    }

    /// Sends what has changed below `dir` since the last pass. `quiescent`: no program is writing
    /// there.
    ///
    /// # Errors
    /// Reading or sending failed; the receiver's state is then unknown.
    pub fn pass(
        &mut self,
        dir: &Path,
        quiescent: bool,
        sink: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<PassSummary> {
        let root = rustix::fs::open(dir, DIRECTORY, Mode::empty())?;
        let began = SystemTime::now();
        if !self.metadata_only && !self.is_ending && self.image.is_none() {
            rustix::fs::syncfs(&root)?;
        }
        let mut pass = Pass {
            metadata_only: self.metadata_only,
            image: self.image.as_ref(),
            only: self.only.clone().map(String::into_bytes),
            before: std::mem::take(&mut self.sent),
            now: BTreeMap::new(),
            linked: BTreeMap::new(),
            since: self.since.take(),
            quiescent,
            out: Vec::with_capacity(BATCH_BYTES + BLOCK_BYTES),
            sink,
            done: PassSummary::default(),
        };
        match &self.image {
            Some(ImageDir { volume, .. }) => {
                pass.send_entry(volume, Kind::Dir, &rustix::fs::fstat(&root)?, Some(&root))?;
                pass.directory(root.as_fd(), volume, 1)?;
            }
            None => pass.directory(root.as_fd(), &[], 0)?,
        }
        // Remove a directory's contents before the directory.
        for path in std::mem::take(&mut pass.before).into_keys().rev() {
            pass.frame(&Frame::Control(Control::Gone { path }))?;
        }
        pass.frame(&Frame::Control(Control::End))?;
        pass.flush()?;
        self.sent = pass.now;
        let done = pass.done;
        self.since = Some(began);
        Ok(done)
    }
}

const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

impl Pass<'_> {
    fn frame(&mut self, frame: &Frame<'_>) -> io::Result<()> {
        put(&mut self.out, frame)?;
        if self.out.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let full = std::mem::replace(&mut self.out, Vec::with_capacity(BATCH_BYTES + BLOCK_BYTES));
        if full.is_empty() { Ok(()) } else { (self.sink)(full) }
    }

    fn directory(&mut self, dir: BorrowedFd<'_>, path: &[u8], depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(with_path(
                path,
                "cannot copy the volume: directories are nested too deeply",
            ));
        }
        let mut names = Vec::new();
        for entry in Dir::read_from(dir)? {
            let name = entry?.file_name().to_bytes().to_vec();
            // Top-level dot files belong to the node.
            let included = depth > 0
                || !name.starts_with(b".") && self.only.as_ref().is_none_or(|only| *only == name);
            if name != b"." && name != b".." && included {
                names.push(name);
            }
        }
        names.sort();
        for name in names {
            let mut inner = path.to_vec();
            if !inner.is_empty() {
                inner.push(b'/');
            }
            inner.extend(&name);
            match self.entry(dir, &name, &inner, depth) {
                // Deleted during the walk.
                Err(error) if !self.quiescent && error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(with_path(&inner, error)),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    fn entry(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &[u8],
        path: &[u8],
        depth: usize,
    ) -> io::Result<()> {
        let name = Path::new(std::ffi::OsStr::from_bytes(name));
        let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if self.now.len() >= ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "cannot copy a volume with more than {ENTRIES_MAX} files"
            )));
        }
        let open = |flags| rustix::fs::openat(dir, name, flags | OFlags::NONBLOCK, Mode::empty());
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                let fd = open(DIRECTORY)?;
                self.send_entry(path, Kind::Dir, &stat, Some(&fd))?;
                self.remember(path, RemoteFile::default());
                self.directory(fd.as_fd(), path, depth + 1)
            }
            FileType::RegularFile if self.linked.contains_key(&inode(&stat)) => {
                let to = self.linked[&inode(&stat)].clone();
                self.send_entry(path, Kind::Link { to }, &stat, None)?;
                self.remember(path, RemoteFile::default());
                Ok(())
            }
            FileType::RegularFile => {
                let fd = open(OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC)?;
                self.file(fd, path)
            }
            FileType::Symlink => {
                let to = rustix::fs::readlinkat(dir, name, Vec::new())?.into_bytes();
                self.send_entry(path, Kind::Symlink { to }, &stat, None)?;
                self.remember(path, RemoteFile::default());
                Ok(())
            }
            FileType::Fifo => {
                self.send_entry(path, Kind::Fifo, &stat, None)?;
                self.remember(path, RemoteFile::default());
                Ok(())
            }
            // Sockets are recreated by their listeners, and containers have their own device nodes.
            _ => Ok(()),
        }
    }

    fn remember(&mut self, path: &[u8], sent: RemoteFile) {
        self.before.remove(path);
        self.now.insert(path.to_vec(), sent);
        self.done.entries += 1;
    }

    fn send_entry(
        &mut self,
        path: &[u8],
        kind: Kind,
        stat: &Stat,
        fd: Option<&OwnedFd>,
    ) -> io::Result<()> {
        let mut entry = Entry {
            path: path.to_vec(),
            kind,
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified: (stat.st_mtime, stat.st_mtime_nsec as i64),
            attributes: fd.map(attributes).transpose()?.unwrap_or_default(),
        };
        if let Some(ImageDir { ids, .. }) = self.image {
            entry.uid = ids.inside(entry.uid).unwrap_or(0);
            entry.gid = ids.inside(entry.gid).unwrap_or(0);
            entry.attributes = entry.attributes.into_iter().filter_map(of_volume).collect();
        }
        self.frame(&Frame::Control(Control::Entry(entry)))
    }

    fn file(&mut self, fd: OwnedFd, path: &[u8]) -> io::Result<()> {
        let stat = rustix::fs::fstat(&fd)?;
        let bytes = u64::try_from(stat.st_size).unwrap_or(0);
        let changed = (stat.st_ctime, stat.st_ctime_nsec as i64);
        let before = self
            .before
            .remove(path)
            .and_then(|sent| Some((sent.blocks?, sent.inode, sent.changed)));
        let linked = stat.st_nlink > 1;
        // Always resend a hard-linked file: the receiver may have one of its names as a separate
        // file.
        let old = before.filter(|_| !linked);
        let kind = Kind::File { bytes, fresh: old.is_none() };
        self.send_entry(path, kind, &stat, Some(&fd))?;
        if linked {
            self.linked.insert(inode(&stat), path.to_vec());
        }
        let (old, same) = match old {
            Some((blocks, inode, at)) => {
                let same = inode == stat.st_ino && at == changed && self.is_old(changed);
                (blocks, same)
            }
            None => (Vec::new(), false),
        };
        let blocks =
            if same || self.metadata_only { Some(old) } else { self.blocks(fd, bytes, &old)? };
        let blocks = blocks.filter(|_| !linked);
        self.remember(path, RemoteFile { blocks, inode: stat.st_ino, changed });
        Ok(())
    }

    /// Whether a change at this ctime was covered by the previous pass.
    fn is_old(&self, changed: (i64, i64)) -> bool {
        let at =
            UNIX_EPOCH + Duration::new(u64::try_from(changed.0).unwrap_or(0), changed.1 as u32);
        self.since.and_then(|since| since.checked_sub(CTIME_MARGIN)).is_some_and(|since| at < since)
    }

    /// Sends the blocks that the receiver lacks and returns all block hashes. `None`: the file
    /// shrank meanwhile, so the receiver's tail is unknown.
    fn blocks(&mut self, fd: OwnedFd, bytes: u64, old: &[Hash]) -> io::Result<Option<Vec<Hash>>> {
        let mut left = bytes;
        let mut file = std::fs::File::from(fd).take(bytes);
        let mut block = vec![0; BLOCK_BYTES];
        let mut hashes = Vec::new();
        loop {
            let mut len = 0;
            while len < BLOCK_BYTES {
                match file.read(&mut block[len..]) {
                    Ok(0) => break,
                    Ok(n) => len += n,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            if len == 0 {
                return Ok(Some(hashes).filter(|_| left == 0));
            }
            left -= len as u64;
            let bytes = &block[..len];
            let hash = hash(bytes);
            let at = hashes.len();
            // Beyond its old length the receiver has a hole.
            let same = match old.get(at) {
                Some(old) => *old == hash,
                None => bytes.iter().all(|byte| *byte == 0),
            };
            if !same {
                let offset = (at * BLOCK_BYTES) as u64;
                put(&mut self.out, &Frame::Data { offset, bytes })?;
                self.done.bytes += len as u64;
                if self.out.len() >= BATCH_BYTES {
                    self.flush()?;
                }
            }
            hashes.push(hash);
        }
    }
}

fn inode(stat: &Stat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

/// Converts an xattr of an image file for a volume. Only capabilities are kept: programs depend on
/// them, and the disk may refuse others.
fn of_volume((name, mut value): (Vec<u8>, Vec<u8>)) -> Option<(Vec<u8>, Vec<u8>)> {
    if name != b"security.capability" {
        return None;
    }
    // Through the pod's map the kernel shows revision 3, which ends with the map's root; see
    // capabilities(7). Revision 2 is for any.
    if value.len() == CAPABILITY_3_BYTES {
        value.truncate(CAPABILITY_3_BYTES - 4);
        value[3] = 2;
    }
    Some((name, value))
}

fn hash(bytes: &[u8]) -> Hash {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let mut hash = Hash::default();
    hash.copy_from_slice(&digest.as_ref()[..16]);
    hash
}

/// Extended attributes; none where the file system has no such thing.
pub(super) fn attributes(fd: &OwnedFd) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = vec![0; 64 << 10];
    let len = match rustix::fs::flistxattr(fd, &mut names) {
        Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
        len => len?,
    };
    let names = names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let mut attributes = Vec::new();
    for name in names {
        let mut value = vec![0; 64 << 10];
        match rustix::fs::fgetxattr(fd, name, &mut value) {
            Ok(len) => attributes.push((name.to_vec(), value[..len].to_vec())),
            Err(Errno::NODATA) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(attributes)
}

/// An error that names the file.
pub(super) fn with_path(path: &[u8], error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", String::from_utf8_lossy(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_of_a_file_in_an_image_hold_for_any_pod_of_the_volume() {
        let mut shown = vec![1, 0, 0, 3];
        shown.resize(20, 4);
        let stored = [&[1, 0, 0, 2], &shown[4..]].concat();
        shown.extend([0, 0, 1, 0]);
        let name = b"security.capability".to_vec();
        assert_eq!(of_volume((name.clone(), shown)), Some((name, stored)));
        assert_eq!(of_volume((b"user.note".to_vec(), vec![1])), None);
    }
}
