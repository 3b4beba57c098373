//! Applies a stream from [`super::send`] to a directory. The sender is not trusted: no path can
//! lead out of the directory.

use std::io::{self, Read};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::mark;
use super::send::with_path;
use super::wire::{Control, Entry, Frame, Frames, Kind, malformed};

const BENEATH: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS);
pub(super) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// A file being written; its times are set when it is complete.
pub(super) struct OpenFile {
    entry: Entry,
    pub(super) fd: OwnedFd,
}

/// Receives one pass and returns the bytes of file data.
///
/// # Errors
/// The other node broke off or sent nonsense, or the disk fails or is full.
pub fn receive(dir: &Path, from: impl Read) -> io::Result<u64> {
    apply_stream(dir, from, &mut |_, _| Ok(())).map(|(bytes, _)| bytes)
}

/// Receives the final pass and removes volumes that it does not mention; the pod creates those as
/// new volumes.
///
/// # Errors
/// As [`receive`].
pub fn receive_last(dir: &Path, from: impl Read) -> io::Result<u64> {
    let (bytes, directories) = apply_stream(dir, from, &mut |_, _| Ok(()))?;
    for name in mark::Disk::names(&mark::Real, dir) {
        if !name.starts_with('.') && !directories.iter().any(|entry| entry.path == name.as_bytes())
        {
            std::fs::remove_dir(dir.join(name))?;
        }
    }
    Ok(bytes)
}

/// Receives a pass without file data, and reflinks each file from the same path below `whole`.
pub(super) fn share(dir: &Path, from: impl Read, whole: &impl std::os::fd::AsFd) -> io::Result<()> {
    let share = &mut |path: &[u8], to: &OwnedFd| {
        let path = Path::new(std::ffi::OsStr::from_bytes(path));
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let whole = rustix::fs::openat2(whole, path, flags, Mode::empty(), BENEATH)?;
        Ok(rustix::fs::ioctl_ficlone(to, whole)?)
    };
    apply_stream(dir, from, share).map(drop)
}

/// Calls `fill` for each new file. Returns the bytes of file data and the directory entries.
fn apply_stream(
    dir: &Path,
    from: impl Read,
    fill: &mut dyn FnMut(&[u8], &OwnedFd) -> io::Result<()>,
) -> io::Result<(u64, Vec<Entry>)> {
    let root = rustix::fs::open(dir, DIRECTORY, Mode::empty())?;
    let mut frames = Frames::new(from);
    let mut file: Option<OpenFile> = None;
    let mut directories: Vec<Entry> = Vec::new();
    let mut received = 0;
    loop {
        match frames.next()? {
            Frame::Control(Control::Entry(entry)) => {
                file.take().map(finish).transpose()?;
                let path = entry.path.clone();
                file = make(&root, entry, &mut directories)
                    .map_err(|error| with_path(&path, error))?;
                if let Some(made) = &file {
                    fill(&path, &made.fd).map_err(|error| with_path(&path, error))?;
                }
            }
            Frame::Data { offset, bytes } => {
                let Some(OpenFile { entry, fd }) = &file else {
                    return Err(malformed(
                        "volume transfer failed on corrupt data: \
                        data without a file header",
                    ));
                };
                received += bytes.len() as u64;
                write_at(fd, offset, bytes).map_err(|error| with_path(&entry.path, error))?;
            }
            Frame::Control(Control::Gone { path }) => {
                file.take().map(finish).transpose()?;
                remove(&root, &path).map_err(|error| with_path(&path, error))?;
            }
            Frame::Control(Control::End) => break,
        }
    }
    file.take().map(finish).transpose()?;
    // Do this last, because creating an entry changes its directory's time.
    for entry in directories.iter().rev() {
        set_times(&root, entry)?;
    }
    Ok((received, directories))
}

