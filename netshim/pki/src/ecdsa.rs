//! ECDSA keys on P-256: of host certificates, of ACME accounts, and for image signatures.

use std::sync::Arc;

use p256::elliptic_curve::sec1::ToSec1Point as _;
use pkcs8::der::Decode as _;
use pkcs8::{ObjectIdentifier, SubjectPublicKeyInfoRef};
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, KeyIdMethod, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, SanType, SerialNumber, SignatureAlgorithm, SigningKey,
};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P256_SHA256_FIXED_SIGNING,
    EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _, UnparsedPublicKey,
};
use rustls::crypto::ring::sign::any_ecdsa_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use time::OffsetDateTime;

use crate::{Error, common_name, pem};

const INVALID: Error = Error::InvalidKey("ECDSA P-256");
/// `id-ecPublicKey` and `secp256r1` (RFC 5480, section 2.1.1).
const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const SECP256R1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
/// An uncompressed point: a tag and two coordinates.
const POINT_BYTES: usize = 65;
/// 1970 to 2049.
const ALWAYS_S: [u64; 2] = [0, 2_524_607_999];

/// The key that all holders of `seed` share. The seed is the private key; one in 2^32 is out of
/// range, and is hashed first.
fn derive(
    seed: &[u8; 32],
    algorithm: &'static EcdsaSigningAlgorithm,
) -> Result<EcdsaKeyPair, Error> {
    let mut private = *seed;
    loop {
        // `ring` signs, but cannot compute the public key of a given private one.
        if let Ok(secret) = p256::SecretKey::from_bytes(&private.into()) {
            let (public, rng) = (secret.public_key().to_sec1_point(false), SystemRandom::new());
            let public = public.as_bytes();
            return EcdsaKeyPair::from_private_key_and_public_key(
                algorithm, &private, public, &rng,
            )
            .map_err(|_| INVALID);
        }
        let next = digest(&SHA256, &private);
        private.copy_from_slice(next.as_ref());
    }
}

/// A key that signs certificates and signing requests. `rcgen::KeyPair` cannot be made from a seed.
pub(crate) struct Signer(EcdsaKeyPair);

impl Signer {
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self, Error> {
        derive(seed, &ECDSA_P256_SHA256_ASN1_SIGNING).map(Self)
    }

    /// The parameters of a certificate for this key, without subject and extensions.
    pub(crate) fn params(&self, validity_s: [u64; 2]) -> Result<CertificateParams, Error> {
        // RFC 7093, section 2, method 1. The exported CAs of existing flocks have this identifier;
        // rcgen's own would hash the algorithm too.
        let mut id = [0; 20];
        id.copy_from_slice(&digest(&SHA256, self.der_bytes()).as_ref()[..20]);
        // Unique, since each certificate has its own key; positive, without a leading zero.
        let mut serial = id;
        serial[0] = serial[0] & 0x7f | 0x40;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.key_identifier_method = KeyIdMethod::PreSpecified(id.to_vec());
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.not_before = date(validity_s[0])?;
        params.not_after = date(validity_s[1])?;
        Ok(params)
    }
}

impl PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self.0.sign(&SystemRandom::new(), message);
        Ok(signature.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec())
    }
}

fn date(unix_s: u64) -> Result<OffsetDateTime, Error> {
    let date = i64::try_from(unix_s).ok().map(OffsetDateTime::from_unix_timestamp);
    date.and_then(Result::ok).ok_or(Error::Time(unix_s))
}

pub(crate) fn dns_name(host: &str) -> Result<SanType, Error> {
    host.try_into().map(SanType::DnsName).map_err(Error::Create)
}

/// The key of one host certificate.
pub struct KeyPair {
    pkcs8: Vec<u8>,
    pub(crate) signer: Signer,
}

