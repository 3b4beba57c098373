//! The refusal of an operator who lacks a right. Nodes and `quelea` both use it.

use std::fmt;

use super::{Grants, KeyRecord, Verb};
use crate::{Key, Writer, chunks};

/// What a request needs, in a namespace or (`None`) in the whole flock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right<'a> {
    Read(Option<&'a str>),
    Logs(Option<&'a str>),
    Verb(Verb, Option<&'a str>),
}

impl<'a> Right<'a> {
    /// The right to write a record or its chunks; `None` if no operator writes it.
    #[must_use]
    pub fn to_write(key: &'a str) -> Option<Self> {
        match Key::parse(chunks::parse(key).map_or(key, |(of, ..)| of))?.writer() {
            Writer::Operator(verb, namespace) => Some(Self::Verb(verb, namespace)),
            Writer::Authority | Writer::Node(_) => None,
        }
    }
}

impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(Some(namespace)) => write!(f, "the right to read namespace {namespace}"),
            Self::Read(None) => write!(f, "the right to read the whole flock"),
            Self::Logs(Some(namespace)) => write!(f, "the right to read logs in {namespace}"),
            Self::Logs(None) => write!(f, "the right to read logs in the whole flock"),
            Self::Verb(Verb::Image, _) => write!(f, "the grant `image`"),
            Self::Verb(verb, namespace) => {
                write!(
                    f,
                    "the grant `{}` in {}",
                    verb.as_str(),
                    namespace.unwrap_or("all namespaces")
                )
            }
        }
    }
}

/// An operator lacks a right. The message has the command that adds it to their others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "operator {operator} may not do this without {right} (current grants: {current}); the holder \
     of the flock's ca.key can allow it with `quelea flock operator grant {operator} {flags}`"
)]
pub struct MissingRight {
    operator: String,
    right: String,
    current: String,
    flags: String,
}

fn add(list: &mut Option<Vec<String>>, word: &str) {
    if let Some(list) = list.as_mut().filter(|list| list.iter().all(|held| held != word)) {
        list.push(word.to_owned());
    }
}

impl Grants {
    /// Whether these grants include a right.
    #[must_use]
    pub fn have(&self, right: Right<'_>) -> bool {
        match right {
            Right::Read(namespace) => !self.is_scraper() && self.reads(namespace),
            Right::Logs(namespace) => self.reads_logs() && self.have(Right::Read(namespace)),
            Right::Verb(verb, namespace) => self.allow(verb, namespace),
        }
    }

    /// Checks a right of the operator who has these grants.
    ///
    /// # Errors
    /// They lack it.
    pub fn require(&self, operator: &str, right: Right<'_>) -> Result<(), MissingRight> {
        if self.have(right) {
            return Ok(());
        }
        let (current, flags) = (self.words(), self.with(right).flags());
        Err(MissingRight { operator: operator.into(), right: right.to_string(), current, flags })
    }

    fn is_read_only(&self) -> bool {
        self.verbs.as_ref().is_some_and(|verbs| verbs.iter().all(|verb| verb == KeyRecord::READ))
    }

    /// The narrowest grants that include these and a right.
    fn with(&self, right: Right<'_>) -> Self {
        let mut new = self.clone();
        match right {
            Right::Verb(verb, namespace) => {
                new.verbs.iter_mut().for_each(|all| all.retain(|verb| verb != KeyRecord::READ));
                add(&mut new.verbs, verb.as_str());
                // Only a read-only key can be without logs.
                new.hides_logs = false;
                match namespace {
                    _ if verb == Verb::Image => {}
                    Some(namespace) => add(&mut new.namespaces, namespace),
                    None => new.namespaces = None,
                }
            }
            Right::Read(namespace) | Right::Logs(namespace) => {
                new.hides_logs &= matches!(right, Right::Read(_));
                if self.is_scraper() {
                    new.verbs = Some(vec![KeyRecord::READ.into()]);
                }
                match namespace {
                    _ if new.reads(namespace) => {}
                    Some(namespace) if new.is_read_only() => add(&mut new.namespaces, namespace),
                    // One more namespace would also let the operator change it.
                    _ => new.reads_all = true,
                }
            }
        }
        new
    }

    /// The arguments of `quelea flock operator grant` for these grants.
    fn flags(&self) -> String {
        let mut flags = vec![match &self.verbs {
            _ if self.is_read_only() => "--read-only".to_owned(),
            Some(verbs) => format!("--verb {}", verbs.join(",")),
            None if self.namespaces.is_some() => String::new(),
            None => format!("--verb {}", Verb::ALL.map(Verb::as_str).join(",")),
        }];
        if let Some(namespaces) = &self.namespaces {
            flags.push(format!("--namespace {}", namespaces.join(",")));
            flags.extend(self.reads_all.then(|| "--read-all".into()));
        }
        flags.extend(self.hides_logs.then(|| "--no-logs".into()));
        flags.join(" ").trim_start().to_owned()
    }
}
