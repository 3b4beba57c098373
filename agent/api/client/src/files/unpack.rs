//! Unpacks the tar of `quelea pod cp`. Neither the stream nor what is at the destination is
//! trusted: an earlier copy may have left symlinks there.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use fstree::{Cursor, with_path};
use rustix::fs::{AtFlags, FileType, Mode, RawMode};
use rustix::io::Errno;
use tar::EntryType;

use super::replace;

/// The headers of one entry, which the `tar` crate reads into memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
/// The symlinks in these are the system's, such as `/dev/stdout`.
const DEVICE_DIRS: [&str; 3] = ["/dev", "/dev/fd", "/proc/self/fd"];

/// Where a tar is unpacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side<'a> {
    /// On the machine of an operator who has asked for the entry of this name.
    Operator(&'a OsStr),
    Container,
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the source is not a file, a directory or a link")]
    Empty,
    #[error("unexpected entry in the tar stream")]
    Entry,
    #[error("the tar stream has a header of more than 1 MiB")]
    Header,
    #[error(
        "the destination is a symbolic link to a directory; remove it, or end its name with / to \
         copy into its target"
    )]
    NamedLink,
    #[error("the destination has a symbolic link there; remove it, or copy to its target")]
    Link,
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::other(refusal)
    }
}

/// Fails where the `tar` crate would not: at an end without a marker, and beyond an allowance.
struct Stream<'a> {
    from: &'a mut dyn Read,
    allowed_bytes: &'a Cell<u64>,
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.from.read(buffer)?;
        if len == 0 && !buffer.is_empty() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the copy broke off"));
        }
        let left = self.allowed_bytes.get().checked_sub(len as u64);
        self.allowed_bytes.set(left.ok_or(Refusal::Header)?);
        Ok(len)
    }
}

type Member<'a, 'b> = tar::Entry<'a, Stream<'b>>;

/// Unpacks into `to` if that is a directory, and otherwise under that name. No entry can end up
/// elsewhere, or beside the first one.
///
/// # Errors
/// The tar is empty or invalid, or a file cannot be written. Each file is then old or complete.
pub fn unpack(mut from: impl Read, to: &Path, side: Side<'_>) -> io::Result<()> {
    let allowed_bytes = &Cell::new(0);
    let mut archive = tar::Archive::new(Stream { from: &mut from, allowed_bytes });
    let mut members = archive.entries()?;
    let mut next = || {
        allowed_bytes.set(HEADERS_BYTES_MAX);
        members.next().transpose().inspect(|_| allowed_bytes.set(u64::MAX))
    };
    let mut first = next()?.ok_or(Refusal::Empty)?;
    let (top, kind) = (path_of(&first), first.header().entry_type());
    let is_expected = side == Side::Container || side == Side::Operator(OsStr::from_bytes(&top));
    if !is_expected || !(is_name(&top) || top == b"." && kind.is_dir()) {
        return Err(with_path(&top, Refusal::Entry));
    }
    if kind.is_file() && is_device(to, side) {
        return io::copy(&mut first, &mut File::create(to)?).map(drop);
    }
    let (cursor, name) = place(to, &top, kind, side)?;
    let mut unpacker = Unpacker { cursor: cursor.with_mounts(usize::MAX), modes: Vec::new(), side };
    if name != b"." {
        unpacker.create(name, &mut first)?;
    }
    let (start, prefix) = (unpacker.cursor.path_of(b""), [&top[..], b"/"].concat());
    while let Some(mut member) = next()? {
        let path = path_of(&member);
        let below = if top == b"." { Some(&path[..]) } else { path.strip_prefix(&prefix[..]) };
        let created = match below.filter(|_| kind.is_dir()) {
            Some(below) => unpacker.member(&[&start, below].concat(), &mut member),
            None => Err(Refusal::Entry.into()),
        };
        created.map_err(|error| with_path(&path, error))?;
    }
    unpacker.seek(b"")
}

fn path_of(member: &Member<'_, '_>) -> Vec<u8> {
    let path = member.path_bytes();
    let path = path.strip_suffix(b"/").unwrap_or(&path);
    path.strip_prefix(b"./").unwrap_or(path).to_vec()
}

fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/')
}

