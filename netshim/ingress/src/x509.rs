//! P-256 keys, certificates and signing requests (RFC 5280, RFC 2986).

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p256::elliptic_curve::sec1::ToSec1Point as _;
use ring::digest;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::der::{self, BIT_STRING, INTEGER, OCTET_STRING, OID, SEQUENCE, SET, UTF8_STRING, value};

const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
const EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const PRIME256V1: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
pub(crate) const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
pub(crate) const TRUE: &[u8] = &[1, 1, 0xff];
const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
const ACME_IDENTIFIER: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 31];
/// 1970 to 2049.
const ALWAYS_S: [u64; 2] = [0, 2_524_607_999];

/// The system has no random numbers, or a key is malformed.
#[derive(Debug)]
pub struct KeyError;

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot sign: no random numbers, or a malformed key")
    }
}

impl std::error::Error for KeyError {}

impl From<ring::error::Unspecified> for KeyError {
    fn from(_: ring::error::Unspecified) -> Self {
        Self
    }
}

/// The key that all holders of `seed` share. The seed is the private key; one in 2^32 is out of
/// range, and is hashed first.
///
/// # Errors
/// [`KeyError`].
pub fn derive_key(
    seed: &[u8; 32],
    algorithm: &'static EcdsaSigningAlgorithm,
) -> Result<EcdsaKeyPair, KeyError> {
    let mut private = *seed;
    loop {
        // `ring` signs, but cannot compute the public key of a given private one.
        if let Ok(secret) = p256::SecretKey::from_bytes(&private.into()) {
            let (public, rng) = (secret.public_key().to_sec1_point(false), SystemRandom::new());
            return EcdsaKeyPair::from_private_key_and_public_key(
                algorithm,
                &private,
                public.as_bytes(),
                &rng,
            )
            .map_err(|_| KeyError);
        }
        let next = digest::digest(&digest::SHA256, &private);
        private.copy_from_slice(next.as_ref());
    }
}

/// Reads the output of [`KeyPair::pem`].
///
/// # Errors
/// [`KeyError`].
pub fn parse_key(
    pem: &str,
    algorithm: &'static EcdsaSigningAlgorithm,
) -> Result<EcdsaKeyPair, KeyError> {
    let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError)?;
    EcdsaKeyPair::from_pkcs8(algorithm, der.secret_pkcs8_der(), &SystemRandom::new())
        .map_err(|_| KeyError)
}

/// The key of one certificate.
pub struct KeyPair {
    pem: String,
    key: EcdsaKeyPair,
}

impl KeyPair {
    /// # Errors
    /// [`KeyError`].
    pub fn generate() -> Result<Self, KeyError> {
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new())?;
        let pem = pem("PRIVATE KEY", pkcs8.as_ref());
        Ok(Self { key: parse_key(&pem, algorithm)?, pem })
    }

    #[must_use]
    pub fn pem(&self) -> String {
        self.pem.clone()
    }

    pub(crate) fn public(&self) -> &[u8] {
        self.key.public_key().as_ref()
    }

    /// A CSR in DER.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn signing_request(&self, host: &str) -> Result<Vec<u8>, KeyError> {
        let extensions = value(SET, &[&value(SEQUENCE, &[&alt_names(&[host.to_owned()])])]);
        let attribute = value(SEQUENCE, &[&value(OID, &[EXTENSION_REQUEST]), &extensions]);
        let (key, attributes) = (key_info(self.public()), value(0xa0, &[&attribute]));
        signed(&value(SEQUENCE, &[&[INTEGER, 1, 0], &name(""), &key, &attributes]), &self.key)
    }

    /// The self-signed answer to a TLS-ALPN-01 challenge (RFC 8737, section 3).
    pub(crate) fn challenge(&self, host: &str, authorization: &str) -> Result<Vec<u8>, KeyError> {
        let digest = digest::digest(&digest::SHA256, authorization.as_bytes());
        let proof = extension(ACME_IDENTIFIER, true, &value(OCTET_STRING, &[digest.as_ref()]));
        let (subject, extensions) = ("ACME challenge", &[alt_names(&[host.to_owned()]), proof]);
        Template { subject, validity_s: ALWAYS_S, public: self.public(), extensions }
            .sign(subject, &self.key)
    }
}

