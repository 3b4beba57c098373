//! Values that only some nodes can read: secrets, certificate keys, registry logins. The body of `x/<namespace>/<name>`.
//!
//! ```text
//!   value ──AES-256-GCM under a fresh data key──▶ ciphertext ┐
//!   data key ──HPKE──▶ one wrapped key a reader (56 bytes)   ├─▶ x/<namespace>/<name>, signed by an operator
//!   circle: which nodes may read it                          ┘
//!                        wrapped keys that have no room there ─▶ x/<namespace>/<name>/<page>, signed as well
//! ```
//!
//! Readers are the nodes of the circle and the operators who may write secrets there; these are the last resort of a rack without disks. Each reader's X25519 key is derived
//! from its Ed25519 key and stands in its key record, signed by the flock's authority: nobody can name itself a reader.
//!
//! Invariants:
//! - a value opens only as what it was sealed as: namespace, name, generation, circle and wrapped keys are authenticated with it, so that an old secret cannot be put in
//!   the place of a new one, nor under another name;
//! - a data key serves one value: a new generation is sealed anew, also for a smaller circle;
//! - who wraps a key for a newcomer can do so only for a node that has a key record and that the signed circle admits.
//!
//! There are two forms. A value of up to 12 KiB has the first one, which all builds read: circle and wrapped keys are authenticated in their plain form, so that neither can get a field more. A
//! longer one has an [`Envelope`] of numbered fields, authenticated as it is encoded: a later build may say more in it, and this one still opens the value.
//!
//! **Limits.** Each node of the circle can read the value, also if no pod there needs it. An evicted node keeps what it has read: change the value itself. A record holds 16 KiB: 100 readers
//! beside a value of 10 KiB, 68 beside one of 12 KiB; the others are on pages of 256. Longer values have all their keys with them, and chunks ([`crate::chunks`]). A circle of 1,000 nodes costs
//! 56 kB a value in every node's memory. If many values go to one such circle, seal an X25519 secret for it once, and the values for its public half as their only [`Reader`].

use std::collections::BTreeMap;
use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::identity::{KeyRecord, Verb};
use crate::keyring::Keyring;

mod error;
mod hpke;

pub use error::SealError;

/// The largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The largest value of the first form, in bytes.
const PLAIN_BYTES_MAX: usize = 12 * 1024;
/// Wrapped keys on one page.
pub const PAGE_READERS_MAX: usize = 256;
/// Bytes of a reader's public key that say which wrapped key is its own.
const ID_BYTES: usize = 8;
/// One reader in a record: whose it is, and the data key with its tag.
const WRAP_BYTES: usize = ID_BYTES + 32 + hpke::TAG_BYTES;
/// What the record's other fields take beside value, circle and wrapped keys.
const FRAME_BYTES: usize = 128;
/// Keeps this use of keys apart from all others.
const DOMAIN: &str = "quelea sealed value v1";

/// What a value is sealed as. It opens as nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    /// The `rev` of the record that carries it.
    pub generation: u64,
}

impl Bind<'_> {
    /// Bytes that no other binding has: postcard writes the length before each text.
    fn bytes(&self) -> Vec<u8> {
        let fields = (DOMAIN, self.namespace, self.name, self.generation);
        postcard::to_stdvec(&fields).expect("plain data into a Vec cannot fail")
    }
}

impl fmt::Display for Bind<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} of generation {}", self.namespace, self.name, self.generation)
    }
}

/// The half of a key that opens. Wiped when dropped.
pub struct SealingSecret(Zeroizing<hpke::Key>);

impl SealingSecret {
    /// Derived from the seed of an Ed25519 key, so that nobody has a second secret to keep.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let salt = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, DOMAIN.as_bytes());
        let mut secret = Zeroizing::new([0; 32]);
        let (prk, purpose) = (salt.extract(seed), [&b"x25519"[..]]);
        let derived = prk.expand(&purpose, ring::hkdf::HKDF_SHA256);
        derived.and_then(|okm| okm.fill(&mut *secret)).expect("32 bytes are one block of SHA-256");
        Self(secret)
    }

    /// The same from an Ed25519 key as files hold it: PKCS #8, RFC 8410. `None`: it is no such key.
    #[must_use]
    pub fn from_pkcs8(der: &[u8]) -> Option<Self> {
        ed25519_seed(der).map(Self::from_seed)
    }

    /// The other half, for the key record.
    #[must_use]
    pub fn public(&self) -> [u8; 32] {
        hpke::public(&self.0)
    }
}

