//! Gives an empty network volume the files, owner and mode of an image's directory, as Docker does.
//!
//! Pods on other nodes may use the volume meanwhile, and may fill it too. So every step goes by
//! descriptor and follows no link. The files are copied into a hidden directory, and then renamed
//! into place unless something is there.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, SystemTime};

use containers::beneath::path_of;
use containers::userns::IdMap;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Uid};
use storage::volumes::prepare::Seed;

const STAGING: &str = ".quelea-fill.";
/// A hidden directory of this age was left by a power cut.
const STAGING_AGE: Duration = Duration::from_secs(3600);
const DEPTH_MAX: usize = 64;
const ENTRY: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);
const DIRECTORY: OFlags = ENTRY.union(OFlags::DIRECTORY);

fn is_staging(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(STAGING.as_bytes())
}

/// Whether a volume has no files of its own.
pub(crate) fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name != "lost+found" && !is_staging(&name) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn names(dir: &OwnedFd) -> io::Result<Vec<OsString>> {
    fs::read_dir(path_of(dir))?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Translates the owners of the image's files, which have the pod's host ids.
#[derive(Clone, Copy)]
struct Owners {
    ids: IdMap,
    offset: u32,
}

impl Owners {
    fn of(self, stat: &Stat) -> (Option<Uid>, Option<Gid>) {
        let stored = |id| self.ids.inside(id).unwrap_or(0) + self.offset;
        (Some(Uid::from_raw(stored(stat.st_uid))), Some(Gid::from_raw(stored(stat.st_gid))))
    }

    /// Returns false if the server keeps no owners, or does not let this node change them.
    fn apply(self, to: &OwnedFd, stat: &Stat) -> bool {
        let (uid, gid) = self.of(stat);
        let is_owned = rustix::fs::fchown(to, uid, gid).is_ok();
        // With another owner than the image's, the pod needs the rights of that owner as "other".
        let mode = if is_owned { stat.st_mode } else { stat.st_mode | (stat.st_mode & 0o700) >> 6 };
        let _ = rustix::fs::fchmod(to, Mode::from_raw_mode(mode & 0o7777));
        is_owned
    }
}

/// Returns whether files were added. `offset` is added to the pod's ids in the volume.
pub(crate) fn fill(dir: &Path, seed: &Seed, ids: IdMap, offset: u32) -> io::Result<bool> {
    // A server that squashes root may not let it list a directory that a pod has closed.
    if !is_empty(dir).unwrap_or(false)
        || rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_err()
    {
        return Ok(false);
    }
    let root = rustix::fs::open(&seed.root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let from = rustix::fs::openat2(root, &seed.path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?;
    let (volume, owners) =
        (rustix::fs::open(dir, DIRECTORY, Mode::empty())?, Owners { ids, offset });
    let (stat, entries) = (rustix::fs::fstat(&from)?, names(&from)?);
    remove_leftovers(dir)?;
    if !entries.is_empty() {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let name = format!("{STAGING}{now:x}.{}", std::process::id());
        rustix::fs::mkdirat(&volume, &name, Mode::RWXU)?;
        let staging = rustix::fs::openat(&volume, &name, DIRECTORY, Mode::empty())?;
        let filled = copy(&from, &staging, owners, 0).and_then(|()| publish(&staging, &volume));
        drop(staging);
        let removed = fs::remove_dir_all(dir.join(name));
        filled.and(removed)?;
    }
    // A mount point that only root can write to does not lock out a user who has the volume.
    let is_for_root = ids.inside(stat.st_uid) == Some(0) && stat.st_mode & 0o022 == 0;
    if !is_for_root || rustix::fs::fstat(&volume)?.st_uid == offset {
        owners.apply(&volume, &stat);
    }
    Ok(!entries.is_empty())
}

fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten().filter(|entry| is_staging(&entry.file_name())) {
        let changed = entry.metadata().and_then(|metadata| metadata.modified());
        if changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > STAGING_AGE)) {
            // Another node may be removing it too.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

/// Copies directories, files and symbolic links.
fn copy(from: &OwnedFd, to: &OwnedFd, owners: Owners, depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(io::Error::other(format!("directories are nested deeper than {DEPTH_MAX}")));
    }
    for name in &names(from)? {
        let open = |dir, flags| rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR);
        let stat = rustix::fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                rustix::fs::mkdirat(to, name, Mode::RWXU)?;
                let new = open(to, DIRECTORY)?;
                copy(&open(from, DIRECTORY)?, &new, owners, depth + 1)?;
                owners.apply(&new, &stat);
            }
            FileType::RegularFile => {
                let mut new =
                    File::from(open(to, ENTRY | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?);
                io::copy(&mut File::from(open(from, ENTRY)?), &mut new)?;
                new.sync_all()?;
                owners.apply(&new.into(), &stat);
            }
            FileType::Symlink => {
                rustix::fs::symlinkat(rustix::fs::readlinkat(from, name, [])?, to, name)?;
                let (uid, gid) = owners.of(&stat);
                let _ = rustix::fs::chownat(to, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
            }
            _ => {}
        }
    }
    Ok(())
}

/// NFS has no `RENAME_NOREPLACE`, so this looks first.
fn publish(staging: &OwnedFd, volume: &OwnedFd) -> io::Result<()> {
    let exists = |name| rustix::fs::statat(volume, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
    for name in names(staging)?.iter().filter(|name| !exists(*name)) {
        match rustix::fs::renameat(staging, name, volume, name) {
            Err(errno) if !exists(name) => return Err(errno.into()),
            _ => {}
        }
    }
    Ok(rustix::fs::syncfs(volume)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    fn only_an_empty_volume_gets_the_images_files_with_the_servers_ids() {
        let (dir, ids) = (scratch::temp_dir("netfs-fill"), IdMap::slot(7).unwrap());
        let (image, volume) = (dir.join("root/data"), dir.join("volume"));
        for new in [image.join("sub"), volume.join("lost+found")] {
            fs::create_dir_all(new).unwrap();
        }
        fs::write(image.join("sub/file"), "text").unwrap();
        symlink("/etc/passwd", image.join("link")).unwrap();
        for (path, mode) in [(image.clone(), 0o750), (image.join("sub/file"), 0o640)] {
            chown(&path, Some(ids.outside + 33), Some(ids.outside + 34)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let seed = Seed { root: dir.join("root"), path: "/data".into() };
        assert!(fill(&volume, &seed, ids, 1000).unwrap());
        for (path, mode) in [(volume.clone(), 0o750), (volume.join("sub/file"), 0o640)] {
            let seen = fs::metadata(path).unwrap();
            assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o7777), (1033, 1034, mode));
        }
        assert_eq!(fs::read_link(volume.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 3, "the hidden directory is gone");
        fs::remove_file(volume.join("sub/file")).unwrap();
        assert!(!fill(&volume, &seed, ids, 1000).unwrap() && !volume.join("sub/file").exists());
        fs::remove_dir_all(dir).unwrap();
    }
}
