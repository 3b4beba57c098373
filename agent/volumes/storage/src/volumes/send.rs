//! Sends a slot's files to another node in passes: first everything, then what has changed.
//!
//! An entry is sent again if its ctime, which programs cannot set, is newer than the last pass; the
//! others cost one `stat`. A file's blocks are compared by SHA-256 with those already sent. Writes
//! through mmap update ctime only if the page was clean, so each pass starts with a sync.

mod log;
mod placement;
mod tree;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use blockdev::writes::WriteLog;
use containers::userns::IdMap;
use fstree::{Cursor, HardLinks, Step, Walk};
use rustix::fs::{FileType, Stat};

use self::tree::{Remote, RemoteTree, Stamp, Version, Visit};
use super::destination::Destination;
use super::mounted::{STAGING, StoredIds};
use super::wire::{BLOCK_BYTES, Control, Entry, Frame, Kind, PARENT_BYTES_MAX, put};

/// Files and directories of one slot.
pub(super) const ENTRIES_MAX: u64 = 1 << 21;
/// File timestamps are coarse, and the clock may be adjusted during a pass.
const CTIME_MARGIN: Duration = Duration::from_secs(2);
/// Frames are flushed in batches of this size.
const BATCH_BYTES: usize = 256 << 10;

/// A smaller file is read faster than it is flushed.
const TRACED_BYTES_MIN: u64 = 1 << 20;

/// One of this many entries is sent even if it is unchanged, so that no receiver times out.
const KEEPALIVE_ENTRIES: u64 = 4096;

/// Size of a revision 3 `security.capability`, which includes a root uid.
const CAPABILITY_3_BYTES: usize = 24;

static ZEROS: [u8; 1024] = [0; 1024];

type Hash = [u8; 16];
/// The offsets and hashes of a file's blocks, in order. All others hold zeros.
type Blocks = Vec<(u64, Hash)>;

/// A directory below the root that the walk is in. It is noted in its parent at its end.
struct Level {
    parent: Visit,
    name: Vec<u8>,
    before: Option<Version>,
    stamp: Stamp,
}

/// Remembers what the receiver has, from one pass to the next.
#[derive(Debug, Default)]
pub struct Sender {
    /// The volume to send; `None` for all.
    only: Option<String>,
    sent: RemoteTree,
    /// The start of the previous pass.
    since: Option<SystemTime>,
    /// No pass follows the next one, which therefore needs no sync.
    is_ending: bool,
    /// Set if the directory is sent as one volume, with that name.
    root: Option<(Vec<u8>, Root)>,
    /// Spares it the reading of unchanged blocks; see [`placement`].
    pub(super) writes: Option<WriteLog>,
}

/// What a directory is that is sent as a volume. Volumes store ids as a pod sees them.
#[derive(Clone, Copy, Debug)]
enum Root {
    /// With the pod's id map.
    Image(IdMap),
    Mount(StoredIds),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PassSummary {
    /// Bytes of files that were sent.
    pub bytes: u64,
    /// Files and directories there are.
    pub entries: u64,
}

struct Pass<'a> {
    sender: &'a mut Sender,
    /// The current directory, and the way to it.
    visit: Visit,
    levels: Vec<Level>,
    /// The start of every path.
    prefix: Vec<u8>,
    links: HardLinks,
    block: Vec<u8>,
    out: Vec<u8>,
    sink: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    /// If it is set, the entries are created there with reflinks, and nothing is sent.
    clones: Option<Destination>,
    done: PassSummary,
}

impl Sender {
    /// Sends one volume, or all.
    pub fn of(only: Option<String>) -> Self {
        Self { only, ..Self::default() }
    }

    /// Sends an image directory as this volume.
    pub(super) fn of_image(volume: &str, ids: IdMap) -> Self {
        Self { root: Some((volume.into(), Root::Image(ids))), ..Self::default() }
    }

    /// Sends a mounted file system as this volume.
    pub(super) fn of_mount(volume: &str, ids: StoredIds) -> Self {
        Self { root: Some((volume.into(), Root::Mount(ids))), ..Self::default() }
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
        self.walk(dir, quiescent, sink, None)
    }

    /// As [`Self::pass`], into a directory of the same file system. Its files share their blocks.
    pub(super) fn clone_pass(&mut self, dir: &Path, quiescent: bool, to: &Path) -> io::Result<()> {
        self.walk(dir, quiescent, &mut |_| Ok(()), Some(Destination::open(to)?)).map(drop)
    }

