//! The operator's bundle: the flock's CA, and the issuing of certificates and key records. The
//! crate `identity` lists its files.
//!
//! The holder of the full bundle gives other operators reduced ones, with `flock.json`, `ca.pem`
//! and their own key (`derived`).

mod derived;
mod invite;
mod public_key;
#[cfg(test)]
mod trust_tests;

use std::path::{Path, PathBuf};

use addr::Range4;
use compact::BTreeMap;
use gossip::{Proof, Record};
use identity::{
    Error, FlockInfo, NODE_SUFFIX, OPERATOR_SUFFIX, derive, hex, info_json, make_private_dir,
    name_is_valid, overlay_key, random, range, read, read_cert, read_gossip_key, read_info,
    read_keyring, rotation, sign, signing_key, write_keyring, write_public, write_secret,
};
use pki::ed25519::{self, key_pem};
use pki::flock::{self, Role};
use pki::pem;
use records::sealed::SealingSecret;
use records::{AUTHORITY, Key, KeyRecord};

pub use invite::InviteBundle;
pub use public_key::PublicKey;

/// A key record that is further ahead of the clock was signed so that nobody can replace it.
const AHEAD_MS_MAX: u64 = 86_400_000;

/// The directory with a flock's root secrets.
pub struct Bundle {
    dir: PathBuf,
    pub info: FlockInfo,
    /// An administrator's [`KeyRecord::issuer`]. Their own key then signs in place of `ca.key`.
    issuer: Option<Vec<u8>>,
}

impl Bundle {
    /// Creates a new flock in `dir`, which must not hold one. `flock.json` is written last, so a
    /// failure leaves no valid bundle. The pod range avoids this machine's routes.
    pub fn create(dir: &Path, name: &str, operator: &str) -> Result<Self, Error> {
        Self::create_with(dir, name, operator, range::choose()?)
    }

    /// As [`Bundle::create`], with a range for the pods' addresses.
    pub fn create_with(
        dir: &Path,
        name: &str,
        operator: &str,
        range: Range4,
    ) -> Result<Self, Error> {
        for name in [name, operator] {
            if !name_is_valid(name) {
                return Err(Error::Name { name: name.into() });
            }
        }
        if dir.join("flock.json").exists() {
            return Err(Error::FlockExists { path: dir.into() });
        }
        make_private_dir(dir)?;
        let ca_key = new_key()?;
        let ca_cert = flock::authority(name, &ca_key)?;
        write_secret(&dir.join("ca.key"), key_pem(&ca_key).as_bytes())?;
        write_public(&dir.join("ca.pem"), ca_cert.as_bytes())?;
        let mut gossip_key = [0; 32];
        random(&mut gossip_key)?;
        write_secret(&dir.join("gossip.key"), hex::encode(&gossip_key).as_bytes())?;

        let mut id = [0; 16];
        random(&mut id)?;
        let (id, name, pods) = (hex::encode(&id), name.into(), range.to_string());
        let info = FlockInfo { id, name, pods, unknown: Default::default() };
        let bundle = Self { dir: dir.into(), info, issuer: None };
        let operator_key = new_key()?;
        let cert = bundle.issue_to_operator(operator, &ed25519::public_key(&operator_key))?;
        write_secret(&dir.join("operator.key"), key_pem(&operator_key).as_bytes())?;
        write_public(&dir.join("operator.pem"), cert.as_bytes())?;
        let record = key_record(&operator_key).with_rights_of(&KeyRecord::default());
        bundle.certify(Key::OperatorKey(operator), Some(&record))?;
        write_public(&dir.join("flock.json"), &info_json(&bundle.info))?;
        Ok(bundle)
    }

    /// Signs a key record for the flock's map, or revokes the key if `record` is `None`. The record
    /// is also saved in the bundle.
    ///
    /// # Errors
    /// [`Error::NoAuthority`] for an operator's reduced bundle, which has no `ca.key`.
    pub fn certify(&self, key: Key<'_>, record: Option<&KeyRecord>) -> Result<Record, Error> {
        self.certify_after(key, record, None)
    }

