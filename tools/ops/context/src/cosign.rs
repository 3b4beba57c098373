//! A namespace's cosign policy: the config with the public keys that must sign its images.

use anyhow::{Context as _, Result};
use pki::ecdsa::PublicKeys;

/// The name of the config.
pub const POLICY: &str = "signed-by";

/// Parses the config.
pub fn keys(pem: &[u8]) -> Result<PublicKeys> {
    PublicKeys::from_pem(pem).with_context(|| {
        format!("the config `{POLICY}` takes public ECDSA P-256 keys in PEM format, such as the cosign.pub that `cosign generate-key-pair` writes")
    })
}
