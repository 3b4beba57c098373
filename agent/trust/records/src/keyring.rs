//! The keys of nodes and operators, learned from key records, and the authorization of records by
//! them.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use compact::BTreeMap;
use gossip::{Delivery, Proof, Record, Trust};
use ring::signature::{ED25519, UnparsedPublicKey};

use crate::chunks;
use crate::key::{AUTHORITY, Key, Writer};
use crate::key_record::{Grants, KeyRecord, Verb};

/// The signature scheme. Nodes use Ed25519; long simulations use something cheaper.
pub struct Signatures {
    /// Signs as this node; `None` for a keyring that only verifies.
    pub sign: Option<Sign>,
    /// Whether a public key signed a statement.
    pub verify: fn(&[u8; 32], &[u8], &[u8; 64]) -> bool,
}

pub type Sign = Box<dyn Fn(&[u8]) -> [u8; 64] + Send + Sync>;

impl Signatures {
    /// Ed25519 (RFC 8032).
    #[must_use]
    pub fn ed25519(sign: Option<Sign>) -> Self {
        Self {
            sign,
            verify: |public, statement, proof| {
                UnparsedPublicKey::new(&ED25519, public).verify(statement, proof).is_ok()
            },
        }
    }
}

/// The clock of a key's user may be this far ahead of the one that has retired it.
const CLOCK_SKEW_MS: u64 = 5 * 60 * 1000;

#[derive(Default)]
struct Keys {
    nodes: BTreeMap<Arc<str>, Box<KeyRecord>>,
    operators: BTreeMap<Arc<str>, Box<KeyRecord>>,
    /// By [`KeyRecord::retired_name`].
    retired: BTreeMap<Arc<str>, Box<KeyRecord>>,
}

/// The keys that this node trusts. All threads of an agent share it.
pub struct Keyring {
    authority: [u8; 32],
    signatures: Signatures,
    keys: RwLock<Keys>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.read();
        f.debug_struct("Keyring")
            .field("nodes", &keys.nodes.len())
            .field("operators", &keys.operators.len())
            .finish_non_exhaustive()
    }
}