    /// As [`Bundle::certify`], for a key record of the flock that another bundle may have signed.
    pub fn certify_after(
        &self,
        key: Key<'_>,
        record: Option<&KeyRecord>,
        held: Option<&Record>,
    ) -> Result<Record, Error> {
        let now_ms = gossip::wall_ms();
        let held = held.filter(|held| held.rev < now_ms + AHEAD_MS_MAX);
        if self.issuer.is_some() {
            let operator = identity::OperatorKey::open(&self.dir)?;
            return Ok(operator.record(&key.to_string(), held, record.map(KeyRecord::encode)));
        }
        let authority = signing_key(&self.authority()?)?;
        // Several commands may use one bundle at once. The caller may hold the directory's lock, so
        // this one is on the key. Not every file system has locks.
        let _lock = std::fs::File::open(self.authority()?).inspect(|key| drop(key.lock()));
        let mut known = read_keyring(&self.dir)?;
        let key = key.to_string();
        let last = known.iter().position(|r| *r.key == key).map(|at| known.remove(at));
        let last = last.into_iter().chain(held.cloned()).max_by_key(|last| last.rev);
        // Revisions follow the clock, so a reissued record wins even if the keyring file was lost.
        let rev = last.as_ref().map_or(0, |last| last.rev + 1).max(now_ms);
        let prev = last.map_or(0, |last| last.hash);
        let body = record.map(|record| record.encode().into());
        let record = Record::new(&key, rev, now_ms, AUTHORITY.into(), prev, body);
        let proof = sign(&authority, &record.statement());
        let record = record.signed(Some(Proof::new(proof)));
        known.push(record.clone());
        write_keyring(&self.dir, &known)?;
        Ok(record)
    }

    /// The bundle of an administrator, given the [`KeyRecord::issuer`] of their key record.
    #[must_use]
    pub fn with_issuer(self, issuer: Vec<u8>) -> Self {
        Self { issuer: Some(issuer), ..self }
    }

    /// The [`KeyRecord::issuer`] that makes an operator an administrator.
    ///
    /// # Errors
    /// [`Error::NoAuthority`].
    pub fn issue_to_admin(&self, name: &str, public: &[u8]) -> Result<Vec<u8>, Error> {
        self.authority()?;
        self.issue(Role::Issuer, &[format!("{name}.admin.quelea")], public)
    }

    /// The path of the CA's key.
    ///
    /// # Errors
    /// [`Error::NoAuthority`] for an operator's reduced bundle, which has no `ca.key`.
    pub fn authority(&self) -> Result<PathBuf, Error> {
        let path = self.dir.join("ca.key");
        if path.exists() { Ok(path) } else { Err(Error::NoAuthority { path: self.dir.clone() }) }
    }

