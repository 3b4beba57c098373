//! The wire format of volume transfers. A frame is a length (u32, big-endian), a kind (u8) and a
//! payload: an offset (u64, big-endian) with raw file data, or a postcard message.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};

/// Bytes of a file in one frame; also the least that is compared and sent again.
pub(super) const BLOCK_BYTES: usize = 64 << 10;
/// The largest frame: a block, or the attributes that a file may have.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Entries of a directory with a longer path are sent as [`Control::Nested`]. Builds that lack that
/// message cannot open such a path either.
pub(super) const PARENT_BYTES_MAX: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// A message without file data.
    Control(Control),
    /// Data of the last announced file.
    Data { offset: u64, bytes: &'a [u8] },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Control {
    /// Creates or updates a path. Data frames that follow belong to it.
    Entry(Entry),
    /// Removes a path.
    Gone {
        path: Vec<u8>,
    },
    End,
    /// An entry whose path follows the first `shared` bytes of the previous entry's. With whole
    /// paths a stream would grow with the square of its depth.
    Nested {
        shared: usize,
        entry: Entry,
    },
}

const CONTROL: u8 = 0;
const DATA: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Relative to the slot's directory, without a slash at either end.
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Seconds and nanoseconds since 1970.
    pub(super) modified: (i64, i64),
    pub(super) attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Dir,
    /// `fresh`: replace any existing file with an empty, sparse one.
    File {
        bytes: u64,
        fresh: bool,
    },
    /// A hard link to a file sent earlier.
    Link {
        to: Vec<u8>,
    },
    Symlink {
        to: Vec<u8>,
    },
    Fifo,
}

pub(super) fn put(out: &mut Vec<u8>, frame: &Frame<'_>) -> io::Result<()> {
    let at = out.len();
    out.extend([0; 4]);
    match frame {
        Frame::Control(control) => {
            out.push(CONTROL);
            out.extend(postcard::to_vec(control).map_err(io::Error::other)?);
        }
        Frame::Data { offset, bytes } => {
            out.push(DATA);
            out.extend(offset.to_be_bytes());
            out.extend_from_slice(bytes);
        }
    }
    let len = out.len() - at - 4;
    if len > FRAME_BYTES_MAX {
        return Err(io::Error::other("a file's extended attributes are too large to transfer"));
    }
    // Fits: see above.
    out[at..at + 4].copy_from_slice(&(len as u32).to_be_bytes());
    Ok(())
}

pub(super) struct Frames<R> {
    from: R,
    frame: Vec<u8>,
}

impl<R: Read> Frames<R> {
    pub(super) fn new(from: R) -> Self {
        Self { from, frame: Vec::new() }
    }

    pub(super) fn next(&mut self) -> io::Result<Frame<'_>> {
        let mut len = [0; 4];
        self.from.read_exact(&mut len)?;
        let len = u32::from_be_bytes(len) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(malformed("volume transfer failed on corrupt data: frame is too long"));
        }
        self.frame.resize(len, 0);
        self.from.read_exact(&mut self.frame)?;
        let unknown = || malformed("volume transfer failed on corrupt data: malformed frame");
        match self.frame.split_first().ok_or_else(unknown)? {
            (&CONTROL, control) => {
                postcard::from_bytes(control).map(Frame::Control).map_err(|_| unknown())
            }
            (&DATA, data) => {
                let (offset, bytes) = data.split_first_chunk().ok_or_else(unknown)?;
                Ok(Frame::Data { offset: u64::from_be_bytes(*offset), bytes })
            }
            _ => Err(unknown()),
        }
    }
}

pub(super) fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
