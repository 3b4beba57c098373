//! Copies files into a hidden directory of a volume, and from there into place. Pods may change the
//! volume meanwhile, so every step goes by descriptor and follows no link.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use containers::beneath::path_of;
use containers::userns::IdMap;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid};

/// The start of a hidden directory's name.
pub(crate) const STAGING: &str = ".quelea-fill.";
/// A hidden directory of this age was left by a power cut.
const STAGING_AGE: Duration = Duration::from_secs(3600);
const DEPTH_MAX: usize = 256;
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

pub(crate) fn names(dir: &OwnedFd) -> io::Result<Vec<OsString>> {
    fs::read_dir(path_of(dir))?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Translates the owners of the source to those in the volume.
#[derive(Clone, Copy)]
pub(crate) struct Owners {
    /// Set if the source has a pod's host ids, and not those of its containers.
    pub(crate) ids: Option<IdMap>,
    pub(crate) offset: u32,
}

impl Owners {
    fn of(self, stat: &Stat) -> (Option<Uid>, Option<Gid>) {
        let stored = |id: u32| {
            let inside = self.ids.map_or(id, |ids| ids.inside(id).unwrap_or(0));
            inside.min(IdMap::RANGE - 1) + self.offset
        };
        (Some(Uid::from_raw(stored(stat.st_uid))), Some(Gid::from_raw(stored(stat.st_gid))))
    }

    /// Sets the owner, mode and times, as far as the server keeps them and lets this node do so.
    pub(crate) fn apply(self, to: &OwnedFd, stat: &Stat) {
        let (uid, gid) = self.of(stat);
        let is_owned = rustix::fs::fchown(to, uid, gid).is_ok();
        // With another owner than the source's, the pod needs the rights of that owner as "other".
        let mode = if is_owned { stat.st_mode } else { stat.st_mode | (stat.st_mode & 0o700) >> 6 };
        let _ = rustix::fs::fchmod(to, Mode::from_raw_mode(mode & 0o7777));
        let nanoseconds = stat.st_mtime_nsec.try_into().unwrap_or(0);
        let at = Timespec { tv_sec: stat.st_mtime, tv_nsec: nanoseconds };
        let _ = rustix::fs::futimens(to, &Timestamps { last_access: at, last_modification: at });
    }
}

pub(crate) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten().filter(|entry| is_staging(&entry.file_name())) {
        let changed = entry.metadata().and_then(|metadata| metadata.modified());
        if changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > STAGING_AGE)) {
            // Another node may be removing it too.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

/// Copies directories, files, and symbolic and hard links.
pub(crate) fn copy(from: &OwnedFd, to: &OwnedFd, owners: Owners) -> io::Result<()> {
    Copier { root: to, owners, linked: BTreeMap::new() }.directory(from, to, Path::new(""))
}

struct Copier<'a> {
    root: &'a OwnedFd,
    owners: Owners,
    /// The first copy of each inode that has several names, relative to `root`.
    linked: BTreeMap<u64, PathBuf>,
}

impl Copier<'_> {
    fn directory(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path) -> io::Result<()> {
        if path.components().count() > DEPTH_MAX {
            return Err(io::Error::other(format!(
                "directories are nested deeper than {DEPTH_MAX}"
            )));
        }
        for name in &names(from)? {
            let open = |dir, flags| rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR);
            let stat = rustix::fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    rustix::fs::mkdirat(to, name, Mode::RWXU)?;
                    let new = open(to, DIRECTORY)?;
                    self.directory(&open(from, DIRECTORY)?, &new, &path.join(name))?;
                    self.owners.apply(&new, &stat);
                }
                FileType::RegularFile if self.link(&stat, to, path, name) => {}
                FileType::RegularFile => {
                    let flags = ENTRY | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
                    let mut new = File::from(open(to, flags)?);
                    io::copy(&mut File::from(open(from, ENTRY)?), &mut new)?;
                    new.sync_all()?;
                    self.owners.apply(&new.into(), &stat);
                }
                FileType::Symlink => {
                    rustix::fs::symlinkat(rustix::fs::readlinkat(from, name, [])?, to, name)?;
                    let (uid, gid) = self.owners.of(&stat);
                    let _ = rustix::fs::chownat(to, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns false if the file is the first of its inode, or the server has no hard links.
    fn link(&mut self, stat: &Stat, to: &OwnedFd, path: &Path, name: &OsStr) -> bool {
        if stat.st_nlink < 2 {
            return false;
        }
        let first = self.linked.entry(stat.st_ino).or_insert_with(|| path.join(name));
        rustix::fs::linkat(self.root, &*first, to, name, AtFlags::empty()).is_ok()
    }
}

/// Moves the entries that the volume lacks. NFS has no `RENAME_NOREPLACE`, so this looks first.
pub(crate) fn publish(staging: &OwnedFd, volume: &OwnedFd) -> io::Result<()> {
    let exists = |name| rustix::fs::statat(volume, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
    for name in names(staging)?.iter().filter(|name| !exists(*name)) {
        match rustix::fs::renameat(staging, name, volume, name) {
            Err(errno) if !exists(name) => return Err(errno.into()),
            _ => {}
        }
    }
    Ok(rustix::fs::syncfs(volume)?)
}
