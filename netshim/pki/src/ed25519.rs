//! Ed25519 keys in PKCS #8 and as `SubjectPublicKeyInfo` (RFC 8410). A private key is its seed.

use curve25519_dalek::MontgomeryPoint;
use pkcs8::der::asn1::{BitStringRef, OctetStringRef};
use pkcs8::der::{self, Decode as _, Encode as _};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::{Error, pem};

const ALGORITHM: AlgorithmIdentifierRef<'static> =
    AlgorithmIdentifierRef { oid: ObjectIdentifier::new_unwrap("1.3.101.112"), parameters: None };
/// Enough for a key with its public key, which takes 83 bytes.
const KEY_BYTES_MAX: usize = 129;
const INVALID: Error = Error::InvalidKey("Ed25519");

/// Encodes a private key in version 1 of PKCS #8, since OpenSSL 3.0 cannot read version 2.
#[must_use]
pub fn key_pem(seed: &[u8; 32]) -> String {
    let encode = || -> der::Result<Vec<u8>> {
        let key = OctetStringRef::new(seed)?.to_der()?;
        PrivateKeyInfoRef::new(ALGORITHM, OctetStringRef::new(&key)?).to_der()
    };
    pem::private_key(&encode().expect("internal error: cannot encode an Ed25519 key"))
}

/// The seed of a private key in PEM, in either version of PKCS #8.
///
/// # Errors
/// [`Error::NoKey`], [`Error::InvalidKey`].
pub fn read_seed(text: &[u8]) -> Result<[u8; 32], Error> {
    let key = pem::read_key(text)?;
    let info = PrivateKeyInfoRef::from_der(key.secret_der()).map_err(|_| INVALID)?;
    if info.algorithm != ALGORITHM || key.secret_der().len() > KEY_BYTES_MAX {
        return Err(INVALID);
    }
    let seed = <&OctetStringRef>::from_der(info.private_key.as_bytes()).map_err(|_| INVALID)?;
    seed.as_bytes().try_into().map_err(|_| INVALID)
}

/// Reads a private key in PEM for signing. A public key in the file must match it.
///
/// # Errors
/// [`Error::NoKey`], [`Error::InvalidKey`].
pub fn read_pair(text: &[u8]) -> Result<Ed25519KeyPair, Error> {
    let key = pem::read_key(text)?;
    Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.secret_der()).map_err(|_| INVALID)
}

pub(crate) fn pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("internal error: invalid Ed25519 key seed")
}

/// The public key of a seed.
#[must_use]
pub fn public_key(seed: &[u8; 32]) -> [u8; 32] {
    let mut public = [0; 32];
    public.copy_from_slice(pair(seed).public_key().as_ref());
    public
}

/// The public key of an X25519 secret (RFC 7748), such as those that nodes derive from their seed.
#[must_use]
pub fn x25519_public_key(secret: &[u8; 32]) -> [u8; 32] {
    MontgomeryPoint::mul_base_clamped(*secret).to_bytes()
}

/// Encodes a public key as a `SubjectPublicKeyInfo`.
#[must_use]
pub fn public_key_info(public: &[u8; 32]) -> Vec<u8> {
    let encode = || -> der::Result<Vec<u8>> {
        let subject_public_key = BitStringRef::from_bytes(public)?;
        SubjectPublicKeyInfoRef { algorithm: ALGORITHM, subject_public_key }.to_der()
    };
    encode().expect("internal error: cannot encode an Ed25519 key")
}

/// The public key in a `SubjectPublicKeyInfo`.
///
/// # Errors
/// [`Error::InvalidKey`].
pub fn read_public_key_info(der: &[u8]) -> Result<[u8; 32], Error> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(|_| INVALID)?;
    let key = info.subject_public_key.as_bytes().filter(|_| info.algorithm == ALGORITHM);
    key.and_then(|key| key.try_into().ok()).ok_or(INVALID)
}
