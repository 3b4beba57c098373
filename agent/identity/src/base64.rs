//! Base64 (RFC 4648): the standard alphabet for PEM and `curl`, and the URL-safe one for invites.

const STANDARD: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn digits(bytes: &[u8], alphabet: &[u8; 64]) -> String {
    let group = |chunk: &[u8]| {
        let bits = chunk.iter().fold(0_usize, |bits, byte| bits << 8 | usize::from(*byte));
        let bits = bits << (8 * (3 - chunk.len()));
        let digit = move |at: usize| char::from(alphabet[bits >> (18 - 6 * at) & 63]);
        (0..=chunk.len()).map(digit).collect::<String>()
    };
    bytes.chunks(3).map(group).collect()
}

/// Encodes with the standard alphabet and padding.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    let mut text = digits(bytes, STANDARD);
    while !text.len().is_multiple_of(4) {
        text.push('=');
    }
    text
}

/// Encodes with the URL-safe alphabet and no padding.
#[must_use]
pub fn encode_url(bytes: &[u8]) -> String {
    digits(bytes, URL)
}

/// The inverse of [`encode_url`]. Returns `None` for any other text, including non-canonical
/// encodings.
#[must_use]
pub fn decode_url(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() * 3 / 4);
    for chunk in text.as_bytes().chunks(4) {
        let mut bits = 0_u32;
        for digit in chunk {
            bits = bits << 6 | u32::try_from(URL.iter().position(|known| known == digit)?).ok()?;
        }
        let bits = bits << (6 * (4 - chunk.len()));
        bytes.extend(bits.to_be_bytes().into_iter().skip(1).take(chunk.len() * 6 / 8));
    }
    (encode_url(&bytes) == text).then_some(bytes)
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