/// The seed of an Ed25519 key as files hold it: PKCS #8, RFC 8410. `None`: it is no such key.
#[must_use]
pub fn ed25519_seed(der: &[u8]) -> Option<&[u8; 32]> {
    // SEQUENCE (of up to 127 bytes), INTEGER version; then the algorithm and the seed.
    let [0x30, _, 0x02, 0x01, 0 | 1, rest @ ..] = der else { return None };
    let key = rest.strip_prefix(b"\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20")?;
    key.first_chunk()
}

/// Whom a value is sealed for: an X25519 public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader(pub [u8; 32]);

impl Reader {
    /// Of a key record; `who` is for the error.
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

/// Who belongs to a circle. A build that does not know a later kind of rule refuses the record: it must not wrap keys by half a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    Node(String),
    /// Nodes whose key record has all these labels; none: every node.
    Labels(BTreeMap<String, String>),
}

/// The nodes that may read a value: those that any rule names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circle(pub Vec<Rule>);

impl Circle {
    /// Whether a node belongs to it, by the labels that its key record has.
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
    /// [`SealError::NoKey`]: a node that it names is unknown or evicted, or a key record is too old. [`SealError::Empty`]: it has no node now.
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
    /// A value's data key, wrapped for some of its readers: a part of [`SealedValue`], a page of its own, or what a holder sends to a newcomer.
    pub struct WrappedKeys("wrapped keys", max crate::chunks::BODY_MAX_BYTES) {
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

