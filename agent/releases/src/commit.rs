//! A release in the map: staged chunks with its encrypted script, and one commit record.
//!
//! ```text
//!   c/<namespace>/quelea-revision-release-<node>-<n>              the commit, written last
//!   c/<namespace>/quelea-revision-release-<node>-<n>/<set>.<n>    the staged script
//!   c/<namespace>/quelea-revision-release-<node>-<n>.end          the marker of its direction
//! ```
//!
//! Only the commit has the script's key, so not even a stolen node can publish a staged record
//! before it. Clients of release 0.4 hide these names, and refuse to set them.

use gossip::Record;
use records::{Key, chunks};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::Script;

const PREFIX: &str = records::Internal::Release.name();
const MARKER_SUFFIX: &str = ".end";

sched::tagged! {
    /// The body of a commit record.
    pub struct Commit("commit of a release", max 1024) {
        /// The [`chunks::Index`] of the staged script.
        1 => index: Vec<u8>,
        2 => secret: [u8; 32],
    }
}

/// The key of a commit. Each node has its own, so it can refuse a second writer of one.
#[must_use]
pub fn key(namespace: &str, node: &str, number: usize) -> String {
    let node = sched::hash::stable(&[node.as_bytes()]);
    Key::Config(namespace, &format!("{PREFIX}{node:016x}-{number}")).to_string()
}

#[must_use]
pub fn marker_key(commit: &str) -> String {
    format!("{commit}{MARKER_SUFFIX}")
}

/// For the key of a commit, of its chunks or of its marker: the namespace and the commit's key.
#[must_use]
pub fn parse(key: &str) -> Option<(&str, &str)> {
    let (namespace, name) = key.strip_prefix("c/")?.split_once('/')?;
    let slot = name.strip_prefix(PREFIX)?;
    let rest = slot.len() - slot.find(['/', '.']).unwrap_or(slot.len());
    Some((namespace, key.get(..key.len() - rest)?))
}

/// A key encrypts one script, so a fixed nonce is safe.
fn cipher(secret: &[u8; 32]) -> Option<(LessSafeKey, Nonce)> {
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, secret).ok()?);
    Some((key, Nonce::assume_unique_for_key([0; NONCE_LEN])))
}

/// Returns the keys and bodies to sign with the script's id as their revision: the chunks, and
/// then the commit. `secret` must be random. `None` if nodes would not take the script.
#[must_use]
pub fn seal(key: &str, script: &Script, secret: [u8; 32]) -> Option<Vec<(String, Vec<u8>)>> {
    let ((cipher, nonce), mut body) = (cipher(&secret)?, script.encode());
    cipher.seal_in_place_append_tag(nonce, Aad::from(key), &mut body).ok()?;
    if body.len() > chunks::BODY_MAX_BYTES || !is_within(script, parse(key)?.0) {
        return None;
    }
    let (index, mut bodies) = chunks::split(key, &body);
    bodies.push((key.to_owned(), Commit { index, secret }.encode()));
    Some(bodies)
}

/// The script of a commit. `None` while chunks are missing, and for a commit that was signed
/// again, as by a restore.
#[must_use]
pub fn open(record: &Record, find: &dyn Fn(&str) -> Option<Record>) -> Option<Script> {
    let Commit { index, secret } = Commit::decode(record.body.as_deref()?).ok()?;
    let index = Record { body: Some(index.into()), ..record.clone() };
    let mut body = chunks::whole(&index, find)?.body.as_deref()?.to_vec();
    let (cipher, nonce) = cipher(&secret)?;
    let plain = cipher.open_in_place(nonce, Aad::from(&*record.key), &mut body).ok()?;
    let script = Script::decode(plain).ok()?;
    (script.id == record.rev && is_within(&script, parse(&record.key)?.0)).then_some(script)
}

/// Otherwise a release could learn of another namespace's apps, or make its releases give way.
fn is_within(script: &Script, namespace: &str) -> bool {
    let is_own = |key: &str| {
        matches!(
            Key::parse(key),
            Some(Key::App(own, _) | Key::Config(own, _) | Key::Sealed(own, _)) if own == namespace
        )
    };
    script.writes().all(|write| is_own(&write.key))
        && script.watches.iter().all(|watch| is_own(&format!("s/{}", watch.app)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Condition, Write};

    fn script(key: &str) -> Script {
        let (key, records) = (key.to_owned(), vec![b"signed record".repeat(2000)]);
        let write = Write { key, rev: 8, hash: 1, base: 0, condition: Condition::Always, records };
        Script { id: 8, confirm_marker: Some(write), ..Script::default() }
    }

    #[test]
    fn a_script_needs_its_commit_and_all_chunks() {
        let (key, script) = (key("shop", "n1", 0), script("s/shop/web"));
        let sign = |(key, body): (String, Vec<u8>)| {
            assert!(!body.windows(13).any(|part| part == b"signed record"));
            Record::new(&key, 8, 8, "admin".into(), 0, Some(body.into()))
        };
        let all = Vec::from_iter(seal(&key, &script, [7; 32]).unwrap().into_iter().map(sign));
        assert!(all.iter().all(|record| parse(&record.key) == Some(("shop", &key))));
        assert_eq!(parse(&marker_key(&key)), Some(("shop", &*key)));

        let with = |commit: &Record, held: &[Record]| {
            open(commit, &|key| held.iter().find(|it| *it.key == *key).cloned())
        };
        let commit = all.last().unwrap();
        assert_eq!(with(commit, &all), Some(script));
        assert_eq!(with(commit, &all[1..]), None);
        assert_eq!(with(&Record { rev: 9, ..commit.clone() }, &all), None);
    }

    #[test]
    fn a_script_stays_within_its_namespace() {
        for foreign in ["s/bank/web", "x/bank/password", "q/shop", "g/backup"] {
            assert_eq!(seal(&key("shop", "n1", 0), &script(foreign), [7; 32]), None);
        }
    }
}
