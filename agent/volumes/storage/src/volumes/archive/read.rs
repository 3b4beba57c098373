//! Reads the members of a tar stream: ustar, GNU and PAX, with GNU tar's four sparse formats.
//!
//! The `tar` crate decodes the header blocks. Its iterator does not fit: it takes a stream that
//! ends between two members for complete, reads extension headers of any size into memory, splits
//! PAX records at newlines in their values, and returns the map of a PAX sparse file as data.

use std::io::Read;

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK_BYTES, ImportError, padding, pax};

/// The largest PAX header or GNU long name; a larger one counts as corrupt.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;
/// The most data regions of a sparse file; more count as corrupt.
pub(super) const EXTENTS_MAX: usize = 1 << 20;
/// The checksum field of a header.
const CHECKSUM: std::ops::Range<usize> = 148..156;

type Result<T> = std::result::Result<T, ImportError>;

/// A member with its extension headers applied. Nothing in it is validated.
pub(super) struct Member {
    pub(super) kind: EntryType,
    pub(super) path: Vec<u8>,
    pub(super) link: Vec<u8>,
    pub(super) mode: u32,
    pub(super) uid: u64,
    pub(super) gid: u64,
    pub(super) modified: (i64, i64),
    pub(super) attributes: Vec<(Vec<u8>, Vec<u8>)>,
    /// A file's length, including holes.
    pub(super) bytes: u64,
    /// Offset and length of each piece of data that follows in the stream.
    pub(super) extents: Vec<(u64, u64)>,
    /// See [`pax::SPARSE_COMMENT`].
    pub(super) zeros_are_holes: bool,
}

/// The PAX records of a sparse file; see the GNU tar manual, "Storing Sparse Files".
#[derive(Default)]
struct SparseRecords {
    name: Option<Vec<u8>>,
    bytes: Option<u64>,
    /// Offsets and lengths in turn.
    map: Vec<u64>,
    /// Format 1.0: the map precedes the data.
    has_inline_map: bool,
}

pub(super) struct Reader<'a> {
    from: &'a mut dyn Read,
    offset: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(from: &'a mut dyn Read) -> Self {
        Self { from, offset: 0 }
    }

    /// Reads data of the current member.
    pub(super) fn fill(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.from.read_exact(buffer).map_err(ImportError::of_stream)?;
        self.offset += buffer.len() as u64;
        Ok(())
    }

    /// The next member; `None` at the archive's end. The caller has read all extents of the last.
    pub(super) fn member(&mut self) -> Result<Option<Member>> {
        let (mut records, mut name, mut link) = (Vec::new(), None, None);
        loop {
            let Some(header) = self.header()? else {
                if !records.is_empty() || name.is_some() || link.is_some() {
                    return Err(self.corrupt());
                }
                return self.finish().map(|()| None);
            };
            let bytes = header.entry_size().map_err(|_| self.corrupt())?;
            match header.entry_type() {
                EntryType::XHeader => records = self.extension(bytes)?,
                EntryType::GNULongName => name = Some(until_nul(self.extension(bytes)?)),
                EntryType::GNULongLink => link = Some(until_nul(self.extension(bytes)?)),
                // Docker ignores global headers too.
                EntryType::XGlobalHeader => drop(self.extension(bytes)?),
                _ => {
                    let mut member = Member::of(&header, bytes, name, link);
                    let sparse = member.apply(&records).ok_or_else(|| self.corrupt())?;
                    self.locate_data(&header, &mut member, sparse)?;
                    return Ok(Some(member));
                }
            }
        }
    }

    fn corrupt(&self) -> ImportError {
        ImportError::Corrupt { offset: self.offset }
    }

    fn skip_padding(&mut self) -> Result<()> {
        self.fill(&mut [0; BLOCK_BYTES][..padding(self.offset)])
    }

    /// `None` for the end marker.
    fn header(&mut self) -> Result<Option<Header>> {
        self.skip_padding()?;
        let (is_first, mut header) = (self.offset == 0, Header::new_old());
        self.fill(header.as_mut_bytes())?;
        if header.as_bytes().iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let summand = |(at, byte): (usize, &u8)| if CHECKSUM.contains(&at) { b' ' } else { *byte };
        let sum: u32 = header.as_bytes().iter().enumerate().map(summand).map(u32::from).sum();
        match header.cksum() {
            Ok(stated) if stated == sum => Ok(Some(header)),
            _ if is_first => Err(ImportError::NotTar),
            _ => Err(self.corrupt()),
        }
    }

    /// Reads to the end, where gzip has its checksum and the sender reports a failure. More data
    /// would be members that the import silently lacks.
    fn finish(&mut self) -> Result<()> {
        let mut rest = Vec::new();
        loop {
            rest.clear();
            let read = (&mut *self.from).take(64 << 10).read_to_end(&mut rest);
            if read.map_err(ImportError::of_stream)? == 0 {
                return Ok(());
            }
            if rest.iter().any(|byte| *byte != 0) {
                return Err(self.corrupt());
            }
        }
    }

    fn extension(&mut self, bytes: u64) -> Result<Vec<u8>> {
        if bytes > EXTENSION_BYTES_MAX {
            return Err(self.corrupt());
        }
        let mut data = vec![0; bytes as usize];
        self.fill(&mut data).map(|()| data)
    }

    /// Sets the member's extents and length. So far, `bytes` is its length in the stream.
    fn locate_data(
        &mut self,
        header: &Header,
        member: &mut Member,
        sparse: SparseRecords,
    ) -> Result<()> {
        let mut stored_bytes = member.bytes;
        let map = match (member.kind, sparse.bytes) {
            (EntryType::GNUSparse, _) => {
                let gnu = header.as_gnu().ok_or_else(|| self.corrupt())?;
                member.bytes = gnu.real_size().map_err(|_| self.corrupt())?;
                self.gnu_map(gnu)?
            }
            (EntryType::Regular, Some(bytes)) if sparse.has_inline_map => {
                let began = self.offset;
                let map = self.inline_map()?;
                let rest = stored_bytes.checked_sub(self.offset - began);
                (stored_bytes, member.bytes) = (rest.ok_or_else(|| self.corrupt())?, bytes);
                map
            }
            (EntryType::Regular, Some(bytes)) => {
                member.bytes = bytes;
                sparse.map
            }
            (EntryType::Regular | EntryType::Continuous, _) => vec![0, stored_bytes],
            // Links and directories have no data, whatever their header says.
            _ => return Ok(()),
        };
        member.kind = EntryType::Regular;
        member.extents = map.as_chunks().0.iter().map(|[offset, len]| (*offset, *len)).collect();
        if let Some(name) = sparse.name {
            member.path = name;
        }
        let total = member.extents.iter().try_fold(0_u64, |total, (offset, len)| {
            offset.checked_add(*len).filter(|end| *end <= member.bytes)?;
            total.checked_add(*len)
        });
        if total == Some(stored_bytes) { Ok(()) } else { Err(self.corrupt()) }
    }

    fn gnu_map(&mut self, header: &tar::GnuHeader) -> Result<Vec<u64>> {
        let mut map = Vec::new();
        let mut add = |regions: &[GnuSparseHeader]| {
            for region in regions.iter().filter(|region| !region.is_empty()) {
                map.extend([region.offset().ok()?, region.length().ok()?]);
            }
            (map.len() <= 2 * EXTENTS_MAX).then_some(())
        };
        add(&header.sparse).ok_or_else(|| self.corrupt())?;
        let mut is_extended = header.is_extended();
        while is_extended {
            let mut more = GnuExtSparseHeader::new();
            self.fill(more.as_mut_bytes())?;
            add(&more.sparse).ok_or_else(|| self.corrupt())?;
            is_extended = more.is_extended();
        }
        Ok(map)
    }

    /// The number of regions, then their offsets and lengths, one decimal number per line.
    fn inline_map(&mut self) -> Result<Vec<u64>> {
        let count = self.line()?;
        if count > EXTENTS_MAX as u64 {
            return Err(self.corrupt());
        }
        let map = (0..2 * count).map(|_| self.line()).collect::<Result<Vec<u64>>>()?;
        self.skip_padding().map(|()| map)
    }

    fn line(&mut self) -> Result<u64> {
        const DIGITS_MAX: usize = 20;
        let (mut digits, mut byte) = (Vec::new(), [0]);
        loop {
            self.fill(&mut byte)?;
            if byte == *b"\n" || digits.len() > DIGITS_MAX {
                return pax::number(&digits).ok_or_else(|| self.corrupt());
            }
            digits.extend(byte);
        }
    }
}