/// A certificate to be signed (RFC 5280, section 4.1).
pub(crate) struct Template<'a> {
    pub(crate) subject: &'a str,
    pub(crate) validity_s: [u64; 2],
    pub(crate) public: &'a [u8],
    pub(crate) extensions: &'a [Vec<u8>],
}

impl Template<'_> {
    pub(crate) fn sign(&self, issuer: &str, key: &EcdsaKeyPair) -> Result<Vec<u8>, KeyError> {
        // Unique, since each certificate has its own key; positive, without a leading zero.
        let mut serial = key_id(self.public);
        serial[0] = serial[0] & 0x7f | 0x40;
        let fields = [
            value(0xa0, &[&[INTEGER, 1, 2]]),
            value(INTEGER, &[&serial]),
            signature_algorithm(),
            name(issuer),
            value(SEQUENCE, &[&self.validity_s.map(der::time).concat()]),
            name(self.subject),
            key_info(self.public),
            value(0xa3, &[&value(SEQUENCE, &[&self.extensions.concat()])]),
        ];
        signed(&value(SEQUENCE, &[&fields.concat()]), key)
    }
}

/// The fields of a certificate that renewal needs.
#[derive(Debug)]
pub struct Summary {
    pub serial: Vec<u8>,
    pub not_before_s: u64,
    pub not_after_s: u64,
    pub authority_key_id: Option<Vec<u8>>,
}

impl Summary {
    /// Of the first certificate in `pem`.
    #[must_use]
    pub fn of_pem(pem: &str) -> Option<Self> {
        Self::of_der(&leaf_der(pem)?)
    }

    pub(crate) fn of_der(certificate: &[u8]) -> Option<Self> {
        let body = der::read(der::read(certificate)?.1)?.1;
        // The version is optional.
        let mut fields = der::values(body).skip_while(|(tag, _)| *tag == 0xa0);
        let serial = fields.next()?.1.to_vec();
        let mut validity =
            der::values(fields.nth(2)?.1).map(|(tag, text)| der::read_time(tag, text));
        let authority_key_id = fields.find(|(tag, _)| *tag == 0xa3).and_then(|(_, extensions)| {
            let (_, extension) = der::values(der::read(extensions)?.1).find(|(_, extension)| {
                der::values(extension).next() == Some((OID, AUTHORITY_KEY_ID))
            })?;
            let content = der::read(der::values(extension).last()?.1)?.1;
            Some(der::values(content).find(|(tag, _)| *tag == 0x80)?.1.to_vec())
        });
        let (not_before_s, not_after_s) = (validity.next()??, validity.next()??);
        Some(Self { serial, not_before_s, not_after_s, authority_key_id })
    }
}

#[must_use]
pub fn leaf_der(pem: &str) -> Option<Vec<u8>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|der| der.to_vec())
}

/// The certificates in `text`, and nothing else (RFC 8555, section 11.4).
#[must_use]
pub fn chain_pem(text: &[u8]) -> String {
    CertificateDer::pem_slice_iter(text)
        .map_while(Result::ok)
        .map(|der| pem("CERTIFICATE", &der))
        .collect()
}

/// Seconds since 1970 of an RFC 3339 time.
#[must_use]
pub fn rfc3339(text: &str) -> Option<u64> {
    let (local, zone) = text.split_at_checked(19)?;
    let digits: Vec<u8> = local.bytes().filter(u8::is_ascii_digit).collect();
    let local_s = der::read_time(der::GENERALIZED_TIME, &digits)?;
    let zone = zone.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
    if zone.eq_ignore_ascii_case("z") {
        return Some(local_s);
    }
    let number = |at: usize| zone.get(at..at + 2)?.parse::<i64>().ok();
    let offset_s = number(1)? * 3600 + number(4)? * 60;
    local_s.checked_add_signed(if zone.starts_with('-') { offset_s } else { -offset_s })
}

