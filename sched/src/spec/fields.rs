//! Typed access to TOML tables that collects every error with its position.

use std::borrow::Cow;
use std::ops::Range;

use compact::{BTreeMap, Sort as _};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::bounds::Bounds;
use super::diag::nearest;
use super::keys::{JOB_KEYS, SPEC, Section, elsewhere, right_place};
use super::shape::ValueType;
use super::{Diagnostic, ENTRIES_MAX, ValueError, shape, units};

/// Errors reported for one spec; more would be noise.
pub(super) const DIAGNOSTICS_MAX: usize = 50;

/// Where a text comes from, which decides how strictly it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// An operator's file.
    File,
    /// A submission by a client of any version, or a resubmission of a stored text.
    Submission,
    /// A stored record, possibly written by a later version.
    Record,
}

/// The parser's context: collects the errors of one text.
pub(super) struct Cx<'t> {
    pub(super) file: &'t str,
    pub(super) text: &'t str,
    /// The text is a stored record: unknown keys are skipped.
    pub(super) stored: bool,
    /// Lints are off: earlier versions accepted such text, and it may be in use.
    pub(super) accepted: bool,
    /// The level of [defaults](super::defaults).
    pub(super) level: u32,
    /// The top-level keys in the text.
    pub(super) top: Vec<String>,
    /// Each with its message and help.
    errors: Vec<(Range<usize>, String, Option<String>)>,
}

/// A value and its position.
pub(super) struct At<T> {
    pub(super) value: T,
    pub(super) span: Range<usize>,
}

impl<'t> Cx<'t> {
    pub(super) fn new(file: &'t str, text: &'t str, origin: Origin, level: u32) -> Self {
        let (stored, accepted) = (origin == Origin::Record, origin != Origin::File);
        Self { file, text, stored, accepted, level, top: Vec::new(), errors: Vec::new() }
    }

    pub(super) fn error(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.report(span, message.into(), None);
    }

    pub(super) fn error_help(
        &mut self,
        span: Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) {
        self.report(span, message.into(), Some(help.into()));
    }

    /// A lint: an error only in an operator's file, because earlier versions accepted it.
    pub(super) fn refuse(
        &mut self,
        span: Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) {
        if !self.accepted {
            self.error_help(span, message, help);
        }
    }

    fn report(&mut self, span: Range<usize>, message: String, help: Option<String>) {
        self.errors.push((span, message, help));
    }

    /// The errors, in the order of the text.
    pub(super) fn finish(mut self) -> Vec<Diagnostic> {
        self.errors.stable_sort_by_key(|(span, ..)| span.start);
        // Each diagnostic scans the text and copies its line, so only those that are shown exist.
        let first = self.errors.into_iter().take(DIAGNOSTICS_MAX);
        first.map(|it| Diagnostic::at(self.file, self.text, it.0, it.1, it.2)).collect()
    }
}

/// One table of the spec.
pub(super) struct Table<'a, 'i> {
    /// The name in messages: `[update]`.
    pub(super) name: &'static str,
    pub(super) span: Range<usize>,
    section: &'static Section,
    entries: &'a DeTable<'i>,
}

impl<'a, 'i> Table<'a, 'i> {
    /// Wraps a table and reports keys that the section does not have.
    pub(super) fn new(
        cx: &mut Cx<'_>,
        section: &'static Section,
        span: Range<usize>,
        entries: &'a DeTable<'i>,
    ) -> Self {
        let name = section.name;
        for (key, _) in entries {
            let word: &str = key.get_ref();
            if cx.stored || section.names().any(|known| known == word) {
                continue;
            }
            if section.later.contains(&word) {
                cx.error(
                    key.span(),
                    format!("`{word}` in {name} is not supported yet by this version"),
                );
                continue;
            }
            let known: Vec<&str> = section.names().collect();
            let all: Vec<&str> = known.iter().chain(section.later).copied().collect();
            let help = if let Some(place) = right_place(word) {
                place
            } else if let Some(here) = elsewhere(word) {
                format!("in Quelea: {here}")
            } else if let Some(near) = nearest(word, &all) {
                format!("did you mean `{near}`?")
            } else {
                format!("valid keys in this table: {}", known.join(", "))
            };
            cx.error_help(key.span(), format!("unknown key `{word}` in {name}"), help);
        }
        Self { name, span, section, entries }
    }

    pub(super) fn get(&self, key: &str) -> Option<&'a Spanned<DeValue<'i>>> {
        self.entries.iter().find(|(k, _)| k.get_ref() == key).map(|(_, v)| v)
    }

    /// Reports a value of the wrong type.
    pub(super) fn wrong(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        want: ValueType<'_>,
    ) {
        let found = kind(value.get_ref());
        let message = format!("`{key}` in {} expects {want}, not {found}", self.name);
        // A hint is validated by parsing it as a submission, so that must not compute hints again.
        let help = (!cx.accepted).then(|| shape::help(self.section, key, value.get_ref(), want));
        match help.flatten() {
            Some(help) => cx.error_help(value.span(), message, help),
            None => cx.error(value.span(), message),
        }
    }

