//! Sealed values, which only some nodes can read: secrets, certificate keys and registry logins.
//! The body of `x/<namespace>/<name>`.
//!
//! ```text
//!   value ──AES-256-GCM, new data key──▶ ciphertext         ┐
//!   data key ──HPKE──▶ a wrapped key per reader (56 bytes)  ├─▶ x/<namespace>/<name>
//!   circle: the nodes that may read it                      ┘
//!   wrapped keys that do not fit there ───────────────────────▶ x/<namespace>/<name>/<page>
//! ```
//!
//! An operator signs the record and its pages. The readers are the circle's nodes and the operators
//! who may write secrets in the namespace; the latter can recover a value after a diskless rack
//! loses power. Each reader's X25519 key is derived from its Ed25519 key and certified in its key
//! record, so no node can make itself a reader.
//!
//! Invariants:
//! - Namespace, name, generation, circle and wrapped keys are authenticated with the value, so an
//!   old secret cannot replace a new one or appear under another name.
//! - A data key encrypts one value. Each generation gets a new one, even if only the circle shrank.
//! - A reader rewraps the data key only for a node that has a key record and is in the signed
//!   circle.
//!
//! There are two formats. Values of up to 12 KiB use the first, which all versions read. It
//! authenticates circle and wrapped keys in a fixed encoding that cannot be extended. Longer values
//! use an [`Envelope`] of tagged fields, authenticated as encoded, so later versions can add
//! fields.
//!
//! **Limits.** Every node in the circle can read the value, even if none of its pods needs it. An
//! evicted node keeps what it has read, so the value itself must be changed. A record holds 16 KiB:
//! 100 readers with a 10 KiB value, or 68 with a 12 KiB one; further readers go on pages of 256.
//! Longer values keep all keys inline and are chunked ([`crate::chunks`]). A circle of 1,000 nodes
//! costs every node 56 kB of memory per value. For many values with such a circle, seal one X25519
//! secret for it, and seal the values with that public key as their only [`Reader`].

use std::fmt;

use compact::{BTreeMap, Sort as _};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::key_record::{KeyRecord, Verb};
use crate::keyring::Keyring;

mod error;
mod hpke;

pub use error::SealError;

/// The largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The largest value in the first format.
const FIRST_FORMAT_BYTES_MAX: usize = 12 * 1024;
/// Wrapped keys on one page.
const PAGE_READERS_MAX: usize = 256;
/// Length of the public key prefix that identifies a reader's wrapped key.
const ID_BYTES: usize = 8;
/// Bytes per reader: its id, and the wrapped data key with its tag.
const WRAP_BYTES: usize = ID_BYTES + 32 + hpke::TAG_BYTES;
/// Room for the record's other fields.
const FRAME_BYTES: usize = 128;
/// Domain separator for sealed values.
const DOMAIN: &str = "quelea sealed value v1";

/// The identity to which a sealed value is bound. It opens under no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    /// The `rev` of the record that carries it.
    pub generation: u64,
}

impl Bind<'_> {
    /// An unambiguous encoding: postcard prefixes each string with its length.
    fn bytes(&self) -> Vec<u8> {
        let fields = (DOMAIN, self.namespace, self.name, self.generation);
        postcard::to_vec(&fields).expect("internal error: cannot encode a secret")
    }
}

impl fmt::Display for Bind<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} (revision {})", self.namespace, self.name, self.generation)
    }
}

/// The private key that opens sealed values. Wiped when dropped.
pub struct SealingSecret(Zeroizing<hpke::Key>);

impl SealingSecret {
    /// Derives it from an Ed25519 seed, so that there is no second secret to store.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let salt = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, DOMAIN.as_bytes());
        let mut secret = Zeroizing::new([0; 32]);
        let (prk, purpose) = (salt.extract(seed), [&b"x25519"[..]]);
        let derived = prk.expand(&purpose, ring::hkdf::HKDF_SHA256);
        derived.and_then(|okm| okm.fill(&mut *secret)).expect("internal error: HKDF failed");
        Self(secret)
    }

    /// The public key, for the key record.
    #[must_use]
    pub fn public(&self) -> [u8; 32] {
        hpke::public(&self.0)
    }
}

