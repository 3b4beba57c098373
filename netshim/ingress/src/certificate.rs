//! Parsing and checking a host's certificate chain and key, concatenated in PEM.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use crate::routes::covering;
use crate::x509::Summary;

/// A certificate as sent to the ingress process. No `Debug`: it holds a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The SNI names that it serves, possibly wildcards.
    pub hosts: Vec<String>,
    /// The chain, leaf first, and the private key.
    pub pem: String,
}

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CertificateError {
    NoCertificate,
    NoKey,
    /// The PEM is malformed, or the key type is unsupported.
    Unreadable(String),
    /// The key does not match the leaf certificate.
    KeyMismatch,
    /// The names that it covers, and a required host that it does not.
    NameMismatch(Vec<String>, String),
}

impl fmt::Display for CertificateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCertificate => {
                write!(f, "holds no certificate in PEM (-----BEGIN CERTIFICATE-----)")
            }
            Self::NoKey => write!(
                f,
                "holds no private key in PEM beside the certificate: `cat cert.pem key.pem` combines the two"
            ),
            Self::Unreadable(why) => write!(f, "cannot be read: {why}"),
            Self::KeyMismatch => write!(
                f,
                "holds a key that does not fit its first certificate: put the host's certificate before the CA certificates"
            ),
            Self::NameMismatch(names, host) => {
                write!(f, "is for {}, not for {host}", names.join(", "))
            }
        }
    }
}

impl std::error::Error for CertificateError {}

/// Reads a certificate and its key.
///
/// # Errors
/// [`CertificateError`].
pub fn read(pem: &[u8]) -> Result<Arc<CertifiedKey>, CertificateError> {
    let unreadable = |error: &dyn fmt::Display| CertificateError::Unreadable(error.to_string());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let chain = chain.map_err(|error| unreadable(&error))?;
    if chain.is_empty() {
        return Err(CertificateError::NoCertificate);
    }
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| CertificateError::NoKey)?;
    let key = any_supported_type(&key).map_err(|error| unreadable(&error))?;
    let whole = CertifiedKey::new(chain, key);
    match whole.keys_match() {
        Ok(()) => Ok(Arc::new(whole)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(CertificateError::KeyMismatch),
        Err(error) => Err(unreadable(&error)),
    }
}

/// Checks that a certificate covers these hosts. Returns its expiry in Unix seconds.
///
/// # Errors
/// [`CertificateError`].
pub fn check(pem: &[u8], hosts: &[String]) -> Result<u64, CertificateError> {
    let whole = read(pem)?;
    let own =
        whole.end_entity_cert().map_err(|error| CertificateError::Unreadable(error.to_string()))?;
    let parsed = webpki::EndEntityCert::try_from(own);
    let parsed = parsed.map_err(|error| CertificateError::Unreadable(error.to_string()))?;
    let names: Vec<String> = parsed.valid_dns_names().map(str::to_ascii_lowercase).collect();
    let covered = |host: &&String| covering(host).any(|name| names.iter().any(|n| *n == name));
    if let Some(host) = hosts.iter().find(|host| !covered(host)) {
        return Err(CertificateError::NameMismatch(names, host.clone()));
    }
    Summary::of_der(own)
        .map(|summary| summary.not_after_s)
        .ok_or_else(|| CertificateError::Unreadable("it has no expiry date".into()))
}
