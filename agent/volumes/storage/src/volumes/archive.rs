//! A volume as a tar stream: `quelea volume export` and `import`.

use std::io::{self, BufReader, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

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

/// Unpacks a tar, which may be compressed with gzip, into the empty directory `name` of `parent`.
///
/// # Errors
/// See [`ImportError`].
pub fn unpack_into(
    parent: &Path,
    name: &str,
    size_bytes: Option<u64>,
    tar: &mut dyn Read,
) -> Result<(), ImportError> {
    crate::reserve::check(parent, 0)?;
    let mut magic = [0; 2];
    tar.read_exact(&mut magic).map_err(ImportError::of_stream)?;
    let mut plain = BufReader::new(magic.as_slice().chain(tar));
    let stream: &mut dyn Read =
        if magic == GZIP_MAGIC { &mut MultiGzDecoder::new(plain) } else { &mut plain };
    unpack::unpack(read::Reader::new(stream), parent, name, size_bytes)
}

/// Copies the files of `from`, with all that an archive keeps, into `name` below `parent`.
///
/// # Errors
/// They do not fit, or a disk fails.
pub fn copy(from: &Path, parent: &Path, name: &str) -> Result<(), ImportError> {
    let (reader, writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let export = move || write::export_with(from, None, &mut &writer, 0);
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

/// The zeros that follow data of this length, up to the next block.
fn padding(bytes: u64) -> usize {
    (bytes.wrapping_neg() % BLOCK_BYTES as u64) as usize
}

#[cfg(test)]
mod tests;
