//! Reads whole files, each within a limit. Any path may lead to a huge file or to `/dev/zero`.

use std::fs::File;
use std::io;
use std::path::Path;

/// The size limit of a kind of file, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit(usize);

/// Settings, keys, certificates, and what `quelea` stores for itself.
pub(crate) const SETTINGS: Limit = Limit(4 << 20);
/// A file of specs. Parsed TOML takes up to a hundred times the memory of its text.
pub(crate) const SPECS: Limit = Limit(8 << 20);
/// Programs, kernels, initramfs images, and the records of a backup.
pub(crate) const BULK: Limit = Limit(1000 << 20);

impl Limit {
    /// Refuses a length above the limit, in the words of [`abi::file::read_whole`].
    pub(crate) fn check(self, len: u64) -> io::Result<()> {
        if len <= self.0 as u64 {
            return Ok(());
        }
        let message = format!("the file is larger than {} bytes", self.0);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }

    /// A regular file that is too large is refused unread.
    pub(crate) fn read(self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let file = File::open(path)?;
        self.check(file.metadata()?.len())?;
        abi::file::read_whole(file, self.0)
    }

    pub(crate) fn read_text(self, path: impl AsRef<Path>) -> io::Result<String> {
        String::from_utf8(self.read(path)?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.utf8_error()))
    }
}
