//! Notes on keys without an exact equivalent. Each is given once, for all services that have the
//! key.

use std::fmt;

use compact::{BTreeMap, BTreeSet};

use crate::clip::clipped;
use crate::yaml::At;
use crate::{Error, schema};

pub(crate) const DOCKER_SOCKET: &str = "the Docker socket is not available, so programs that \
    discover or manage containers through it will not work; the built-in ingress routes by labels, \
    and `quelea ps`, `quelea logs` and Quelea's API show and manage apps";

pub(crate) const SECCOMP: &str = "the default seccomp filter applies; install yours on the nodes \
    and set `seccomp` in a spec, or for user namespaces, ask for an unconfined container";
pub(crate) const SECURITY_MODULES: &str = "pods get no AppArmor profile and no SELinux label";
pub(crate) const SANDBOX: &str = "the pod runs on the node's kernel, in a user namespace";
/// The `--force` value for a key that restricts access and is not enforced.
const UNENFORCED: &str = "restrictions";

/// Different notes of one conversion. Further ones share a note for each weight and `--force`.
const NOTES_MAX: usize = 3000;
/// Names in all notes together. Further notes name only their first.
const NAMES_MAX: usize = 100_000;
/// A longer key or text of a note loses its middle.
const TEXT_BYTES_MAX: usize = 2000;
/// The same for a name or a path in [`Note::of`].
const NAME_BYTES_MAX: usize = 256;
/// Keys that the one note on needless keys lists.
pub(crate) const NEEDLESS_MAX: usize = 200;
/// Notes that a refusal lists. It counts the others.
const REFUSED_MAX: usize = 50;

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

impl Weight {
    fn name(self) -> &'static str {
        match self {
            Self::Restriction => "restrictions of traffic",
            Self::Blocker => "obstacles",
            Self::Change | Self::Differs => "differences",
            Self::Lacking => "manual actions",
            Self::Needless => "needless keys",
        }
    }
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

impl Note {
    fn is_refused(&self, force: &BTreeSet<String>) -> bool {
        self.force.is_some_and(|word| !force.contains(word) && !force.contains("all"))
    }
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
        self.note((weight, None), key, of, at, &text.into());
    }

    fn note(
        &mut self,
        (weight, force): (Weight, Option<&'static str>),
        key: &str,
        of: &str,
        at: &At,
        text: &str,
    ) {
        let [key, text] = [key, text].map(|it| clipped(it, TEXT_BYTES_MAX).into_owned());
        let mut identity = (key, text, weight == Weight::Restriction);
        if self.list.len() >= NOTES_MAX && !self.index.contains_key(&identity) {
            identity.0 = format!("further notes ({})", force.unwrap_or(weight.name()));
            identity.1 = format!("only {NOTES_MAX} are shown; convert fewer files at once");
        }
        let position = self.index.get(&identity).copied().unwrap_or_else(|| {
            let (key, text, at) = (identity.0.clone(), identity.1.clone(), at.clone());
            self.list.push(Note { weight, key, of: Vec::new(), text, force, at });
            self.index.insert(identity, self.list.len() - 1);
            self.list.len() - 1
        });
        let (note, of) = (&mut self.list[position], clipped(of, NAME_BYTES_MAX));
        note.force = force.or(note.force);
        let has_room = note.of.is_empty() || self.names.len() < NAMES_MAX;
        if !of.is_empty() && has_room && self.names.insert((position, of.to_string())) {
            note.of.push(of.into_owned());
        }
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
        self.note((Weight::Change, Some(force)), key, of, at, &text.into());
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
        self.note((Weight::Blocker, Some(force)), key, of, at, text);
    }

    /// # Errors
    /// A value is invalid, and `force` does not accept that.
    pub(crate) fn refuse_invalid(&self, force: &BTreeSet<String>) -> Result<(), Error> {
        let is_invalid = |note: &&Note| note.force == Some(schema::FORCE) && note.is_refused(force);
        let invalid = Vec::from_iter(self.list.iter().filter(is_invalid).cloned());
        if invalid.is_empty() { Ok(()) } else { Err(refusal(&invalid)) }
    }

    /// Returns all notes, and those that `force` does not accept.
    pub(crate) fn finish(mut self, force: &BTreeSet<String>) -> (Vec<Note>, Vec<Note>) {
        self.list.sort_by_key(|note| note.weight);
        let refused = self.list.iter().filter(|note| note.is_refused(force)).cloned().collect();
        (self.list, refused)
    }
}

/// The error for notes that `--force` does not accept.
pub(crate) fn refusal(refused: &[Note]) -> Error {
    let words = BTreeSet::from_iter(refused.iter().filter_map(|note| note.force));
    let force = Vec::from_iter(words.iter().map(|word| format!("--force {word}"))).join(" ");
    let (heading, help) = match words.iter().all(|word| *word == schema::FORCE) {
        true => (
            "this file has invalid values",
            format!("correct these values, or go on without them with {force}"),
        ),
        false => (
            "this file would behave differently on Quelea",
            format!("change the file, or accept these differences with {force}"),
        ),
    };
    // Each value of `--force` has at least one line.
    let mut seen = BTreeSet::new();
    let shown = refused.iter().enumerate().filter_map(|(index, note)| {
        let word = note.force?;
        (seen.insert(word) || index < REFUSED_MAX).then(|| (word, format!("{}: {note}", note.at)))
    });
    let differences = Box::from_iter(shown);
    let mut message = format!("{heading}:");
    differences.iter().for_each(|(_, line)| message.extend(["\n", line]));
    if refused.len() > differences.len() {
        message.push_str(&format!("\nand {} more", refused.len() - differences.len()));
    }
    Error { at: None, message, help: Some(help), differences }
}
