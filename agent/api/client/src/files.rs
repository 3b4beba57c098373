//! The two ends of `quelea pod cp`: a tar with one top-level entry, and Docker's rules for its
//! place.

mod replace;
mod unpack;

use std::ffi::OsStr;
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use fstree::{Cursor, Entry, Walk};
use rustix::fs::{FileType, Stat};
use tar::{Builder, EntryType, Header};

pub use unpack::{Side, unpack};

/// The name of the top-level entry: `.` for a path such as `DIR/.`, which stands for its contents.
#[must_use]
pub fn top_name(path: &Path) -> &OsStr {
    let name = path.file_name().filter(|_| !path.as_os_str().as_bytes().ends_with(b"/."));
    name.unwrap_or(OsStr::new("."))
}

/// Writes a file or directory as a tar. Links are kept as links; sockets and devices are left out.
///
/// # Errors
/// It cannot be read, or `to` fails.
pub fn pack(path: &Path, mut to: impl Write) -> io::Result<()> {
    // A builder that is dropped ends its tar, which would then pass for complete.
    let mut tar = std::mem::ManuallyDrop::new(Builder::new(&mut to as &mut dyn Write));
    let (name, stat) = (top_name(path).as_bytes(), rustix::fs::lstat(path)?);
    let top = Entry { name: name.to_vec(), kind: FileType::from_raw_mode(stat.st_mode), stat };
    let is_dir = top.kind == FileType::Directory;
    let root = if is_dir { Cursor::open(path) } else { Cursor::open(&path.with_file_name(".")) };
    // A container's volumes are among its files.
    let mut walk = Walk::new(root?.with_mounts(usize::MAX));
    append(&mut tar, &walk, &top, name)?;
    let prefix = [name, b"/"].concat();
    while is_dir && let Some(entry) = walk.entry()? {
        let appended = walk.archive_path(&prefix, &entry.name).and_then(|path| {
            if entry.kind == FileType::Directory {
                walk.enter(&entry.name)?;
            }
            append(&mut tar, &walk, &entry, &path)
        });
        walk.unless_gone(&entry.name, appended)?;
    }
    std::mem::ManuallyDrop::into_inner(tar).into_inner()?.flush()
}

type Tar<'a> = Builder<&'a mut dyn Write>;

fn append(tar: &mut Tar<'_>, at: &Cursor, entry: &Entry, path: &[u8]) -> io::Result<()> {
    let Entry { name, kind, stat } = entry;
    let (kind, link, file) = match kind {
        FileType::Directory => (EntryType::Directory, Vec::new(), None),
        FileType::Symlink => (EntryType::Symlink, at.read_link(name)?, None),
        FileType::RegularFile => (EntryType::Regular, Vec::new(), Some(at.open_file(name)?)),
        _ => return Ok(()),
    };
    let bytes = file.as_ref().map_or(0, |(_, stat)| stat.st_size.cast_unsigned());
    let mut own = header(kind, stat, bytes);
    let fields = own.as_old_mut();
    for (field, value, extension) in [
        (&mut fields.name, path, EntryType::GNULongName),
        (&mut fields.linkname, &link[..], EntryType::GNULongLink),
    ] {
        field.iter_mut().zip(value).for_each(|(to, from)| *to = *from);
        if value.len() > field.len() {
            let mut long = header(extension, stat, value.len() as u64 + 1);
            long.set_path("@LongLink")?;
            long.set_cksum();
            tar.append(&long, value.chain(&[0][..]))?;
        }
    }
    own.set_cksum();
    let Some((file, _)) = file else { return tar.append(&own, io::empty()) };
    // A file that changes meanwhile must still have the size in its header. Once that is written,
    // no error may pass for that of a vanished file, which is skipped.
    let appended = tar.append(&own, file.chain(io::repeat(0)).take(bytes));
    appended.map_err(|error| io::Error::new(error.kind(), error))
}

#[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
fn header(kind: EntryType, stat: &Stat, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(u32::from(stat.st_mode) & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(stat.st_mtime.try_into().unwrap_or(0));
    header
}

#[cfg(test)]
mod tests;
