//! Base64 (RFC 4648): the standard alphabet for `curl`, and the URL-safe one for tokens.

use ::base64::Engine as _;
use ::base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

/// Encodes with the standard alphabet and padding.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Encodes with the URL-safe alphabet and no padding.
#[must_use]
pub fn encode_url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The inverse of [`encode_url`]. Returns `None` for any other text, including non-canonical
/// encodings.
#[must_use]
pub fn decode_url(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_the_rfc_vectors() {
        // RFC 4648, section 10.
        let cases =
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")];
        for (bytes, text) in cases {
            assert_eq!(encode(bytes.as_bytes()), text);
        }
        assert_eq!((encode(&[251, 255]), encode_url(&[251, 255])), ("+/8=".into(), "-_8".into()));
    }

    #[test]
    fn padding_spare_bits_and_other_alphabets_are_refused() {
        assert_eq!(decode_url("Zg"), Some(b"f".to_vec()));
        for text in ["Zg==", "Zh", "Z", "+/8", "Zm9v\n", " Zm9v"] {
            assert_eq!(decode_url(text), None, "{text:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn url_encoding_round_trips_and_is_canonical(bytes: Vec<u8>, text in "[A-Za-z0-9_=-]{0,9}") {
            proptest::prop_assert_eq!(decode_url(&encode_url(&bytes)), Some(bytes));
            if let Some(bytes) = decode_url(&text) {
                proptest::prop_assert_eq!(encode_url(&bytes), text);
            }
        }
    }
}