    /// The latest key record that this bundle issued for each name.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn keyring(&self) -> Result<Vec<Record>, Error> {
        read_keyring(&self.dir)
    }

    /// The nodes whose credentials have not been revoked.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn nodes(&self) -> Result<Vec<String>, Error> {
        let node = |record: &Record| match Key::parse(&record.key) {
            Some(Key::NodeKey(node)) if !record.is_tombstone() => Some(node.to_owned()),
            _ => None,
        };
        Ok(self.keyring()?.iter().filter_map(node).collect())
    }

    /// Reads a bundle made by [`Bundle::create`].
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Ok(Self { dir: dir.into(), info: read_info(dir)?, issuer: None })
    }

    /// The flock's gossip keys, after the last rotation.
    pub fn keys(&self) -> Result<rotation::Ring, Error> {
        if let Some(keys) = rotation::Ring::read(&self.dir.join(rotation::FILE))? {
            return Ok(keys);
        }
        let secret = read_gossip_key(&self.dir)?;
        Ok(rotation::Ring::first(derive(&secret, "gossip")))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes credentials with a new key for node `name` into `dir`, creating it if needed.
    pub fn issue_node(&self, name: &str, dir: &Path) -> Result<(), Error> {
        self.issue_node_with(name, BTreeMap::new(), dir)
    }

    /// As [`Bundle::issue_node`], with labels certified by the CA. Secrets can be sealed for such
    /// labels.
    pub fn issue_node_with(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        dir: &Path,
    ) -> Result<(), Error> {
        if !name_is_valid(name) {
            return Err(Error::Name { name: name.into() });
        }
        make_private_dir(dir)?;
        let key = new_key()?;
        let cert = pem::certificate(&self.issue_to_node(name, &key)?);
        write_secret(&dir.join("node.key"), key_pem(&key).as_bytes())?;
        write_public(&dir.join("node.pem"), cert.as_bytes())?;
        write_public(&dir.join("ca.pem"), &read(&self.dir.join("ca.pem"))?)?;
        write_secret(&dir.join("gossip.key"), &read(&self.dir.join("gossip.key"))?)?;
        let next = rotation::Ring::read(&self.dir.join(rotation::NEXT_FILE))?;
        let rotated = self.dir.join(rotation::FILE).exists() || next.is_some();
        if rotated {
            // During a rotation, the node must also accept the next key, which some peers already
            // use.
            let keys = self.keys()?;
            let keys = match &next {
                Some(next) => keys.with_next(next).map_err(|error| Error::Credential {
                    path: self.dir.join(rotation::NEXT_FILE),
                    reason: error.to_string(),
                })?,
                None => keys,
            };
            keys.write(&dir.join(rotation::FILE))?;
        }
        let record = KeyRecord { labels, ..key_record(&key) };
        self.certify(Key::NodeKey(name), Some(&record))?;
        let mut keyring = self.keyring()?;
        keyring.retain(|record| match Key::parse(&record.key) {
            Some(Key::NodeKey(node)) => node == name,
            // The node learns of revocations by gossip.
            _ => !record.is_tombstone() && &*record.writer == AUTHORITY,
        });
        write_keyring(dir, &keyring)?;
        write_public(&dir.join("flock.json"), &info_json(&self.info))
    }

    /// A node's certificate, in DER.
    fn issue_to_node(&self, name: &str, seed: &[u8; 32]) -> Result<Vec<u8>, Error> {
        // All nodes share the second name, because Prometheus verifies one server name per job.
        let names = [format!("{name}{NODE_SUFFIX}"), NODE_SUFFIX[1..].to_owned()];
        self.issue(Role::Node, &names, &ed25519::public_key(seed))
    }

    /// An operator's certificate in PEM, followed by that of an administrator who issues it.
    fn issue_to_operator(&self, name: &str, public: &[u8]) -> Result<String, Error> {
        let own = self.issue(Role::Operator, &[format!("{name}{OPERATOR_SUFFIX}")], public)?;
        Ok(std::iter::once(&own).chain(&self.issuer).map(|der| pem::certificate(der)).collect())
    }

    fn issue(&self, role: Role, names: &[String], public: &[u8]) -> Result<Vec<u8>, Error> {
        let (key, issuer) = match &self.issuer {
            Some(issuer) => (self.dir.join("operator.key"), issuer.clone()),
            None => (self.authority()?, read_cert(&self.dir.join("ca.pem"))?.to_vec()),
        };
        Ok(flock::issue(&issuer, signing_key(&key)?, role, names, public)?)
    }
}

/// The key record of a new key: its signing, sealing and overlay public keys.
fn key_record(seed: &[u8; 32]) -> KeyRecord {
    KeyRecord {
        overlay: ed25519::x25519_public_key(&overlay_key(seed)).to_vec(),
        public: ed25519::public_key(seed).to_vec(),
        sealing: SealingSecret::from_seed(seed).public().to_vec(),
        ..KeyRecord::default()
    }
}

