//! Verifies client certificates against the CAs that the routes of a host name.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use pki::version1::Leaf;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore};

/// A verified client.
pub(crate) struct Identity {
    /// The CAs that vouch for it, in PEM.
    pub(crate) authorities: Vec<Arc<str>>,
    /// Its certificate as a `Client-Cert` value (RFC 9440).
    pub(crate) certificate: HeaderValue,
}

#[derive(Debug)]
struct Authority {
    pem: Arc<str>,
    roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// A client without a certificate passes the handshake: other paths of the host may be public.
#[derive(Debug)]
pub(crate) struct Verifier {
    authorities: Vec<Authority>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// `None` if none of the texts holds a CA.
    #[inline]
    pub(crate) fn new(pems: &[Arc<str>]) -> Option<Self> {
        let authorities = Vec::from_iter(pems.iter().filter_map(|pem| {
            let mut roots = RootCertStore::empty();
            pki::roots::add(&mut roots, pki::pem::chain(pem.as_bytes()));
            let (roots, provider) = (Arc::new(roots), pki::tls_provider().into());
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
            Some(Authority { pem: pem.clone(), roots, verifier: verifier.build().ok()? })
        }));
        let subjects = authorities.iter().flat_map(|one| one.roots.subjects()).collect();
        let algorithms = pki::tls_provider().signature_verification_algorithms;
        (!authorities.is_empty()).then_some(Self { authorities, subjects, algorithms })
    }

    /// The identity of a client that has completed the handshake with this chain.
    #[inline]
    pub(crate) fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<Identity> {
        let (leaf, rest) = chain.split_first()?;
        // With a single CA, the handshake has shown it.
        let vouches = |one: &&Authority| {
            self.authorities.len() == 1 || self.verify(one, leaf, rest, UnixTime::now()).is_ok()
        };
        Some(Identity {
            authorities: self.authorities.iter().filter(vouches).map(|it| it.pem.clone()).collect(),
            certificate: format!(":{}:", STANDARD.encode(leaf)).try_into().ok()?,
        })
    }

    fn verify(
        &self,
        authority: &Authority,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match Leaf::parse(leaf) {
            Some(leaf) => leaf.verify(&authority.roots, now, self.algorithms.all)?,
            None => return authority.verifier.verify_client_cert(leaf, rest, now),
        }
        Ok(ClientCertVerified::assertion())
    }

    /// `None` unless the certificate is of version 1.
    fn verify_version1_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let mapping = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = mapping.map_or(&[][..], |(_, algorithms)| algorithms);
        Some(match Leaf::parse(leaf)?.has_signed(message, signed.signature(), algorithms) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        })
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let unknown = Err(CertificateError::UnknownIssuer.into());
        let attempt = |last: Result<_, _>, one| last.or_else(|_| self.verify(one, leaf, rest, now));
        self.authorities.iter().fold(unknown, attempt)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_version1_signature(message, leaf, signed)
            .unwrap_or_else(|| verify_tls12_signature(message, leaf, signed, &self.algorithms))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_version1_signature(message, leaf, signed)
            .unwrap_or_else(|| verify_tls13_signature(message, leaf, signed, &self.algorithms))
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
