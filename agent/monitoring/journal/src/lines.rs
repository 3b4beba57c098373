//! A log of JSON lines in two rotating files.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use identity::Error;
use rustix::fs::Advice;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) struct Lines {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The file is rotated at this size.
    bytes_max: u64,
}

/// The rotated file, `<path>.1`.
fn old(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

impl Lines {
    pub(crate) fn open(path: &Path, bytes_max: u64) -> Result<Self, Error> {
        let (file, bytes) = append(path)?;
        Ok(Self { path: path.into(), file, bytes, bytes_max })
    }

    pub(crate) fn add(&mut self, line: &impl Serialize) -> Result<(), Error> {
        // Strings and numbers: serialising them cannot fail.
        let line = serde_json::to_string(line).unwrap_or_default() + "\n";
        if self.bytes + line.len() as u64 > self.bytes_max {
            std::fs::rename(&self.path, old(&self.path))
                .map_err(|error| Error::io("rename", &self.path, error))?;
            (self.file, self.bytes) = append(&self.path)?;
        }
        let written = self.file.write_all(line.as_bytes());
        written.map_err(|error| Error::io("write", &self.path, error))?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// Starts writeback without waiting for it.
    pub(crate) fn flush(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }
}

/// Deletes both files, as far as that is possible.
pub(crate) fn remove(path: &Path) {
    let _ = std::fs::remove_file(old(path));
    let _ = std::fs::remove_file(path);
}

fn append(path: &Path) -> Result<(File, u64), Error> {
    let open = || {
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        Ok((file, bytes))
    };
    open().map_err(|error| Error::io("open", path, error))
}

/// All lines, oldest first. `None` for a line torn by a power cut or written by a later version.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Vec<Option<T>>, Error> {
    let mut found = Vec::new();
    for path in [old(path), path.to_owned()] {
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            text => text.map_err(|error| Error::io("read", &path, error))?,
        };
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        found.extend(lines.map(|line| serde_json::from_slice(line).ok()));
    }
    Ok(found)
}
