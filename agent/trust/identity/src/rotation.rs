//! Gossip keys and their rotation: all nodes accept the new key, then use it, then drop the old
//! one.
//!
//! ```text
//! epoch 2              incremented by each rotation
//! key 1 HEX            accepted
//! key 2 HEX used       accepted and used
//! evicted n3           was not given key 2; its certificate is refused
//! needs 2              the file version that a reader must support; 1 if absent
//! ```
//!
//! Lines that start with an unknown word are ignored and preserved.
//!
//! The operator sends the new key to each node over TLS, verified against that node's certificate.
//! It is never in the map, even sealed, because a compromised node can read and write the map. A
//! node that does not get the key is evicted when the old one is dropped.

use std::fmt::Write as _;
use std::path::Path;

use compact::{BTreeMap, BTreeSet};
use ring::rand::SecureRandom as _;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::hex;
use crate::name_is_valid;

/// The file name in a node's state, its credentials and a bundle.
pub const FILE: &str = "gossip.ring";
/// The bundle's file for a rotation in progress.
pub const NEXT_FILE: &str = "gossip.ring.next";
/// The id of a flock's first key.
const FIRST_ID: u8 = 1;
/// Keys held at once: the old one and the new one.
pub const KEYS_MAX: usize = 2;
/// A rotation that would list more evicted nodes is refused.
const EVICTED_MAX: usize = 1024;
/// The size limit of the file.
const FILE_BYTES_MAX: usize = 256 * 1024;
/// The version of the file that this build knows.
const VERSION: u32 = 1;

/// What the CA signs to have a node give the gossip keys to the operator with this public key.
#[must_use]
pub fn recovery_statement(operator: &[u8]) -> Vec<u8> {
    [b"quelea gossip key recovery v1", operator].concat()
}

/// Why a ring's file cannot be read. It never quotes a line, which may contain a key.
#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error("the file is larger than {FILE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("cannot parse line {0} of the gossip key file")]
    Line(usize),
    #[error("the gossip key file has format {0}, but this Quelea reads only format {VERSION}")]
    Version(u32),
    #[error(
        "the gossip key file is damaged: expected one or two keys with different ids, \
        one of them marked `used`"
    )]
    Keys,
}

/// Why a step of a rotation cannot be applied. The ring is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The step belongs to another rotation than the next.
    #[error(
        "cannot apply gossip key rotation number {epoch}: it does not follow number {last}, \
        the last one applied on this node; compare the nodes with `quelea flock key ls`"
    )]
    OutOfOrder { epoch: u64, last: u64 },
    /// The new key cannot be decoded.
    #[error("invalid gossip key: expected 64 hex digits")]
    InvalidKey,
    /// The ring has a different key under this id.
    #[error(
        "cannot rotate the gossip encryption key: this node already has a different key with \
        the id {0}; compare the nodes with `quelea flock key ls`"
    )]
    Conflict(u8),
    /// The ring is full.
    #[error("another rotation of the gossip key is in progress")]
    InProgress,
    /// The step that adds this key was skipped.
    #[error(
        "cannot switch to the new gossip encryption key: key {0} has not been accepted by this \
        node yet; compare the nodes with `quelea flock key ls`"
    )]
    NotAccepted(u8),
    /// The step that switches to the new key was skipped.
    #[error(
        "cannot finish the gossip key rotation: this node still encrypts with key {used} and \
        has not switched to key {id}; compare the nodes with `quelea flock key ls`"
    )]
    InUse { used: u8, id: u8 },
    /// The list of evicted nodes is too long, or has an invalid name.
    #[error(
        "cannot rotate the gossip key: the list of evicted nodes to exclude must have at most \
        {EVICTED_MAX} valid node names"
    )]
    Evicted,
}

/// One key. Without `Debug` on purpose.
#[derive(Clone, PartialEq, Eq)]
struct Key {
    id: u8,
    secret: [u8; 32],
}