/// The X25519 public key of a recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader(pub [u8; 32]);

impl Reader {
    /// The reader in a key record. `who` names it in the error.
    ///
    /// # Errors
    /// [`SealError::NoKey`].
    pub fn of(who: &str, record: &KeyRecord) -> Result<Self, SealError> {
        let key = record.sealing.as_slice().try_into();
        key.map(Self).map_err(|_| SealError::NoKey { who: who.to_owned() })
    }

    fn id(&self) -> &[u8] {
        &self.0[..ID_BYTES]
    }
}

/// A membership rule of a circle. A version that meets an unknown kind of rule refuses the record
/// rather than apply part of the circle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    Node(String),
    /// Nodes whose key record has all these labels. An empty map matches every node.
    Labels(BTreeMap<String, String>),
}

/// The nodes that may read a value: those that any rule names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circle(pub Vec<Rule>);

impl Circle {
    /// Whether a node is in the circle, by its certified labels.
    #[must_use]
    pub fn admits(&self, node: &str, certified: &BTreeMap<String, String>) -> bool {
        self.0.iter().any(|rule| match rule {
            Rule::Node(name) => name == node,
            Rule::Labels(labels) => {
                labels.iter().all(|(key, value)| certified.get(key) == Some(value))
            }
        })
    }

    /// The keys of its nodes and of the operators who may write secrets in this namespace.
    ///
    /// # Errors
    /// [`SealError::NoKey`] if a named node is unknown or evicted, or a key record has no sealing
    /// key. [`SealError::Empty`] if no node matches.
    pub fn readers(&self, namespace: &str, ring: &Keyring) -> Result<Vec<Reader>, SealError> {
        for rule in &self.0 {
            if let Rule::Node(name) = rule
                && ring.node(name).is_none()
            {
                return Err(SealError::NoKey { who: name.clone() });
            }
        }
        let nodes = ring.nodes().into_iter().filter(|(name, key)| self.admits(name, &key.labels));
        let mut readers: Vec<Reader> =
            nodes.map(|(name, key)| Reader::of(&name, &key)).collect::<Result<_, _>>()?;
        if readers.is_empty() {
            return Err(SealError::Empty { circle: self.to_string() });
        }
        for (name, key) in ring.operators() {
            if ring.allows(&name, Verb::Secret, Some(namespace)) {
                readers.push(Reader::of(&name, &key)?);
            }
        }
        Ok(readers)
    }
}

impl fmt::Display for Circle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = self.0.iter().map(|rule| match rule {
            Rule::Node(name) => name.clone(),
            Rule::Labels(labels) if labels.is_empty() => "all nodes".into(),
            Rule::Labels(labels) => {
                let pairs = labels.iter().map(|(key, value)| format!("{key}={value}"));
                pairs.collect::<Vec<_>>().join("+")
            }
        });
        f.write_str(&rules.collect::<Vec<_>>().join(", "))
    }
}

sched::tagged! {
    /// A data key, wrapped for some readers. It is part of a [`SealedValue`], a page, or a reader's
    /// reply to a new node.
    pub struct WrappedKeys("keys of an encrypted secret", max crate::chunks::BODY_MAX_BYTES) {
        /// X25519 public key, made for these readers.
        1 => ephemeral: Vec<u8>,
        /// For each reader the first 8 bytes of its public key and 48 of the wrapped key.
        2 => keys: Vec<u8>,
    }
}