/// Whether the operator has named a device or a pipe, which no copy can have left there.
fn is_device(to: &Path, side: Side<'_>) -> bool {
    let Ok(kind) = to.symlink_metadata().map(|seen| seen.file_type()) else { return false };
    let is_systems = DEVICE_DIRS.iter().any(|dir| to.parent() == Some(dir.as_ref()));
    kind.is_char_device()
        || kind.is_block_device()
        || kind.is_fifo() && side != Side::Container
        || kind.is_symlink() && is_systems && !to.is_dir()
}

/// The directory and the name of the top entry; `.` if only its contents go there.
fn place<'a>(
    to: &'a Path,
    top: &'a [u8],
    kind: EntryType,
    side: Side<'_>,
) -> io::Result<(Cursor, &'a [u8])> {
    if to.is_dir() {
        // Images link /lib and /var/run, and macOS links /tmp on a read-only disk.
        let is_systems = side == Side::Container
            || cfg!(target_os = "macos") && to.parent() == Some("/".as_ref());
        if to.is_symlink() && !is_systems {
            return Err(Refusal::NamedLink.into());
        }
        return Ok((Cursor::open(&to.join("."))?, top));
    }
    let name = to.file_name().ok_or(Errno::NOENT)?.as_bytes();
    if !kind.is_dir() && fstree::split(to.as_os_str().as_bytes()).1 != name {
        return Err(Errno::NOTDIR.into());
    }
    Ok((Cursor::open(&to.with_file_name("."))?, name))
}

struct Unpacker<'a> {
    cursor: Cursor,
    /// The mode that each level of the cursor gets when it is left: it may forbid writing.
    modes: Vec<Option<Mode>>,
    side: Side<'a>,
}

impl Unpacker<'_> {
    fn member(&mut self, path: &[u8], member: &mut Member<'_, '_>) -> io::Result<()> {
        let (parent, name) = fstree::split(path);
        if !is_name(name) || path.starts_with(b"/") || self.seek(parent).is_err() {
            return Err(Refusal::Entry.into());
        }
        self.create(name, member)
    }

    fn seek(&mut self, path: &[u8]) -> io::Result<()> {
        while self.cursor.way_to(path).is_none() {
            let left = self.cursor.dir()?.try_clone_to_owned()?;
            self.cursor.leave()?;
            if let Some(mode) = self.modes.pop().flatten() {
                // It may be another user's, or on a file system without modes.
                let _ = rustix::fs::fchmod(left, mode);
            }
        }
        self.cursor.seek(path)?;
        self.modes.resize(self.cursor.depth(), None);
        Ok(())
    }

    fn create(&mut self, name: &[u8], member: &mut Member<'_, '_>) -> io::Result<()> {
        let header = member.header();
        let allowed = if self.side == Side::Container { 0o7777 } else { 0o1777 };
        let mode = Mode::from_raw_mode((header.mode()? & allowed) as RawMode);
        let modified_s = header.mtime().unwrap_or(0);
        match header.entry_type() {
            EntryType::Directory => self.enter(name, mode),
            EntryType::Regular => {
                replace::file(&self.cursor, name, member, mode, modified_s, self.side)
            }
            EntryType::Symlink => {
                replace::symlink(&self.cursor, name, &member.link_name_bytes().unwrap_or_default())
            }
            _ => Err(Refusal::Entry.into()),
        }
    }

    /// Enters a directory, which is created unless it exists.
    fn enter(&mut self, name: &[u8], mode: Mode) -> io::Result<()> {
        let (dir, is_container) = (self.cursor.dir()?, self.side == Side::Container);
        let mut old = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        if old.take_if(|old| FileType::from_raw_mode(old.st_mode) == FileType::Symlink).is_some() {
            // A directory in the place of an image's /bin or /lib would break the container.
            if is_container {
                return Err(Refusal::Link.into());
            }
            rustix::fs::unlinkat(dir, name, AtFlags::empty())?;
        }
        let mode = match old {
            // Others rely on the mode that it has. An earlier copy may have left it read-only.
            Some(old) => {
                Some(Mode::from_raw_mode(old.st_mode)).filter(|old| !old.contains(Mode::RWXU))
            }
            None => rustix::fs::mkdirat(dir, name, Mode::RWXU).map(|()| Some(mode))?,
        };
        self.cursor.enter(name)?;
        if let Some(mode) = mode {
            let _ = rustix::fs::fchmod(self.cursor.dir()?, mode | Mode::RWXU);
        }
        self.modes.push(mode);
        Ok(())
    }
}
