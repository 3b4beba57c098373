//! Checks each value against the form of its field, before any reader sees it.
//!
//! No API server or Docker daemon stands between a file and its readers, so the tables below this
//! module take their place. Two rules make it impossible to read a field and drop the failure:
//!
//! - A reader may only read a field that has a form. In debug builds, any other read panics.
//! - A typed reader such as [`Node::integer`] records its failure in the node, for
//!   [`Checker::check_reads`].
//!
//! The example `mutations` compares the tables with kube-apiserver and `docker compose config`.

pub(crate) mod compose;
pub(crate) mod kubernetes;
mod rules;

use sched::spec::diag::distance;

use crate::Error;
use crate::clip::clipped;
use crate::note::{Notes, Weight};
use crate::scalar::{self, Type};
use crate::yaml::{Node, Value};

/// The `--force` value that accepts an invalid value, which then counts as not set.
pub(crate) const FORCE: &str = "invalid-values";
/// How the note on a deployed app's invalid value begins.
pub(crate) const ONLY_DEPLOYED: &str = "invalid, and accepted only because the app is deployed: ";
/// Entries of one list. A spec takes far fewer.
pub(crate) const ENTRIES_MAX: usize = 2000;
/// The length of any value but [`Form::Content`]. Readers copy names and paths many times.
const TEXT_BYTES_MAX: usize = 4096;
/// How much of a key or a value a message shows.
const SHOWN_BYTES_MAX: usize = 80;

