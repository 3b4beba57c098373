//! Copies files into a hidden directory of a volume, and from there into place. Pods may change the
//! volume meanwhile, so every step goes by descriptor and follows no link.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use containers::userns::IdMap;
use fstree::{Cursor, Entry, HardLinks, Step, Walk};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};
pub(crate) use storage::volumes::mounted::STAGING;
use storage::volumes::mounted::translate;

/// A hidden directory of this age was left by a power cut.
const STAGING_AGE: Duration = Duration::from_secs(3600);
const ENTRY: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);
pub(crate) const DIRECTORY: OFlags = ENTRY.union(OFlags::DIRECTORY);

fn is_staging(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(STAGING.as_bytes())
}

/// Whether an entry of a volume's top directory belongs to its pods.
pub(crate) fn is_data(name: &OsStr) -> bool {
    name != "lost+found" && !is_staging(name)
}

/// Whether a volume has no files of its own.
pub(crate) fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if is_data(&entry?.file_name()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Translates the owners of the source to those in the volume.
#[derive(Clone, Copy)]
pub(crate) struct Owners {
    /// Set if the source has a pod's host ids, and not those of its containers.
    pub(crate) ids: Option<IdMap>,
    pub(crate) offset: u32,
}

impl Owners {
    fn stored(self, id: u32) -> u32 {
        let inside = self.ids.map_or(id, |ids| ids.inside(id).unwrap_or(0));
        inside.min(IdMap::RANGE - 1) + self.offset
    }

    fn of(self, stat: &Stat) -> (Option<Uid>, Option<Gid>) {
        let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| self.stored(id));
        (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))
    }

    /// Sets the owner, mode and times, as far as the server keeps them and lets this node do so.
    pub(crate) fn apply(self, to: &impl AsFd, stat: &Stat) {
        let (uid, gid) = self.of(stat);
        let is_owned = rustix::fs::fchown(to, uid, gid).is_ok();
        // With another owner than the source's, the pod needs the rights of that owner as "other".
        let mode = if is_owned { stat.st_mode } else { stat.st_mode | (stat.st_mode & 0o700) >> 6 };
        let _ = rustix::fs::fchmod(to, Mode::from_raw_mode(mode & 0o7777));
        let nanoseconds = stat.st_mtime_nsec.try_into().unwrap_or(0);
        let at = Timespec { tv_sec: stat.st_mtime, tv_nsec: nanoseconds };
        let _ = rustix::fs::futimens(to, &Timestamps { last_access: at, last_modification: at });
    }

    /// Like [`Self::apply`], and with the extended attributes that a container can set.
    pub(crate) fn copy_metadata(self, from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
        self.apply(&to, &rustix::fs::fstat(from)?);
        for (name, value) in
            translate(fstree::attributes(from)?, &|id| self.stored(id), self.offset)
        {
            let _ = rustix::fs::fsetxattr(to, name, &value, XattrFlags::empty());
        }
        Ok(())
    }
}

pub(crate) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten().filter(|entry| is_staging(&entry.file_name())) {
        let changed = entry.metadata().and_then(|metadata| metadata.modified());
        if changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > STAGING_AGE)) {
            // Another node may be removing it too.
            let _ = fstree::remove(entry.path());
        }
    }
    Ok(())
}

/// Copies directories, files with their holes, symbolic and hard links, and FIFOs.
pub(crate) fn copy(from: &OwnedFd, to: &OwnedFd, owners: Owners) -> io::Result<()> {
    let (from, to) = (Walk::new(Cursor::at(from)?).strict(true), Cursor::at(to)?);
    let mut copier = Copier { from, to, owners, links: HardLinks::default() };
    while let Some(step) = copier.from.step()? {
        let (copied, name) = match step {
            Step::Entry(entry) => (copier.entry(&entry), entry.name),
            Step::End if copier.from.depth() == 0 => break,
            Step::End => (copier.end_directory(), Vec::new()),
        };
        copier.from.unless_gone(&name, copied)?;
    }
    Ok(())
}

struct Copier {
    from: Walk,
    to: Cursor,
    owners: Owners,
    links: HardLinks,
}

impl Copier {
    fn entry(&mut self, Entry { name, kind, stat }: &Entry) -> io::Result<()> {
        let (name, to) = (name.as_slice(), self.to.dir()?);
        match kind {
            FileType::Directory => {
                rustix::fs::mkdirat(to, name, Mode::RWXU)?;
                self.to.enter(name)?;
                self.from.enter(name)?;
            }
            FileType::RegularFile => {
                let first = self.links.earlier(stat, &self.from.path_of(name))?;
                // A server without hard links gets another copy.
                if first.is_none_or(|first| self.link(&first, name).is_err()) {
                    self.file(name)?;
                }
            }
            FileType::Symlink => {
                rustix::fs::symlinkat(self.from.read_link(name)?, to, name)?;
                let (uid, gid) = self.owners.of(stat);
                let _ = rustix::fs::chownat(to, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
            }
            // Not every server has them.
            FileType::Fifo if rustix::fs::mknodat(to, name, *kind, Mode::RUSR, 0).is_ok() => {
                self.owners.apply(&self.to.open_entry(name, OFlags::NONBLOCK)?, stat);
            }
            _ => {}
        }
        Ok(())
    }

    fn file(&self, name: &[u8]) -> io::Result<()> {
        let (old, _) = self.from.open_file(name)?;
        let flags = ENTRY | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let new =
            File::from(rustix::fs::openat(self.to.dir()?, name, flags, Mode::RUSR | Mode::WUSR)?);
        fstree::copy_data(&old, &new)?;
        new.sync_all()?;
        self.owners.copy_metadata(old.as_fd(), new.as_fd())
    }

    fn link(&self, first: &[u8], name: &[u8]) -> io::Result<()> {
        let (parent, first) = fstree::split(first);
        let parent = self.to.open_dir(parent)?;
        Ok(rustix::fs::linkat(parent, first, self.to.dir()?, name, AtFlags::empty())?)
    }

    fn end_directory(&mut self) -> io::Result<()> {
        // With its own mode the directory may no longer let this node out.
        let new = self.to.dir()?.try_clone_to_owned()?;
        self.to.leave()?;
        self.owners.copy_metadata(self.from.dir()?, new.as_fd())
    }
}

/// Moves the entries that the volume lacks. NFS has no `RENAME_NOREPLACE`, so this looks first.
pub(crate) fn publish(staging: &OwnedFd, volume: &OwnedFd) -> io::Result<()> {
    let exists = |name: &[u8]| rustix::fs::statat(volume, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
    let mut walk = Walk::new(Cursor::at(staging)?);
    while let Some(Entry { name, .. }) = walk.entry()? {
        if !exists(&name)
            && let Err(errno) = rustix::fs::renameat(staging, &name[..], volume, &name[..])
            && !exists(&name)
        {
            return Err(fstree::with_path(&name, errno));
        }
    }
    Ok(rustix::fs::syncfs(volume)?)
}
