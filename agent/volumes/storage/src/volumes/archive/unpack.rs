//! Validates the members of a tar and creates them with the code that receives a transfer, which
//! resolves no symlink and lets no path leave its directory.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use containers::userns::IdMap;
use rustix::io::Errno;
use tar::EntryType;

use super::error::shown;
use super::read::{Member, Reader};
use super::{CHUNK_BYTES, EntryFault, ImportError};
use crate::reserve::{self, Shortage};
use crate::volumes::destination::{Destination, OpenFile};
use crate::volumes::send::ENTRIES_MAX;
use crate::volumes::wire::{Entry, Kind};

/// The unit in which file systems allocate space.
const PAGE_BYTES: usize = 4096;

/// The state of one import.
struct Unpacker<'a> {
    staged: &'a Path,
    destination: Destination,
    /// The volume's directory in `staged`.
    name: &'a str,
    size_bytes: Option<u64>,
    used_bytes: u64,
    /// The members so far, and the directories that their paths imply.
    entries: u64,
    chunk: Vec<u8>,
}

/// Unpacks a whole archive into the existing directory `name` of `staged`.
pub(super) fn unpack(
    mut reader: Reader<'_>,
    staged: &Path,
    name: &str,
    size_bytes: Option<u64>,
) -> Result<(), ImportError> {
    let (destination, chunk) = (Destination::open(staged)?, vec![0; CHUNK_BYTES]);
    let mut unpacker =
        Unpacker { staged, destination, name, size_bytes, used_bytes: 0, entries: 0, chunk };
    while unpacker.entries < ENTRIES_MAX {
        let Some(member) = reader.member()? else { return Ok(unpacker.destination.settle()?) };
        unpacker.member(&member, &mut reader)?;
    }
    Err(ImportError::TooManyEntries)
}

