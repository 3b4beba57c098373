//! Invites: a one-line command joins a new machine without the operator being present.
//!
//! ```text
//! operator ── join command: ticket, first key half ──▶ new machine ── ticket ──▶ any node
//!                                                      new machine ◀──────────── opens it
//!                                               second key half, certificate, key record
//! ```
//!
//! The node's private key derives from both halves ([`node_key`]), so neither the command alone nor
//! the node that opens the ticket reveals it. Only members can open a ticket, and only once before
//! it expires. The new node is trusted because of the CA's signatures; the ticket only encrypts
//! them.

use gossip::Record;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::rotation::Ring;
use crate::{Error, base64, random};

/// The first byte of a ticket.
const VERSION: u8 = 1;
/// The length limit of a ticket's text.
const TICKET_BYTES_MAX: usize = 8192;
/// The HKDF label for ticket keys.
const PURPOSE: &str = "invites";

/// The decrypted content of a ticket.
#[derive(Clone, Serialize, Deserialize)]
pub struct Invite {
    /// Milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// One half of the new node's key.
    pub half: [u8; 32],
    /// The new node's certificate, DER.
    pub certificate: Vec<u8>,
    /// Its key record, signed by the CA and encoded.
    record: Vec<u8>,
}

fn malformed(reason: &str) -> Error {
    Error::Malformed { what: "invite", reason: reason.into() }
}

fn key(secret: &[u8; 32]) -> Result<LessSafeKey, Error> {
    // AES-256 takes 32 bytes, so this cannot fail.
    UnboundKey::new(&AES_256_GCM, secret).map(LessSafeKey::new).map_err(|_| Error::Random)
}

impl Invite {
    #[must_use]
    pub fn new(expires_ms: u64, half: [u8; 32], certificate: Vec<u8>, record: &Record) -> Self {
        Self { expires_ms, half, certificate, record: record.encode() }
    }

    /// The new node's key record.
    #[must_use]
    pub fn record(&self) -> Option<Record> {
        Record::decode(&self.record)
    }

    /// Encrypts the invite as a ticket that members of the flock can open.
    ///
    /// # Errors
    /// The kernel gave no random bytes.
    pub fn seal(&self, ring: &Ring) -> Result<String, Error> {
        let mut text = postcard::to_vec(self).map_err(|error| malformed(&error.to_string()))?;
        let mut nonce = [0; NONCE_LEN];
        random(&mut nonce)?;
        let secrets = ring.derive(PURPOSE);
        let secret = secrets.first().ok_or_else(|| malformed("the flock has no gossip key"))?;
        key(secret)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut text)
            .map_err(|_| malformed("cannot encrypt the token"))?;
        Ok(base64::encode_url(&[&[VERSION][..], &nonce, &text].concat()))
    }

    /// Opens a ticket that was sealed with one of a ring's keys.
    ///
    /// # Errors
    /// The ticket is malformed, or was sealed with an unknown key.
    pub fn open(ticket: &str, ring: &Ring) -> Result<Self, Error> {
        let bytes = Some(ticket).filter(|text| text.len() <= TICKET_BYTES_MAX);
        let bytes = bytes.and_then(base64::decode_url);
        let bytes = bytes.ok_or_else(|| {
            malformed("the token is incomplete; copy the whole join command again")
        })?;
        let (version, rest) = bytes.split_first().ok_or_else(|| malformed("the token is empty"))?;
        if *version != VERSION {
            return Err(malformed(
                "the token was created by another version of quelea; use the same \
                version for `quelea node invite` and for joining",
            ));
        }
        let (nonce, sealed) = rest.split_first_chunk().ok_or_else(|| {
            malformed("the token is truncated; copy the whole join command again")
        })?;
        let opened = ring.derive(PURPOSE).into_iter().find_map(|secret| {
            let mut sealed = sealed.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let text = key(&secret).ok()?.open_in_place(nonce, Aad::empty(), &mut sealed);
            postcard::from_bytes(text.ok()?).ok()
        });
        opened.ok_or_else(|| {
            malformed("the token was altered, is for another flock, or predates a rotation of the flock's gossip key; create a new one with `quelea node invite`")
        })
    }
}

/// Derives the seed of a node's Ed25519 key from its two halves. One half reveals nothing.
#[must_use]
pub fn node_key(one: &[u8; 32], other: &[u8; 32]) -> [u8; 32] {
    let mut both = *one;
    both.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    crate::derive(&both, "invited node")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invite() -> Invite {
        let record = Record::new("k/n/n4", 1, 1, "ca".into(), 0, Some([1][..].into()));
        Invite::new(7, [3; 32], vec![1, 2], &record)
    }

    #[test]
    fn a_ticket_opens_for_members_alone() {
        let ring = Ring::first([1; 32]);
        let ticket = invite().seal(&ring).unwrap();
        let opened = Invite::open(&ticket, &ring).unwrap();
        assert_eq!((opened.expires_ms, opened.half), (7, [3; 32]));
        assert_eq!(&*opened.record().unwrap().key, "k/n/n4");
        let refused =
            |ticket: &str, ring: &Ring| Invite::open(ticket, ring).err().unwrap().to_string();
        assert!(refused(&ticket, &Ring::first([2; 32])).contains("another flock"));
        let mut altered = ticket.clone().into_bytes();
        altered[40] = if altered[40] == b'A' { b'B' } else { b'A' };
        assert!(refused(std::str::from_utf8(&altered).unwrap(), &ring).contains("altered"));
        for bad in ["", "A", &ticket[..20], &"A".repeat(TICKET_BYTES_MAX + 1)] {
            refused(bad, &ring);
        }
    }

    #[test]
    fn a_ticket_opens_during_a_rotation_and_not_after_it() {
        let old = Ring::first([1; 32]);
        let ticket = invite().seal(&old).unwrap();
        let next = old.next([]).unwrap();
        let both = old.with_next(&next).unwrap();
        assert!(Invite::open(&ticket, &both).is_ok());
        assert!(Invite::open(&ticket, &next).is_err());
    }

    #[test]
    fn a_node_key_needs_both_halves() {
        let key = node_key(&[1; 32], &[2; 32]);
        assert_eq!(key, node_key(&[2; 32], &[1; 32]));
        assert_ne!(key, node_key(&[1; 32], &[0; 32]));
    }
}
