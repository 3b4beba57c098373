//! Client certificates of X.509 version 1, which `openssl x509 -req` writes up to OpenSSL 3.1 and
//! which webpki refuses. They have no extensions, so only those that a trusted CA has signed
//! itself are accepted.

use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, RootCertStore};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::der_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::nom::Parser as _;
use x509_parser::x509::X509Version;

type Algorithms<'a> = &'a [&'static dyn SignatureVerificationAlgorithm];

/// A certificate of version 1.
#[derive(Debug)]
pub struct Leaf<'a> {
    certificate: X509Certificate<'a>,
    /// The identifier of the algorithm by which the issuer has signed it, without tag and length.
    algorithm: &'a [u8],
}

/// The content of the first DER element, and what follows that element.
fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    Any::from_der(der).ok().map(|(rest, element)| (element.data, rest))
}

/// `key` is a SubjectPublicKeyInfo.
fn is_signed(
    key: &[u8],
    message: &[u8],
    signature: &[u8],
    algorithm: &dyn SignatureVerificationAlgorithm,
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    let key = RawPublicKeyEntity::try_from(&key);
    key.is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
}

/// Puts a trust anchor's key, which webpki stores without tag and length, into a SEQUENCE.
fn sequence(content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = length.get(content.len().leading_zeros() as usize / 8..).unwrap_or_default();
    let long_form = (content.len() > 127).then_some(0x80 | digits.len() as u8);
    [&[0x30], long_form.as_slice(), digits, content].concat()
}

impl<'a> Leaf<'a> {
    /// `None` if it is malformed or of another version.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let ([], certificate) = parser.parse(der).ok()? else { return None };
        let (algorithm, _) = split(split(split(der)?.0)?.1)?;
        let is_plain = certificate.extensions().is_empty()
            && certificate.signature == certificate.signature_algorithm;
        (certificate.version() == X509Version::V1 && is_plain)
            .then_some(Self { certificate, algorithm })
    }

    /// Checks its dates, and that one of the roots has signed it.
    ///
    /// # Errors
    /// The reason, for the TLS alert.
    pub fn verify(
        &self,
        roots: &RootCertStore,
        now: UnixTime,
        algorithms: Algorithms<'_>,
    ) -> Result<(), CertificateError> {
        let Self { certificate, algorithm } = self;
        let (validity, now_s) = (certificate.validity(), now.as_secs().cast_signed());
        if now_s < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        } else if now_s > validity.not_after.timestamp() {
            return Err(CertificateError::Expired);
        }
        let issuer = split(certificate.issuer().as_raw()).map(|(name, _)| name);
        let (message, signature) =
            (certificate.tbs_certificate.as_ref(), &certificate.signature_value);
        let algorithms = algorithms.iter().filter(|one| *one.signature_alg_id() == **algorithm);
        let issuers = roots.roots.iter().filter(|root| Some(&*root.subject) == issuer);
        // Name constraints are not evaluated here.
        let is_issued = issuers.filter(|root| root.name_constraints.is_none()).any(|root| {
            let key = sequence(&root.subject_public_key_info);
            algorithms.clone().any(|one| is_signed(&key, message, &signature.data, *one))
        });
        is_issued.then_some(()).ok_or(CertificateError::UnknownIssuer)
    }

    /// Whether its key has made this signature, by one of these algorithms.
    #[must_use]
    pub fn has_signed(&self, message: &[u8], signature: &[u8], algorithms: Algorithms<'_>) -> bool {
        let key = self.certificate.public_key().raw;
        algorithms.iter().any(|one| is_signed(key, message, signature, *one))
    }
}