    pub(super) fn string(&self, cx: &mut Cx<'_>, key: &str) -> Option<At<String>> {
        let value = self.get(key)?;
        match value.get_ref().as_str() {
            Some(s) => Some(At { value: s.to_owned(), span: value.span() }),
            None => {
                self.wrong(cx, key, value, ValueType::String);
                None
            }
        }
    }

    pub(super) fn boolean(&self, cx: &mut Cx<'_>, key: &str) -> Option<bool> {
        let value = self.get(key)?;
        let text = |value: &DeValue<'_>| units::truth(value.as_str()?);
        let truth = value.get_ref().as_bool().or_else(|| text(value.get_ref()));
        if truth.is_none() {
            self.wrong(cx, key, value, ValueType::Bool);
        }
        truth
    }

    /// A whole number in a range.
    pub(super) fn integer(&self, cx: &mut Cx<'_>, key: &str, min: u64, max: u64) -> Option<u64> {
        self.number(cx, key, min, max)
    }

    /// A whole number of any type in a range.
    pub(super) fn number<T>(&self, cx: &mut Cx<'_>, key: &str, min: T, max: T) -> Option<T>
    where
        T: Into<i128> + TryFrom<i128>,
    {
        let (min, max): (i128, i128) = (min.into(), max.into());
        let value = self.get(key)?;
        let Some(n) = whole(value.get_ref()) else {
            self.wrong(cx, key, value, ValueType::Integer);
            return None;
        };
        if n < min || n > max {
            let message = format!("`{key}` in {} must be between {min} and {max}", self.name);
            cx.error(value.span(), message);
            return None;
        }
        T::try_from(n).ok()
    }

    /// A string, parsed by `read`.
    pub(super) fn read<T>(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        read: impl Fn(&str) -> Result<T, ValueError>,
    ) -> Option<T> {
        let at = self.string(cx, key)?;
        match read(&at.value) {
            Ok(value) => Some(value),
            Err(message) => {
                cx.error(at.span, format!("`{key}` in {}: {message}", self.name));
                None
            }
        }
    }

    /// As [`read`](Self::read), but a bare number is accepted too.
    pub(super) fn read_number<T>(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        read: impl Fn(&str) -> Result<T, ValueError>,
    ) -> Option<T> {
        let value = self.get(key)?;
        let text = match value.get_ref() {
            DeValue::Integer(_) => integer(value.get_ref())?.to_string(),
            DeValue::Float(number) => number.as_str().replace('_', ""),
            _ => return self.read(cx, key, read),
        };
        let result = read(&text).map_err(|message| {
            cx.error(value.span(), format!("`{key}` in {}: {message}", self.name));
        });
        result.ok()
    }

    /// One of `words`. Those in `later` are reserved and reported as not supported yet.
    pub(super) fn word<T: Copy>(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        words: &[(&str, T)],
        later: &[&str],
    ) -> Option<T> {
        let at = self.string(cx, key)?;
        if let Some((_, value)) = words.iter().find(|(w, _)| *w == at.value) {
            return Some(*value);
        }
        let known: Vec<&str> = words.iter().map(|(w, _)| *w).collect();
        if later.contains(&at.value.as_str()) {
            let message =
                format!("`{key} = \"{}\"` is not supported yet by this version", at.value);
            cx.error_help(at.span, message, format!("supported values: {}", known.join(", ")));
            return None;
        }
        let help = match nearest(&at.value, &known) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("use one of {}", known.join(", ")),
        };
        cx.error_help(at.span, format!("`{key}` in {} cannot be `{}`", self.name, at.value), help);
        None
    }

    /// A list of strings.
    pub(super) fn strings(&self, cx: &mut Cx<'_>, key: &str) -> Option<Vec<At<String>>> {
        let value = self.get(key)?;
        let Some(array) = value.get_ref().as_array() else {
            self.wrong(cx, key, value, ValueType::StringList);
            return None;
        };
        if self.too_many(cx, key, value, array.len()) {
            return None;
        }
        let mut list = Vec::new();
        for item in array.iter() {
            match item.get_ref().as_str() {
                Some(s) => list.push(At { value: s.to_owned(), span: item.span() }),
                None => self.wrong(cx, key, item, ValueType::StringItem),
            }
        }
        Some(list)
    }

    /// Whether a list or table has more entries than it may.
    fn too_many(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        entries: usize,
    ) -> bool {
        let (max, hint) = match key {
            "env" | "args" | "command" => (Bounds::of(cx.level).strings, Bounds::hint(cx.level)),
            _ => (ENTRIES_MAX, ""),
        };
        if entries > max {
            let name = self.name;
            let message =
                format!("`{key}` in {name} has {entries} entries; at most {max} are allowed{hint}");
            cx.error(value.span(), message);
        }
        entries > max
    }