pub(super) fn set_times(root: &OwnedFd, entry: &Entry) -> io::Result<()> {
    let (parent, name) = open_parent(root, &entry.path)?;
    Ok(rustix::fs::utimensat(parent, name, &times(entry), AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Opens a path's parent directory and returns it with the file name.
pub(super) fn open_parent<'a>(root: &OwnedFd, path: &'a [u8]) -> io::Result<(OwnedFd, &'a Path)> {
    let path = Path::new(std::ffi::OsStr::from_bytes(path));
    // Top-level dot files belong to the node.
    let plain = |part| matches!(part, Component::Normal(_));
    if path.as_os_str().as_bytes().first() == Some(&b'.') || !path.components().all(plain) {
        return Err(malformed(
            "volume transfer failed on corrupt data: \
            path is outside the volumes",
        ));
    }
    let name = path.file_name().ok_or_else(|| {
        malformed("volume transfer failed on corrupt data: path has no file name")
    })?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let dir = rustix::fs::openat2(root, parent, DIRECTORY, Mode::empty(), BENEATH)?;
    Ok((dir, Path::new(name)))
}

/// Creates or replaces an entry. A file is returned for its data; a directory joins `directories`.
pub(super) fn make(
    root: &OwnedFd,
    entry: Entry,
    directories: &mut Vec<Entry>,
) -> io::Result<Option<OpenFile>> {
    let (dir, name) = open_parent(root, &entry.path)?;
    let own = Mode::RUSR | Mode::WUSR | Mode::XUSR;
    let created = |result: rustix::io::Result<()>| match result {
        Err(Errno::EXIST) => {
            remove(root, &entry.path)?;
            Ok(true)
        }
        other => other.map(|()| false).map_err(io::Error::from),
    };
    match &entry.kind {
        Kind::Dir => {
            let open =
                || rustix::fs::openat(&dir, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
            let fd = match open() {
                Ok(fd) => fd,
                Err(error) => {
                    if error != Errno::NOENT {
                        remove(root, &entry.path)?;
                    }
                    rustix::fs::mkdirat(&dir, name, own)?;
                    open()?
                }
            };
            attributes(&fd, &entry)?;
            directories.push(entry);
            Ok(None)
        }
        Kind::File { bytes, fresh } => {
            let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
            let fd = if *fresh {
                remove(root, &entry.path)?;
                rustix::fs::openat(&dir, name, flags | OFlags::CREATE | OFlags::EXCL, own)?
            } else {
                rustix::fs::openat(&dir, name, flags, Mode::empty())?
            };
            rustix::fs::ftruncate(&fd, *bytes)?;
            Ok(Some(OpenFile { entry, fd }))
        }
        Kind::Link { to } => {
            let (from, first) = open_parent(root, to)?;
            let link = || rustix::fs::linkat(&from, first, &dir, name, AtFlags::empty());
            if created(link())? {
                link()?;
            }
            Ok(None)
        }
        Kind::Symlink { to } => {
            let to = Path::new(std::ffi::OsStr::from_bytes(to));
            let link = || rustix::fs::symlinkat(to, &dir, name);
            if created(link())? {
                link()?;
            }
            owner(&dir, name, &entry)?;
            rustix::fs::utimensat(&dir, name, &times(&entry), AtFlags::SYMLINK_NOFOLLOW)?;
            Ok(None)
        }
        Kind::Fifo => {
            let mode = Mode::from_raw_mode(entry.mode);
            let fifo = || rustix::fs::mknodat(&dir, name, rustix::fs::FileType::Fifo, mode, 0);
            if created(fifo())? {
                fifo()?;
            }
            owner(&dir, name, &entry)?;
            // The umask applied to mknod.
            rustix::fs::chmodat(&dir, name, mode, AtFlags::empty())?;
            set_times(root, &entry)?;
            Ok(None)
        }
    }
}

fn owner(dir: &OwnedFd, name: &Path, entry: &Entry) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
    Ok(rustix::fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn finish(file: OpenFile) -> io::Result<()> {
    finish_file(&file).map_err(|error| with_path(&file.entry.path, error))
}

/// Gives a complete file its attributes and times.
pub(super) fn finish_file(OpenFile { entry, fd }: &OpenFile) -> io::Result<()> {
    attributes(fd, entry)?;
    Ok(rustix::fs::futimens(fd, &times(entry))?)
}

/// Sets owner, mode and xattrs; the owner first, because chown clears setuid bits and capabilities.
fn attributes(fd: &OwnedFd, entry: &Entry) -> io::Result<()> {
    rustix::fs::fchown(fd, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
    rustix::fs::fchmod(fd, Mode::from_raw_mode(entry.mode))?;
    let mut names = vec![0; 64 << 10];
    let len = rustix::fs::flistxattr(fd, &mut names).unwrap_or(0);
    for old in names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        if !entry.attributes.iter().any(|(name, _)| name == old) {
            rustix::fs::fremovexattr(fd, old)?;
        }
    }
    for (name, value) in &entry.attributes {
        rustix::fs::fsetxattr(fd, name.as_slice(), value, XattrFlags::empty())?;
    }
    Ok(())
}

fn times(entry: &Entry) -> Timestamps {
    let (tv_sec, tv_nsec) = entry.modified;
    let at = Timespec { tv_sec, tv_nsec };
    Timestamps { last_access: at, last_modification: at }
}

pub(super) fn write_at(fd: &OwnedFd, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = rustix::io::pwrite(fd.as_fd(), bytes, offset)?;
        offset += written as u64;
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

/// Removes what is at a path, whatever it is; nothing there is fine.
fn remove(root: &OwnedFd, path: &[u8]) -> io::Result<()> {
    let (dir, name) = match open_parent(root, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        open_parent => open_parent?,
    };
    match rustix::fs::unlinkat(&dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            // Only this thread writes here, so no symlink can be swapped in meanwhile.
            use std::os::fd::AsRawFd as _;

            let within = format!("/proc/self/fd/{}", dir.as_raw_fd());
            std::fs::remove_dir_all(Path::new(&within).join(name))
        }
        Err(error) => Err(error.into()),
    }
}