impl WrappedKeys {
    fn new(key: &DataKey, readers: &[Reader], bind: &Bind<'_>) -> Result<Self, SealError> {
        if readers.is_empty() {
            return Ok(Self::default());
        }
        let (ephemeral, info) = (random()?, bind.bytes());
        let mut keys = Vec::with_capacity(readers.len() * WRAP_BYTES);
        for reader in readers {
            let wrapped = hpke::seal(&AES_256_GCM, &ephemeral, &reader.0, &info, b"", &*key.0);
            keys.extend_from_slice(reader.id());
            keys.extend(wrapped.ok_or(SealError::BadKey { key: reader.0 })?);
        }
        Ok(Self { ephemeral: hpke::public(&ephemeral).to_vec(), keys })
    }

    /// Unwraps the data key, if it was wrapped for this secret and binding.
    fn unwrap_for(&self, me: &SealingSecret, bind: &Bind<'_>) -> Option<DataKey> {
        let ephemeral = self.ephemeral.as_slice().try_into().ok()?;
        let (reader, info) = (Reader(me.public()), bind.bytes());
        let (wraps, _) = self.keys.as_chunks::<WRAP_BYTES>();
        wraps.iter().filter(|wrap| wrap.starts_with(reader.id())).find_map(|wrap| {
            let wrapped = &wrap[ID_BYTES..];
            let key = hpke::open(&AES_256_GCM, &me.0, ephemeral, &info, b"", wrapped)?;
            Some(DataKey(Zeroizing::new(key.as_slice().try_into().ok()?)))
        })
    }
}

/// The frozen encoding of [`WrappedKeys`] in the first format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstFormatKeys {
    ephemeral: Vec<u8>,
    keys: Vec<u8>,
}

sched::tagged! {
    /// The circle and wrapped keys of a value in the second format.
    pub struct Envelope("header of an encrypted secret", max crate::chunks::BODY_MAX_BYTES) {
        /// The circle's nodes by name. A version that skips an unknown rule admits fewer nodes, so
        /// a rule that excludes nodes must use a mandatory tag.
        1 => nodes: Vec<String>,
        /// The circle's label rules; see [`Rule::Labels`].
        2 => labels: Vec<BTreeMap<String, String>>,
        /// The encoded [`WrappedKeys`] of all readers.
        3 => keys: Vec<u8>,
    }
}

impl Envelope {
    fn new(circle: &Circle, keys: &WrappedKeys) -> Self {
        let mut envelope = Self { keys: keys.encode(), ..Self::default() };
        for rule in &circle.0 {
            match rule {
                Rule::Node(name) => envelope.nodes.push(name.clone()),
                Rule::Labels(labels) => envelope.labels.push(labels.clone()),
            }
        }
        envelope
    }

    fn circle(self) -> Circle {
        let (nodes, labels) = (self.nodes.into_iter(), self.labels.into_iter());
        Circle(nodes.map(Rule::Node).chain(labels.map(Rule::Labels)).collect())
    }
}

sched::tagged! {
    /// A sealed value as stored in the map. The enclosing record names its signer.
    pub struct SealedValue("encrypted secret", max crate::chunks::BODY_MAX_BYTES) {
        /// First format: the nodes that may read it.
        1 => circle: Circle,
        /// First format: the wrapped keys that fit in this record.
        2 => keys: FirstFormatKeys,
        /// First format: the number of pages `x/<namespace>/<name>/<1…>` with further wrapped keys.
        3 => pages: u16,
        /// The encrypted value and its tag.
        4 => ciphertext: Vec<u8>,
        /// Second format: the encoded [`Envelope`], which replaces fields 1 to 3.
        5 => envelope: Vec<u8>,
        /// When the value was set, in Unix milliseconds; 0 if unknown. Sealing it again keeps this.
        6 => set_ms: u64,
        /// It was set by `quelea secret set`, so no project's file need have it.
        7 => is_manual: bool,
    }
}

/// The key that encrypts one value. Wiped when dropped.
pub struct DataKey(Zeroizing<hpke::Key>);

