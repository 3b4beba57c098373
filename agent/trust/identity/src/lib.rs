//! Identities in a flock: credentials, certificates, TLS, and gossip keys with their rotation.
//!
//! ```text
//! bundle (operator, see the crate `bundle`)   credentials (one node)
//!   flock.json   id, name                       flock.json
//!   ca.pem ca.key                               ca.pem
//!   gossip.key   32 bytes, hex                  gossip.key
//!   operator.pem operator.key                   node.pem node.key
//!   gossip.ring  once rotated                   gossip.ring
//!   keyring      every key record issued        keyring     the node's and the operators'
//! ```
//!
//! The certificate authority (CA) certifies TLS peers as `NAME.node.quelea` or
//! `NAME.operator.quelea`. Operator keys (Ed25519) also sign specs; nodes never hold one. Key
//! records, signed by `ca.key` and stored in the flock's map, say which keys are valid. See the
//! crate `records`.

pub mod base64;
mod error;
mod files;
pub mod transfer;

pub mod invite;
pub mod known_nodes;
mod operator;
pub mod pinned;
pub mod range;
pub mod rotation;
pub mod tls;

use std::path::{Path, PathBuf};

use addr::Range4;
use gossip::Record;
use records::sealed::SealingSecret;
use ring::rand::SecureRandom as _;
use ring::signature::Ed25519KeyPair;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

pub use error::Error;
pub use files::{make_private_dir, read, read_text, write_public, write_secret};

/// The clock for signed records.
pub use gossip::wall_ms;
pub use operator::{OperatorKey, SignedOrder};
pub use records::hex;

/// The DNS suffix of node certificates.
pub const NODE_SUFFIX: &str = ".node.quelea";
/// The DNS suffix of operator certificates.
pub const OPERATOR_SUFFIX: &str = ".operator.quelea";
/// The longest node, operator or flock name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;
/// The file of key records in a bundle or a node's credentials: one per line, in hex.
pub const KEYRING_FILE: &str = "keyring";

/// The public facts of a flock: the content of `flock.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlockInfo {
    /// 16 random bytes, hex; the overlay's address range is derived from it.
    pub id: String,
    /// The display name.
    pub name: String,
    /// The IPv4 addresses of pods and services.
    #[serde(default = "default_pods")]
    pub pods: String,
    /// Fields of later versions, preserved when the file is rewritten.
    #[serde(flatten)]
    pub unknown: serde_json::Map<String, serde_json::Value>,
}

/// The range of flocks that were created before it was configurable.
fn default_pods() -> String {
    addr::OVERLAY4.to_string()
}

impl FlockInfo {
    /// The IPv4 addresses of pods and services.
    ///
    /// # Errors
    /// The range in `flock.json` is invalid.
    pub fn pods(&self) -> Result<Range4, Error> {
        range::parse(&self.pods)
    }

    /// Parses the text of `flock.json`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// The id as bytes.
    pub fn id_bytes(&self) -> Result<[u8; 16], Error> {
        hex::decode_array(&self.id).ok_or_else(|| Error::Credential {
            path: "flock.json".into(),
            reason: "invalid `id`: expected 32 hex digits".into(),
        })
    }
}

/// A node's credentials.
pub struct Credentials {
    pub info: FlockInfo,
    /// The directory it was read from.
    pub dir: PathBuf,
    /// The node name in its certificate.
    pub node: String,
    pub gossip_key: [u8; 32],
    /// The public key of the flock's authority.
    pub authority: [u8; 32],
    /// Bootstrap key records: this node's and the operators'. The map has the current ones.
    pub keyring: Vec<Record>,
}

/// Whether `name` may name a node, an operator or a flock: `[a-z0-9-]{1,63}`, no dash at the ends.
pub fn name_is_valid(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

impl Credentials {
    /// Reads what an operator issued (`bundle::Bundle::issue_node`).
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let gossip_key = read_gossip_key(dir)?;
        let node = certified_name(dir)?;
        let (info, keyring) = (read_info(dir)?, read_keyring(dir)?);
        let authority = crate::tls::authority(dir)?;
        Ok(Self { info, dir: dir.into(), node, gossip_key, authority, keyring })
    }

    /// Creates the keyring with which this node signs and verifies. It knows only the CA at first.
    ///
    /// # Errors
    /// `node.key` cannot be read.
    pub fn trust(&self) -> Result<records::Keyring, Error> {
        let key = signing_key(&self.dir.join("node.key"))?;
        let sign: records::Sign = Box::new(move |statement| sign(&key, statement));
        let ring = records::Keyring::new(self.authority, records::Signatures::ed25519(Some(sign)));
        Ok(ring)
    }

    /// The key that opens values sealed for this node.
    ///
    /// # Errors
    /// `node.key` cannot be read.
    pub fn sealing_secret(&self) -> Result<SealingSecret, Error> {
        sealing_secret(&self.dir.join("node.key"))
    }

    /// This node's X25519 key in the overlay. Its public half is in the node's key record.
    ///
    /// # Errors
    /// `node.key` cannot be read.
    pub fn overlay_key(&self) -> Result<[u8; 32], Error> {
        Ok(overlay_key(&read_with(&self.dir.join("node.key"), pki::ed25519::read_seed)?))
    }

    /// Derives a key from the gossip key, with `purpose` as the HKDF label (RFC 5869).
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        derive(&self.gossip_key, purpose)
    }
}

