//! Replaces one file so that a failure leaves the old one.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::os::fd::BorrowedFd;
use std::time::{Duration, UNIX_EPOCH};

use fstree::Cursor;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::Side;

const CHUNK_BYTES: usize = 64 << 10;
/// Where the new content of a mounted file waits if its own directory is read-only.
const SPARE_DIRS: [&str; 2] = ["/tmp/.", "/dev/shm/."];

/// A hidden name, which is deleted when dropped.
struct Temporary<'a> {
    dir: BorrowedFd<'a>,
    name: String,
}

impl<'a> Temporary<'a> {
    fn new(dir: BorrowedFd<'a>) -> Self {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        Self { dir, name: format!(".quelea-cp.{}.{now:x}", std::process::id()) }
    }

    fn create(&self) -> rustix::io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        rustix::fs::openat(self.dir, &self.name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
    }

    fn rename(&self, name: &[u8]) -> rustix::io::Result<()> {
        rustix::fs::renameat(self.dir, &self.name, self.dir, name)
    }
}

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        let _ = rustix::fs::unlinkat(self.dir, &self.name, AtFlags::empty());
    }
}

pub(super) fn symlink(at: &Cursor, name: &[u8], target: &[u8]) -> io::Result<()> {
    let temporary = Temporary::new(at.dir()?);
    rustix::fs::symlinkat(target, temporary.dir, &temporary.name)?;
    Ok(temporary.rename(name)?)
}

/// Writes a file. It gets the owner of an old one, whose program must still be able to use it.
pub(super) fn file(
    at: &Cursor,
    name: &[u8],
    data: &mut dyn Read,
    mode: Mode,
    modified_s: u64,
    side: Side<'_>,
) -> io::Result<()> {
    let old = rustix::fs::statat(at.dir()?, name, AtFlags::SYMLINK_NOFOLLOW).ok();
    let old = old.filter(|old| FileType::from_raw_mode(old.st_mode) == FileType::RegularFile);
    let open_old = || at.open_entry(name, OFlags::WRONLY | OFlags::NONBLOCK).map(File::from);
    let temporary = Temporary::new(at.dir()?);
    let new = match temporary.create() {
        Err(errno @ (Errno::ROFS | Errno::ACCESS)) if old.is_some() => {
            let spare = |dir: &str| {
                Temporary::new(Cursor::open(dir.as_ref()).ok()?.dir().ok()?).create().ok()
            };
            let (old, new) = (open_old()?, SPARE_DIRS.into_iter().find_map(spare).ok_or(errno)?);
            return fill(&new, data, side).and_then(|()| overwrite(&old, &new));
        }
        created => created?,
    };
    fill(&new, data, side)?;
    if let Some(old) = old {
        new.sync_data()?;
        let _ = std::os::unix::fs::fchown(&new, Some(old.st_uid), Some(old.st_gid));
    }
    // Not every file system has modes and times.
    let _ = rustix::fs::fchmod(&new, mode);
    let _ = UNIX_EPOCH.checked_add(Duration::from_secs(modified_s)).map(|at| new.set_modified(at));
    match temporary.rename(name) {
        Err(Errno::BUSY) if old.is_some() => overwrite(&open_old()?, &new),
        renamed => Ok(renamed?),
    }
}

/// Long runs of zeros from a container become holes, so that a sparse file does not fill the
/// operator's disk. In a container they take their space, on which its program may rely.
fn fill(mut file: &File, data: &mut dyn Read, side: Side<'_>) -> io::Result<()> {
    let (mut chunk, zeros) = (Vec::with_capacity(CHUNK_BYTES), vec![0; CHUNK_BYTES]);
    while data.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
        if side != Side::Container && chunk == zeros {
            file.seek_relative(CHUNK_BYTES as i64)?;
        } else {
            file.write_all(&chunk)?;
        }
        chunk.clear();
    }
    let bytes = file.stream_position()?;
    file.set_len(bytes)
}

/// For a file that no rename can replace. What it grows by is written first, so that a full disk
/// shows before an old byte has changed.
fn overwrite(old: &File, new: &File) -> io::Result<()> {
    let (old_bytes, new_bytes) = (old.metadata()?.len(), new.metadata()?.len());
    let copy = |start, bytes| {
        for mut file in [old, new] {
            file.seek(SeekFrom::Start(start))?;
        }
        io::copy(&mut new.take(bytes), &mut &*old)
    };
    copy(old_bytes, new_bytes).inspect_err(|_| drop(old.set_len(old_bytes)))?;
    copy(0, old_bytes)?;
    old.set_len(new_bytes)
}
