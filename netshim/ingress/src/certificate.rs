//! Certificate and key of host names, as people store them: PEM, one behind the other.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use crate::routes::covering;
use crate::x509::Summary;

/// What the ingress process is given. No `Debug`: it holds a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The names that are asked for, maybe with a wildcard.
    pub hosts: Vec<String>,
    /// Certificates, the host's own first, and their key.
    pub pem: String,
}

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bad {
    /// No certificate in it.
    NoCertificate,
    /// No key in it.
    NoKey,
    /// What there is cannot be read, or is of a kind that nobody here signs with.
    Unreadable(String),
    /// The key is another certificate's.
    OtherKey,
    /// The names that it is for, and one that it is not for.
    OtherNames(Vec<String>, String),
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCertificate => {
                write!(f, "holds no certificate in PEM (-----BEGIN CERTIFICATE-----)")
            }
            Self::NoKey => write!(
                f,
                "holds no private key in PEM beside the certificate: `cat cert.pem key.pem` makes one of both"
            ),
            Self::Unreadable(why) => write!(f, "cannot be read: {why}"),
            Self::OtherKey => write!(
                f,
                "holds a key that does not fit its first certificate: the host's own comes before those of its authorities"
            ),
            Self::OtherNames(names, host) => {
                write!(f, "is for {}, not for {host}", names.join(", "))
            }
        }
    }
}

impl std::error::Error for Bad {}

/// Reads a certificate and its key.
///
/// # Errors
/// What is wrong with them.
pub fn read(pem: &[u8]) -> Result<Arc<CertifiedKey>, Bad> {
    let unreadable = |error: &dyn fmt::Display| Bad::Unreadable(error.to_string());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let chain = chain.map_err(|error| unreadable(&error))?;
    if chain.is_empty() {
        return Err(Bad::NoCertificate);
    }
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| Bad::NoKey)?;
    let key = any_supported_type(&key).map_err(|error| unreadable(&error))?;
    let whole = CertifiedKey::new(chain, key);
    match whole.keys_match() {
        Ok(()) => Ok(Arc::new(whole)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(Bad::OtherKey),
        Err(error) => Err(unreadable(&error)),
    }
}

/// Reads a certificate for these hosts, and says when it ends, in seconds since 1970.
///
/// # Errors
/// What is wrong with it.
pub fn check(pem: &[u8], hosts: &[String]) -> Result<u64, Bad> {
    let whole = read(pem)?;
    let own = whole.end_entity_cert().map_err(|error| Bad::Unreadable(error.to_string()))?;
    let parsed = webpki::EndEntityCert::try_from(own);
    let parsed = parsed.map_err(|error| Bad::Unreadable(error.to_string()))?;
    let names: Vec<String> = parsed.valid_dns_names().map(str::to_ascii_lowercase).collect();
    let covered = |host: &&String| covering(host).any(|name| names.iter().any(|n| *n == name));
    if let Some(host) = hosts.iter().find(|host| !covered(host)) {
        return Err(Bad::OtherNames(names, host.clone()));
    }
    Summary::of_der(own)
        .map(|summary| summary.not_after_s)
        .ok_or_else(|| Bad::Unreadable("it has no end".into()))
}
