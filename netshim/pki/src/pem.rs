//! PEM files (RFC 7468). Reading errors do not quote the text, which may hold a key.

use ::pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::Error;

/// Encodes a certificate.
#[must_use]
pub fn certificate(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

/// Encodes a key in PKCS #8.
pub(crate) fn private_key(der: &[u8]) -> String {
    encode("PRIVATE KEY", der)
}

fn encode(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    ::pem::encode_config(&Pem::new(label, der), config)
}

/// The certificates in `text` up to the first damaged block, without keys and comments (RFC 8555,
/// section 11.4).
#[must_use]
pub fn chain(text: &[u8]) -> String {
    let certificates = CertificateDer::pem_slice_iter(text).map_while(Result::ok);
    certificates.map(|der| certificate(&der)).collect()
}

/// The first certificate in `text`.
///
/// # Errors
/// [`Error::NoCertificate`].
pub fn read_certificate(text: &[u8]) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(text).map_err(|_| Error::NoCertificate)
}

/// The certificates in `text` up to the first damaged block.
///
/// # Errors
/// [`Error::NoCertificate`].
pub fn read_chain(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain = Vec::from_iter(CertificateDer::pem_slice_iter(text).map_while(Result::ok));
    if chain.is_empty() { Err(Error::NoCertificate) } else { Ok(chain) }
}

/// The first private key in `text`.
///
/// # Errors
/// [`Error::NoKey`].
pub fn read_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(text).map_err(|_| Error::NoKey)
}