impl DataKey {
    /// It encrypts one message, so the nonce may be fixed.
    fn cipher(&self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &*self.0).expect("internal error: invalid AES key");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// A decrypted value. Wiped when dropped, and without `Debug`.
pub struct Plaintext(Zeroizing<Vec<u8>>);

impl Plaintext {
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Seals a value for `readers` (see [`Circle::readers`]). Returns the record's body and its pages.
/// A long value has no pages, and its body goes through [`crate::chunks::split`].
///
/// # Errors
/// [`SealError::TooLong`], [`SealError::TooWide`], [`SealError::BadKey`], [`SealError::Random`].
/// Nothing is left behind.
pub fn seal(
    value: &[u8],
    circle: Circle,
    readers: &[Reader],
    bind: &Bind<'_>,
) -> Result<(SealedValue, Vec<WrappedKeys>), SealError> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(SealError::TooLong { bytes: value.len() });
    }
    let mut readers = readers.to_vec();
    readers.stable_sort();
    readers.dedup();
    let key = DataKey(random()?);
    let (mut sealed, pages) = if value.len() > FIRST_FORMAT_BYTES_MAX {
        let keys = WrappedKeys::new(&key, &readers, bind)?;
        let envelope = Envelope::new(&circle, &keys).encode();
        (SealedValue { envelope, ..SealedValue::default() }, vec![])
    } else {
        first_format(value, circle, &readers, &key, bind)?
    };
    let (cipher, nonce) = key.cipher();
    let mut bytes = value.to_vec();
    cipher
        .seal_in_place_append_tag(nonce, Aad::from(sealed.associated_data(bind)), &mut bytes)
        .map_err(|_| SealError::TooLong { bytes: value.len() })?;
    sealed.ciphertext = bytes;
    let (bytes, value_bytes) = (sealed.encode().len(), value.len());
    if bytes > crate::chunks::BODY_MAX_BYTES {
        return Err(SealError::TooWide { bytes, value_bytes });
    }
    Ok((sealed, pages))
}

/// Builds a first-format value without its ciphertext, and its pages.
fn first_format(
    value: &[u8],
    circle: Circle,
    readers: &[Reader],
    key: &DataKey,
    bind: &Bind<'_>,
) -> Result<(SealedValue, Vec<WrappedKeys>), SealError> {
    let mut sealed = SealedValue { circle, ..SealedValue::default() };
    let used = sealed.encode().len() + value.len() + hpke::TAG_BYTES + FRAME_BYTES;
    let room = gossip::BODY_MAX_BYTES
        .checked_sub(used)
        .ok_or(SealError::TooWide { bytes: used, value_bytes: value.len() })?;
    let (here, elsewhere) = readers.split_at(readers.len().min(room / WRAP_BYTES));
    let pages = elsewhere.chunks(PAGE_READERS_MAX).map(|page| WrappedKeys::new(key, page, bind));
    let pages = pages.collect::<Result<Vec<_>, _>>()?;
    let WrappedKeys { ephemeral, keys } = WrappedKeys::new(key, here, bind)?;
    sealed.keys = FirstFormatKeys { ephemeral, keys };
    sealed.pages = u16::try_from(pages.len())
        .map_err(|_| SealError::TooWide { bytes: readers.len() * WRAP_BYTES, value_bytes: 0 })?;
    Ok((sealed, pages))
}

impl SealedValue {
    /// The associated data of the ciphertext.
    fn associated_data(&self, bind: &Bind<'_>) -> Vec<u8> {
        let associated_data = if self.envelope.is_empty() {
            postcard::to_vec(&(bind.bytes(), &self.circle, &self.keys, self.pages))
        } else {
            postcard::to_vec(&(bind.bytes(), &self.envelope))
        };
        associated_data.expect("internal error: cannot encode a secret")
    }

    /// The nodes that may read it; empty if this version cannot decode the envelope.
    #[must_use]
    pub fn circle(&self) -> Circle {
        if self.envelope.is_empty() {
            return self.circle.clone();
        }
        Envelope::decode(&self.envelope).map(Envelope::circle).unwrap_or_default()
    }