impl Member {
    fn of(header: &Header, bytes: u64, name: Option<Vec<u8>>, link: Option<Vec<u8>>) -> Self {
        let path = name.unwrap_or_else(|| header.path_bytes().into_owned());
        let kind = match header.entry_type() {
            // Before ustar, only the slash marked a directory.
            EntryType::Regular if bytes == 0 && path.ends_with(b"/") => EntryType::Directory,
            kind => kind,
        };
        // Some writers leave these fields blank.
        Self {
            kind,
            path,
            link: link.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned()),
            mode: header.mode().unwrap_or(0) & 0o7777,
            uid: header.uid().unwrap_or(0),
            gid: header.gid().unwrap_or(0),
            modified: (header.mtime().unwrap_or(0).cast_signed(), 0),
            attributes: Vec::new(),
            bytes,
            extents: Vec::new(),
            zeros_are_holes: false,
        }
    }

    /// Applies a PAX header. `None` if it is malformed.
    fn apply(&mut self, records: &[u8]) -> Option<SparseRecords> {
        let mut sparse = SparseRecords::default();
        for (key, value) in pax::parse(records)? {
            if let Some(name) = pax::xattr_name(key) {
                self.attributes.push((name, value.to_vec()));
                continue;
            }
            match key {
                _ if value.is_empty() => {}
                b"path" => self.path = value.to_vec(),
                b"linkpath" => self.link = value.to_vec(),
                b"size" => self.bytes = pax::number(value)?,
                b"uid" => self.uid = pax::number(value)?,
                b"gid" => self.gid = pax::number(value)?,
                b"mtime" => self.modified = pax::parse_time(value)?,
                b"comment" => self.zeros_are_holes = value == pax::SPARSE_COMMENT,
                b"GNU.sparse.name" => sparse.name = Some(value.to_vec()),
                b"GNU.sparse.major" => sparse.has_inline_map = value != b"0",
                b"GNU.sparse.size" | b"GNU.sparse.realsize" => {
                    sparse.bytes = Some(pax::number(value)?);
                }
                b"GNU.sparse.offset" | b"GNU.sparse.numbytes" | b"GNU.sparse.map" => {
                    for digits in value.split(|byte| *byte == b',') {
                        sparse.map.push(pax::number(digits)?);
                    }
                }
                _ => {}
            }
        }
        Some(sparse)
    }
}

fn until_nul(mut name: Vec<u8>) -> Vec<u8> {
    name.truncate(name.iter().position(|byte| *byte == 0).unwrap_or(name.len()));
    name
}