/// The node name in a directory's `node.pem`.
fn certified_name(dir: &Path) -> Result<String, Error> {
    let path = dir.join("node.pem");
    let names = crate::tls::dns_names(&read_cert(&path)?)?;
    let name = names.iter().find_map(|name| name.strip_suffix(NODE_SUFFIX));
    let none = || Error::Credential {
        path: path.clone(),
        reason: "the certificate has no node name".into(),
    };
    name.map(str::to_owned).ok_or_else(none)
}

/// Reads a PEM file with one of the parsers of `pki`.
fn read_with<T>(path: &Path, parse: fn(&[u8]) -> Result<T, pki::Error>) -> Result<T, Error> {
    parse(&read(path)?).map_err(|error| Error::Pem { path: path.into(), error })
}

/// The first certificate in a PEM file.
pub fn read_cert(path: &Path) -> Result<CertificateDer<'static>, Error> {
    read_with(path, pki::pem::read_certificate)
}

/// Derives the sealing secret from an Ed25519 key in a PEM file.
pub fn sealing_secret(path: &Path) -> Result<SealingSecret, Error> {
    Ok(SealingSecret::from_seed(&read_with(path, pki::ed25519::read_seed)?))
}

/// An Ed25519 key from a PEM file.
pub fn signing_key(path: &Path) -> Result<Ed25519KeyPair, Error> {
    read_with(path, pki::ed25519::read_pair)
}

/// Signs a statement, such as a record's.
pub fn sign(key: &Ed25519KeyPair, statement: &[u8]) -> [u8; 64] {
    let mut proof = [0; 64];
    proof.copy_from_slice(key.sign(statement).as_ref());
    proof
}

/// Derives a node's X25519 key in the overlay from the seed of its Ed25519 key.
pub fn overlay_key(seed: &[u8; 32]) -> [u8; 32] {
    derive(seed, "overlay key")
}

/// The key records in a directory's [`KEYRING_FILE`]; none if it does not exist.
pub fn read_keyring(dir: &Path) -> Result<Vec<Record>, Error> {
    let path = dir.join(KEYRING_FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let line = |(number, line): (usize, &str)| {
        let record = hex::decode(line).and_then(|bytes| Record::decode(&bytes));
        record.ok_or_else(|| Error::Credential {
            path: path.clone(),
            reason: format!(
                "line {} is damaged: expected the signed public key of a node or \
                operator, in hex",
                number + 1
            ),
        })
    };
    read_text(&path)?.lines().enumerate().map(line).collect()
}

pub fn write_keyring(dir: &Path, records: &[Record]) -> Result<(), Error> {
    let lines: Vec<String> = records.iter().map(|record| hex::encode(&record.encode())).collect();
    let (path, text) = (dir.join(KEYRING_FILE), lines.join("\n") + "\n");
    files::replace(&path, text.as_bytes(), 0o644)
}

/// HKDF-SHA256 of a flock secret for one named purpose.
pub fn derive(secret: &[u8; 32], purpose: &str) -> [u8; 32] {
    let salt = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, b"quelea flock v1");
    let prk = salt.extract(secret);
    let mut key = [0; 32];
    let info = [purpose.as_bytes()];
    if let Ok(okm) = prk.expand(&info, ring::hkdf::HKDF_SHA256) {
        // `fill` fails only for a length other than HKDF_SHA256's 32 bytes.
        let _ = okm.fill(&mut key);
    }
    assert_ne!(key, [0; 32], "internal error: key derivation (HKDF) failed");
    key
}

pub fn read_gossip_key(dir: &Path) -> Result<[u8; 32], Error> {
    let path = dir.join("gossip.key");
    let key = hex::decode_array(read_text(&path)?.trim());
    key.ok_or_else(|| Error::Credential {
        path,
        reason: "invalid key: expected 64 hex digits".into(),
    })
}

pub fn random(bytes: &mut [u8]) -> Result<(), Error> {
    ring::rand::SystemRandom::new().fill(bytes).map_err(|_| Error::Random)
}

pub fn info_json(info: &FlockInfo) -> Vec<u8> {
    // Strings and JSON values always serialize.
    serde_json::to_vec_pretty(info).unwrap_or_default()
}

pub fn read_info(dir: &Path) -> Result<FlockInfo, Error> {
    let path = dir.join("flock.json");
    serde_json::from_slice(&read(&path)?)
        .map_err(|error| Error::Credential { path, reason: error.to_string() })
}
