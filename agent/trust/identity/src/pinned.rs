//! TLS with a pinned server key: an unadopted machine or a boot server by its fingerprint, a node
//! by its public key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::{Error, hex};

/// A placeholder server name, since a raw public key has none.
pub const SERVER_NAME: &str = "stranger.quelea";

/// A fingerprint is this many bytes of the SHA-256 of the machine's SubjectPublicKeyInfo (RFC
/// 5280).
pub const FINGERPRINT_BYTES: usize = 16;

/// A key's truncated SHA-256, shown as eight groups of four hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub [u8; FINGERPRINT_BYTES]);

impl Fingerprint {
    /// The fingerprint of a SubjectPublicKeyInfo.
    #[must_use]
    pub fn of(spki: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, spki);
        let mut own = [0; FINGERPRINT_BYTES];
        own.iter_mut().zip(digest.as_ref()).for_each(|(own, byte)| *own = *byte);
        Self(own)
    }

    /// Parses user input, ignoring dashes, colons, spaces and case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let digits: String =
            text.chars().filter(|c| !"-: ".contains(*c)).collect::<String>().to_ascii_lowercase();
        hex::decode_array(&digits).map(Self)
    }
}

impl std::fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (at, pair) in self.0.chunks(2).enumerate() {
            write!(f, "{}{}", if at == 0 { "" } else { "-" }, hex::encode(pair))?;
        }
        Ok(())
    }
}

/// A server with a new raw public key (RFC 7250).
pub struct Server {
    pub tls: Arc<rustls::ServerConfig>,
    pub fingerprint: Fingerprint,
}

impl Server {
    pub fn generate() -> Result<Self, Error> {
        let random = ring::rand::SystemRandom::new();
        let pkcs8 = ring::signature::Ed25519KeyPair::generate_pkcs8(&random);
        let pkcs8 = pkcs8.map_err(|_| Error::Random)?;
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(pkcs8.as_ref().to_vec());
        let signer = rustls::crypto::ring::sign::any_eddsa_type(&key)?;
        let spki = signer.public_key().ok_or(Error::Random)?.to_vec();
        let fingerprint = Fingerprint::of(&spki);
        let certified = rustls::sign::CertifiedKey::new(vec![CertificateDer::from(spki)], signer);
        let resolver = rustls::server::AlwaysResolvesServerRawPublicKeys::new(Arc::new(certified));
        let tls = rustls::ServerConfig::builder_with_provider(crate::tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        Ok(Self { tls: Arc::new(tls), fingerprint })
    }
}

/// The key that the server must have.
#[derive(Debug)]
enum Pin {
    /// An unadopted machine presents a raw public key (RFC 7250).
    RawKey(Fingerprint),
    /// A node's certificate is accepted by its key alone: a joining machine does not know the CA.
    Certificate([u8; 32]),
}

#[derive(Debug)]
struct PinVerifier {
    pin: Pin,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let matches = match self.pin {
            Pin::RawKey(fingerprint) => Fingerprint::of(end_entity) == fingerprint,
            Pin::Certificate(public) => {
                crate::tls::public_key(end_entity).is_ok_and(|key| key == public)
            }
        };
        if matches {
            return Ok(ServerCertVerified::assertion());
        }
        Err(rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.pin {
            Pin::RawKey(_) => {
                let spki = SubjectPublicKeyInfoDer::from(end_entity.as_ref());
                verify_tls13_signature_with_raw_key(message, &spki, signature, &self.algorithms)
            }
            Pin::Certificate(_) => {
                verify_tls13_signature(message, end_entity, signature, &self.algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        matches!(self.pin, Pin::RawKey(_))
    }
}

/// The TLS configuration with which a joining machine calls a node of a known Ed25519 key.
///
/// # Errors
/// [`Error::Tls`].
pub fn node_tls(public: [u8; 32]) -> Result<Arc<ClientConfig>, Error> {
    client(Pin::Certificate(public))
}

/// The TLS configuration with which an operator calls an unadopted machine.
///
/// # Errors
/// [`Error::Tls`].
pub fn tls(fingerprint: Fingerprint) -> Result<Arc<ClientConfig>, Error> {
    client(Pin::RawKey(fingerprint))
}

fn client(pin: Pin) -> Result<Arc<ClientConfig>, Error> {
    let algorithms = crate::tls::provider().signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(crate::tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinVerifier { pin, algorithms }))
        .with_no_client_auth();
    Ok(Arc::new(config))
}