impl Unpacker<'_> {
    fn member(&mut self, member: &Member, reader: &mut Reader<'_>) -> Result<(), ImportError> {
        let entry =
            self.entry(member).map_err(|fault| ImportError::of_entry(&member.path, fault))?;
        reserve::check(self.staged, 0)?;
        let made = self.destination.make_parents(&entry.path).and_then(|parents| {
            self.entries += parents + 1;
            self.destination.make(entry)
        });
        let Some(file) = made.map_err(|error| self.explain(member, error))? else { return Ok(()) };
        for (offset, len) in &member.extents {
            self.copy(member, reader, &file, *offset..offset + len)?;
        }
        file.finish().map_err(|error| self.explain(member, error))
    }

    fn entry(&self, member: &Member) -> Result<Entry, EntryFault> {
        let path = self.inside(&member.path).ok_or(EntryFault::Outside)?;
        let kind = match member.kind {
            EntryType::Directory => Kind::Dir,
            _ if path == self.name.as_bytes() => return Err(EntryFault::Root),
            EntryType::Regular => Kind::File { bytes: member.bytes, fresh: true },
            EntryType::Symlink => Kind::Symlink { to: member.link.clone() },
            EntryType::Link => {
                Kind::Link { to: self.inside(&member.link).ok_or_else(|| link_outside(member))? }
            }
            EntryType::Fifo => Kind::Fifo,
            EntryType::Char | EntryType::Block => return Err(EntryFault::Device),
            other => return Err(EntryFault::Type(other.as_byte())),
        };
        if path.len() > fstree::PATH_BYTES_MAX {
            return Err(EntryFault::TooDeep);
        }
        let id = |id: u64| u32::try_from(id).ok().filter(|id| *id < IdMap::RANGE);
        let (Some(uid), Some(gid)) = (id(member.uid), id(member.gid)) else {
            return Err(EntryFault::Owner { uid: member.uid, gid: member.gid });
        };
        let attributes = member.attributes.iter().filter(|(name, _)| is_portable(name));
        let (mode, modified) = (member.mode, member.modified);
        Ok(Entry {
            path,
            kind,
            mode,
            uid,
            gid,
            modified,
            attributes: attributes.cloned().collect(),
        })
    }

    /// A path of the archive, relative to `staged`. `None` if it leaves the volume.
    fn inside(&self, path: &[u8]) -> Option<Vec<u8>> {
        if path.starts_with(b"/") {
            return None;
        }
        // Most of a long path is the last member's directory, which is checked already.
        let path = [self.name.as_bytes(), b"/", path.strip_prefix(b"./").unwrap_or(path)].concat();
        let (start, names) = self.destination.known_start(&path);
        let mut inside = start.to_vec();
        for name in names.split(|byte| *byte == b'/') {
            match name {
                b"" | b"." => {}
                b".." => return None,
                _ if inside.is_empty() => inside.extend(name),
                _ => inside.extend(b"/".iter().chain(name)),
            }
        }
        Some(inside)
    }

    /// Copies one extent from the stream into a file.
    fn copy(
        &mut self,
        member: &Member,
        reader: &mut Reader<'_>,
        file: &OpenFile,
        extent: std::ops::Range<u64>,
    ) -> Result<(), ImportError> {
        let piece_bytes = if member.zeros_are_holes { PAGE_BYTES } else { CHUNK_BYTES };
        for offset in extent.clone().step_by(CHUNK_BYTES) {
            let len = (extent.end - offset).min(CHUNK_BYTES as u64) as usize;
            reader.fill(&mut self.chunk[..len])?;
            reserve::check(self.staged, len as u64)?;
            for (at, piece) in self.chunk[..len].chunks(piece_bytes).enumerate() {
                if member.zeros_are_holes && piece == &[0; PAGE_BYTES][..piece.len()] {
                    continue;
                }
                self.used_bytes += piece.len().next_multiple_of(PAGE_BYTES) as u64;
                if let Some(size_bytes) = self.size_bytes.filter(|size| self.used_bytes > *size) {
                    return Err(ImportError::TooLarge { size_bytes });
                }
                file.file
                    .write_all_at(piece, offset + (at * piece_bytes) as u64)
                    .map_err(|error| self.explain(member, error))?;
            }
        }
        Ok(())
    }

    /// Finds the cause of a failed system call.
    fn explain(&self, member: &Member, error: io::Error) -> ImportError {
        let is_link = member.kind == EntryType::Link;
        let fault = match Errno::from_io_error(&error) {
            // XFS reports an exceeded project quota as ENOSPC.
            Some(Errno::NOSPC | Errno::DQUOT) => return self.no_space(error),
            Some(Errno::LOOP | Errno::NOTDIR | Errno::NOENT | Errno::PERM) if is_link => {
                link_outside(member)
            }
            Some(Errno::LOOP | Errno::NOTDIR) => EntryFault::BelowSymlink,
            _ => EntryFault::Io(error),
        };
        ImportError::of_entry(&member.path, fault)
    }

    fn no_space(&self, error: io::Error) -> ImportError {
        let wanted_bytes = CHUNK_BYTES as u64;
        let Ok(room) = crate::disk::file_system(self.staged) else { return error.into() };
        let shortage = Shortage { room, wanted_bytes };
        let has_quota = imagefs::quota::is_bounded(&self.staged.join(self.name));
        match self.size_bytes {
            Some(size_bytes) if has_quota && shortage.bytes() == 0 => {
                ImportError::TooLarge { size_bytes }
            }
            _ => shortage.into(),
        }
    }
}

fn link_outside(member: &Member) -> EntryFault {
    EntryFault::LinkOutside { target: shown(&member.link) }
}

/// Whether a container could have set this extended attribute. Others, such as SELinux labels,
/// belong to the machine that made the archive.
fn is_portable(name: &[u8]) -> bool {
    name.starts_with(b"user.")
        || name.starts_with(b"system.posix_acl_")
        || name == b"security.capability"
}
