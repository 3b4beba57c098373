//! Decompresses gzip, zstd or plain input, detected by its first bytes. Media types are often wrong
//! (Docker labels plain tars `tar.gzip`), and the digest is verified anyway.

use std::io::{self, BufRead, Read, Result};

use flate2::{Decompress, FlushDecompress, Status};
use ruzstd::decoding::StreamingDecoder;

use crate::sandbox::{Decompressor, SandboxCommand};

const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// 16 magic numbers of skippable frames, which zstd:chunked layers carry; RFC 8878 section 3.1.2.
const ZSTD_SKIPPABLE: [u8; 3] = [0x2a, 0x4d, 0x18];

/// Reads `inner` to its end; trailing bytes that are not part of the format are an error.
pub(crate) enum Decoder<R: BufRead> {
    Plain(R),
    Gzip(Gzip<R>),
    Zstd(Zstd<R>),
    Sandbox(Decompressor<R>),
}

impl<R: BufRead> Decoder<R> {
    pub(crate) fn new(mut inner: R) -> Result<Decoder<R>> {
        let head = peek(&mut inner)?;
        let skippable = head.get(1..4) == Some(&ZSTD_SKIPPABLE) && head[0] & 0xf0 == 0x50;
        Ok(if head.starts_with(&GZIP) {
            Decoder::Gzip(Gzip { inner, inflate: Decompress::new(false), in_member: false })
        } else if head.starts_with(&ZSTD) || skippable {
            Decoder::Zstd(Zstd::Between(inner))
        } else {
            Decoder::Plain(inner)
        })
    }

    /// Like [`new`](Self::new), but with a `command` compressed input goes to a sandbox process.
    pub(crate) fn isolated(inner: R, command: Option<SandboxCommand>) -> Result<Decoder<R>> {
        match (Decoder::new(inner)?, command) {
            (
                Decoder::Gzip(Gzip { inner, .. }) | Decoder::Zstd(Zstd::Between(inner)),
                Some(command),
            ) => Decompressor::spawn(command(), inner).map(Decoder::Sandbox),
            (decoder, _) => Ok(decoder),
        }
    }

    /// The underlying reader; `None` after the end of a zstd stream.
    pub(crate) fn get_ref(&self) -> Option<&R> {
        match self {
            Decoder::Plain(r) => Some(r),
            Decoder::Gzip(r) => Some(&r.inner),
            Decoder::Zstd(Zstd::Between(r)) => Some(r),
            Decoder::Zstd(Zstd::Frame(r)) => Some(r.get_ref()),
            Decoder::Sandbox(r) => Some(&r.source),
            Decoder::Zstd(Zstd::Ended) => None,
        }
    }
}

