//! Notes on keys without an exact equivalent. Each is given once, for all services that have the
//! key.

use std::collections::BTreeSet;
use std::fmt;

use crate::yaml::At;

pub(crate) const DOCKER_SOCKET: &str = "the Docker socket is not available, so programs that \
    discover or manage containers through it will not work; the built-in ingress routes by labels, \
    and `quelea ps`, `quelea logs` and Quelea's API show and manage apps";

/// How much a note matters. The first matters most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// A deployed app that is open to all gets `[allow]` rules.
    Restriction,
    /// A service needs something that Quelea does not have, such as the Docker socket.
    Blocker,
    /// The meaning would change: the conversion fails unless [`Note::force`] is accepted.
    Change,
    /// Something has to be done by hand before it works.
    Lacking,
    /// It works, in another way.
    Differs,
    /// Nothing is lost without it.
    Needless,
}

/// A note on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub weight: Weight,
    pub key: String,
    /// The services, files, volumes or variables that it concerns; empty for the whole project.
    pub of: Vec<String>,
    pub text: String,
    /// The `--force` value that accepts it.
    pub force: Option<&'static str>,
    /// The position of the first occurrence.
    pub at: At,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Further names are only counted.
        const SHOWN: usize = 6;
        write!(f, "{}", self.key)?;
        if !self.of.is_empty() {
            let shown = self.of.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
            let more = self.of.len().saturating_sub(SHOWN);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            write!(f, " ({shown}{more})")?;
        }
        write!(f, ": {}", self.text)
    }
}

/// The notes of a translation.
#[derive(Debug, Default)]
pub(crate) struct Notes(Vec<Note>);

impl Notes {
    pub(crate) fn add(
        &mut self,
        weight: Weight,
        key: &str,
        of: &str,
        at: &At,
        text: impl Into<String>,
    ) {
        let text = text.into();
        let of: Vec<String> = Some(of.to_owned()).filter(|of| !of.is_empty()).into_iter().collect();
        // A restriction names only the apps that change.
        let is_alike =
            |note: &Note| (note.weight == Weight::Restriction) == (weight == Weight::Restriction);
        let same = |note: &&mut Note| note.key == key && note.text == text && is_alike(note);
        if let Some(note) = self.0.iter_mut().find(same) {
            let new = of.into_iter().filter(|of| !note.of.contains(of));
            let new: Vec<String> = new.collect();
            note.of.extend(new);
            return;
        }
        let (key, at) = (key.to_owned(), at.clone());
        self.0.push(Note { weight, key, of, text, force: None, at });
    }

    /// A change of meaning, which `force` permits.
    pub(crate) fn change(
        &mut self,
        force: &'static str,
        key: &str,
        of: &str,
        at: &At,
        text: impl Into<String>,
    ) {
        let text = text.into();
        self.add(Weight::Change, key, of, at, text.clone());
        self.require(force, key, &text);
    }

    /// A service that cannot work, and that is deployed only with `force`.
    pub(crate) fn blocker(
        &mut self,
        force: &'static str,
        key: &str,
        of: &str,
        at: &At,
        text: &str,
    ) {
        self.add(Weight::Blocker, key, of, at, text);
        self.require(force, key, text);
    }

    fn require(&mut self, force: &'static str, key: &str, text: &str) {
        for note in self.0.iter_mut().filter(|note| note.key == key && note.text == text) {
            note.force = Some(force);
        }
    }

    /// Returns all notes, and those that `force` does not accept.
    pub(crate) fn finish(mut self, force: &BTreeSet<String>) -> (Vec<Note>, Vec<Note>) {
        self.0.sort_by_key(|note| note.weight);
        let refused = |note: &&Note| {
            note.force.is_some_and(|word| !force.contains(word) && !force.contains("all"))
        };
        let refused = self.0.iter().filter(refused).cloned().collect();
        (self.0, refused)
    }
}
