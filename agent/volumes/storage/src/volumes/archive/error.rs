//! Why a tar is not imported.

use std::io;

use containers::userns::IdMap;
use sched::spec::units::show_size;

use crate::reserve::Shortage;
use crate::volumes::send::ENTRIES_MAX;

/// Why a tar is not imported. The messages follow "cannot import into volume NAME: ".
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The first block is no tar header.
    #[error("the input is not a tar archive; decompress it first if it is not plain or gzip")]
    NotTar,
    /// The stream ends before the archive's end marker.
    #[error(
        "the tar archive is truncated, or the input is not one; check the command that made it"
    )]
    Truncated,
    /// A header or the data after the end marker is invalid. `offset` counts uncompressed bytes.
    #[error("the tar archive is corrupt near byte {offset}; create it again")]
    Corrupt { offset: u64 },
    /// The connection broke, or the gzip data is invalid.
    #[error("cannot read the tar archive: {0}")]
    Stream(io::Error),
    /// One member is not acceptable.
    #[error("tar entry {path:?} {fault}")]
    Entry { path: String, fault: EntryFault },
    /// The archive has more members than a volume can move with.
    #[error("the tar archive has more than {} entries; split it over volumes", ENTRIES_MAX - 1)]
    TooManyEntries,
    /// The files exceed the volume's size.
    #[error(
        "the files need more than the volume's size of {}; raise its `size`, or for a named volume \
         run `quelea volume resize`",
        show_size(*.size_bytes)
    )]
    TooLarge { size_bytes: u64 },
    /// The files would use the disk's reserve, or the disk is full.
    #[error(transparent)]
    NoSpace(#[from] Shortage),
    /// The disk fails.
    #[error("cannot write to the node's disk: {0}")]
    Disk(#[from] io::Error),
}

/// What is wrong with one member of a tar.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EntryFault {
    /// Its path is absolute or contains `..`.
    #[error("is outside the volume; create the archive with `tar -C DIRECTORY -c .`")]
    Outside,
    /// One of its parents is a symlink or a file.
    #[error("is below a symlink or a file, and could be outside the volume; remove it")]
    BelowSymlink,
    /// It is a hard link to something that the archive has not put into the volume.
    #[error("is a hard link to {target:?}, which is outside the volume or missing; remove it")]
    LinkOutside { target: String },
    /// It would replace the volume's directory.
    #[error("names the volume itself, but is not a directory; remove it")]
    Root,
    /// It is a character or block device.
    #[error("is a device node, which a volume cannot hold; leave it out with `tar --exclude`")]
    Device,
    /// Its type is none of POSIX, nor a sparse file.
    #[error(
        "has the unsupported type {:?}; create the archive with `tar -C DIRECTORY -c .`",
        char::from(*.0)
    )]
    Type(u8),
    /// No pod has this user or group.
    #[error(
        "belongs to {uid}:{gid}, but containers have only the ids 0 to {}; change its owner, or \
         use `tar --owner` and `--group`",
        IdMap::RANGE - 1
    )]
    Owner { uid: u64, gid: u64 },
    /// It is nested deeper than a volume can move with.
    #[error("is nested so deeply that its path exceeds {} KiB; remove it", fstree::PATH_BYTES_MAX >> 10)]
    TooDeep,
    /// The file system refuses it.
    #[error("cannot be written: {0}")]
    Io(io::Error),
}

impl ImportError {
    pub(super) fn of_stream(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Stream(error),
        }
    }

    pub(super) fn of_entry(path: &[u8], fault: EntryFault) -> Self {
        Self::Entry { path: shown(path), fault }
    }
}

/// A path for a message. An archive's paths can be a megabyte long.
pub(super) fn shown(path: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 512;
    String::from_utf8_lossy(path.get(..SHOWN_BYTES_MAX).unwrap_or(path)).into_owned()
}