fn signature_algorithm() -> Vec<u8> {
    value(SEQUENCE, &[&value(OID, &[ECDSA_WITH_SHA256])])
}

fn signed(body: &[u8], key: &EcdsaKeyPair) -> Result<Vec<u8>, KeyError> {
    let signature = value(BIT_STRING, &[&[0], key.sign(&SystemRandom::new(), body)?.as_ref()]);
    Ok(value(SEQUENCE, &[body, &signature_algorithm(), &signature]))
}

fn key_info(public: &[u8]) -> Vec<u8> {
    let kind = value(SEQUENCE, &[&value(OID, &[EC_PUBLIC_KEY]), &value(OID, &[PRIME256V1])]);
    value(SEQUENCE, &[&kind, &value(BIT_STRING, &[&[0], public])])
}

pub(crate) fn key_id(public: &[u8]) -> [u8; 20] {
    digest::digest(&digest::SHA256, public).as_ref().first_chunk().copied().unwrap_or_default()
}

pub(crate) fn extension(oid: &[u8], critical: bool, content: &[u8]) -> Vec<u8> {
    let critical = if critical { TRUE } else { &[] };
    value(SEQUENCE, &[&value(OID, &[oid]), critical, &value(OCTET_STRING, &[content])])
}

/// Critical, as a certificate without a subject needs it.
pub(crate) fn alt_names(hosts: &[String]) -> Vec<u8> {
    let names: Vec<u8> = hosts.iter().flat_map(|host| value(0x82, &[host.as_bytes()])).collect();
    extension(SUBJECT_ALT_NAME, true, &value(SEQUENCE, &[&names]))
}

/// A name with a common name alone; without one, an empty name.
fn name(common: &str) -> Vec<u8> {
    if common.is_empty() {
        return value(SEQUENCE, &[]);
    }
    let parts = [value(OID, &[COMMON_NAME]), value(UTF8_STRING, &[common.as_bytes()])];
    value(SEQUENCE, &[&value(SET, &[&value(SEQUENCE, &[&parts.concat()])])])
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A flock's internal CA and its ACME account must survive an upgrade. The last three seeds are
    /// out of range.
    #[test]
    fn derived_keys_are_those_of_the_releases() {
        let bytes = |hex: &str| -> [u8; 32] {
            std::array::from_fn(|n| u8::from_str_radix(&hex[2 * n..][..2], 16).unwrap())
        };
        for (seed, x, y) in [
            (
                "0707070707070707070707070707070707070707070707070707070707070707",
                "1e18532fd4754c02f3041d9c75ceb33b83ffd81ac7ce4fe882ccb1c98bc5896e",
                "a46c311c4e2ff40dd96a3653e6e45445d32dfe486eced75c7a90c6a18881c0a3",
            ),
            (
                "0000000000000000000000000000000000000000000000000000000000000001",
                "6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
                "4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5",
            ),
            (
                "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632550",
                "6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
                "b01cbd1c01e58065711814b583f061e9d431cca994cea1313449bf97c840ae0a",
            ),
            (
                "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
                "f27015864c735f9966230b40a18569ee0fff6863067f437de338e8359ef08b40",
                "22e66569a241d222f2b7aea148fa4781fc4cbac95c1ac94391fb332eb3ff658f",
            ),
            (
                "0000000000000000000000000000000000000000000000000000000000000000",
                "893829bebc73eb4d24d7ed2f1444c907080834bd33671436269280bc603037af",
                "3358543f1950b9a59242219f1405929127f77ffc1a23cdd9a0dcdcb90d750f19",
            ),
            (
                "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
                "875977008e19851c57d237978f5c40b67bdd16dfc66ac95c55e5638076633d51",
                "87d404842d21480472981ba032d4000d76e444813497dcf2ff1ac723011e97ef",
            ),
        ] {
            let key = derive_key(&bytes(seed), &ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
            assert_eq!(key.public_key().as_ref(), [&[4], &bytes(x)[..], &bytes(y)].concat());
        }
    }
}