/// The gossip keys of a node or bundle. Without `Debug` on purpose.
#[derive(Clone, PartialEq, Eq)]
pub struct Ring {
    epoch: u64,
    keys: Vec<Key>,
    used: u8,
    evicted: BTreeSet<String>,
    /// Unknown lines, from a later version.
    unknown: Vec<String>,
}

/// A step of a rotation, as sent to each node. Steps are idempotent.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "lowercase")]
pub enum Step {
    /// Accept a new key, too.
    Accept {
        /// The new epoch: one more than the node's.
        epoch: u64,
        id: u8,
        /// The key, 64 hex digits.
        key: String,
    },
    Use {
        epoch: u64,
        id: u8,
    },
    /// Drop all other keys, and refuse the certificates of these nodes.
    Drop {
        epoch: u64,
        id: u8,
        /// Nodes that were not given the new key.
        evicted: BTreeSet<String>,
    },
}

/// A node's rotation status, as returned by `GET` and `POST /v1/keys`. It has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyStatus {
    pub node: String,
    /// Rotations it has finished.
    pub epoch: u64,
    /// Ids of the keys it accepts.
    pub accepts: Vec<u8>,
    /// The id of the key it uses.
    pub uses: u8,
    /// Authentic frames received under each key since the node started.
    pub frames: BTreeMap<u8, u64>,
    pub evicted: BTreeSet<String>,
}

impl Ring {
    /// A flock's first ring.
    pub fn first(secret: [u8; 32]) -> Self {
        let keys = vec![Key { id: FIRST_ID, secret }];
        Self { epoch: 0, keys, used: FIRST_ID, evicted: BTreeSet::new(), unknown: Vec::new() }
    }

