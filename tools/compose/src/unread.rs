//! Reports the keys that no reader has consumed.
//!
//! Each YAML node records whether its value was read. Whatever is left after a translation gets a
//! note, so a key needs no entry anywhere to be reported. The tables only say more about a key: it
//! is harmless, it has an alternative, or it restricts access.

pub(crate) mod compose;
pub(crate) mod kubernetes;

use compact::{BTreeMap, BTreeSet};

use crate::note::{NEEDLESS_MAX, Notes, Weight};
use crate::yaml::{At, Node, Value};

/// Unknown keys that get a note of their own. Further ones share one.
const UNKNOWN_MAX: usize = 200;
/// Longer keys and values are truncated in a path.
const SEGMENT_BYTES_MAX: usize = 100;
const PATH_BYTES_MAX: usize = 400;
const IGNORED: &str = "not supported here, and ignored";
/// Maps whose keys are names. Paths leave those out.
const NAMED: [&str; 2] = [".service.networks", ".service.depends_on"];

/// What it means that a key is not read.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// It only describes the object, or asks for what Quelea does anyway.
    None,
    /// Nothing is lost. All such keys share one note.
    Needless,
    Differs(&'static str),
    Lacking(&'static str),
    /// It restricts access, so the file is refused.
    Restriction(&'static str),
}

/// Patterns, separated by white space, with their effect. A pattern is the end of a dotted path,
/// with or without `=VALUE`, and covers all keys below it. The first match wins.
pub(crate) type Rules = &'static [(&'static str, Effect)];

/// A search for the unread keys of one input.
pub(crate) struct Audit<'a> {
    /// By pattern, each with its rank.
    rules: BTreeMap<&'static str, (usize, Effect)>,
    notes: &'a mut Notes,
    unknown: BTreeSet<String>,
    /// The keys with [`Effect::Needless`].
    pub(crate) needless: BTreeSet<String>,
}

impl<'a> Audit<'a> {
    pub(crate) fn new(rules: Rules, notes: &'a mut Notes) -> Self {
        // Of equal patterns, the one that is inserted last stays.
        let rules = rules.iter().enumerate().rev().flat_map(|(rank, (patterns, effect))| {
            patterns.split_whitespace().map(move |pattern| (pattern, (rank, *effect)))
        });
        Self { rules: rules.collect(), notes, unknown: BTreeSet::new(), needless: BTreeSet::new() }
    }

    /// Reports the unread keys of the object `name`. Their paths begin with `kind`.
    pub(crate) fn check(&mut self, kind: &str, name: &str, node: &Node) {
        self.visit(&format!(".{kind}"), name, &node.at, node);
        node.consume();
    }

    fn visit(&mut self, path: &str, of: &str, at: &At, node: &Node) {
        if !has_unread(node) {
            return;
        }
        // No field is that deep, so the rest needs no look.
        if path.len() > PATH_BYTES_MAX {
            return self.notes.add(Weight::Lacking, "further keys", of, at, IGNORED);
        }
        let with_value = match &node.value {
            Value::Plain(text) | Value::Text(text) => format!("{path}={}", truncated(text)),
            _ => String::new(),
        };

        let ends = [path, &with_value].into_iter().flat_map(|text| {
            text.match_indices('.').filter_map(|(at, _)| self.rules.get(&text[at + 1..]))
        });
        let rule = ends.min_by_key(|(rank, _)| *rank);
        // These kinds would add nothing to the name of the service or workload.
        let key = [".service.", ".pod.", ".container.", ".file.", "."]
            .iter()
            .find_map(|kind| path.strip_prefix(kind))
            .unwrap_or(path);
        match (rule.map(|(_, effect)| *effect), &node.value) {
            (Some(Effect::None), _) => {}
            (Some(Effect::Needless), _) if self.needless.len() >= NEEDLESS_MAX => {}
            (Some(Effect::Needless), _) => drop(self.needless.insert(key.to_owned())),
            (Some(Effect::Differs(text)), _) => self.notes.add(Weight::Differs, key, of, at, text),
            (Some(Effect::Lacking(text)), _) => self.notes.add(Weight::Lacking, key, of, at, text),
            (Some(Effect::Restriction(text)), _) => self.notes.unenforced(key, of, at, text),
            (None, Value::List(items)) => {
                items.iter().for_each(|item| self.visit(path, of, &item.at, item));
            }
            (None, Value::Map(entries)) if NAMED.contains(&path) => {
                let unread = entries.iter().filter(|(_, named)| !named.is_consumed());
                unread.for_each(|(_, named)| self.visit_entries(path, of, named));
            }
            (None, Value::Map(_)) => self.visit_entries(path, of, node),
            (None, _) => {
                if self.unknown.len() < UNKNOWN_MAX {
                    self.unknown.insert(key.to_owned());
                }
                let key = if self.unknown.contains(key) { key } else { "further keys" };
                self.notes.add(Weight::Lacking, key, of, at, IGNORED);
            }
        }
    }

    fn visit_entries(&mut self, path: &str, of: &str, node: &Node) {
        for (key, value) in node.entries().iter().filter(|(key, _)| !is_extension(&key.name)) {
            self.visit(&format!("{path}.{}", truncated(&key.name)), of, &key.at, value);
        }
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(SEGMENT_BYTES_MAX)]
}

/// Whether a key is for another tool, only holds anchors, or was added by the loader.
fn is_extension(key: &str) -> bool {
    (key.starts_with("x-") && key != "x-quelea") || key == crate::merge::WRITTEN_SOURCE
}

/// Empty values do not count: templates leave them in place of what is not set.
fn has_unread(node: &Node) -> bool {
    !node.is_consumed()
        && match &node.value {
            Value::Null => false,
            Value::Plain(text) | Value::Text(text) => !text.is_empty(),
            Value::List(items) => items.iter().any(has_unread),
            Value::Map(entries) => entries.iter().any(|(_, value)| has_unread(value)),
        }
}