impl Keyring {
    /// A keyring that knows only the CA.
    #[must_use]
    pub fn new(authority: [u8; 32], signatures: Signatures) -> Self {
        Self { authority, signatures, keys: RwLock::default() }
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Keys> {
        // A writer changes at most one entry, so a poisoned table is still consistent.
        self.keys.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The key record of a node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<KeyRecord> {
        self.read().nodes.get(name).map(|record| (**record).clone())
    }

    /// The key record of an operator.
    #[must_use]
    pub fn operator(&self, name: &str) -> Option<KeyRecord> {
        self.read().operators.get(name).map(|record| (**record).clone())
    }

    /// The nodes and their key records, by name.
    #[must_use]
    pub fn nodes(&self) -> Vec<(Arc<str>, KeyRecord)> {
        self.read().nodes.iter().map(|(name, record)| (name.clone(), (**record).clone())).collect()
    }

    /// The operators and their key records, by name.
    #[must_use]
    pub fn operators(&self) -> Vec<(Arc<str>, KeyRecord)> {
        self.read()
            .operators
            .iter()
            .map(|(name, record)| (name.clone(), (**record).clone()))
            .collect()
    }

    /// Whether an operator may do this.
    #[must_use]
    pub fn allows(&self, operator: &str, verb: Verb, namespace: Option<&str>) -> bool {
        let keys = self.read();
        let record = keys.operators.get(operator);
        record.is_some_and(|record| Grants::of(record).allow(verb, namespace))
    }

    /// Learns the valid ones of these key records, which may be in any order.
    pub fn learn_all(&self, records: &[Record]) {
        for by_authority in [true, false] {
            let some = records.iter().filter(|it| (&*it.writer == AUTHORITY) == by_authority);
            for record in some.filter(|it| it.key.starts_with("k/") && self.admits(it)) {
                self.learn(record);
            }
        }
    }

    /// The retired key that signed an earlier version of a record, within the rights that it had.
    /// Only a rollback relies on this: no node merges such a record.
    #[must_use]
    pub fn retired_signer(&self, record: &Record) -> Option<KeyRecord> {
        let Writer::Operator(verb, namespace) = Key::parse(&record.key)?.writer() else {
            return None;
        };
        let (proof, statement) = (record.proof.as_ref()?, chunks::signed_form(record).statement());
        self.read().retired.iter().find_map(|(name, kept)| {
            let key = KeyRecord::decode(&kept.retired).ok()?;
            let is_signer = *KeyRecord::operator_of(name) == *record.writer
                && record.at_ms <= kept.retired_ms.saturating_add(CLOCK_SKEW_MS)
                && Grants::of(&key).allow(verb, namespace)
                && self.verifies(&key.public, &statement, proof);
            is_signer.then_some(key)
        })
    }

    /// Whether this public key signed a statement.
    fn verifies(&self, public: &[u8], statement: &[u8], proof: &[u8; 64]) -> bool {
        <&[u8; 32]>::try_from(public)
            .is_ok_and(|public| (self.signatures.verify)(public, statement, proof))
    }

    /// The public key that must have signed a record, if its writer may write it.
    fn signer(&self, record: &Record) -> Option<[u8; 32]> {
        let writer = &*record.writer;
        let keys = self.read();
        let public = |key: &KeyRecord| <[u8; 32]>::try_from(&*key.public).ok();
        let node = |name: &str| public(keys.nodes.get(name)?);
        // A chunk is authorized like its record.
        let key = chunks::parse(&record.key).map_or(&*record.key, |(of, ..)| of);
        let Some(key) = Key::parse(key) else {
            // Unknown kinds are replicated for later versions. A node may write them under its own
            // name. The required verb is unknown, so only unrestricted operators may write the
            // others.
            let of_node = record.key.split('/').nth(1) == Some(writer);
            let operator =
                keys.operators.get(writer).filter(|key| Grants::of(key).are_unrestricted());
            return if of_node { node(writer) } else { public(operator?) };
        };
        match key.writer() {
            Writer::Authority if writer == AUTHORITY => Some(self.authority),
            Writer::Authority => {
                public(keys.operators.get(writer).filter(|it| may_certify(it, key, record))?)
            }
            Writer::Node(name) => (name == writer).then(|| node(name))?,
            Writer::Operator(verb, namespace) => {
                let operator = keys.operators.get(writer)?;
                let allowed = Grants::of(operator).allow(verb, namespace);
                allowed.then(|| public(operator))?
            }
        }
    }
}

/// Whether an operator may write a key record. Only the CA writes an administrator's record, and
/// that names the exceptions, so the answer does not depend on the record that would be replaced.
fn may_certify(signer: &KeyRecord, key: Key<'_>, record: &Record) -> bool {
    let is_protected = match key {
        Key::OperatorKey(name) => {
            let name = KeyRecord::operator_of(name);
            *name == *record.writer || signer.protected.iter().any(|it| it == name)
        }
        _ => false,
    };
    let is_plain = |body: &[u8]| KeyRecord::decode(body).is_ok_and(|new| !new.is_admin());
    signer.is_admin() && !is_protected && record.body.as_deref().is_none_or(is_plain)
}

impl Trust for Keyring {
    fn sign(&self, statement: &[u8]) -> Option<Proof> {
        self.signatures.sign.as_ref().map(|sign| Proof::new(sign(statement)))
    }

    fn admits(&self, record: &Record) -> bool {
        let Some(proof) = &record.proof else { return false };
        let Some(public) = self.signer(record) else { return false };
        self.verifies(&public, &chunks::signed_form(record).statement(), proof)
    }

    fn vouches(&self, member: &str, statement: &[u8], proof: Option<&Proof>) -> bool {
        let public = self.read().nodes.get(member).map(|record| record.public.clone());
        public.zip(proof).is_some_and(|(public, proof)| self.verifies(&public, statement, proof))
    }

    fn knows(&self, member: &str) -> Option<bool> {
        Some(self.read().nodes.contains_key(member))
    }

    fn learn(&self, record: &Record) -> Option<Arc<str>> {
        let (name, is_node) = match Key::parse(&record.key)? {
            Key::NodeKey(name) => (name, true),
            Key::OperatorKey(name) => (name, false),
            _ => return None,
        };
        let new =
            record.body.as_deref().and_then(|body| KeyRecord::decode(body).ok()).map(Box::new);
        let mut keys = self.keys.write().unwrap_or_else(PoisonError::into_inner);
        let table = match (is_node, name.contains('.')) {
            (true, _) => &mut keys.nodes,
            (false, false) => &mut keys.operators,
            (false, true) => &mut keys.retired,
        };
        let name: Arc<str> = name.into();
        let old = match &new {
            Some(new) => table.insert(name.clone(), new.clone()),
            None => table.remove(&name),
        };
        (old != new || new.is_none()).then_some(name)
    }

    fn member_key(&self, member: &str) -> Option<String> {
        Some(Key::NodeKey(member).to_string())
    }

    fn signer_key(&self, record: &Record) -> Option<String> {
        let key = chunks::parse(&record.key).map_or(&*record.key, |(of, ..)| of);
        match Key::parse(key)?.writer() {
            Writer::Authority if &*record.writer == AUTHORITY => None,
            Writer::Node(name) => Some(Key::NodeKey(name).to_string()),
            Writer::Authority | Writer::Operator(..) => {
                Some(Key::OperatorKey(&record.writer).to_string())
            }
        }
    }

    fn delivery(&self, record: &Record, held: &dyn Fn(&str) -> Option<Record>) -> Delivery {
        chunks::delivery(record, held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake signature whose private key is the public one, for authorization tests.
    fn fake_signature(public: &[u8; 32], statement: &[u8]) -> [u8; 64] {
        let digest = ring::digest::digest(&ring::digest::SHA256, &[public, statement].concat());
        let mut proof = [0; 64];
        proof[..32].copy_from_slice(digest.as_ref());
        proof
    }

    fn ring() -> Keyring {
        let verify = |public: &[u8; 32], statement: &[u8], proof: &[u8; 64]| {
            fake_signature(public, statement) == *proof
        };
        Keyring::new([0; 32], Signatures { sign: None, verify })
    }

    fn record(key: &str, writer: &str, with: u8, body: Option<&[u8]>) -> Record {
        let record = Record::new(key, 1, 1, writer.into(), 0, body.map(Into::into));
        let proof = fake_signature(&[with; 32], &record.statement());
        record.signed(Some(Proof::new(proof)))
    }

    fn key_record(public: u8, namespaces: &[&str]) -> Vec<u8> {
        let namespaces = namespaces.iter().map(|n| (*n).to_owned()).collect();
        KeyRecord { public: vec![public; 32], namespaces, ..KeyRecord::default() }.encode()
    }

    #[test]
    fn a_record_names_the_key_record_of_its_signer() {
        let of = |key, writer| ring().signer_key(&record(key, writer, 1, None));
        assert_eq!(of("a/n1/7", "n1"), Some(Key::NodeKey("n1").to_string()));
        assert_eq!(of("s/shop/web", "ops"), Some(Key::OperatorKey("ops").to_string()));
        assert_eq!(of("k/n/n1", AUTHORITY), None);
    }

    #[test]
    fn each_key_is_accepted_only_from_its_writer() {
        let ring = ring();
        let keys = [
            ("k/n/n1", 1, &[][..]),
            ("k/n/n2", 2, &[]),
            ("k/o/alice", 3, &[]),
            ("k/o/ci", 4, &["ci"]),
        ];
        for (key, public, namespaces) in keys {
            let record = record(key, AUTHORITY, 0, Some(&key_record(public, namespaces)));
            assert!(ring.admits(&record) && ring.learn(&record).is_some(), "{key}");
            assert_eq!(ring.learn(&record), None, "nothing new");
        }
        let body = Some(&b"x"[..]);
        for (key, writer, with) in [
            ("n/n1", "n1", 1),
            ("a/n1/0", "n1", 1),
            ("r/default/web/n1", "n1", 1),
            ("s/default/web", "alice", 3),
            ("s/ci/web", "ci", 4),
            ("s/ci/web/0123456789abcdef.1", "ci", 4),
            ("c/ci/site/0123456789abcdef.66", "ci", 4),
            ("v/ci/data", "ci", 4),
            ("t/web:1", "ci", 4),
            ("zz/n1/later", "n1", 1),
            ("zz/later", "alice", 3),
        ] {
            assert!(ring.admits(&record(key, writer, with, body)), "{key} by {writer}");
        }
        for (key, writer, with) in [
            ("n/n1", "n2", 2),
            ("n/n1", "n1", 2),
            ("a/n1/0", "n2", 2),
            ("s/default/web", "n1", 1),
            ("s/default/web", "ci", 4),
            ("x/shop/db", "ci", 4),
            ("v/shop/data", "ci", 4),
            ("v/n1/data", "n1", 1),
            ("x/shop/db/0123456789abcdef.1", "ci", 4),
            ("s/default/web/0123456789abcdef.1", "ci", 4),
            ("k/n/n1", "n1", 1),
            ("k/o/alice", "alice", 3),
            ("k/n/n3", "n3", 0),
            ("zz/n1/later", "n2", 2),
            ("zz/later", "ci", 4),
        ] {
            assert!(!ring.admits(&record(key, writer, with, body)), "{key} by {writer}");
        }
        // A reassembled record is verified by its index's signature.
        let long = vec![7; 40_000];
        let stored = record("s/ci/web", "ci", 4, Some(&chunks::split("s/ci/web", &long).0));
        let joined = Record { body: Some(long.into()), ..stored.clone() };
        assert!(ring.admits(&joined));
        assert!(!ring.admits(&Record { body: Some(vec![8; 40_000].into()), ..stored }));
        let mut unsigned = record("n/n1", "n1", 1, body);
        unsigned.proof = None;
        assert!(!ring.admits(&unsigned));
    }

    #[test]
    fn signatures_of_an_evicted_node_are_refused() {
        let ring = ring();
        ring.learn(&record("k/n/n1", AUTHORITY, 0, Some(&key_record(1, &[]))));
        let claim = record("a/n1/0", "n1", 1, Some(b"x"));
        assert!(ring.admits(&claim));
        assert_eq!(ring.learn(&record("k/n/n1", AUTHORITY, 0, None)).as_deref(), Some("n1"));
        assert!(!ring.admits(&claim) && !ring.vouches("n1", b"alive", claim.proof.as_ref()));
    }

    fn admin(public: u8) -> Vec<u8> {
        let protected = vec!["owner".to_owned(), "bea".to_owned()];
        let public = vec![public; 32];
        KeyRecord { public, issuer: vec![1], protected, ..KeyRecord::default() }.encode()
    }

    #[test]
    fn an_administrator_certifies_all_but_administrators_and_the_owner() {
        let (ring, plain) = (ring(), key_record(7, &[]));
        let by_ann = |key, body| record(key, "ann", 5, body);
        // The administrator's record may come last.
        ring.learn_all(&[
            by_ann("k/o/bob", Some(&plain)),
            record("k/o/ann", AUTHORITY, 0, Some(&admin(5))),
        ]);
        assert!(ring.admits(&record("s/shop/web", "bob", 7, Some(b"x"))));
        assert_eq!(ring.signer_key(&by_ann("k/n/n4", None)).as_deref(), Some("k/o/ann"));
        for body in [Some(&plain[..]), None] {
            for key in ["k/o/bob", "k/o/bob.0707", "k/n/n4"] {
                assert!(ring.admits(&by_ann(key, body)), "{key}");
                assert!(!ring.admits(&record(key, "bob", 7, body)), "{key} by an operator");
            }
            for key in ["k/o/owner", "k/o/owner.0707", "k/o/bea", "k/o/ann"] {
                assert!(!ring.admits(&by_ann(key, body)), "{key}");
            }
        }
        assert!(!ring.admits(&record("k/o/eve", "ann", 5, Some(&admin(6)))));
        ring.learn(&record("k/o/ann", AUTHORITY, 0, Some(&key_record(5, &[]))));
        assert!(!ring.admits(&by_ann("k/o/bob", Some(&plain))), "no longer an administrator");
    }

    #[test]
    fn a_retired_key_verifies_its_past_and_writes_nothing() {
        let (ring, key) = (ring(), KeyRecord::decode(&key_record(4, &["ci"])).unwrap());
        let (name, kept) = (format!("k/o/{}", key.retired_name("ci")), key.retire(10));
        assert!(Verb::ALL.iter().all(|verb| !Grants::of(&kept).allow(*verb, Some("ci"))));
        ring.learn(&record(&name, AUTHORITY, 0, Some(&kept.encode())));
        let version = record("s/ci/web", "ci", 4, Some(b"x"));
        assert_eq!(ring.retired_signer(&version).unwrap().namespaces, ["ci"]);
        assert!(!ring.admits(&version) && ring.operators().is_empty());
        let late = Record::new("s/ci/web", 1, 11 + CLOCK_SKEW_MS, "ci".into(), 0, None);
        let late =
            late.clone().signed(Some(Proof::new(fake_signature(&[4; 32], &late.statement()))));
        let foreign = record("s/shop/web", "ci", 4, Some(b"x"));
        for other in
            [late, foreign, record("s/ci/web", "ci", 5, None), record("s/ci/a", "bob", 4, None)]
        {
            assert_eq!(ring.retired_signer(&other), None, "{other:?}");
        }
        ring.learn(&record(&name, AUTHORITY, 0, None));
        assert_eq!(ring.retired_signer(&version), None);
    }
}
