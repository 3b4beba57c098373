//! Fake signatures for tests, fuzzers, benchmarks and the simulator: as long as real ones, and a
//! thousand times faster.
//!
//! Keys are symmetric and not secret. A node signs with its assigned key, and others verify with
//! the record `k/n/<node>`, which only the authority writes.

use std::sync::{Arc, Mutex};

use compact::BTreeMap;
use ring::digest;

use crate::map::Record;
use crate::trust::{Proof, Trust};

/// The writer of key records.
const AUTHORITY: &str = "authority";
const PREFIX: &str = "k/n/";

/// A member's key. Each issued key is distinct.
type Key = u64;

/// Signs for one node, and verifies with the keys in its records.
#[derive(Debug, Clone)]
pub struct Signer {
    name: String,
    key: Key,
    keys: Arc<Mutex<BTreeMap<String, Key>>>,
}

fn sign(name: &str, key: Key, statement: &[u8]) -> Proof {
    let mut context = digest::Context::new(&digest::SHA512);
    context.update(name.as_bytes());
    context.update(&key.to_le_bytes());
    context.update(statement);
    let mut proof = [0; crate::PROOF_BYTES];
    proof.copy_from_slice(context.finish().as_ref());
    Proof::new(proof)
}

impl Signer {
    /// A signer with this key and no known peers.
    pub fn new(name: &str, key: Key) -> Signer {
        Signer { name: name.to_owned(), key, keys: Arc::default() }
    }

    /// A signer for another node that shares this one's key table, so a large flock stores its keys
    /// once.
    #[must_use]
    pub fn beside(&self, name: &str, key: Key) -> Signer {
        self.keys().insert(name.to_owned(), key);
        Signer { name: name.to_owned(), key, keys: self.keys.clone() }
    }

    /// The record that issues a key to a node, or revokes it if `key` is `None`.
    pub fn issue(node: &str, key: Option<Key>, rev: u64) -> Record {
        let body = key.map(|key| key.to_le_bytes().as_slice().into());
        let record = Record::new(&format!("{PREFIX}{node}"), rev, 1, AUTHORITY.into(), 0, body);
        let proof = sign(AUTHORITY, 0, &record.statement());
        record.signed(Some(proof))
    }

    fn keys(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Key>> {
        self.keys.lock().expect("nothing panics while it is held")
    }
}

impl Trust for Signer {
    fn sign(&self, statement: &[u8]) -> Option<Proof> {
        Some(sign(&self.name, self.key, statement))
    }

    fn admits(&self, record: &Record) -> bool {
        let statement = record.statement();
        if record.key.starts_with(PREFIX) {
            return record.proof == Some(sign(AUTHORITY, 0, &statement));
        }
        self.vouches(&record.writer, &statement, record.proof.as_ref())
    }

    fn vouches(&self, member: &str, statement: &[u8], proof: Option<&Proof>) -> bool {
        let key = self.keys().get(member).copied();
        key.is_some_and(|key| proof == Some(&sign(member, key, statement)))
    }

    fn knows(&self, member: &str) -> Option<bool> {
        Some(self.keys().contains_key(member))
    }

    fn member_key(&self, member: &str) -> Option<String> {
        Some(format!("{PREFIX}{member}"))
    }

    fn signer_key(&self, record: &Record) -> Option<String> {
        (!record.key.starts_with(PREFIX)).then(|| format!("{PREFIX}{}", record.writer))
    }

    fn learn(&self, record: &Record) -> Option<Arc<str>> {
        let node = record.key.strip_prefix(PREFIX)?;
        let key = record.body.as_deref().and_then(|body| body.try_into().ok());
        let before = match key {
            Some(key) => self.keys().insert(node.to_owned(), Key::from_le_bytes(key)),
            None => self.keys().remove(node),
        };
        (before != key.map(Key::from_le_bytes)).then(|| node.into())
    }
}
