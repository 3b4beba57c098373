//! Writes a directory as a PAX tar. Containers control its contents, so no symlink is followed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use tar::{EntryType, Header};

use super::{BLOCK_BYTES, CHUNK_BYTES, padding, pax};
use crate::volumes::send::{DEPTH_MAX, attributes, with_path};

const READ: OFlags =
    OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

struct Exporter<'a> {
    out: BufWriter<&'a mut dyn Write>,
    /// The first path of each file with several names, by inode.
    linked: BTreeMap<u64, Vec<u8>>,
}

/// Writes the files below `dir`, a volume's own directory, as `tar -C DIR -c .` would, with numeric
/// owners and extended attributes. Sockets are left out. No program may be writing there.
///
/// # Errors
/// Reading or writing fails. The archive then lacks its end marker, so no import accepts it.
pub fn export(dir: &Path, mut out: impl Write) -> io::Result<()> {
    let root = rustix::fs::open(dir, READ | OFlags::DIRECTORY, Mode::empty())?;
    let out = BufWriter::with_capacity(CHUNK_BYTES, &mut out as &mut dyn Write);
    let mut exporter = Exporter { out, linked: BTreeMap::new() };
    exporter.directory(&root, b"./", 1)?;
    exporter.out.write_all(&[0; 2 * BLOCK_BYTES])?;
    exporter.out.flush()
}

impl Exporter<'_> {
    /// `path` ends with a slash.
    fn directory(&mut self, dir: &OwnedFd, path: &[u8], depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(with_path(path, "directories are nested too deeply"));
        }
        self.header(EntryType::Directory, path, b"", &rustix::fs::fstat(dir)?, Some(dir))?;
        let mut names = Vec::new();
        for entry in Dir::read_from(dir)? {
            names.push(entry?.file_name().to_bytes().to_vec());
        }
        names.retain(|name| name != b"." && name != b"..");
        names.sort();
        for name in names {
            let mut path = [path, &name].concat();
            let inner = self.entry(dir, &name, &path).map_err(|error| with_path(&path, error))?;
            if let Some(inner) = inner {
                path.push(b'/');
                self.directory(&inner, &path, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Writes one entry, or opens and returns it if it is a directory.
    fn entry(&mut self, dir: &OwnedFd, name: &[u8], path: &[u8]) -> io::Result<Option<OwnedFd>> {
        let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let open = |flags| rustix::fs::openat(dir, name, READ | flags, Mode::empty());
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => return Ok(Some(open(OFlags::DIRECTORY)?)),
            FileType::RegularFile => match self.linked.get(&stat.st_ino).cloned() {
                Some(first) => self.header(EntryType::Link, path, &first, &stat, None)?,
                None => self.file(open(OFlags::empty())?, path)?,
            },
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(dir, name, Vec::new())?;
                self.header(EntryType::Symlink, path, target.as_bytes(), &stat, None)?;
            }
            FileType::Fifo => self.header(EntryType::Fifo, path, b"", &stat, None)?,
            // Sockets are recreated by their listeners, and containers have their own device nodes.
            _ => {}
        }
        Ok(None)
    }

    fn file(&mut self, fd: OwnedFd, path: &[u8]) -> io::Result<()> {
        let stat = rustix::fs::fstat(&fd)?;
        if stat.st_nlink > 1 {
            self.linked.insert(stat.st_ino, path.to_vec());
        }
        self.header(EntryType::Regular, path, b"", &stat, Some(&fd))?;
        let bytes = stat.st_size.cast_unsigned();
        if io::copy(&mut File::from(fd).take(bytes), &mut self.out)? < bytes {
            return Err(io::Error::other("the file shrank during the export"));
        }
        self.out.write_all(&[0; BLOCK_BYTES][..padding(bytes)])
    }

    /// Writes a member's header, after a PAX header with what it has no room for.
    fn header(
        &mut self,
        kind: EntryType,
        path: &[u8],
        link: &[u8],
        stat: &Stat,
        fd: Option<&OwnedFd>,
    ) -> io::Result<()> {
        let mut records = Vec::new();
        let mut header = new_header(kind, path, link);
        for (key, value) in [(&b"path"[..], path), (b"linkpath", link)] {
            if value.len() > header.as_old().name.len() {
                pax::put(&mut records, key, value);
            }
        }
        let modified = (stat.st_mtime, stat.st_mtime_nsec as i64);
        if modified.0 < 0 || modified.1 != 0 {
            pax::put(&mut records, b"mtime", pax::show_time(modified).as_bytes());
        }
        for (name, value) in fd.map(attributes).transpose()?.unwrap_or_default() {
            pax::put(&mut records, &pax::xattr_key(&name), &value);
        }
        if kind == EntryType::Regular {
            header.set_size(stat.st_size.cast_unsigned());
            if stat.st_blocks.saturating_mul(512) < stat.st_size {
                pax::put(&mut records, b"comment", pax::SPARSE_COMMENT);
            }
        }
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(u64::try_from(modified.0).unwrap_or(0));
        if !records.is_empty() {
            let mut extension = new_header(EntryType::XHeader, b"./PaxHeader", b"");
            extension.set_size(records.len() as u64);
            extension.set_cksum();
            records.resize(records.len().next_multiple_of(BLOCK_BYTES), 0);
            self.out.write_all(extension.as_bytes())?;
            self.out.write_all(&records)?;
        }
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }
}

/// A header with as much of the path and the link as fits, and zero in all numeric fields.
pub(super) fn new_header(kind: EntryType, path: &[u8], link: &[u8]) -> Header {
    let mut header = Header::new_ustar();
    let fields = header.as_old_mut();
    for (field, value) in [(&mut fields.name, path), (&mut fields.linkname, link)] {
        field.iter_mut().zip(value).for_each(|(to, from)| *to = *from);
    }
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}