    /// The keys that the record itself holds.
    fn wrapped(&self) -> WrappedKeys {
        if self.envelope.is_empty() {
            let FirstFormatKeys { ephemeral, keys } = self.keys.clone();
            return WrappedKeys { ephemeral, keys };
        }
        let envelope = Envelope::decode(&self.envelope);
        envelope.and_then(|envelope| WrappedKeys::decode(&envelope.keys)).unwrap_or_default()
    }

    /// Whether the value is sealed for a reader, as far as the ids of its wrapped keys tell.
    #[must_use]
    pub fn has_reader(&self, pages: &[WrappedKeys], reader: &Reader) -> bool {
        std::iter::once(&self.wrapped()).chain(pages).any(|page| {
            page.keys.as_chunks::<WRAP_BYTES>().0.iter().any(|wrap| wrap.starts_with(reader.id()))
        })
    }

    /// Decrypts the value. `pages` are needed only by readers whose key did not fit in the record.
    ///
    /// # Errors
    /// [`SealError::NotAReader`], [`SealError::Altered`].
    pub fn open(
        &self,
        pages: &[WrappedKeys],
        me: &SealingSecret,
        bind: &Bind<'_>,
    ) -> Result<Plaintext, SealError> {
        self.open_with(&self.data_key(pages, me, bind)?, bind)
    }

    /// Unwraps the data key, for decrypting or for rewrapping for a new node.
    ///
    /// # Errors
    /// [`SealError::NotAReader`].
    pub fn data_key(
        &self,
        pages: &[WrappedKeys],
        me: &SealingSecret,
        bind: &Bind<'_>,
    ) -> Result<DataKey, SealError> {
        let here = self.wrapped();
        let found = std::iter::once(&here).chain(pages).find_map(|k| k.unwrap_for(me, bind));
        found.ok_or_else(|| SealError::NotAReader {
            what: bind.to_string(),
            circle: self.circle().to_string(),
        })
    }

    /// Opens the value with its data key.
    ///
    /// # Errors
    /// [`SealError::Altered`].
    pub fn open_with(&self, key: &DataKey, bind: &Bind<'_>) -> Result<Plaintext, SealError> {
        let (cipher, nonce) = key.cipher();
        let mut bytes = Zeroizing::new(self.ciphertext.clone());
        let opened = cipher.open_in_place(nonce, Aad::from(self.associated_data(bind)), &mut bytes);
        let len = opened.map_err(|_| SealError::Altered { what: bind.to_string() })?.len();
        bytes.truncate(len);
        Ok(Plaintext(bytes))
    }

    /// Wraps the data key for a node that joined after sealing, if it has a key record and is in
    /// the signed circle. The result may travel over any channel; [`SealedValue::open`] takes it as
    /// a page.
    ///
    /// # Errors
    /// [`SealError::NoKey`], [`SealError::NotAdmitted`], [`SealError::BadKey`],
    /// [`SealError::Random`].
    pub fn wrap_for(
        &self,
        key: &DataKey,
        newcomer: &str,
        ring: &Keyring,
        bind: &Bind<'_>,
    ) -> Result<WrappedKeys, SealError> {
        let record = ring.node(newcomer);
        let record = record.ok_or_else(|| SealError::NoKey { who: newcomer.to_owned() })?;
        let circle = self.circle();
        if !circle.admits(newcomer, &record.labels) {
            return Err(SealError::NotAdmitted {
                node: newcomer.to_owned(),
                what: bind.to_string(),
                circle: circle.to_string(),
            });
        }
        WrappedKeys::new(key, &[Reader::of(newcomer, &record)?], bind)
    }
}

fn random() -> Result<Zeroizing<hpke::Key>, SealError> {
    let mut key = Zeroizing::new([0; 32]);
    SystemRandom::new().fill(&mut *key).map_err(|_| SealError::Random)?;
    Ok(key)
}

#[cfg(test)]
mod tests;
