//! Gives an empty network volume the files, owner and mode of an image's directory, as Docker does.
//!
//! Pods on other nodes may use the volume meanwhile, and may fill it too. So the files are copied
//! into a hidden directory, and then renamed into place unless something is there.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use containers::userns::IdMap;
use fstree::{Cursor, Walk};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use storage::volumes::prepare::Seed;

use crate::tree::{self, DIRECTORY, Owners, STAGING, is_empty, publish, remove_leftovers};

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
        (rustix::fs::open(dir, DIRECTORY, Mode::empty())?, Owners { ids: Some(ids), offset });
    let stat = rustix::fs::fstat(&from)?;
    let has_files = Walk::new(Cursor::at(&from)?).entry()?.is_some();
    remove_leftovers(dir)?;
    if has_files {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let name = format!("{STAGING}{now:x}.{}", std::process::id());
        rustix::fs::mkdirat(&volume, &name, Mode::RWXU)?;
        let staging = rustix::fs::openat(&volume, &name, DIRECTORY, Mode::empty())?;
        let filled = tree::copy(&from, &staging, owners).and_then(|()| publish(&staging, &volume));
        drop(staging);
        let removed = fstree::remove(dir.join(name));
        filled.and(removed)?;
    }
    // A mount point that only root can write to does not lock out a user who has the volume.
    let is_for_root = ids.inside(stat.st_uid) == Some(0) && stat.st_mode & 0o022 == 0;
    if !is_for_root || rustix::fs::fstat(&volume)?.st_uid == offset {
        owners.apply(&volume, &stat);
    }
    Ok(has_files)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    fn only_an_empty_volume_gets_the_images_files_with_the_servers_ids() {
        skip::unless_root();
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