    /// Reads a ring; `None` if the file does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, Error> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::io("read", path, error)),
        };
        let ring = Self::parse(&text);
        ring.map(Some)
            .map_err(|error| Error::Credential { path: path.into(), reason: error.to_string() })
    }

    /// The inverse of [`Ring::text`].
    pub fn from_text(text: &str) -> Result<Self, Error> {
        let malformed = |reason: String| Error::Malformed { what: "gossip keys", reason };
        Self::parse(text).map_err(|error| malformed(error.to_string()))
    }

    /// The ring that is furthest in its rotations.
    pub fn latest(rings: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        rings.into_iter().flatten().max_by_key(|ring| (ring.epoch, ring.used, ring.keys.len()))
    }

    fn parse(text: &str) -> Result<Self, ParseError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(ParseError::TooLarge);
        }
        let mut ring = Self::first([0; 32]);
        (ring.keys, ring.used) = (Vec::new(), 0);
        for (number, line) in text.lines().enumerate() {
            let malformed = || ParseError::Line(number + 1);
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                [] => {}
                ["epoch", epoch] => ring.epoch = epoch.parse().map_err(|_| malformed())?,
                ["evicted", name] if name_is_valid(name) => {
                    ring.evicted.insert((*name).to_owned());
                }
                ["key", id, secret, rest @ ..] => {
                    let id = id.parse().map_err(|_| malformed())?;
                    let secret = hex::decode_array(secret).ok_or_else(malformed)?;
                    ring.keys.push(Key { id, secret });
                    match rest {
                        [] => {}
                        ["used"] => ring.used = id,
                        _ => return Err(malformed()),
                    }
                }
                ["needs", version] => {
                    let version: u32 = version.parse().map_err(|_| malformed())?;
                    if version > VERSION {
                        return Err(ParseError::Version(version));
                    }
                }
                ["epoch" | "evicted" | "key" | "needs", ..] => return Err(malformed()),
                _ => ring.unknown.push(line.to_owned()),
            }
        }
        let ids: BTreeSet<u8> = ring.keys.iter().map(|key| key.id).collect();
        if ids.len() != ring.keys.len() || ring.keys.len() > KEYS_MAX || !ids.contains(&ring.used) {
            return Err(ParseError::Keys);
        }
        Ok(ring)
    }

    /// Derives a key for `purpose` from each accepted key, starting with the one in use.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Vec<[u8; 32]> {
        let (used, others): (Vec<&Key>, Vec<&Key>) =
            self.keys.iter().partition(|key| key.id == self.used);
        used.iter().chain(&others).map(|key| crate::derive(&key.secret, purpose)).collect()
    }

    /// The file's text, which holds the keys.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = format!("epoch {}\n", self.epoch);
        for key in &self.keys {
            let used = if key.id == self.used { " used" } else { "" };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "key {} {}{used}", key.id, hex::encode(&key.secret));
        }
        for name in &self.evicted {
            let _ = writeln!(text, "evicted {name}");
        }
        for line in &self.unknown {
            let _ = writeln!(text, "{line}");
        }
        text
    }

    /// Replaces the file atomically, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        crate::files::replace(path, self.text().as_bytes(), 0o600)
    }

    /// Converts to gossip's key ring.
    pub fn key_ring(&self) -> Result<gossip::KeyRing, gossip::Error> {
        let (used, others): (Vec<&Key>, Vec<&Key>) =
            self.keys.iter().partition(|key| key.id == self.used);
        let secret = |key: &Key| gossip::SecretKey::new(key.id, key.secret);
        let Some(first) = used.first() else {
            return Err(gossip::Error::KeyRing { id: self.used, operation: "select" });
        };
        let mut ring = gossip::KeyRing::new(&secret(first));
        for key in others {
            ring.accept(&secret(key))?;
        }
        Ok(ring)
    }

    /// Whether this ring accepts the key that `other` uses.
    #[must_use]
    pub fn accepts(&self, other: &Self) -> bool {
        let used = other.keys.iter().find(|key| key.id == other.used);
        used.is_some_and(|used| self.keys.contains(used))
    }

    /// This ring with `next`'s key accepted too, for a node that joins during the rotation.
    ///
    /// # Errors
    /// `next` does not follow this ring.
    pub fn with_next(&self, next: &Self) -> Result<Self, StepError> {
        next.steps().map_or_else(|| Ok(self.clone()), |[accept, ..]| self.after(&accept))
    }

    /// Whether a node was evicted.
    pub fn has_evicted(&self, node: &str) -> bool {
        self.evicted.contains(node)
    }

    /// The rotation status of a node with this ring.
    pub fn stand(&self, node: &str) -> KeyStatus {
        KeyStatus {
            node: node.to_owned(),
            epoch: self.epoch,
            accepts: self.keys.iter().map(|key| key.id).collect(),
            uses: self.used,
            frames: Default::default(),
            evicted: self.evicted.clone(),
        }
    }

    /// The ring that results from the next rotation: one new key, and these nodes evicted.
    pub fn next(&self, evicted: impl IntoIterator<Item = String>) -> Result<Self, Error> {
        let mut secret = [0; 32];
        ring::rand::SystemRandom::new().fill(&mut secret).map_err(|_| Error::Random)?;
        Ok(self.next_with(secret, evicted))
    }

    /// As [`Ring::next`], with a given key.
    #[must_use]
    pub fn next_with(&self, secret: [u8; 32], evicted: impl IntoIterator<Item = String>) -> Self {
        let id = self.used.checked_add(1).unwrap_or(FIRST_ID);
        let evicted = self.evicted.iter().cloned().chain(evicted).collect();
        Self {
            epoch: self.epoch + 1,
            keys: vec![Key { id, secret }],
            used: id,
            evicted,
            unknown: self.unknown.clone(),
        }
    }

    /// The steps that lead to this ring, which must come from [`Ring::next`].
    pub fn steps(&self) -> Option<[Step; 3]> {
        let key = self.keys.iter().find(|key| key.id == self.used)?;
        let (epoch, id) = (self.epoch, key.id);
        let evicted = self.evicted.clone();
        let key = hex::encode(&key.secret);
        Some([
            Step::Accept { epoch, id, key },
            Step::Use { epoch, id },
            Step::Drop { epoch, id, evicted },
        ])
    }

    /// Applies a step, or says why it cannot be applied. Repeating a step changes nothing.
    pub fn after(&self, step: &Step) -> Result<Self, StepError> {
        let (epoch, id) = match step {
            Step::Accept { epoch, id, .. }
            | Step::Use { epoch, id }
            | Step::Drop { epoch, id, .. } => (*epoch, *id),
        };
        let done = self.epoch == epoch && self.used == id;
        if !done && epoch != self.epoch + 1 {
            return Err(StepError::OutOfOrder { epoch, last: self.epoch });
        }
        let mut ring = self.clone();
        match step {
            _ if done => {}
            Step::Accept { key, .. } => {
                let secret = hex::decode_array(key).ok_or(StepError::InvalidKey)?;
                let new = Key { id, secret };
                match ring.keys.iter().find(|key| key.id == id) {
                    Some(held) if *held == new => {}
                    Some(_) => return Err(StepError::Conflict(id)),
                    None if ring.keys.len() >= KEYS_MAX => {
                        return Err(StepError::InProgress);
                    }
                    None => ring.keys.push(new),
                }
            }
            Step::Use { .. } | Step::Drop { .. } if !ring.keys.iter().any(|k| k.id == id) => {
                return Err(StepError::NotAccepted(id));
            }
            Step::Use { .. } => ring.used = id,
            Step::Drop { .. } if ring.used != id => {
                return Err(StepError::InUse { used: ring.used, id });
            }
            Step::Drop { evicted, .. } => {
                if evicted.len() > EVICTED_MAX || !evicted.iter().all(|name| name_is_valid(name)) {
                    return Err(StepError::Evicted);
                }
                ring.keys.retain(|key| key.id == id);
                ring.epoch = epoch;
                ring.evicted.clone_from(evicted);
            }
        }
        Ok(ring)
    }
}

