//! The text encodings of input files: UTF-8, and UTF-16 as Windows PowerShell and Notepad write it.

/// A file that is neither UTF-8 nor UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8; save the file as UTF-8")]
pub struct EncodingError {
    /// The line of the first invalid character, from 1.
    pub line: usize,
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
    for character in characters.skip_while(|character| *character == Ok('\u{feff}')) {
        text.push(character.map_err(|_| after(text.as_bytes()))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(after(text.as_bytes())) }
}

/// The text of a file of variables, with line feeds and without a byte order mark. As in Docker
/// Compose, its comment lines may have any encoding.
pub(crate) fn decode_env_file(bytes: Vec<u8>) -> Result<String, EncodingError> {
    let is_foreign_comment = |line: &[u8]| {
        line.trim_ascii_start().starts_with(b"#") && std::str::from_utf8(line).is_err()
    };
    let bytes = match is_utf16(&bytes) || std::str::from_utf8(&bytes).is_ok() {
        true => bytes,
        false => {
            let lines = bytes.split(|byte| *byte == b'\n');
            let lines = lines.map(|line| if is_foreign_comment(line) { &[][..] } else { line });
            lines.collect::<Vec<_>>().join(&b'\n')
        }
    };
    let text = decode(bytes)?;
    let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
    Ok(text.trim_start_matches('\u{feff}').replace(line_end, "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_read_in_both_byte_orders_with_or_without_a_mark() {
        for text in ["\u{feff}A=é😀\n", "A=é😀\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes = text.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(bytes).as_deref(), Ok("A=é😀\n"));
            }
        }
        assert!(!is_utf16(b"\x7fELF\x02\x01\x01\0"));
        assert_eq!(decode(b"\xff\xfea\0\n\0\0\xd8".to_vec()), Err(EncodingError { line: 2 }));
    }

    #[test]
    fn only_comments_of_an_env_file_may_have_another_encoding() {
        let read = |bytes: &[u8]| decode_env_file(bytes.to_vec());
        assert_eq!(read(b"# f\xfcr alle\r\nA=1\r\n").as_deref(), Ok("\nA=1\n"));
        assert_eq!(read(b"\xef\xbb\xbfA=1\rB=2\r").as_deref(), Ok("A=1\nB=2\n"));
        assert_eq!(read(b"# \xfc\nA=\xfc\n"), Err(EncodingError { line: 2 }));
    }
}