    /// The data key, if it is wrapped here for this secret and this binding.
    #[must_use]
    pub fn unwrap_for(&self, me: &SealingSecret, bind: &Bind<'_>) -> Option<DataKey> {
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

/// [`WrappedKeys`] as the first form holds and authenticates them: this never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainKeys {
    ephemeral: Vec<u8>,
    keys: Vec<u8>,
}

sched::tagged! {
    /// Who may read a value of the second form, and how.
    pub struct Envelope("envelope of a sealed value", max crate::chunks::BODY_MAX_BYTES) {
        /// The nodes of the circle by name. A build that does not know a later kind of rule admits fewer; a rule that excludes nodes is for a
        /// tag that no reader may skip.
        1 => nodes: Vec<String>,
        /// Those by certified labels: see [`Rule::Labels`].
        2 => labels: Vec<BTreeMap<String, String>>,
        /// [`WrappedKeys`], encoded: all of them.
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
    /// A sealed value as the map holds it. Who signed the record stands beside it.
    pub struct SealedValue("sealed value", max crate::chunks::BODY_MAX_BYTES) {
        /// Of the first form: which nodes may read it.
        1 => circle: Circle,
        /// Of the first form: the data key for the readers that have room here.
        2 => keys: PlainKeys,
        /// Of the first form: pages `x/<namespace>/<name>/<1…>` with the other readers' keys.
        3 => pages: u16,
        /// The encrypted value and its tag.
        4 => ciphertext: Vec<u8>,
        /// Of the second form, in place of all these: its [`Envelope`], encoded.
        5 => envelope: Vec<u8>,
    }
}

/// Encrypts one value. Wiped when dropped.
pub struct DataKey(Zeroizing<hpke::Key>);

impl DataKey {
    /// It encrypts one message, so the nonce may be fixed.
    fn cipher(&self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &*self.0).expect("AES-256 takes 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// An opened value. Wiped when dropped, and nothing prints it.
pub struct Plaintext(Zeroizing<Vec<u8>>);

impl Plaintext {
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Seals a value for readers: see [`Circle::readers`]. Returns the record's body and the pages that go with it. A long value's body is for
/// [`crate::chunks::split`], and has none.
///
/// # Errors
/// [`SealError::TooLong`], [`SealError::TooWide`], [`SealError::BadKey`], [`SealError::Random`]. Nothing is left behind.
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
    readers.sort_unstable();
    readers.dedup();
    let key = DataKey(random()?);
    let (mut sealed, pages) = if value.len() > PLAIN_BYTES_MAX {
        let keys = WrappedKeys::new(&key, &readers, bind)?;
        let envelope = Envelope::new(&circle, &keys).encode();
        (SealedValue { envelope, ..SealedValue::default() }, vec![])
    } else {
        plain(value, circle, &readers, &key, bind)?
    };
    let (cipher, nonce) = key.cipher();
    let mut bytes = value.to_vec();
    cipher
        .seal_in_place_append_tag(nonce, Aad::from(sealed.bound(bind)), &mut bytes)
        .map_err(|_| SealError::TooLong { bytes: value.len() })?;
    sealed.ciphertext = bytes;
    let (bytes, value_bytes) = (sealed.encode().len(), value.len());
    if bytes > crate::chunks::BODY_MAX_BYTES {
        return Err(SealError::TooWide { bytes, value_bytes });
    }
    Ok((sealed, pages))
}

/// The first form of a value, but for its ciphertext, and its pages.
fn plain(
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
    sealed.keys = PlainKeys { ephemeral, keys };
    sealed.pages = u16::try_from(pages.len())
        .map_err(|_| SealError::TooWide { bytes: readers.len() * WRAP_BYTES, value_bytes: 0 })?;
    Ok((sealed, pages))
}

impl SealedValue {
    /// All that is authenticated with the value.
    fn bound(&self, bind: &Bind<'_>) -> Vec<u8> {
        let bound = if self.envelope.is_empty() {
            postcard::to_stdvec(&(bind.bytes(), &self.circle, &self.keys, self.pages))
        } else {
            postcard::to_stdvec(&(bind.bytes(), &self.envelope))
        };
        bound.expect("plain data into a Vec cannot fail")
    }

    /// Which nodes may read it. One with a rule that this build does not understand is for nobody here.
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
            let PlainKeys { ephemeral, keys } = self.keys.clone();
            return WrappedKeys { ephemeral, keys };
        }
        let envelope = Envelope::decode(&self.envelope);
        envelope.and_then(|envelope| WrappedKeys::decode(&envelope.keys)).unwrap_or_default()
    }

    /// Opens the value for who has this secret. `pages` are those that the map has; only readers beyond the record's room need them.
    ///
    /// # Errors
    /// [`SealError::NotForMe`], [`SealError::Altered`].
    pub fn open(
        &self,
        pages: &[WrappedKeys],
        me: &SealingSecret,
        bind: &Bind<'_>,
    ) -> Result<Plaintext, SealError> {
        self.open_with(&self.data_key(pages, me, bind)?, bind)
    }

    /// The value's data key, to open it or to wrap it for a newcomer.
    ///
    /// # Errors
    /// [`SealError::NotForMe`].
    pub fn data_key(
        &self,
        pages: &[WrappedKeys],
        me: &SealingSecret,
        bind: &Bind<'_>,
    ) -> Result<DataKey, SealError> {
        let here = self.wrapped();
        let found = std::iter::once(&here).chain(pages).find_map(|k| k.unwrap_for(me, bind));
        found.ok_or_else(|| SealError::NotForMe {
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
        let opened = cipher.open_in_place(nonce, Aad::from(self.bound(bind)), &mut bytes);
        let len = opened.map_err(|_| SealError::Altered { what: bind.to_string() })?.len();
        bytes.truncate(len);
        Ok(Plaintext(bytes))
    }

    /// Wraps the data key for a node that joined after the value was sealed, if it has a key record and the signed circle admits it. What comes out may travel over any
    /// channel; [`SealedValue::open`] takes it as a page.
    ///
    /// # Errors
    /// [`SealError::NoKey`], [`SealError::NotAdmitted`], [`SealError::BadKey`], [`SealError::Random`].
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