/// Sequences a rotation so that no node is cut off: all accept the new key before any uses it, and
/// all use it before any drops the old one.
pub struct Rotation {
    steps: [Step; 3],
    /// How many steps each node has done.
    steps_done: BTreeMap<String, usize>,
}

impl Rotation {
    /// Starts a rotation to a ring from [`Ring::next`]; `None` if that has no key in use.
    #[must_use]
    pub fn new(next: &Ring) -> Option<Self> {
        Some(Self { steps: next.steps()?, steps_done: BTreeMap::new() })
    }

    /// The number of steps that all of `nodes` have done.
    #[must_use]
    pub fn done(&self, nodes: &BTreeSet<String>) -> usize {
        let done = nodes.iter().map(|node| self.steps_done.get(node).copied().unwrap_or_default());
        done.min().unwrap_or(self.steps.len())
    }

    /// The next step and the nodes that still need it; empty once the rotation is complete.
    #[must_use]
    pub fn due(&self, nodes: &BTreeSet<String>) -> Vec<(String, Step)> {
        let done = self.done(nodes);
        let Some(step) = self.steps.get(done) else { return Vec::new() };
        let behind =
            nodes.iter().filter(|node| self.steps_done.get(*node).is_none_or(|n| *n == done));
        // A node that joined late catches up before the others continue.
        behind.map(|node| (node.clone(), step.clone())).collect()
    }

    /// The bundle's ring advanced through the step that is due, for machines set up during the
    /// rotation. It must be saved before that step is sent to any node. A reinstalled node can then
    /// talk to all others, and never falls behind a step that it had done.
    ///
    /// # Errors
    /// The rotation does not follow this ring.
    pub fn issued(&self, bundle: &Ring, nodes: &BTreeSet<String>) -> Result<Ring, StepError> {
        let mut steps = self.steps.iter().take(self.done(nodes) + 1);
        steps.try_fold(bundle.clone(), |ring, step| ring.after(step))
    }

    /// Records that a node has done the due step.
    pub fn told(&mut self, node: &str) {
        *self.steps_done.entry(node.to_owned()).or_default() += 1;
    }
}

#[cfg(test)]
mod tests;
