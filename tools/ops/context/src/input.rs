//! Reads whole files, each within a limit. Any path may lead to a huge file or to `/dev/zero`.

use std::fs::File;
use std::io;
use std::path::Path;

/// The size limit of a kind of file, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limit(usize);

/// Settings, keys, certificates, and what `quelea` stores for itself.
pub const SETTINGS: Limit = Limit(4 << 20);
/// A file of specs. Parsed TOML takes up to a hundred times the memory of its text.
pub const SPECS: Limit = Limit(8 << 20);
/// Programs, kernels, initramfs images, and the records of a backup.
pub const BULK: Limit = Limit(1000 << 20);

impl Limit {
    /// Refuses a length above the limit, in the words of [`abi::file::read_whole`].
    pub fn check(self, len: u64) -> io::Result<()> {
        if len <= self.0 as u64 {
            return Ok(());
        }
        let message = format!("the file is larger than {} bytes", self.0);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }

    /// A regular file that is too large is refused unread.
    pub fn read(self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let file = File::open(path)?;
        self.check(file.metadata()?.len())?;
        abi::file::read_whole(file, self.0)
    }

    /// The text that an editor shows, whatever its encoding and line ends are.
    pub fn read_text(self, path: impl AsRef<Path>) -> io::Result<String> {
        Ok(abi::text::plain(self.read(path)?)?)
    }

    /// As [`Self::read_text`], but the remarks between PEM blocks may have any encoding.
    pub fn read_pem(self, path: impl AsRef<Path>) -> io::Result<String> {
        let bytes = self.read(path)?;
        Ok(abi::text::plain(bytes.clone())
            .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_reads_the_same_however_an_editor_has_saved_it() {
        let dir = scratch::temp_dir("input");
        let path = dir.join("file");
        for text in ["\u{feff}A=é\nB=2\n", "\u{feff}A=é\r\nB=2\r\n", "A=é\rB=2\r"] {
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
            for bytes in [Vec::from(text), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                std::fs::write(&path, &bytes).unwrap();
                for read in [
                    SETTINGS.read_text(&path),
                    SETTINGS.read_pem(&path),
                    abi::file::read_text(&path, 99),
                ] {
                    assert_eq!(read.unwrap(), "A=é\nB=2\n");
                }
                assert_eq!(SETTINGS.read(&path).unwrap(), bytes);
            }
        }
        std::fs::write(&path, b"A=1\nB=\xe9").unwrap();
        assert!(SETTINGS.read_text(&path).unwrap_err().to_string().starts_with("line 2 "));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
