//! Files of a volume as they travel between nodes: frames of a length (u32, big endian), a kind (u8) and as many bytes. Bytes of files are
//! sent as they are, behind their offset (u64, big endian); all else is postcard.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};

/// Bytes of a file in one frame; also the least that is compared and sent again.
pub(super) const BLOCK_BYTES: usize = 64 << 10;
/// The largest frame: a block, or the attributes that a file may have.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// One step of making one tree like another.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// Something of which no bytes follow, or the beginning of a file.
    Said(Said),
    /// Bytes of the last file.
    Data { offset: u64, bytes: &'a [u8] },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Said {
    /// This is there. What follows until the next one is about it.
    Entry(Entry),
    /// This is there no more.
    Gone {
        path: Vec<u8>,
    },
    End,
}

const SAID: u8 = 0;
const DATA: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// From the slot's directory on, without a slash at either end.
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
    /// `fresh`: it begins as a hole, whatever is there.
    File {
        bytes: u64,
        fresh: bool,
    },
    /// Another name of a file that came before.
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
        Frame::Said(said) => {
            out.push(SAID);
            out.extend(postcard::to_allocvec(said).map_err(io::Error::other)?);
        }
        Frame::Data { offset, bytes } => {
            out.push(DATA);
            out.extend(offset.to_be_bytes());
            out.extend_from_slice(bytes);
        }
    }
    let len = out.len() - at - 4;
    if len > FRAME_BYTES_MAX {
        return Err(io::Error::other("a file has more attributes than can be sent"));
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
            return Err(malformed("a frame is too long"));
        }
        self.frame.resize(len, 0);
        self.from.read_exact(&mut self.frame)?;
        let unknown = || malformed("a frame is not understood");
        match self.frame.split_first().ok_or_else(unknown)? {
            (&SAID, said) => postcard::from_bytes(said).map(Frame::Said).map_err(|_| unknown()),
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
