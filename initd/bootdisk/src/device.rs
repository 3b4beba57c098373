//! What is written to, and what is copied from.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

/// The size of one read or write of a long copy.
const PIECE_BYTES: u64 = 256 << 10;

/// A disk or an image file.
pub trait Device: Send + Sync {
    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()>;
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Returns when all earlier writes would survive a power cut.
    fn flush(&self) -> io::Result<()>;

    fn read_vec(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read(at, &mut bytes).map(|()| bytes)
    }

    /// Writes bytes only after, and durably like, everything before them.
    fn commit(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.flush()?;
        self.write(at, bytes)?;
        self.flush()
    }

    fn zero(&self, at: u64, len: u64) -> io::Result<()> {
        let zeros = vec![0; PIECE_BYTES.min(len) as usize];
        pieces(len).try_for_each(|(from, len)| self.write(at + from, &zeros[..len]))
    }
}

impl Device for File {
    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn flush(&self) -> io::Result<()> {
        self.sync_data()
    }
}

fn pieces(len: u64) -> impl Iterator<Item = (u64, usize)> {
    let starts = (0..len).step_by(PIECE_BYTES as usize);
    starts.map(move |from| (from, PIECE_BYTES.min(len - from) as usize))
}

/// The bytes of a file, which need not be in memory.
#[derive(Clone)]
pub enum Content {
    Bytes(Vec<u8>),
    Range { device: Arc<dyn Device>, at: u64, len: u64 },
}

impl Content {
    /// All of a regular file.
    pub fn of_file(file: File) -> io::Result<Self> {
        Ok(Self::Range { len: file.metadata()?.len(), device: Arc::new(file), at: 0 })
    }

    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Range { len, .. } => *len,
        }
    }

    /// Passes the bytes on piece by piece, each with its offset.
    pub fn each(&self, mut take: impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        match self {
            Self::Bytes(bytes) => take(0, bytes),
            Self::Range { device, at, len } => pieces(*len)
                .try_for_each(|(from, len)| take(from, &device.read_vec(at + from, len)?)),
        }
    }

    pub fn to_vec(&self) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        self.each(|_, piece| io::Write::write_all(&mut all, piece)).map(|()| all)
    }
}
