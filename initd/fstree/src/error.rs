//! The limits of a walk, and errors that name a file.

use std::io;

use rustix::io::Errno;

use crate::links::LINKS_BYTES_MAX;
use crate::{DEPTH_MAX, PATH_BYTES_MAX};

/// Why a walk does not go on. It travels inside an [`io::Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Limit {
    #[error("directories are nested more than {DEPTH_MAX} levels deep; remove or flatten them")]
    Depth,
    #[error(
        "directories are nested so deeply that a path exceeds {} KiB; remove or flatten them",
        PATH_BYTES_MAX >> 10
    )]
    Path,
    #[error("there are more than {0} files and directories; remove some")]
    Entries(u64),
    #[error("the paths of hard-linked files exceed {} MiB; remove some", LINKS_BYTES_MAX >> 20)]
    HardLinks,
    #[error("another file system is mounted there; unmount it")]
    Mount,
    #[error("files were moved or deleted while they were read; stop the program that writes there")]
    Changes,
}

impl Limit {
    /// The limit that an error reports, unless [`with_path`] has wrapped it.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<Limit> for io::Error {
    fn from(limit: Limit) -> Self {
        Self::other(limit)
    }
}

/// Whether an entry was deleted, or replaced by one of another type.
#[must_use]
pub fn is_gone(error: &io::Error) -> bool {
    // Opening a socket fails with ENXIO.
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO)
    )
}

/// Names the file in an error and keeps its kind. The path is shortened and its control characters
/// are escaped, because the message reaches records and terminals.
pub fn with_path(path: &[u8], error: impl Into<io::Error>) -> io::Error {
    const END_BYTES: usize = 60;
    let show = |bytes| String::from_utf8_lossy(bytes).escape_debug().to_string();
    let error = error.into();
    let path = match path.len() {
        0 => return error,
        len if len <= 3 * END_BYTES => show(path),
        len => format!("{}...{}", show(&path[..END_BYTES]), show(&path[len - END_BYTES..])),
    };
    io::Error::new(error.kind(), format!("{path}: {error}"))
}