    /// A table with free-form keys; `read` parses each value.
    pub(super) fn map<T>(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        mut read: impl FnMut(&mut Cx<'_>, &str, &Spanned<DeValue<'_>>) -> Option<T>,
    ) -> BTreeMap<String, T> {
        let mut map = BTreeMap::new();
        let Some(value) = self.get(key) else { return map };
        let Some(table) = value.get_ref().as_table() else {
            self.wrong(cx, key, value, ValueType::Map);
            return map;
        };
        if self.too_many(cx, key, value, table.len()) {
            return map;
        }
        for (name, item) in table {
            if self.is_misplaced(cx, value, name, item) {
                continue;
            }
            if let Some(v) = read(cx, name.get_ref(), item) {
                map.insert(name.get_ref().to_string(), v);
            }
        }
        map
    }

    /// Whether a line was meant for an outer table: a header such as [container.env] captures all
    /// lines below it. A quoted name is taken literally.
    fn is_misplaced(
        &self,
        cx: &mut Cx<'_>,
        map: &Spanned<DeValue<'_>>,
        name: &Spanned<Cow<'_, str>>,
        item: &Spanned<DeValue<'_>>,
    ) -> bool {
        let header = cx.text.get(map.span()).filter(|text| text.starts_with('['));
        let bare = cx.text.get(name.span()).is_some_and(|text| text == name.get_ref());
        let Some(header) = header.filter(|_| bare && !cx.accepted) else { return false };
        let word: &str = name.get_ref();
        // These became keys after the releases, whose specs may have variables of such names.
        if ["domainname", "fs_group", "host_access", "hostname", "lan", "standby"].contains(&word) {
            return false;
        }
        let text = cx.text.get(item.span()).unwrap_or_default();
        let takes = |section: &'static Section| {
            section.takes(word, item.get_ref()) || shape::takes(section, word, item.get_ref(), text)
        };
        let own = self.get(word).is_none() && takes(self.section);
        // Job keys would be valid at the top level only with a `kind`.
        let fits = cx.top.iter().any(|key| key == "kind") || !JOB_KEYS.contains(&word);
        let top = !cx.top.iter().any(|key| key == word) && fits && takes(&SPEC);
        if !own && !top {
            // Environment variables are rarely spelled like `mem_limit` or `livenessProbe`.
            let is_foreign = word.contains('_') || word.contains(char::is_uppercase);
            let is_foreign = is_foreign && word.starts_with(char::is_lowercase);
            if let Some(here) = elsewhere(word).filter(|_| is_foreign) {
                let message =
                    format!("`{word}` is below {header}, so TOML makes it an entry of that table");
                let help = format!(
                    "in Quelea: {here}; if `{word}` does belong in {header}, put it in quotes"
                );
                cx.refuse(name.span(), message, help);
                return true;
            }
            return false;
        }
        let (of, to) = if own && self.section.name != SPEC.name {
            (self.name, format!("above {header}"))
        } else {
            ("the spec", "above all tables".to_owned())
        };
        let message = format!(
            "`{word}` is below {header}, so TOML makes it an entry of that table, not the \
                 `{word}` key of {of}"
        );
        let help =
            format!("move the line {to}; to keep it here, write the name in quotes: \"{word}\"");
        cx.refuse(name.span(), message, help);
        true
    }

    /// A nested table.
    pub(super) fn table(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        section: &'static Section,
    ) -> Option<Table<'a, 'i>> {
        let value = self.get(key)?;
        match value.get_ref().as_table() {
            Some(table) => Some(Table::new(cx, section, value.span(), table)),
            None => {
                self.wrong(cx, key, value, ValueType::Table);
                None
            }
        }
    }

    /// A list of tables.
    pub(super) fn tables(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        section: &'static Section,
    ) -> Option<Vec<Table<'a, 'i>>> {
        let value = self.get(key)?;
        let Some(array) = value.get_ref().as_array() else {
            let parent = if self.section.name == "[[container]]" { "container." } else { "" };
            self.wrong(cx, key, value, ValueType::TableList(&format!("{parent}{key}")));
            return None;
        };
        let mut list = Vec::new();
        for item in array.iter() {
            match item.get_ref().as_table() {
                Some(table) => list.push(Table::new(cx, section, item.span(), table)),
                None => self.wrong(cx, key, item, ValueType::TableItem),
            }
        }
        Some(list)
    }
}

/// An integer, with or without quotes, as in other tools.
fn whole(value: &DeValue<'_>) -> Option<i128> {
    integer(value).or_else(|| value.as_str()?.trim().parse().ok())
}

/// A TOML integer in any radix.
pub(super) fn integer(value: &DeValue<'_>) -> Option<i128> {
    let number = value.as_integer()?;
    // The parser keeps the sign and any underscores.
    let digits: String = number.as_str().chars().filter(|c| *c != '_').collect();
    let digits = digits.strip_prefix('+').unwrap_or(&digits);
    i128::from_str_radix(digits, number.radix()).ok()
}

fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "a whole number",
        DeValue::Float(_) => "a fraction",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}
