//! Reading and checking a host's certificate chain and key, concatenated in PEM.

use std::borrow::Cow;
use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;
use x509_parser::nom::Parser as _;
use x509_parser::oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER;
use x509_parser::prelude::{AuthorityKeyIdentifier, FromDer as _, X509CertificateParser};

use crate::pem;

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// The text has no certificate block.
    #[error("no certificate in PEM format found (expected -----BEGIN CERTIFICATE-----)")]
    NoCertificate,
    /// The text has no key block.
    #[error(
        "no private key in PEM format found next to the certificate; combine them with \
         `cat cert.pem key.pem`"
    )]
    NoKey,
    /// A block has no end line or invalid Base64.
    #[error("malformed PEM: a block has invalid BEGIN or END lines, or invalid base64")]
    Pem,
    /// The key is malformed, or of a type that TLS cannot use here.
    #[error("unsupported private key; use RSA (2048-4096 bits), ECDSA P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    /// The leaf is no X.509 certificate of version 3.
    #[error("cannot parse the certificate: {0}")]
    Malformed(webpki::Error),
    /// The key does not match the leaf certificate.
    #[error(
        "the private key does not match the first certificate; put the host's certificate before \
         the CA certificates"
    )]
    KeyMismatch,
    /// The leaf covers `names`, and not the required `host`.
    #[error("the certificate is for {}, not for {host}", .names.join(", "))]
    NameMismatch { names: Vec<String>, host: String },
}

/// Reads a certificate chain and its key.
///
/// # Errors
/// [`ChainError`].
pub fn read(text: &[u8]) -> Result<Arc<CertifiedKey>, ChainError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let chain = chain.map_err(|_| ChainError::Pem)?;
    let leaf = chain.first().ok_or(ChainError::NoCertificate)?;
    let key = pem::read_key(text).map_err(|_| ChainError::NoKey)?;
    let key = any_supported_type(&key).map_err(|_| ChainError::UnsupportedKey)?;
    webpki::EndEntityCert::try_from(leaf).map_err(ChainError::Malformed)?;
    let whole = CertifiedKey::new(chain, key);
    whole.keys_match().map_err(|_| ChainError::KeyMismatch)?;
    Ok(Arc::new(whole))
}

/// Checks that a chain with its key covers these hosts. Returns its expiry in Unix seconds.
///
/// # Errors
/// [`ChainError`].
pub fn check(text: &[u8], hosts: &[String]) -> Result<u64, ChainError> {
    let whole = read(text)?;
    let leaf = whole.cert.first().ok_or(ChainError::NoCertificate)?;
    let parsed = webpki::EndEntityCert::try_from(leaf).map_err(ChainError::Malformed)?;
    let names: Vec<String> = parsed.valid_dns_names().map(str::to_ascii_lowercase).collect();
    let covered = |host: &&String| covering(host).any(|name| names.iter().any(|n| *n == name));
    if let Some(host) = hosts.iter().find(|host| !covered(host)) {
        return Err(ChainError::NameMismatch { names, host: host.clone() });
    }
    let summary = Summary::of_der(leaf).ok_or(ChainError::Malformed(webpki::Error::BadDer))?;
    Ok(summary.not_after_s)
}

/// The names that cover a host: its own, then its wildcard (RFC 9525, section 6.3).
pub fn covering(host: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let wildcard =
        host.split_once('.').into_iter().map(|(_, rest)| Cow::Owned(format!("*.{rest}")));
    [Cow::Borrowed(host)].into_iter().chain(wildcard)
}

/// The fields of a certificate that renewal needs.
#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    /// As encoded, with a leading zero if it has one.
    pub serial: Vec<u8>,
    /// Unix seconds.
    pub not_before_s: u64,
    /// Unix seconds.
    pub not_after_s: u64,
    /// The identifier of the issuer's key.
    pub authority_key_id: Option<Vec<u8>>,
}

impl Summary {
    /// Of the first certificate in `text`; `None` if that is missing or malformed.
    #[must_use]
    pub fn of_pem(text: &str) -> Option<Self> {
        Self::of_der(&pem::read_certificate(text.as_bytes()).ok()?)
    }

    fn of_der(der: &[u8]) -> Option<Self> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (_, certificate) = parser.parse(der).ok()?;
        let mut extensions = certificate.extensions().iter();
        let authority = extensions.find(|one| one.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER);
        let authority_key_id = authority.and_then(|extension| {
            let (_, authority) = AuthorityKeyIdentifier::from_der(extension.value).ok()?;
            Some(authority.key_identifier?.0.to_vec())
        });
        let validity = certificate.validity();
        Some(Self {
            serial: certificate.raw_serial().to_vec(),
            not_before_s: validity.not_before.timestamp().try_into().ok()?,
            not_after_s: validity.not_after.timestamp().try_into().ok()?,
            authority_key_id,
        })
    }
}
