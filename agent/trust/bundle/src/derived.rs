//! Bundles derived from the flock's original one: for another operator, for a backup, and for a
//! restored flock.

use std::path::Path;

use compact::BTreeMap;
use gossip::Record;
use identity::{
    Error, FlockInfo, hex, info_json, make_private_dir, name_is_valid, random, read, write_keyring,
    write_public, write_secret,
};
use pki::ed25519::key_pem;
use records::{AUTHORITY, Key, KeyRecord};

use super::{Bundle, PublicKey, new_key};

/// The files of the CA and of the first operator, each with whether it is secret.
const AUTHORITY_FILES: [(&str, bool); 4] =
    [("ca.pem", false), ("ca.key", true), ("operator.pem", false), ("operator.key", true)];

impl Bundle {
    /// Creates a bundle for another operator in `dir`, without `ca.key` or the gossip keys. The new
    /// key is valid once the returned record is in the flock's map. Only the rights in `granted`
    /// are used, not its keys.
    ///
    /// # Errors
    /// [`Error::FlockExists`], [`Error::Name`], [`Error::NoAuthority`]; or a file cannot be
    /// written.
    pub fn issue_operator(
        &self,
        name: &str,
        granted: &KeyRecord,
        dir: &Path,
    ) -> Result<Record, Error> {
        let record = self.write_operator(name, granted, None, dir)?;
        self.certify(Key::OperatorKey(name), Some(&record))
    }

    /// Writes the bundle of [`Bundle::issue_operator`], and returns the key record for the caller
    /// to certify. With a `public` key, the bundle lacks `operator.key`, which its operator has.
    pub fn write_operator(
        &self,
        name: &str,
        granted: &KeyRecord,
        public: Option<PublicKey>,
        dir: &Path,
    ) -> Result<KeyRecord, Error> {
        for name in std::iter::once(name).chain(granted.namespaces.iter().map(String::as_str)) {
            if !name_is_valid(name) {
                return Err(Error::Name { name: name.into() });
            }
        }
        refuse_existing(dir)?;
        let seed = new_key()?;
        let record = public.unwrap_or(PublicKey::of_seed(&seed)).record().with_rights_of(granted);
        let cert = self.issue_to_operator(name, &record.public)?;
        make_private_dir(dir)?;
        if public.is_none() {
            write_secret(&dir.join("operator.key"), key_pem(&seed).as_bytes())?;
        }
        write_public(&dir.join("operator.pem"), cert.as_bytes())?;
        write_public(&dir.join("ca.pem"), &read(&self.dir.join("ca.pem"))?)?;
        write_public(&dir.join("flock.json"), &info_json(&self.info))?;
        Ok(record)
    }

    /// Copies the files that a backup needs. The gossip keys are left out, because a restore
    /// generates new ones.
    ///
    /// # Errors
    /// [`Error::NoAuthority`]; or a file cannot be read or written.
    pub fn copy_for_backup(&self, dir: &Path) -> Result<(), Error> {
        self.authority()?;
        make_private_dir(dir)?;
        self.copy(dir)?;
        write_keyring(dir, &self.keyring()?)?;
        write_public(&dir.join("flock.json"), &info_json(&self.info))
    }

    /// Creates the bundle of a restored flock: the same CA and operators, but a new gossip key, so
    /// that the old and new flock cannot talk. All node keys are revoked. `known` holds verified
    /// key records that other bundles issued; the CA signs those of administrators again.
    ///
    /// # Errors
    /// [`Error::FlockExists`], [`Error::NoAuthority`]; or a file cannot be read or written.
    pub fn create_successor(&self, known: &[Record], dir: &Path) -> Result<Self, Error> {
        refuse_existing(dir)?;
        self.authority()?;
        make_private_dir(dir)?;
        self.copy(dir)?;
        let mut secret = [0; 32];
        random(&mut secret)?;
        write_secret(&dir.join("gossip.key"), hex::encode(&secret).as_bytes())?;
        let mut newest: BTreeMap<String, Record> = BTreeMap::new();
        let own = self.keyring()?;
        for record in own.iter().filter(|record| &*record.writer == AUTHORITY).chain(known) {
            let stored = newest.get(&*record.key);
            if stored.is_none_or(|stored| stored.rev < record.rev) {
                newest.insert(record.key.to_string(), record.clone());
            }
        }
        write_keyring(dir, &newest.values().cloned().collect::<Vec<_>>())?;
        // Cgroups and pod addresses derive from the flock id, and both flocks may run on one
        // machine.
        let mut id = [0; 16];
        random(&mut id)?;
        let info = FlockInfo { id: hex::encode(&id), ..self.info.clone() };
        let bundle = Self { dir: dir.into(), info, issuer: None };
        for record in newest.values() {
            let Some(key) = Key::parse(&record.key) else { continue };
            let is_node = matches!(key, Key::NodeKey(_));
            if (is_node && !record.is_tombstone()) || &*record.writer != AUTHORITY {
                let body = record.body.as_deref().filter(|_| !is_node);
                bundle.certify(key, body.and_then(|it| KeyRecord::decode(it).ok()).as_ref())?;
            }
        }
        write_public(&dir.join("flock.json"), &info_json(&bundle.info))?;
        Ok(bundle)
    }

