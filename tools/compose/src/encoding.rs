//! The text encodings of input files: UTF-8, and UTF-16 as Windows PowerShell and Notepad write it.

pub use abi::text::{EncodingError, decode, is_utf16};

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
    abi::text::plain(bytes)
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