    fn walk(
        &mut self,
        dir: &Path,
        quiescent: bool,
        sink: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
        clones: Option<Destination>,
    ) -> io::Result<PassSummary> {
        // A volume may be a file system of its own.
        let root = Cursor::open(dir)?.with_mounts(1);
        let began = SystemTime::now();
        if !self.is_ending && !matches!(self.root, Some((_, Root::Image(_)))) {
            rustix::fs::syncfs(root.dir()?)?;
        }
        if let Some(writes) = &self.writes {
            writes.begin_round(self.is_ending);
        }
        // The root of an image or of a mount is not the node's to write to.
        if self.root.is_none() {
            self.sent.log.keep_in(dir);
        }
        let pass = Pass {
            visit: self.sent.begin(),
            sender: self,
            levels: Vec::new(),
            prefix: Vec::new(),
            links: HardLinks::default(),
            block: vec![0; BLOCK_BYTES],
            out: Vec::with_capacity(BATCH_BYTES + BLOCK_BYTES),
            sink,
            clones,
            done: PassSummary::default(),
        };
        let done = pass.run(Walk::new(root).at_most(ENTRIES_MAX).strict(quiescent));
        self.since = Some(began);
        done.inspect_err(|_| self.sent = RemoteTree::default())
    }

    /// Whether an entry of the top directory is sent. A slot's dot files belong to the node.
    fn includes(&self, name: &[u8]) -> bool {
        let is_wanted = self.only.as_ref().is_none_or(|only| only.as_bytes() == name);
        match self.root {
            Some((_, Root::Image(_))) => true,
            Some((_, Root::Mount(_))) => !name.starts_with(STAGING.as_bytes()),
            None => is_wanted && !name.starts_with(b"."),
        }
    }
}