    fn copy(&self, dir: &Path) -> Result<(), Error> {
        for (name, secret) in AUTHORITY_FILES {
            let bytes = read(&self.dir.join(name))?;
            let write = if secret { write_secret } else { write_public };
            write(&dir.join(name), &bytes)?;
        }
        Ok(())
    }
}

fn refuse_existing(dir: &Path) -> Result<(), Error> {
    match dir.join("flock.json").exists() {
        true => Err(Error::FlockExists { path: dir.into() }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use gossip::Trust as _;
    use identity::Credentials;
    use identity::OperatorKey;

    use super::*;

    #[test]
    fn operator_bundle_signs_within_its_grants_and_cannot_issue() {
        let dir = scratch::temp_dir("operators");
        let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
        let own = dir.join("ci");
        let granted = KeyRecord {
            verbs: vec!["deploy".into()],
            namespaces: vec!["ci".into()],
            ..KeyRecord::default()
        };
        bundle.issue_operator("ci", &granted, &own).unwrap();
        bundle.issue_node("n1", &dir.join("n1")).unwrap();
        let credentials = Credentials::open(&dir.join("n1")).unwrap();
        let trust = credentials.trust().unwrap();
        for record in &credentials.keyring {
            assert!(trust.admits(record));
            trust.learn(record);
        }
        let key = OperatorKey::open(&own).unwrap();
        assert!(trust.admits(&key.record("s/ci/web", None, Some(vec![1]))));
        assert!(!trust.admits(&key.record("s/shop/web", None, Some(vec![1]))));
        assert!(!trust.admits(&key.record("t/web:1", None, Some(vec![1]))));
        for secret in ["ca.key", "gossip.key", "gossip.ring", "keyring"] {
            assert!(!own.join(secret).exists(), "{secret}");
        }
        let small = Bundle::open(&own).unwrap();
        let refused = small.issue_node("n2", &dir.join("n2")).unwrap_err();
        assert!(matches!(refused, Error::NoAuthority { .. }), "{refused}");
        let again = bundle.issue_operator("ci", &KeyRecord::default(), &own).unwrap_err();
        assert!(matches!(again, Error::FlockExists { .. }), "{again}");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn restored_flock_trusts_old_operators_but_no_old_node() {
        let dir = scratch::temp_dir("succeed");
        let old = Bundle::create(&dir.join("old"), "b", "alice").unwrap();
        old.issue_node("n1", &dir.join("n1")).unwrap();
        old.issue_node("n2", &dir.join("n2")).unwrap();
        old.copy_for_backup(&dir.join("backup")).unwrap();
        assert!(!dir.join("backup/gossip.key").exists());
        let backup = Bundle::open(&dir.join("backup")).unwrap();
        let new = backup.create_successor(&[], &dir.join("new")).unwrap();
        new.issue_node("n1", &dir.join("new-n1")).unwrap();
        let (before, after) = (
            Credentials::open(&dir.join("n1")).unwrap(),
            Credentials::open(&dir.join("new-n1")).unwrap(),
        );
        assert_ne!(before.gossip_key, after.gossip_key);
        assert_ne!(before.info.id, after.info.id);
        let trust = after.trust().unwrap();
        for record in new.keyring().unwrap() {
            trust.learn(&record);
        }
        let spec =
            OperatorKey::open(old.dir()).unwrap().record("s/default/web", None, Some(vec![1]));
        assert!(trust.admits(&spec), "what was signed before the loss counts");
        let node_record = |trust: &records::Keyring, name: &str| {
            let record =
                Record::new(&format!("n/{name}"), 1, 1, name.into(), 0, Some([1][..].into()));
            let proof = trust.sign(&record.statement());
            record.signed(proof)
        };
        assert!(trust.admits(&node_record(&trust, "n1")));
        assert!(
            !trust.admits(&node_record(&before.trust().unwrap(), "n1")),
            "the old machine of that name"
        );
        assert!(trust.node("n2").is_none());
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn restored_flock_trusts_the_operators_of_an_administrator_in_any_order() {
        let dir = scratch::temp_dir("succeed-admin");
        let old = Bundle::create(&dir.join("old"), "b", "alice").unwrap();
        let all = KeyRecord::default();
        let mut key = old.write_operator("zoe", &all, None, &dir.join("zoe")).unwrap();
        key.issuer = old.issue_to_admin("zoe", &key.public).unwrap();
        old.certify(Key::OperatorKey("zoe"), Some(&key)).unwrap();
        let zoe = Bundle::open(&dir.join("zoe")).unwrap().with_issuer(key.issuer);
        let bob = zoe.issue_operator("bob", &all, &dir.join("bob")).unwrap();
        assert_eq!(&*bob.writer, "zoe");
        let new = old.create_successor(std::slice::from_ref(&bob), &dir.join("new")).unwrap();
        let keyring = new.keyring().unwrap();
        assert!(keyring.iter().all(|record| &*record.writer == AUTHORITY));
        assert!(keyring.iter().any(|record| record.key == bob.key && record.body == bob.body));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
