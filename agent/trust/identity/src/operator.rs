//! Operators' signatures: on records of the map, and on orders to one machine.
//!
//! Nodes hold no operator key, so a compromised node can drop or delay a record but not forge one.
//! The map's key records say which keys are valid (crate `records`).

use std::path::Path;

use gossip::{Proof, Record};
use records::chunks;
use records::sealed::SealingSecret;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::OPERATOR_SUFFIX;

/// The first byte of an encoded [`SignedOrder`].
const VERSION: u8 = 1;

/// An order to one machine, signed by an operator for one purpose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedOrder {
    payload: Vec<u8>,
    key: [u8; 32],
    signature: Vec<u8>,
}

/// An operator's signing key.
pub struct OperatorKey {
    pair: Ed25519KeyPair,
    name: String,
    path: std::path::PathBuf,
}

impl OperatorKey {
    /// Reads the operator's key and name from a bundle.
    pub fn open(bundle: &Path) -> Result<Self, Error> {
        let key = bundle.join("operator.key");
        let pair = crate::signing_key(&key)?;
        let path = bundle.join("operator.pem");
        let cert = crate::read_cert(&path)?;
        let names = crate::tls::dns_names(&cert)?;
        let name =
            names.iter().find_map(|name| name.strip_suffix(OPERATOR_SUFFIX)).ok_or_else(|| {
                Error::Credential { path, reason: "the certificate has no operator name".into() }
            })?;
        Ok(Self { pair, name: name.to_owned(), path: key })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The public key, as it appears in the key record.
    pub fn public_key(&self) -> [u8; 32] {
        let mut key = [0; 32];
        key.copy_from_slice(self.pair.public_key().as_ref());
        key
    }

    /// Signs a record that replaces `last`, the latest verified version of its key. `body: None`
    /// deletes. The revision follows the clock, so it also beats versions that no node has any
    /// more.
    pub fn record(&self, key: &str, last: Option<&Record>, body: Option<Vec<u8>>) -> Record {
        self.record_at(self.next_rev(last), key, last, body)
    }

    /// The revision for a record that replaces `last`, for bodies that must contain it.
    pub fn next_rev(&self, last: Option<&Record>) -> u64 {
        last.map_or(0, |last| last.rev + 1).max(gossip::wall_ms())
    }

    /// The key that opens values sealed for this operator.
    ///
    /// # Errors
    /// `operator.key` cannot be read.
    pub fn sealing_secret(&self) -> Result<SealingSecret, Error> {
        crate::sealing_secret(&self.path)
    }

    /// As [`OperatorKey::record`], with a revision from [`OperatorKey::next_rev`].
    pub fn record_at(
        &self,
        rev: u64,
        key: &str,
        last: Option<&Record>,
        body: Option<Vec<u8>>,
    ) -> Record {
        let now_ms = gossip::wall_ms();
        let prev = last.map_or(0, |last| last.hash);
        self.sign(Record::new(key, rev, now_ms, "".into(), prev, body.map(Into::into)))
    }

    /// Signs the same version of a record, with this operator as its writer.
    pub fn sign(&self, record: Record) -> Record {
        let Record { key, rev, at_ms, prev, body, .. } = record;
        let record = Record::new(&key, rev, at_ms, self.name.as_str().into(), prev, body);
        let proof = crate::sign(&self.pair, &record.statement());
        record.signed(Some(Proof::new(proof)))
    }

    /// Splits an oversized record into signed chunks followed by a signed index. A small record is
    /// returned as it is.
    pub fn split_into_chunks(&self, record: Record) -> Vec<Record> {
        let long = record.body.as_deref().filter(|body| body.len() > gossip::BODY_MAX_BYTES);
        let Some((index, chunks)) = long.map(|body| chunks::split(&record.key, body)) else {
            return vec![record];
        };
        // Chunks have their record's revision, so they become obsolete with it.
        let chunk = |(key, body): (String, Vec<u8>)| {
            let (key, body) = (key.into(), Some(body.into()));
            self.sign(Record { key, prev: 0, body, ..record.clone() })
        };
        let mut records: Vec<Record> = chunks.into_iter().map(chunk).collect();
        records.push(self.sign(Record { body: Some(index.into()), ..record }));
        records
    }

    /// Signs a payload, with `domain` as the domain separator.
    pub fn sign_for(&self, domain: &[u8], payload: Vec<u8>) -> SignedOrder {
        let signature = self.pair.sign(&[domain, &payload].concat()).as_ref().to_vec();
        SignedOrder { payload, key: self.public_key(), signature }
    }
}

impl SignedOrder {
    /// Verifies the order against `operators`. Returns the payload and the signer's name.
    pub fn open_for<'a>(
        &self,
        domain: &[u8],
        operators: &'a [([u8; 32], String)],
    ) -> Result<(&[u8], &'a str), Error> {
        let (key, name) = operators.iter().find(|(key, _)| *key == self.key).ok_or_else(|| {
            let key = crate::hex::encode(&self.key);
            Error::Untrusted {
                reason: format!(
                    "the signing key {key} belongs to no operator \
                (user) of this flock"
                ),
            }
        })?;
        UnparsedPublicKey::new(&ED25519, key)
            .verify(&[domain, &self.payload].concat(), &self.signature)
            .map_err(|_| Error::Untrusted {
                reason: format!("the request does not match the signature of operator {name}; it was altered after signing"),
            })?;
        Ok((&self.payload, name))
    }

    /// The wire encoding.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![VERSION];
        bytes.extend(
            postcard::to_vec(self)
                .map_err(|e| Error::Malformed { what: "signed request", reason: e.to_string() })?,
        );
        Ok(bytes)
    }

    /// Decodes the output of [`SignedOrder::to_bytes`], without verifying it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let malformed = |reason: String| Error::Malformed { what: "signed request", reason };
        match bytes.split_first() {
            Some((&VERSION, rest)) => {
                postcard::from_bytes(rest).map_err(|e| malformed(e.to_string()))
            }
            Some((version, _)) => Err(malformed(format!("unsupported format version {version}"))),
            None => Err(malformed("the request is empty".into())),
        }
    }
}
