//! Writes a directory as a PAX tar. Containers control its contents, so no symlink is followed.

use std::fs::File;
use std::io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use fstree::{Cursor, Entry, HardLinks, Walk};
use rustix::fs::{FileType, Stat};
use tar::{EntryType, Header};

use super::read::EXTENTS_MAX;
use super::{BLOCK_BYTES, CHUNK_BYTES, padding, pax};
use crate::volumes::mounted::{STAGING, StoredIds};

/// The holes that one export writes as zeros, which every tar can read. Further files get GNU tar's
/// sparse format 1.0: a hole of terabytes costs a container nothing.
const ZEROS_BYTES_MAX: u64 = 4 << 30;

struct Exporter<'a> {
    out: BufWriter<&'a mut dyn Write>,
    links: HardLinks,
    ids: Option<StoredIds>,
    /// What is left of [`ZEROS_BYTES_MAX`].
    zeros_bytes: u64,
    /// PAX records for the next header.
    records: Vec<u8>,
}

/// Writes the files below `dir`, a volume's own directory, as `tar -C DIR -c .` would, with numeric
/// owners and extended attributes. Sockets are left out. No program may be writing there.
/// `ids` is set for a mounted volume.
///
/// # Errors
/// Reading or writing fails. The archive then lacks its end marker, so no import accepts it.
pub fn export(dir: &Path, ids: Option<StoredIds>, out: &mut dyn Write) -> io::Result<()> {
    export_with(dir, ids, out, ZEROS_BYTES_MAX)
}

/// [`export`], with up to `zeros_bytes` of holes written as zeros.
pub(super) fn export_with(
    dir: &Path,
    ids: Option<StoredIds>,
    out: &mut dyn Write,
    zeros_bytes: u64,
) -> io::Result<()> {
    let mut walk = Walk::new(Cursor::open(dir)?).strict(true);
    let (out, links) = (BufWriter::with_capacity(CHUNK_BYTES, out), HardLinks::default());
    let mut exporter = Exporter { out, links, ids, zeros_bytes, records: Vec::new() };
    let root = walk.dir()?;
    exporter.header(EntryType::Directory, b"./", b"", &rustix::fs::fstat(root)?, Some(root))?;
    while let Some(entry) = walk.entry()? {
        if ids.is_some() && walk.depth() == 0 && entry.name.starts_with(STAGING.as_bytes()) {
            continue;
        }
        let written = exporter.entry(&mut walk, &entry);
        walk.unless_gone(&entry.name, written)?;
    }
    exporter.out.write_all(&[0; 2 * BLOCK_BYTES])?;
    exporter.out.flush()
}

/// The regions of a file that have data, and an empty one at its end, as GNU tar expects.
fn extents(file: &File, bytes: u64) -> io::Result<Vec<Range<u64>>> {
    let (mut extents, mut offset) = (Vec::new(), 0);
    while let Some(data) = fstree::next_data(file, offset..bytes)? {
        offset = if extents.len() + 2 < EXTENTS_MAX { data.end } else { bytes };
        extents.push(data.start..offset);
    }
    extents.push(bytes..bytes);
    Ok(extents)
}

impl Exporter<'_> {
    fn entry(&mut self, walk: &mut Walk, Entry { name, kind, stat }: &Entry) -> io::Result<()> {
        let mut path = walk.archive_path(b"./", name)?;
        match kind {
            FileType::Directory => {
                walk.enter(name)?;
                path.push(b'/');
                self.header(EntryType::Directory, &path, b"", stat, Some(walk.dir()?))
            }
            FileType::RegularFile => match self.links.earlier(stat, &path)? {
                Some(first) => self.header(EntryType::Link, &path, &first, stat, None),
                None => self.file(walk.open_file(name)?, &path),
            },
            FileType::Symlink => {
                self.header(EntryType::Symlink, &path, &walk.read_link(name)?, stat, None)
            }
            FileType::Fifo => self.header(EntryType::Fifo, &path, b"", stat, None),
            // Sockets are recreated by their listeners, and containers have their own device nodes.
            _ => Ok(()),
        }
    }

    fn file(&mut self, (file, mut stat): (File, Stat), path: &[u8]) -> io::Result<()> {
        let bytes = stat.st_size.cast_unsigned();
        if stat.st_blocks.saturating_mul(512) >= stat.st_size {
            return self.whole_file(&file, &stat, path);
        }
        let extents = extents(&file, bytes)?;
        let data_bytes: u64 = extents.iter().map(|data| data.end - data.start).sum();
        if let Some(left) = self.zeros_bytes.checked_sub(bytes - data_bytes) {
            self.zeros_bytes = left;
            pax::put(&mut self.records, b"comment", pax::SPARSE_COMMENT);
            return self.whole_file(&file, &stat, path);
        }
        let mut map = format!("{}\n", extents.len()).into_bytes();
        for data in &extents {
            writeln!(map, "{}\n{}", data.start, data.end - data.start)?;
        }
        map.resize(map.len().next_multiple_of(BLOCK_BYTES), 0);
        pax::put(&mut self.records, b"GNU.sparse.major", b"1");
        pax::put(&mut self.records, b"GNU.sparse.minor", b"0");
        pax::put(&mut self.records, b"GNU.sparse.name", path);
        pax::put(&mut self.records, b"GNU.sparse.realsize", bytes.to_string().as_bytes());
        // A tar that lacks the format must not unpack the map under the file's name.
        let stand_in = format!("./GNUSparseFile.0/{}", stat.st_ino);
        stat.st_size = (map.len() as u64 + data_bytes).cast_signed();
        self.header(EntryType::Regular, stand_in.as_bytes(), b"", &stat, Some(file.as_fd()))?;
        self.out.write_all(&map)?;
        extents.into_iter().try_for_each(|data| self.data(&file, data))?;
        self.out.write_all(&[0; BLOCK_BYTES][..padding(data_bytes)])
    }

    fn whole_file(&mut self, file: &File, stat: &Stat, path: &[u8]) -> io::Result<()> {
        let bytes = stat.st_size.cast_unsigned();
        self.header(EntryType::Regular, path, b"", stat, Some(file.as_fd()))?;
        self.data(file, 0..bytes)?;
        self.out.write_all(&[0; BLOCK_BYTES][..padding(bytes)])
    }

    fn data(&mut self, mut file: &File, Range { start, end }: Range<u64>) -> io::Result<()> {
        file.seek(SeekFrom::Start(start))?;
        if io::copy(&mut file.take(end - start), &mut self.out)? < end - start {
            return Err(io::Error::other("the file shrank during the export"));
        }
        Ok(())
    }

    /// Writes a member's header, after a PAX header with what it has no room for.
    fn header(
        &mut self,
        kind: EntryType,
        path: &[u8],
        link: &[u8],
        stat: &Stat,
        fd: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let mut records = std::mem::take(&mut self.records);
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
        let mut attributes = fd.map(fstree::attributes).transpose()?.unwrap_or_default();
        let mut owner = [stat.st_uid, stat.st_gid];
        if let Some(ids) = self.ids {
            (attributes, owner) = (ids.attributes(attributes), owner.map(|id| ids.id(id)));
        }
        for (name, value) in attributes {
            pax::put(&mut records, &pax::xattr_key(&name), &value);
        }
        if kind == EntryType::Regular {
            header.set_size(stat.st_size.cast_unsigned());
        }
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(owner[0].into());
        header.set_gid(owner[1].into());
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
