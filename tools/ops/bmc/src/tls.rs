//! Verifies a BMC's certificate, by its pinned fingerprint or else by the trusted CAs.
//!
//! A factory certificate is self-signed, names no address and has often expired, so only a pin
//! can accept it.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore,
    SignatureScheme,
};
use tokio_rustls::TlsConnector;

/// The SHA-256 hash of a certificate, as browsers and `openssl x509 -fingerprint` show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// Reads 64 hex digits, with or without colons.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.chars().filter(|c| *c != ':').map(|c| u8::try_from(c.to_digit(16)?).ok());
        let digits: Vec<u8> = digits.collect::<Option<_>>()?;
        let (pairs, []) = digits.as_chunks::<2>() else { return None };
        Vec::from_iter(pairs.iter().map(|[high, low]| high << 4 | low)).try_into().ok().map(Self)
    }

    fn of(certificate: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, certificate).as_ref());
        Self(hash)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02X}")).join(":"))
    }
}

/// Carries the fingerprint out of the handshake.
#[derive(Debug, thiserror::Error)]
#[error("untrusted certificate {0}")]
struct Rejection(Fingerprint);

/// The fingerprint of the certificate, if that is why a handshake has failed.
pub(crate) fn rejected(error: &io::Error) -> Option<Fingerprint> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            cause.downcast_ref().map(|Rejection(found)| *found)
        }
        _ => None,
    }
}

pub(crate) fn connector(
    pin: Option<Fingerprint>,
    trust_store: &[PathBuf],
) -> Result<TlsConnector, rustls::Error> {
    let provider = Arc::new(pki::tls_provider());
    let trust = pin.map_or_else(|| Trust::Roots(pki::roots::load(trust_store)), Trust::Pin);
    let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    // A few requests gain little from it, and a full handshake is what every BMC gets right.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
}

#[derive(Debug)]
enum Trust {
    Pin(Fingerprint),
    Roots(RootCertStore),
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let found = Fingerprint::of(certificate);
        let is_trusted = match &self.trust {
            Trust::Pin(pin) => *pin == found,
            Trust::Roots(roots) => ParsedCertificate::try_from(certificate).is_ok_and(|parsed| {
                let all = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, all).is_ok()
                    && verify_server_name(&parsed, name).is_ok()
            }),
        };
        match is_trusted {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::Other(OtherError(Arc::new(Rejection(found)))).into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_read_in_either_spelling_and_only_whole() {
        // FIPS 180-2, appendix B.1.
        let hex = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let abc = Fingerprint::of(b"abc");
        assert_eq!(Fingerprint::parse(hex), Some(abc));
        assert!(abc.to_string().starts_with("BA:78:16:"));
        assert_eq!(Fingerprint::parse(&abc.to_string()), Some(abc));
        for wrong in ["", &hex[2..], &format!("{hex}0"), &hex.replace('b', "g")] {
            assert_eq!(Fingerprint::parse(wrong), None, "{wrong}");
        }
    }
}
