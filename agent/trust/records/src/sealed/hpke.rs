//! HPKE (RFC 9180), base mode, one message a context: DHKEM(X25519, HKDF-SHA256), HKDF-SHA256,
//! AES-GCM.
//!
//! Implemented on `ring` and `curve25519-dalek`, which the agent links anyway. The `hpke` crate
//! uses a new ephemeral key per receiver, adding 32 bytes each to a replicated record, and brings
//! second copies of AES, SHA-2 and the curve. The tests use the RFC's vectors.

use curve25519_dalek::MontgomeryPoint;
use ring::aead::{Aad, Algorithm, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use zeroize::Zeroizing;

/// An X25519 key or shared secret.
pub(super) type Key = [u8; 32];
/// Bytes that AES-GCM adds.
pub(super) const TAG_BYTES: usize = 16;

/// DHKEM(X25519, HKDF-SHA256).
const KEM: [u8; 2] = [0x00, 0x20];
/// HKDF-SHA256.
const KDF: [u8; 2] = [0x00, 0x01];

/// The public half of an X25519 secret (RFC 7748).
pub(super) fn public(secret: &Key) -> Key {
    MontgomeryPoint::mul_base_clamped(*secret).to_bytes()
}

/// Seals a message for `receiver`. One `ephemeral` secret may serve many receivers, since the
/// derived key depends on both. Returns `None` if `receiver` is invalid.
pub(super) fn seal(
    aead: &'static Algorithm,
    ephemeral: &Key,
    receiver: &Key,
    info: &[u8],
    aad: &[u8],
    message: &[u8],
) -> Option<Vec<u8>> {
    let agreed = agree(ephemeral, receiver)?;
    let (key, nonce) = schedule(aead, &agreed, &public(ephemeral), receiver, info)?;
    let mut bytes = message.to_vec();
    key.seal_in_place_append_tag(nonce, Aad::from(aad), &mut bytes).ok()?;
    Some(bytes)
}

/// Opens what [`seal`] made; `None` if it was made for another key, or anything about it was
/// altered.
pub(super) fn open(
    aead: &'static Algorithm,
    secret: &Key,
    ephemeral_public: &Key,
    info: &[u8],
    aad: &[u8],
    sealed: &[u8],
) -> Option<Zeroizing<Vec<u8>>> {
    let agreed = agree(secret, ephemeral_public)?;
    let (key, nonce) = schedule(aead, &agreed, ephemeral_public, &public(secret), info)?;
    let mut bytes = Zeroizing::new(sealed.to_vec());
    let len = key.open_in_place(nonce, Aad::from(aad), &mut bytes).ok()?.len();
    bytes.truncate(len);
    Some(bytes)
}

/// X25519. A point of small order gives zero whatever the secret is, and is refused (RFC 9180,
/// section 7.1.4).
fn agree(secret: &Key, public: &Key) -> Option<Zeroizing<Key>> {
    let agreed = Zeroizing::new(MontgomeryPoint(*public).mul_clamped(*secret).to_bytes());
    (*agreed != [0; 32]).then_some(agreed)
}

/// `ExtractAndExpand` of section 4.1, then `KeySchedule` of section 5.1 without a pre-shared key.
fn schedule(
    aead: &'static Algorithm,
    agreed: &Key,
    ephemeral_public: &Key,
    receiver: &Key,
    info: &[u8],
) -> Option<(LessSafeKey, Nonce)> {
    let kem = [&b"KEM"[..], &KEM].concat();
    let prk = extract(&kem, &[], b"eae_prk", agreed);
    let context = [&ephemeral_public[..], receiver].concat();
    let mut shared = Zeroizing::new([0; 32]);
    expand(&kem, &prk, b"shared_secret", &context, &mut *shared)?;

    // AEAD identifiers of section 7.3: 1 for 128-bit keys, 2 for 256-bit ones.
    let aead_id = if aead.key_len() == 16 { 1 } else { 2 };
    let suite = [&b"HPKE"[..], &KEM, &KDF, &[0, aead_id]].concat();
    let psk_id = extract(&suite, &[], b"psk_id_hash", &[]);
    let info = extract(&suite, &[], b"info_hash", info);
    let context = [&[0][..], &*psk_id, &*info].concat();
    let secret = extract(&suite, &*shared, b"secret", &[]);
    let mut key = Zeroizing::new(vec![0; aead.key_len()]);
    expand(&suite, &secret, b"key", &context, &mut key)?;
    let mut nonce = [0; 12];
    expand(&suite, &secret, b"base_nonce", &context, &mut nonce)?;
    let key = LessSafeKey::new(UnboundKey::new(aead, &key).ok()?);
    Some((key, Nonce::assume_unique_for_key(nonce)))
}

/// `LabeledExtract`: HKDF-Extract is HMAC with the salt as its key (RFC 5869).
fn extract(suite: &[u8], salt: &[u8], label: &[u8], input: &[u8]) -> Zeroizing<Key> {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, salt));
    for part in [&b"HPKE-v1"[..], suite, label, input] {
        context.update(part);
    }
    let mut out = Zeroizing::new([0; 32]);
    out.copy_from_slice(context.sign().as_ref());
    out
}

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// `LabeledExpand`.
fn expand(suite: &[u8], prk: &Key, label: &[u8], info: &[u8], out: &mut [u8]) -> Option<()> {
    let length = u16::try_from(out.len()).ok()?.to_be_bytes();
    let prk = hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, prk);
    let info = [&length[..], b"HPKE-v1", suite, label, info];
    prk.expand(&info, Length(out.len())).ok()?.fill(out).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex<const N: usize>(text: &str) -> [u8; N] {
        crate::hex::decode_array(text).unwrap()
    }

    /// RFC 9180, appendix A.1.1.
    #[test]
    fn the_vector_of_the_rfc_is_reproduced() {
        let aead = &ring::aead::AES_128_GCM;
        let ephemeral = hex("52c4a758a802cd8b936eceea314432798d5baf2d7e9235dc084ab1b9cfa2f736");
        let secret = hex("4612c550263fc8ad58375df3f557aac531d26850903e55a9f23f21d8534e8ac8");
        let receiver = hex("3948cfe0ad1ddb695d780e59077195da6c56506b027329794ab02bca80815c4d");
        let encapsulated = hex("37fda3567bdbd628e88668c3c8d7e97d1d1253b6d4ea6d44c150f741f1bf4431");
        assert_eq!((public(&ephemeral), public(&secret)), (encapsulated, receiver));
        let (info, aad) = (b"Ode on a Grecian Urn", b"Count-0");
        let message = b"Beauty is truth, truth beauty";
        let sealed: [u8; 45] = hex(concat!(
            "f938558b5d72f1a23810b4be2ab4f84331acc02fc97babc53a52ae8218a355a9",
            "6d8770ac83d07bea87e13c512a"
        ));
        assert_eq!(seal(aead, &ephemeral, &receiver, info, aad, message).unwrap(), sealed);
        assert_eq!(**open(aead, &secret, &encapsulated, info, aad, &sealed).unwrap(), *message);
    }

    #[test]
    fn a_point_of_small_order_is_no_receiver() {
        let one = std::array::from_fn(|at| u8::from(at == 0));
        for point in [[0; 32], one] {
            assert!(seal(&ring::aead::AES_256_GCM, &[7; 32], &point, b"", b"", b"x").is_none());
        }
    }
}