impl Pass<'_> {
    fn frame(&mut self, frame: &Frame<'_>) -> io::Result<()> {
        put(&mut self.out, frame)?;
        if self.out.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let full = std::mem::replace(&mut self.out, Vec::with_capacity(BATCH_BYTES + BLOCK_BYTES));
        if full.is_empty() { Ok(()) } else { (self.sink)(full) }
    }

    fn run(mut self, mut walk: Walk) -> io::Result<PassSummary> {
        if let Some((volume, _)) = self.sender.root.clone() {
            let root = walk.dir()?;
            self.send_entry(&volume, Kind::Dir, &rustix::fs::fstat(root)?, Some(root))?;
            self.prefix = [&volume[..], b"/"].concat();
        }
        while let Some(step) = walk.step()? {
            match step {
                Step::Entry(entry) if walk.depth() == 0 && !self.sender.includes(&entry.name) => {}
                Step::Entry(entry) => {
                    let sent = self.entry(&mut walk, &entry);
                    walk.unless_gone(&entry.name, sent)?;
                }
                Step::End => self.end_directory(&walk)?,
            }
        }
        self.clones.as_mut().map_or(Ok(()), Destination::settle)?;
        self.frame(&Frame::Control(Control::End))?;
        self.flush().map(|()| self.done)
    }

    /// Removes what only the receiver has in this directory, with everything below.
    fn end_directory(&mut self, walk: &Walk) -> io::Result<()> {
        let (mut tree, visit) = (std::mem::take(&mut self.sender.sent), self.visit);
        let directory = tree.leave(visit, &mut |name| {
            let path = walk.archive_path(&self.prefix, name)?;
            match &mut self.clones {
                Some(clones) => clones.remove(&path),
                None => self.frame(&Frame::Control(Control::Gone { path })),
            }
        })?;
        match self.levels.pop() {
            Some(Level { parent, name, before, stamp }) => {
                self.visit = parent;
                tree.put(&mut self.visit, &name, before, (stamp, Remote::Directory(directory)))?;
            }
            None => tree.root = directory,
        }
        self.sender.sent = tree;
        Ok(())
    }

    fn entry(&mut self, walk: &mut Walk, entry: &fstree::Entry) -> io::Result<()> {
        let fstree::Entry { name, kind, stat } = entry;
        let before = self.sender.sent.find(&self.visit, name)?;
        let old = before.as_ref().map(|it| it.remote);
        // A name that is created again during the listing can come twice.
        if before.as_ref().is_some_and(|it| self.sender.sent.is_seen(it)) {
            return Ok(());
        }
        let path = walk.archive_path(&self.prefix, name)?;
        let mut stamp = stamp_of(stat);
        let is_keepalive = (self.done.entries + 1).is_multiple_of(KEEPALIVE_ENTRIES);
        let is_unchanged = self.is_old(stamp.1)
            && before.as_ref().is_some_and(|it| it.stamp == stamp && it.remote != Remote::Other);
        // The last pass must name each volume, and a long path continues the one before it.
        let is_skipped =
            is_unchanged && !is_keepalive && walk.depth() > 0 && path.len() <= PARENT_BYTES_MAX;
        let remote = match kind {
            FileType::Directory => {
                walk.enter(name)?;
                let sent = if is_skipped { Ok(stamp) } else { self.directory(walk, &path) };
                // Also after a failure, the walk comes to this directory's end.
                let parent = std::mem::replace(&mut self.visit, self.sender.sent.enter(old));
                let stamp = sent.as_ref().copied().unwrap_or_default();
                self.levels.push(Level { parent, name: name.clone(), before, stamp });
                return sent.and_then(|_| self.count(is_keepalive));
            }
            _ if is_skipped && self.links.earlier(stat, &path)?.is_none() => {
                old.unwrap_or(Remote::Other)
            }
            FileType::RegularFile => {
                let (file, stat) = walk.open_file(name)?;
                let is_unchanged = is_unchanged && stamp_of(&stat) == stamp;
                stamp = stamp_of(&stat);
                self.file(&file, &stat, &path, old, is_unchanged)?
            }
            FileType::Symlink => {
                self.send_entry(&path, Kind::Symlink { to: walk.read_link(name)? }, stat, None)?;
                Remote::Whole
            }
            FileType::Fifo => {
                self.send_entry(&path, Kind::Fifo, stat, None)?;
                Remote::Whole
            }
            // Sockets are recreated by their listeners, and containers have their own device nodes.
            _ => return Ok(()),
        };
        self.sender.sent.put(&mut self.visit, name, before, (stamp, remote))?;
        self.count(is_keepalive)
    }

    /// Sends the current directory. It may have taken the name of the one that the walk has seen.
    fn directory(&mut self, walk: &Walk, path: &[u8]) -> io::Result<Stamp> {
        let stat = rustix::fs::fstat(walk.dir()?)?;
        self.send_entry(path, Kind::Dir, &stat, Some(walk.dir()?)).map(|()| stamp_of(&stat))
    }

    fn count(&mut self, is_keepalive: bool) -> io::Result<()> {
        self.done.entries += 1;
        if is_keepalive { self.flush() } else { Ok(()) }
    }

    fn send_entry(
        &mut self,
        path: &[u8],
        kind: Kind,
        stat: &Stat,
        fd: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let mut entry = Entry {
            path: path.to_vec(),
            kind,
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified: (stat.st_mtime, stat.st_mtime_nsec as i64),
            attributes: fd.map(fstree::attributes).transpose()?.unwrap_or_default(),
        };
        if let Some((_, Root::Mount(ids))) = self.sender.root {
            (entry.uid, entry.gid) = (ids.id(entry.uid), ids.id(entry.gid));
            entry.attributes = ids.attributes(entry.attributes);
        } else if let Some((_, Root::Image(ids))) = self.sender.root {
            entry.uid = ids.inside(entry.uid).unwrap_or(0);
            entry.gid = ids.inside(entry.gid).unwrap_or(0);
            entry.attributes = entry.attributes.into_iter().filter_map(of_volume).collect();
        }
        if let Some(clones) = &mut self.clones {
            let Some((new, original)) = clones.make(entry)?.zip(fd) else { return Ok(()) };
            rustix::fs::ioctl_ficlone(&new.file, original)?;
            return new.finish();
        }
        // The previous entry was this one's directory, or was in it.
        let control = match fstree::split(path).0.len() {
            0..=PARENT_BYTES_MAX => Control::Entry(entry),
            shared => {
                entry.path.drain(..shared);
                Control::Nested { shared, entry }
            }
        };
        self.frame(&Frame::Control(control))
    }

    fn file(
        &mut self,
        file: &File,
        stat: &Stat,
        path: &[u8],
        before: Option<Remote>,
        is_unchanged: bool,
    ) -> io::Result<Remote> {
        if let Some(to) = self.links.earlier(stat, path)? {
            return self.send_entry(path, Kind::Link { to }, stat, None).map(|()| Remote::Other);
        }
        if self.clones.is_some() {
            let empty = Kind::File { bytes: 0, fresh: true };
            return self.send_entry(path, empty, stat, Some(file.as_fd())).map(|()| Remote::Whole);
        }
        let bytes = u64::try_from(stat.st_size).unwrap_or(0);
        // A hard-linked file is never patched: the receiver may have other names for it.
        let is_linked = stat.st_nlink > 1;
        let old = match before {
            Some(before) if is_unchanged => {
                let kind = Kind::File { bytes, fresh: false };
                return self.send_entry(path, kind, stat, Some(file.as_fd())).map(|()| before);
            }
            Some(Remote::File { blocks }) if !is_linked => {
                Some(self.sender.sent.log.get::<Blocks>(blocks)?)
            }
            _ => None,
        };
        self.send_entry(
            path,
            Kind::File { bytes, fresh: old.is_none() },
            stat,
            Some(file.as_fd()),
        )?;
        Ok(match self.blocks(file, bytes, &old.unwrap_or_default())? {
            None => Remote::Other,
            Some(_) if is_linked || self.sender.is_ending => Remote::Whole,
            Some(blocks) => Remote::File { blocks: self.sender.sent.log.push(&blocks)? },
        })
    }

    /// Whether a change at this ctime was covered by the previous pass.
    fn is_old(&self, changed: (i64, i64)) -> bool {
        let at =
            UNIX_EPOCH + Duration::new(u64::try_from(changed.0).unwrap_or(0), changed.1 as u32);
        self.sender
            .since
            .and_then(|since| since.checked_sub(CTIME_MARGIN))
            .is_some_and(|since| at < since)
    }

    /// Sends the blocks that the receiver lacks and returns all block hashes. `None`: the file
    /// shrank meanwhile, so the receiver's tail is unknown.
    fn blocks(&mut self, file: &File, bytes: u64, old: &Blocks) -> io::Result<Option<Blocks>> {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let len_at = |offset: u64| (bytes - offset).min(BLOCK) as usize;
        let writes = self.sender.writes.as_ref().filter(|_| bytes >= TRACED_BYTES_MIN);
        let extents = writes.map_or(Ok(Vec::new()), |writes| writes.extents(file))?;
        let (mut new, mut end) = (Blocks::new(), 0);
        while let Some(data) = fstree::next_data(file, end..bytes)? {
            end = data.end.next_multiple_of(BLOCK);
            for offset in (data.start - data.start % BLOCK..data.end).step_by(BLOCK_BYTES) {
                let len = len_at(offset);
                let before = old.binary_search_by_key(&offset, |it| it.0).ok().map(|at| old[at].1);
                let writes = self.sender.writes.as_ref();
                let place = writes.and_then(|it| placement::of(it, &extents, offset, len as u64));
                if let Some(same) =
                    place.as_ref().filter(|it| !it.is_written && before == Some(it.id))
                {
                    new.push((offset, same.id));
                    continue;
                }
                match file.read_exact_at(&mut self.block[..len], offset) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                    read => read?,
                }
                let block = &self.block[..len];
                let has_data = block.chunks(ZEROS.len()).any(|part| !ZEROS.starts_with(part));
                let (id, is_new) = match place {
                    Some(place) => (place.id, has_data || before.is_some()),
                    None if has_data => {
                        let id = hash(block);
                        (id, before != Some(id))
                    }
                    None => continue,
                };
                if is_new {
                    self.send_block(offset, len)?;
                }
                new.push((offset, id));
            }
        }
        for (offset, _) in old.iter().filter(|(offset, _)| *offset < bytes) {
            if new.binary_search_by_key(offset, |(offset, _)| *offset).is_err() {
                self.block.fill(0);
                self.send_block(*offset, len_at(*offset))?;
            }
        }
        Ok(Some(new))
    }

    fn send_block(&mut self, offset: u64, len: usize) -> io::Result<()> {
        put(&mut self.out, &Frame::Data { offset, bytes: &self.block[..len] })?;
        self.done.bytes += len as u64;
        if self.out.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }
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

fn stamp_of(stat: &Stat) -> Stamp {
    (stat.st_ino, (stat.st_ctime, stat.st_ctime_nsec as i64), stat.st_size)
}

fn hash(bytes: &[u8]) -> Hash {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let mut hash = Hash::default();
    hash.copy_from_slice(&digest.as_ref()[..16]);
    hash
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