/// The values that a field accepts. Null is always valid, and means that the field is not set.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// It is passed on or left out, but never interpreted.
    Any,
    Text,
    /// A string of any length. It may be a password, so messages never show it.
    Content,
    /// Content that passes a test, with its description.
    Encoded(&'static str, fn(&str) -> bool),
    /// Content that may also be a number or a boolean.
    Scalar,
    Boolean,
    /// With its least and its greatest value.
    Integer(i64, i64),
    /// One of these words, which are separated by spaces.
    Word(&'static str),
    /// A string that passes a test, with its description.
    Pattern(&'static str, fn(&str) -> bool),
    /// A string or a number that passes a test, with its description.
    Measure(&'static str, fn(&str) -> bool),
    List(&'static Form),
    /// Keys, separated by spaces, with their form. A `*` stands for any text; the first match wins.
    Map(Fields),
    AnyOf(&'static [Form]),
    /// The form, or an empty string.
    OrEmpty(&'static Form),
    /// The form. Another scalar gets only a note if it passes the test, which says that its meaning
    /// is clear.
    Lenient(&'static Form, fn(&str) -> bool),
    /// The form, for a field that restricts an app. An invalid value stops a deployed app's update.
    Restriction(&'static Form),
    /// The form, with a further rule of the original. A value that fails the test gets this note.
    Rule(&'static Form, fn(&Node) -> bool, &'static str),
}

type Fields = &'static [(&'static str, Form)];

/// Whose rules apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Compose,
    Kubernetes,
}

/// From best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Valid,
    /// Only the quotes are wrong.
    Misquoted,
    /// The original refuses it, but it has only one meaning, and earlier releases accepted it.
    Tolerated,
    Invalid,
}

impl Verdict {
    fn unless(self, is_valid: bool) -> Self {
        if is_valid { Self::Valid } else { self }
    }
}

impl Form {
    /// What a message says that the field expects.
    fn description(&self) -> String {
        match *self {
            Self::Any | Self::Scalar => "a single value".into(),
            Self::Text | Self::Content => "a string".into(),
            Self::Boolean => "true or false".into(),
            Self::Integer(least, most) if least == most => least.to_string(),
            Self::Integer(i64::MIN, i64::MAX) => "a whole number".into(),
            Self::Integer(least, i64::MAX) => format!("a whole number of {least} or more"),
            Self::Integer(least, most) => format!("a whole number from {least} to {most}"),
            Self::Word(words) => match words.rsplit_once(' ') {
                Some((others, last)) => format!("{} or {last}", others.replace(' ', ", ")),
                None => words.into(),
            },
            Self::Encoded(text, _) | Self::Pattern(text, _) | Self::Measure(text, _) => text.into(),
            Self::List(_) => "a list".into(),
            Self::Map(_) => "a map".into(),
            Self::AnyOf(forms) => Vec::from_iter(forms.iter().map(Self::description)).join(", or "),
            Self::OrEmpty(form)
            | Self::Lenient(form, _)
            | Self::Restriction(form)
            | Self::Rule(form, ..) => form.description(),
        }
    }

    fn is_content(&self) -> bool {
        matches!(self, Self::Any | Self::Content | Self::Encoded(..) | Self::Scalar)
    }

    /// Judges a scalar, which is `text` for its reader.
    fn verdict(&self, dialect: Dialect, kind: Type, text: &str) -> Verdict {
        // Compose converts strings, because each variable yields one.
        let typed = |is_readable: bool, wanted: Type| match is_readable {
            true if kind == Type::String && dialect == Dialect::Compose => Verdict::Valid,
            true => Verdict::Misquoted.unless(kind == wanted),
            false => Verdict::Invalid,
        };
        match *self {
            Self::Any | Self::Scalar => Verdict::Valid,
            Self::Text | Self::Content => typed(true, Type::String),
            Self::Word(words) => typed(words.split(' ').any(|word| word == text), Type::String),
            Self::Encoded(_, test) | Self::Pattern(_, test) => typed(test(text), Type::String),
            Self::Measure(_, test) => Verdict::Invalid.unless(test(text)),
            Self::Boolean if matches!(text, "0" | "1") => Verdict::Tolerated,
            Self::Boolean => typed(scalar::truth(text).is_some(), Type::Boolean),
            Self::Integer(least, most) => {
                let number = scalar::whole_number(text, kind);
                typed(number.is_some_and(|it| (least..=most).contains(&it)), Type::Number)
            }
            Self::List(_) | Self::Map(_) if text.is_empty() => Verdict::Tolerated,
            Self::List(_) | Self::Map(_) => Verdict::Invalid,
            Self::AnyOf(forms) => {
                let verdicts = forms.iter().map(|form| form.verdict(dialect, kind, text));
                verdicts.min().unwrap_or(Verdict::Invalid)
            }
            Self::OrEmpty(_) if text.is_empty() => Verdict::Valid,
            Self::Lenient(form, is_clear) => match form.verdict(dialect, kind, text) {
                Verdict::Invalid if is_clear(text) => Verdict::Tolerated,
                verdict => verdict,
            },
            Self::OrEmpty(form) | Self::Restriction(form) | Self::Rule(form, ..) => {
                form.verdict(dialect, kind, text)
            }
        }
    }
}

fn is_match(pattern: &str, key: &str) -> bool {
    match pattern.as_bytes().iter().position(|byte| *byte == b'*') {
        Some(at) => {
            key.strip_prefix(&pattern[..at]).is_some_and(|it| it.ends_with(&pattern[at + 1..]))
        }
        None => pattern == key,
    }
}

/// The field that a key without a form is a misspelling of, unless the map has that as well.
fn intended(fields: Fields, key: &str, map: &Node) -> Option<(&'static str, &'static Form)> {
    // A service's unknown keys have an error of their own.
    fields.last().filter(|(keys, _)| *keys != "x-*")?;
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let written = plain(Some(key).filter(|it| it.len() < SHOWN_BYTES_MAX && !is_valid_key(it))?);
    let is_near = |known: &str| match written.len() {
        ..4 => plain(known) == written,
        length => length.abs_diff(plain(known).len()) < 2 && distance(&plain(known), &written) < 2,
    };
    let all = fields.iter().flat_map(|(keys, form)| keys.split(' ').map(move |it| (it, form)));
    let has = |known: &str| map.entries().iter().any(|(key, _)| key.name == known);
    all.filter(|(known, _)| !known.contains('*')).find(|(known, _)| is_near(known) && !has(known))
}

/// Keys that are valid without a form, although they resemble one that has a form.
fn is_valid_key(key: &str) -> bool {
    key == "clusterIPs" || key.starts_with("x-")
}

/// A field, as messages name it.
#[derive(Clone, Copy, Default)]
struct Field<'a> {
    parent: &'a str,
    key: &'a str,
    restricts: bool,
}

impl<'a> Field<'a> {
    fn child(self, key: &'a str) -> Self {
        Self { parent: self.key, key, ..self }
    }

    fn name(&self) -> String {
        let [parent, key] = [self.parent, self.key].map(|it| clipped(it, SHOWN_BYTES_MAX));
        if parent.is_empty() { key.into_owned() } else { format!("{parent}.{key}") }
    }
}

/// The check of one object, service or other named entry.
pub(crate) struct Checker<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) name: &'a str,
    /// It runs in the flock, perhaps from a release that did not check its values.
    pub(crate) is_deployed: bool,
    pub(crate) notes: &'a mut Notes,
}

impl Checker<'_> {
    /// Notes the values that do not have their form.
    ///
    /// # Errors
    /// A list or a text is longer than its limit.
    pub(crate) fn check(&mut self, form: &Form, node: &Node) -> Result<(), Error> {
        self.visit(form, Field::default(), node)
    }

    fn visit(&mut self, form: &Form, field: Field<'_>, node: &Node) -> Result<(), Error> {
        match (form, &node.value) {
            (_, Value::Null) => {}
            (Form::Any, _) => node.mark_checked(),
            (Form::Restriction(form), _) => {
                self.visit(form, Field { restricts: true, ..field }, node)?;
            }
            (Form::Rule(form, test, problem), _) => {
                self.visit(form, field, node)?;
                if !node.marks().is_reported && !test(node) {
                    self.tolerate(field, node, problem);
                }
            }
            (_, Value::Plain(text) | Value::Text(text)) => self.scalar(form, field, node, text)?,
            (Form::List(_), Value::List(items)) if items.len() > ENTRIES_MAX => {
                let message = format!("`{}` has more than {ENTRIES_MAX} entries", field.name());
                return Err(Error::at(&node.at, message));
            }
            (Form::List(form), Value::List(items)) => {
                for item in items {
                    if item.is_null() {
                        let note =
                            "an entry without a value is left out; for an empty one write \"\"";
                        self.notes.add(Weight::Differs, &field.name(), self.name, &item.at, note);
                    }
                    self.visit(form, field, item)?;
                }
            }
            (Form::Map(fields), Value::Map(entries)) => {
                for (key, value) in entries.iter() {
                    let has_key = |(keys, _): &&(&str, Form)| {
                        keys.split_ascii_whitespace().any(|it| is_match(it, &key.name))
                    };
                    if let Some((_, form)) = fields.iter().find(has_key) {
                        self.visit(form, field.child(&key.name), value)?;
                    } else if let Some((known, form)) = intended(fields, &key.name, node) {
                        let mut field = field.child(&key.name);
                        field.restricts |= matches!(form, Form::Restriction(_));
                        self.refuse(field, value, format!("unknown key; did you mean `{known}`?"));
                        value.consume();
                    }
                }
            }
            (Form::AnyOf(forms), value) => {
                let has_shape = |form: &&Form| {
                    matches!(
                        (form, value),
                        (Form::List(_), Value::List(_)) | (Form::Map(_), Value::Map(_))
                    )
                };
                match forms.iter().find(has_shape) {
                    Some(form) => self.visit(form, field, node)?,
                    None => self.wrong_shape(form, field, node),
                }
            }
            _ => self.wrong_shape(form, field, node),
        }
        Ok(())
    }

    fn scalar(
        &mut self,
        form: &Form,
        field: Field<'_>,
        node: &Node,
        text: &str,
    ) -> Result<(), Error> {
        if text.len() > TEXT_BYTES_MAX && !form.is_content() {
            let message = format!("`{}` is longer than {TEXT_BYTES_MAX} bytes", field.name());
            return Err(Error::at(&node.at, message));
        }
        node.mark_checked();
        let (kind, read) = match node.value {
            Value::Plain(_) => scalar::typed(text, self.dialect),
            _ => (Type::String, text.into()),
        };
        let is_shown = !form.is_content() && !matches!(form, Form::List(_) | Form::Map(_));
        let found = || match text {
            "" if self.dialect == Dialect::Compose => {
                "an empty string; is a variable not set?".into()
            }
            "" => "an empty string".into(),
            _ if !is_shown => "another value".into(),
            _ if self.dialect == Dialect::Kubernetes && text.contains("${") => {
                format!(
                    "`{}`; variables in manifests are not filled in",
                    clipped(text, SHOWN_BYTES_MAX)
                )
            }
            _ => format!("`{}`", clipped(text, SHOWN_BYTES_MAX)),
        };
        // Its reader takes it as it is written.
        let is_data = form.is_content() && !matches!(field.key, "command" | "args" | "entrypoint");
        match form.verdict(self.dialect, kind, &read) {
            Verdict::Valid => {}
            Verdict::Misquoted if kind == Type::String => {
                self.tolerate(field, node, "write it without quotes")
            }
            // YAML reads 0755 as 493, and 1.10 as 1.1.
            Verdict::Misquoted if read != text && kind == Type::Number && !is_data => {
                self.refuse(field, node, "YAML would change it; write it in quotes".into());
            }
            Verdict::Misquoted => self.tolerate(field, node, "write it in quotes, as a string"),
            verdict => {
                let problem = format!("expected {}, found {}", form.description(), found());
                match verdict {
                    Verdict::Invalid => self.refuse(field, node, problem),
                    _ => self.tolerate(field, node, &problem),
                }
            }
        }
        Ok(())
    }

    fn wrong_shape(&mut self, form: &Form, field: Field<'_>, node: &Node) {
        node.mark_checked();
        let problem = format!("expected {}, found {}", form.description(), node.kind());
        // Templates leave `[]` and `{}` in place of what is not set.
        let is_empty = node.items().is_empty() && node.entries().is_empty();
        match form {
            Form::List(_) | Form::Map(_) if is_empty => self.tolerate(field, node, &problem),
            _ => self.refuse(field, node, problem),
        }
    }

    fn tolerate(&mut self, field: Field<'_>, node: &Node, problem: &str) {
        let original = if self.dialect == Dialect::Compose { "Docker" } else { "Kubernetes" };
        let note = format!("not valid for {original}: {problem}");
        self.notes.add(Weight::Differs, &field.name(), self.name, &node.at, note);
    }

    fn refuse(&mut self, field: Field<'_>, node: &Node, problem: String) {
        node.mark_reported();
        if self.is_deployed && !field.restricts {
            let note = format!("{ONLY_DEPLOYED}{problem}");
            self.notes.add(Weight::Lacking, &field.name(), self.name, &node.at, note);
        } else {
            self.notes.change(FORCE, &field.name(), self.name, &node.at, problem);
        }
    }

    /// Runs after the readers. Notes the values that have their form, but that a reader could not
    /// use.
    pub(crate) fn check_reads(&mut self, node: &Node) {
        self.visit_read(Field::default(), node, false);
    }

    fn visit_read(&mut self, field: Field<'_>, node: &Node, is_covered: bool) {
        let marks = node.marks();
        let is_covered = is_covered || marks.is_checked || marks.is_consumed;
        debug_assert!(is_covered || !marks.is_read, "`{}` has no form in `schema`", field.name());
        if let Value::Plain(text) | Value::Text(text) = &node.value
            && marks.is_unreadable
            && !marks.is_reported
        {
            let problem =
                format!("the value `{}` is not supported", clipped(text, SHOWN_BYTES_MAX));
            self.refuse(field, node, problem);
        }
        node.items().iter().for_each(|item| self.visit_read(field, item, is_covered));
        for (key, value) in node.entries() {
            self.visit_read(field.child(&key.name), value, is_covered);
        }
    }
}

/// For [`Form::Lenient`], where the original accepts any text and fails or ignores it later.
fn always(_: &str) -> bool {
    true
}

/// A scalar's text, for a [`Form::Rule`]. That is no read: the value may still be unused.
fn written(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Plain(text) | Value::Text(text) => Some(text),
        _ => None,
    }
}

fn is_address(text: &str) -> bool {
    text.parse::<std::net::IpAddr>().is_ok()
}

fn is_range(text: &str) -> bool {
    let Some((address, bits)) = text.trim().split_once('/') else { return false };
    let most = if address.contains(':') { 128 } else { 32 };
    is_address(address) && bits.parse::<u8>().is_ok_and(|bits| bits <= most)
}
