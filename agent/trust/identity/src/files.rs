//! Reading and writing key and certificate files. Secrets get mode 0600.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use abi::file::{Durability, replace_with};

use crate::Error;

/// The largest file of a bundle has a key record for each name that the flock has ever used.
const FILE_BYTES_MAX: usize = 64 << 20;

pub fn make_private_dir(dir: &Path) -> Result<(), Error> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|error| Error::io("create directory", dir, error))
}

fn write_with(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    let write = || {
        // A stale file could have a wider mode: replace it instead of truncating it.
        match fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|error| Error::io("write", path, error))
}

/// Replaces a file atomically and durably.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    replace_with(path, mode, Durability::PowerCut, |file| file.write_all(bytes))
        .map_err(|error| Error::io("replace", path, error))
}

pub fn write_secret(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    write_with(path, bytes, 0o600)
}

pub fn write_public(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    write_with(path, bytes, 0o644)
}

pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::File::open(path)
        .and_then(|file| abi::file::read_whole(file, FILE_BYTES_MAX))
        .map_err(|error| Error::io("read", path, error))
}

pub fn read_text(path: &Path) -> Result<String, Error> {
    abi::file::read_text(path, FILE_BYTES_MAX).map_err(|error| Error::io("read", path, error))
}