/// `fill_buf`, retried on `EINTR`. Callers buffer far more than a magic number.
pub(crate) fn peek<R: BufRead>(r: &mut R) -> Result<&[u8]> {
    loop {
        match r.fill_buf() {
            Ok(_) => return r.fill_buf(),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        match self {
            Decoder::Plain(r) => r.read(out),
            Decoder::Gzip(r) => r.read(out),
            Decoder::Zstd(r) => r.read(out),
            Decoder::Sandbox(r) => r.read(out),
        }
    }
}

/// Any number of gzip members (RFC 1952). CRC-32 is skipped: it would take a seventh of an import,
/// and the caller verifies a SHA-256.
pub(crate) struct Gzip<R: BufRead> {
    inner: R,
    inflate: Decompress,
    /// Between a member's header and its trailer.
    in_member: bool,
}

const HEADER_CRC: u8 = 1 << 1;
const EXTRA: u8 = 1 << 2;
const NAME: u8 = 1 << 3;
const COMMENT: u8 = 1 << 4;
/// Longest file name or comment in a header.
const TEXT_BYTES_MAX: u64 = 64 << 10;

impl<R: BufRead> Gzip<R> {
    /// Fills `out` unless the end comes first: few large writes cost less than many ragged ones.
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        let mut filled = 0;
        while let Some(rest) = out.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            if !self.in_member {
                if peek(&mut self.inner)?.is_empty() {
                    break;
                }
                self.header()?;
            }
            let input = peek(&mut self.inner)?;
            if input.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let (read, written) = (self.inflate.total_in(), self.inflate.total_out());
            let status = self.inflate.decompress(input, rest, FlushDecompress::None);
            let read = self.inflate.total_in() - read;
            let written = self.inflate.total_out() - written;
            // Neither is more than the length of a slice.
            self.inner.consume(usize::try_from(read).map_err(invalid)?);
            filled += usize::try_from(written).map_err(invalid)?;
            match status.map_err(invalid)? {
                Status::StreamEnd => self.trailer()?,
                _ if read == 0 && written == 0 => return Err(invalid("corrupt deflate stream")),
                _ => {}
            }
        }
        Ok(filled)
    }

    fn header(&mut self) -> Result<()> {
        let mut fixed = [0; 10];
        self.inner.read_exact(&mut fixed)?;
        let [a, b, method, flags, ..] = fixed;
        // 8 is deflate; the upper flags are reserved.
        if [a, b] != GZIP || method != 8 || flags & 0xe0 != 0 {
            return Err(invalid("invalid gzip header"));
        }
        if flags & EXTRA != 0 {
            let mut length = [0; 2];
            self.inner.read_exact(&mut length)?;
            self.pass(u64::from(u16::from_le_bytes(length)))?;
        }
        for _ in 0..(flags & (NAME | COMMENT)).count_ones() {
            let mut text = Vec::new();
            (&mut self.inner).take(TEXT_BYTES_MAX).read_until(0, &mut text)?;
            if text.last() != Some(&0) {
                return Err(invalid("unterminated file name in a gzip header"));
            }
        }
        if flags & HEADER_CRC != 0 {
            self.pass(2)?;
        }
        self.inflate.reset(false);
        self.in_member = true;
        Ok(())
    }

    fn trailer(&mut self) -> Result<()> {
        let mut trailer = [0; 8];
        self.inner.read_exact(&mut trailer)?;
        let [_, _, _, _, a, b, c, d] = trailer;
        // The length modulo 2^32.
        if u64::from(u32::from_le_bytes([a, b, c, d])) != self.inflate.total_out() & 0xffff_ffff {
            return Err(invalid("gzip data does not match the length in its trailer"));
        }
        self.in_member = false;
        Ok(())
    }

    fn pass(&mut self, bytes: u64) -> Result<()> {
        match io::copy(&mut (&mut self.inner).take(bytes), &mut io::sink())? {
            passed if passed == bytes => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Any number of zstd frames; skippable frames are ignored.
pub(crate) enum Zstd<R: BufRead> {
    Between(R),
    Frame(Box<StreamingDecoder<R, ruzstd::decoding::FrameDecoder>>),
    Ended,
}

impl<R: BufRead> Zstd<R> {
    /// Starts the next frame, or returns `Ended`.
    fn next_frame(mut inner: R) -> Result<Zstd<R>> {
        loop {
            if peek(&mut inner)?.is_empty() {
                return Ok(Zstd::Ended);
            }
            let head = inner.fill_buf()?;
            let skippable = head.get(1..4) == Some(&ZSTD_SKIPPABLE)
                && head.first().is_some_and(|b| b & 0xf0 == 0x50);
            if !skippable {
                let frame = StreamingDecoder::new(inner).map_err(invalid)?;
                return Ok(Zstd::Frame(Box::new(frame)));
            }
            let mut header = [0; 8];
            inner.read_exact(&mut header)?;
            let [_, _, _, _, a, b, c, d] = header;
            let length = u64::from(u32::from_le_bytes([a, b, c, d]));
            let skipped = io::copy(&mut (&mut inner).take(length), &mut io::sink())?;
            if skipped != length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        loop {
            match std::mem::replace(self, Zstd::Ended) {
                Zstd::Ended => return Ok(0),
                Zstd::Between(inner) => *self = Zstd::next_frame(inner)?,
                Zstd::Frame(mut frame) => {
                    let n = frame.read(out)?;
                    // The frame's own checksum is not looked at: the whole is compared with its
                    // digest.
                    *self = if n == 0 && !out.is_empty() {
                        Zstd::Between(frame.into_inner())
                    } else {
                        Zstd::Frame(frame)
                    };
                    if n > 0 || out.is_empty() {
                        return Ok(n);
                    }
                }
            }
        }
    }
}

pub(crate) fn invalid(e: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, e.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let header = flate2::GzBuilder::new().filename("f").comment("c").extra(*b"extra");
        let mut writer = header.write(Vec::new(), flate2::Compression::fast());
        writer.write_all(bytes).unwrap();
        writer.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        // Seven bytes at a time: every field is cut somewhere.
        Decoder::new(io::BufReader::with_capacity(7, bytes))?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn gzip_members_follow_each_other_and_nothing_else_may() {
        let (one, two) = (gzip(&[7; 100_000]), gzip(b"end"));
        let both = [one.clone(), two.clone()].concat();
        let out = read(&both).unwrap();
        assert!(out.len() == 100_003 && out.ends_with(b"end"));
        assert_eq!(read(&gzip(b"")).unwrap(), b"");
        for cut in [2, 5, 9, 12, 30, one.len() - 4, one.len() + 3, both.len() - 1] {
            assert!(read(&both[..cut]).is_err(), "cut at {cut}");
        }
        assert!(read(&[&one[..], b"x"].concat()).is_err(), "trailing bytes");
        assert!(read(&[&one[..], &[0; 16]].concat()).is_err(), "trailing zeros");
        let mut long = two.clone();
        let at = long.len() - 4;
        long[at] += 1;
        assert!(read(&long).unwrap_err().to_string().contains("length"));
    }
}
