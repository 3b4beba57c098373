//! Notes on keys without an exact equivalent. Each is given once, for all services that have the
//! key.

use std::fmt;

use compact::{BTreeMap, BTreeSet};

use crate::yaml::At;

pub(crate) const DOCKER_SOCKET: &str = "the Docker socket is not available, so programs that \
    discover or manage containers through it will not work; the built-in ingress routes by labels, \
    and `quelea ps`, `quelea logs` and Quelea's API show and manage apps";

pub(crate) const SECCOMP: &str =
    "the default seccomp filter applies; install yours on the nodes and set `seccomp` in a spec";
pub(crate) const SECURITY_MODULES: &str = "pods get no AppArmor profile and no SELinux label";
pub(crate) const SANDBOX: &str = "the pod runs on the node's kernel, in a user namespace";
/// The `--force` value for a key that restricts access and is not enforced.
const UNENFORCED: &str = "restrictions";

/// Whether a container runtime gives each pod a kernel of its own.
pub(crate) fn is_sandbox(runtime: &str) -> bool {
    ["runsc", "gvisor", "kata", "firecracker", "krun"].iter().any(|name| runtime.contains(name))
}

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
pub(crate) struct Notes {
    list: Vec<Note>,
    /// Positions by key, text, and whether the note is a restriction, which names only the apps
    /// that change.
    index: BTreeMap<(String, String, bool), usize>,
    /// Each position with each name in its `of`.
    names: BTreeSet<(usize, String)>,
}

impl Notes {
    pub(crate) fn add(
        &mut self,
        weight: Weight,
        key: &str,
        of: &str,
        at: &At,
        text: impl Into<String>,
    ) {
        self.note(weight, key, of, at, text.into());
    }

    fn note(&mut self, weight: Weight, key: &str, of: &str, at: &At, text: String) -> &mut Note {
        let identity = (key.to_owned(), text.clone(), weight == Weight::Restriction);
        let position = *self.index.entry(identity).or_insert(self.list.len());
        if position == self.list.len() {
            let (key, at) = (key.to_owned(), at.clone());
            self.list.push(Note { weight, key, of: Vec::new(), text, force: None, at });
        }
        let note = &mut self.list[position];
        if !of.is_empty() && self.names.insert((position, of.to_owned())) {
            note.of.push(of.to_owned());
        }
        note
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
        self.note(Weight::Change, key, of, at, text.into()).force = Some(force);
    }

    /// A key that restricts access, and that Quelea cannot honour.
    pub(crate) fn unenforced(&mut self, key: &str, of: &str, at: &At, text: &str) {
        self.change(UNENFORCED, key, of, at, format!("not enforced: {text}"));
    }

    /// Lets such keys pass, for apps that run without them already.
    pub(crate) fn accept_unenforced(&mut self) {
        for note in self.list.iter_mut().filter(|note| note.force == Some(UNENFORCED)) {
            (note.weight, note.force) = (Weight::Lacking, None);
        }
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
        self.note(Weight::Blocker, key, of, at, text.to_owned()).force = Some(force);
    }

    /// Returns all notes, and those that `force` does not accept.
    pub(crate) fn finish(mut self, force: &BTreeSet<String>) -> (Vec<Note>, Vec<Note>) {
        self.list.sort_by_key(|note| note.weight);
        let refused = |note: &&Note| {
            note.force.is_some_and(|word| !force.contains(word) && !force.contains("all"))
        };
        let refused = self.list.iter().filter(refused).cloned().collect();
        (self.list, refused)
    }
}
