//! An operator's public keys as one word, so that their private key never leaves their machine.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use identity::pinned::Fingerprint;
use identity::{Error, base64, make_private_dir, read, write_secret};
use pki::ed25519::{self, key_pem};
use records::KeyRecord;
use records::sealed::{Bind, Circle, Reader, SealingSecret, seal};

const PREFIX: &str = "quelea-key-1.";
/// They catch a word that was cut or mistyped.
const CHECKSUM_BYTES: usize = 4;

/// The keys that verify an operator's signatures and seal secrets for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey {
    signing: [u8; 32],
    sealing: [u8; 32],
}

impl PublicKey {
    pub(crate) fn of_seed(seed: &[u8; 32]) -> Self {
        Self {
            signing: ed25519::public_key(seed),
            sealing: SealingSecret::from_seed(seed).public(),
        }
    }

    /// That of `operator.key` in `dir`, which is created unless it exists.
    ///
    /// # Errors
    /// The file cannot be written, or holds no key.
    pub fn generate(dir: &Path) -> Result<Self, Error> {
        let path = dir.join("operator.key");
        if !path.exists() {
            make_private_dir(dir)?;
            write_secret(&path, key_pem(&super::new_key()?).as_bytes())?;
        }
        let seed = ed25519::read_seed(&read(&path)?);
        Ok(Self::of_seed(&seed.map_err(|error| Error::Pem { path, error })?))
    }

    /// A key record with these keys, and with no rights set yet.
    #[must_use]
    pub fn record(&self) -> KeyRecord {
        KeyRecord {
            public: self.signing.into(),
            sealing: self.sealing.into(),
            ..KeyRecord::default()
        }
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [self.signing, self.sealing].concat();
        bytes.extend(Fingerprint::of(&bytes).0.into_iter().take(CHECKSUM_BYTES));
        write!(f, "{PREFIX}{}", base64::encode_url(&bytes))
    }
}

impl FromStr for PublicKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let bytes = base64::decode_url(text.trim().strip_prefix(PREFIX)?)?;
            let (signing, rest) = bytes.split_first_chunk()?;
            let key = Self { signing: *signing, sealing: *rest.first_chunk()? };
            // One key that cannot be sealed for would block all secrets of its namespaces.
            let bind = Bind { namespace: "", name: "", generation: 0 };
            seal(b"", Circle::default(), &[Reader(key.sealing)], &bind).ok()?;
            (key.to_string() == text.trim()).then_some(key)
        };
        parse().ok_or_else(|| Error::Malformed {
            what: "public key",
            reason: format!(
                "expected the whole word that `quelea flock operator keygen` prints, `{PREFIX}…`"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_and_usable_key_is_read() {
        let key = PublicKey::of_seed(&[7; 32]);
        let text = key.to_string();
        assert_eq!(format!("{text}\n").parse::<PublicKey>().unwrap(), key);
        let other = if text.as_bytes()[20] == b'A' { "B" } else { "A" };
        let mistyped = format!("{}{other}{}", &text[..20], &text[21..]);
        let unusable = PublicKey { sealing: [0; 32], ..key }.to_string();
        for bad in ["", "ssh-ed25519 AAAA", &text[..text.len() - 4], &mistyped, &unusable] {
            assert!(bad.parse::<PublicKey>().unwrap_err().to_string().contains("keygen"), "{bad}");
        }
    }
}
