//! A named volume as a tar stream: `quelea volume export` and `import`.
//!
//! An import is unpacked into a staging directory and switched in as a restore is, so a refused or
//! interrupted one changes nothing.

use std::fs;
use std::io::{self, BufReader, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;
use sched::spec::Volume;

use super::mark::{self, Mark, Places, Real, State};
use super::retention::History;
use super::{DIR, Owner, named};
use crate::disk::QuotaMode;
use crate::reserve;

mod error;
mod pax;
mod read;
mod unpack;
mod write;

pub use error::{EntryFault, ImportError};
pub use write::export;

const BLOCK_BYTES: usize = 512;
/// File data is read and written in pieces of this size.
const CHUNK_BYTES: usize = 256 << 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Replaces the files of a named volume with those of a tar, which may be compressed with gzip. No
/// pod may use the volume meanwhile. Previous files need `replace`, and are kept as superseded.
/// Returns the new mark.
///
/// # Errors
/// See [`ImportError`].
pub fn import(
    state: &Path,
    owner: &Owner,
    epoch: u64,
    volume: &Volume,
    replace: bool,
    tar: impl Read,
    bounding: &QuotaMode,
) -> Result<Mark, ImportError> {
    let places = Places::of(state, owner);
    if !replace {
        if mark::read(&Real, &places.home())?.is_none_or(|mark| mark.state != State::Live) {
            return Err(ImportError::NotHere);
        }
        if fs::read_dir(places.home().join(&owner.app))?.next().is_some() {
            return Err(ImportError::NotEmpty);
        }
    }
    reserve::check(state, 0)?;
    let staged = super::import::staging(state)?;
    let installed = stage(&staged, owner, volume, tar, bounding).and_then(|()| {
        failpoint::hit("import-staged");
        let mark = named::new_mark(epoch, volume);
        let mark = Mark { history: History::default().restore(mark.since_ms), ..mark };
        mark::install(&Real, &places, &staged, &mark)?;
        Ok(mark)
    });
    match &installed {
        // An empty copy that stays does no harm.
        Ok(_) => drop(discard_empty(state, &places, &owner.app)),
        Err(_) => super::discard(state, &staged),
    }
    installed
}

fn stage(
    staged: &Path,
    owner: &Owner,
    volume: &Volume,
    mut tar: impl Read,
    bounding: &QuotaMode,
) -> Result<(), ImportError> {
    let dir = staged.join(&owner.app);
    fs::create_dir(&dir)?;
    // Set the quota first: files are counted under the project that they are created in.
    named::initialize(&dir, volume, bounding)?;
    let mut magic = [0; 2];
    tar.read_exact(&mut magic).map_err(ImportError::of_stream)?;
    let mut plain = BufReader::new(magic.as_slice().chain(tar));
    let stream: &mut dyn Read =
        if magic == GZIP_MAGIC { &mut MultiGzDecoder::new(plain) } else { &mut plain };
    unpack::unpack(read::Reader::new(stream), staged, &owner.app, volume.bound())
}

/// Copies the files of `from`, with all that an archive keeps, into `name` below `parent`.
///
/// # Errors
/// They do not fit, or a disk fails.
pub fn copy(from: &Path, parent: &Path, name: &str) -> Result<(), ImportError> {
    let (reader, writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let export = move || write::export_with(from, &mut &writer, 0);
        let exported = std::thread::Builder::new().spawn_scoped(scope, export)?;
        let mut reader = BufReader::new(reader);
        let unpacked = unpack::unpack(read::Reader::new(&mut reader), parent, name, None);
        drop(reader);
        match exported.join() {
            Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => unpacked,
        }
    })
}

/// Deletes superseded copies without files, which would only clutter `quelea volume ls`.
pub(super) fn discard_empty(state: &Path, places: &Places, name: &str) -> io::Result<()> {
    for (dir, mark) in places.all_retained(&Real) {
        let is_empty = fs::read_dir(dir.join(name)).is_ok_and(|mut all| all.next().is_none());
        if is_empty && matches!(mark.state, State::Superseded { .. }) {
            mark::discard(&Real, &state.join(DIR), &dir)?;
        }
    }
    super::sweep(state)
}

/// The zeros that follow data of this length, up to the next block.
fn padding(bytes: u64) -> usize {
    (bytes.wrapping_neg() % BLOCK_BYTES as u64) as usize
}

#[cfg(test)]
mod tests;