impl KeyPair {
    /// A new random key.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn generate() -> Result<Self, Error> {
        let (algorithm, rng) = (&ECDSA_P256_SHA256_ASN1_SIGNING, SystemRandom::new());
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &rng).map_err(|_| Error::Random)?;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &rng).map_err(|_| INVALID)?;
        Ok(Self { pkcs8: pkcs8.as_ref().to_vec(), signer: Signer(key) })
    }

    /// The private key in PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::private_key(&self.pkcs8)
    }

    /// A signing request (RFC 2986) in DER, without a subject: that limits a host to 64 bytes.
    ///
    /// # Errors
    /// [`Error::Create`].
    pub fn signing_request(&self, host: &str) -> Result<Vec<u8>, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![dns_name(host)?];
        Ok(params.serialize_request(&self.signer).map_err(Error::Create)?.der().to_vec())
    }
}

/// The self-signed answer to a TLS-ALPN-01 challenge (RFC 8737, section 3), with a new key.
///
/// # Errors
/// [`Error::Random`], [`Error::Create`].
pub fn alpn_challenge(host: &str, authorization: &str) -> Result<Arc<CertifiedKey>, Error> {
    let KeyPair { pkcs8, signer } = KeyPair::generate()?;
    let proof = digest(&SHA256, authorization.as_bytes());
    let mut params = signer.params(ALWAYS_S)?;
    params.distinguished_name = common_name("ACME challenge");
    params.subject_alt_names = vec![dns_name(host)?];
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(proof.as_ref())];
    let certificate = params.self_signed(&signer).map_err(Error::Create)?;
    let key = any_ecdsa_type(&PrivateKeyDer::Pkcs8(pkcs8.into())).map_err(|_| INVALID)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}

/// A key for ES256 signatures (RFC 7518, section 3.4).
pub struct JwsKey(EcdsaKeyPair);

impl JwsKey {
    /// The key that all holders of `seed` share.
    ///
    /// # Errors
    /// [`Error::InvalidKey`], which `ring` also reports when it gets no random numbers.
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, Error> {
        derive(seed, &ECDSA_P256_SHA256_FIXED_SIGNING).map(Self)
    }

    /// Reads the output of [`KeyPair::pem`].
    ///
    /// # Errors
    /// [`Error::NoKey`], [`Error::InvalidKey`].
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::NoKey)?;
        let (algorithm, rng) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::from_pkcs8(algorithm, der.secret_pkcs8_der(), &rng);
        key.map(Self).map_err(|_| INVALID)
    }

    /// The public key's x and y, of 32 bytes each.
    #[must_use]
    pub fn coordinates(&self) -> (&[u8], &[u8]) {
        self.0.public_key().as_ref()[1..].split_at(32)
    }

    /// The signature of a message, 64 bytes.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.0.sign(&SystemRandom::new(), message).map_err(|_| Error::Random)?;
        Ok(signature.as_ref().to_vec())
    }
}

/// One or more public keys, as in the file `cosign.pub`.
#[derive(Debug)]
pub struct PublicKeys(Vec<Vec<u8>>);

impl PublicKeys {
    /// `None` unless the text has a PEM block and all its blocks are public keys on P-256.
    #[must_use]
    pub fn from_pem(text: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(text);
        // A key that passed through YAML or a CI variable may be indented or have other line
        // breaks.
        let blocks = ::pem::parse_many(Vec::from_iter(text.split_whitespace()).join(" ")).ok()?;
        // The parser skips a block without an end.
        if blocks.is_empty() || blocks.len() != text.matches("-----BEGIN ").count() {
            return None;
        }
        blocks.iter().map(point).collect::<Option<_>>().map(Self)
    }

    /// Whether one of the keys made this signature, which is in DER, over SHA-256 of `message`.
    #[must_use]
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.0.iter().any(|point| {
            let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point);
            key.verify(message, signature).is_ok()
        })
    }
}

fn point(block: &::pem::Pem) -> Option<Vec<u8>> {
    let info = SubjectPublicKeyInfoRef::from_der(block.contents()).ok()?;
    info.algorithm.assert_oids(EC_PUBLIC_KEY, SECP256R1).ok()?;
    let point = info.subject_public_key.as_bytes()?;
    (block.tag() == "PUBLIC KEY" && point.len() == POINT_BYTES).then(|| point.to_vec())
}
