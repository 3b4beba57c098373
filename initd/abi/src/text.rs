//! Text as editors save it: UTF-8 or UTF-16, with or without a byte order mark (RFC 2781, RFC 3629
//! section 6), and with the line ends of any system.

use std::{fmt, io};

/// The invisible first character of many files from Windows.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

/// A file that is neither UTF-8 nor UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingError {
    /// The line of the first invalid character, from 1.
    pub line: usize,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} is not valid UTF-8; save the file as UTF-8", self.line)
    }
}

impl std::error::Error for EncodingError {}

impl From<EncodingError> for io::Error {
    fn from(error: EncodingError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads one UTF-16 code unit in a file's byte order.
type ByteOrder = fn([u8; 2]) -> u16;

/// Without a byte order mark, the zero bytes of the first two characters give the order. YAML 1.2,
/// section 5.2, uses one; the second keeps most binary files out.
fn byte_order(start: &[u8]) -> Option<ByteOrder> {
    match start {
        // UTF-32.
        [0xff, 0xfe, 0, 0, ..] => None,
        [0xff, 0xfe, ..] | [b'\t'..=b'~', 0, b'\t'..=b'~', 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, b'\t'..=b'~', 0, b'\t'..=b'~', ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Whether a file that starts with these bytes is UTF-16 text.
#[must_use]
pub fn is_utf16(start: &[u8]) -> bool {
    byte_order(start).is_some()
}

/// The text of a file. UTF-8 is returned unchanged, including its byte order mark.
///
/// # Errors
/// The file has another encoding.
pub fn decode(bytes: Vec<u8>) -> Result<String, EncodingError> {
    let after = |valid: &[u8]| EncodingError {
        line: valid.iter().filter(|byte| **byte == b'\n').count() + 1,
    };
    let Some(order) = byte_order(&bytes) else {
        return String::from_utf8(bytes)
            .map_err(|error| after(&error.as_bytes()[..error.utf8_error().valid_up_to()]));
    };
    let (units, rest) = bytes.as_chunks::<2>();
    let characters = char::decode_utf16(units.iter().map(|unit| order(*unit)));
    let mut text = String::with_capacity(units.len());
    for character in characters.skip_while(|character| *character == Ok(BYTE_ORDER_MARK)) {
        text.push(character.map_err(|_| after(text.as_bytes()))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(after(text.as_bytes())) }
}

/// The text that an editor shows: without a byte order mark, and with line feeds.
///
/// # Errors
/// As [`decode`].
pub fn plain(bytes: Vec<u8>) -> Result<String, EncodingError> {
    let mut text = decode(bytes)?;
    text.drain(..text.len() - text.trim_start_matches(BYTE_ORDER_MARK).len());
    let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
    Ok(if text.contains(line_end) { text.replace(line_end, "\n") } else { text })
}