/// The seed of a new Ed25519 key.
fn new_key() -> Result<[u8; 32], Error> {
    let mut seed = [0; 32];
    random(&mut seed)?;
    Ok(seed)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use identity::{Credentials, read_text};

    use super::*;

    #[test]
    fn node_credentials_read_back_and_name_the_operator() {
        let dir = scratch::temp_dir("flock");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        bundle.issue_node("n1", &dir.join("n1")).unwrap();
        let node = Credentials::open(&dir.join("n1")).unwrap();
        assert_eq!(node.info, bundle.info);
        assert_eq!(node.node, "n1");
        let trust = node.trust().unwrap();
        for record in &node.keyring {
            assert!(gossip::Trust::admits(&trust, record));
            gossip::Trust::learn(&trust, record);
        }
        assert!(trust.operator("alice").is_some() && trust.node("n1").is_some());
        assert_ne!(node.derive("a"), node.derive("b"));
        let overlay = ed25519::x25519_public_key(&node.overlay_key().unwrap());
        assert_eq!(trust.node("n1").unwrap().overlay, overlay);
        let mode = |name: &str| {
            use std::os::unix::fs::PermissionsExt as _;

            fs::metadata(dir.join("n1").join(name)).unwrap().permissions().mode() & 0o777
        };
        assert_eq!((mode("node.key"), mode("gossip.key")), (0o600, 0o600));
        assert!(!dir.join("n1/operator.key").exists(), "a node never holds an operator key");
        // A later version added a field.
        let path = dir.join("bundle/flock.json");
        let text =
            fs::read_to_string(&path).unwrap().replacen('{', "{\"region\": {\"name\": \"x\"},", 1);
        fs::write(&path, text).unwrap();
        Bundle::open(&dir.join("bundle")).unwrap().issue_node("n2", &dir.join("n2")).unwrap();
        assert_eq!(Credentials::open(&dir.join("n2")).unwrap().info.unknown["region"]["name"], "x");
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_value_sealed_for_a_node_opens_with_its_key_alone() {
        use records::sealed::{Bind, Circle, Rule, seal};

        let dir = scratch::temp_dir("flock-sealed");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        let nodes = ["n1", "n2"].map(|name| {
            bundle.issue_node(name, &dir.join(name)).unwrap();
            Credentials::open(&dir.join(name)).unwrap()
        });
        let ring = nodes[0].trust().unwrap();
        for record in &bundle.keyring().unwrap() {
            gossip::Trust::learn(&ring, record);
        }
        let circle = Circle(vec![Rule::Node("n1".into())]);
        let readers = circle.readers("shop", &ring).unwrap();
        assert_eq!(readers.len(), 2, "n1 and alice");
        let bind = Bind { namespace: "shop", name: "db", generation: 1 };
        let (sealed, _) = seal(b"hunter2", circle, &readers, &bind).unwrap();
        let opens = nodes.map(|node| {
            let opened = sealed.open(&[], &node.sealing_secret().unwrap(), &bind);
            opened.is_ok_and(|value| value.as_bytes() == b"hunter2")
        });
        assert_eq!(opens, [true, false]);
        fs::remove_dir_all(dir).unwrap();
    }

    /// The keys are from the key record that release 5157855 issued for a node with this seed.
    #[test]
    fn keys_derive_from_a_seed_as_in_the_releases() {
        let seed = "5254c1acad7a8e9a39af05116188b3717effbbb402b837618907af387613160d";
        let record = key_record(&hex::decode_array(seed).unwrap());
        assert_eq!(
            [record.public, record.overlay, record.sealing].map(|key| hex::encode(&key)),
            [
                "0d83205719906383c8cf64a83fcc6ef5562377960768757618abf61ac06f26ba",
                "f6b184b62aabd57ec9dac9d16c4d30efed161895f628b04dae194ad7792c7218",
                "1fa598c95605ce68a2b0ff17b99b134eb513b875bb6a03415a90e2b69594fc71",
            ]
        );
    }

    #[test]
    fn openssl_reads_the_keys_of_a_bundle() {
        let dir = scratch::temp_dir("flock-openssl");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        bundle.issue_node("n1", &dir.join("n1")).unwrap();
        bundle.issue_operator("ci", &KeyRecord::default(), &dir.join("ci")).unwrap();
        for key in ["bundle/ca.key", "bundle/operator.key", "n1/node.key", "ci/operator.key"] {
            let text = read_text(&dir.join(key)).unwrap();
            // 48 bytes: SEQUENCE, version 0, algorithm, seed. OpenSSL rejects version 1, which adds
            // the public key.
            let body: String = text.lines().filter(|line| !line.starts_with('-')).collect();
            assert!(body.len() == 64 && body.starts_with("MC4CAQAwBQYDK2VwBCIEI"), "{key}");
            assert!(signing_key(&dir.join(key)).is_ok());
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_second_flock_in_one_directory_is_refused() {
        let dir = scratch::temp_dir("flock-twice");
        let first = Bundle::create(&dir, "test", "alice").unwrap().info;
        assert!(matches!(Bundle::create(&dir, "other", "bob"), Err(Error::FlockExists { .. })));
        assert_eq!(Bundle::open(&dir).unwrap().info, first);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn names_are_checked() {
        for good in ["n1", "rack-7-node-12", "a"] {
            assert!(name_is_valid(good), "{good}");
        }
        for bad in ["", "-a", "a-", "N1", "a.b", "a/b", "ü", &"a".repeat(64)] {
            assert!(!name_is_valid(bad), "{bad}");
        }
    }

    #[test]
    fn concurrent_commands_all_reach_the_keyring() {
        let dir = scratch::temp_dir("concurrent");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        let names = Vec::from_iter((0..8).map(|number| format!("n{number}")));
        // As `quelea up` and `node rm` do while they sign.
        let directory = std::fs::File::open(bundle.dir()).unwrap();
        directory.lock().unwrap();
        std::thread::scope(|scope| {
            for name in &names {
                scope.spawn(|| bundle.issue_node(name, &dir.join(name.as_str())).unwrap());
            }
        });
        assert_eq!(bundle.nodes().unwrap().len(), names.len());
    }
}
