//! Writes specs as readable TOML: keys in a natural order, short values on one line.

use std::fmt::Write as _;

use sched::spec::{PUBLISH_MAX, VOLUMES_MAX};

use crate::ordered::OrderedMap;

const ENV: &str = "[container.env]";
/// A line longer than this is broken.
const WIDTH: usize = 110;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Toml {
    Text(String),
    Number(u64),
    Signed(i64),
    Float(f64),
    Bool(bool),
    List(Vec<Toml>),
    Table(Table),
}

impl Toml {
    fn size_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len() + 2,
            Self::List(list) => list.iter().map(|item| item.size_bytes() + 1).sum(),
            Self::Table(table) => table.size_bytes(),
            _ => 1,
        }
    }

    /// A quantity given in thousandths.
    pub(crate) fn milli(milli: u64) -> Self {
        match milli % 1000 {
            0 => Self::Number(milli / 1000),
            _ => Self::Float(milli as f64 / 1000.0),
        }
    }
}

/// Keys in the order in which they are written.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Table(pub(crate) OrderedMap<String, Toml>);

impl From<&str> for Toml {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Toml {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for Toml {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Toml {
    fn from(truth: bool) -> Self {
        Self::Bool(truth)
    }
}

impl From<Vec<String>> for Toml {
    fn from(list: Vec<String>) -> Self {
        Self::List(list.into_iter().map(Self::Text).collect())
    }
}

impl From<Table> for Toml {
    fn from(table: Table) -> Self {
        Self::Table(table)
    }
}

impl Table {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Toml> {
        self.0.entry(key).map(|(_, value)| value)
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Toml::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.retain(|(other, _)| other != key);
    }

    /// Sets a key, replacing any old value.
    pub(crate) fn set(&mut self, key: &str, value: impl Into<Toml>) {
        let value = value.into();
        match self.0.value_mut(key) {
            Some(old) => *old = value,
            None => self.0.push((key.to_owned(), value)),
        }
    }

    /// Adds to a list.
    pub(crate) fn push(&mut self, key: &str, value: impl Into<Toml>) {
        match self.0.value_mut(key) {
            Some(Toml::List(list)) => list.push(value.into()),
            _ => self.set(key, Toml::List(vec![value.into()])),
        }
    }

    /// Sets a key of the table at `table`.
    pub(crate) fn set_in(&mut self, table: &str, key: &str, value: impl Into<Toml>) {
        match self.0.value_mut(table) {
            Some(Toml::Table(inner)) => inner.set(key, value),
            _ => self.set(table, Self::default().with(key, value)),
        }
    }

    /// At most the length of its text.
    pub(crate) fn size_bytes(&self) -> usize {
        self.0.iter().map(|(key, value)| key.len() + 3 + value.size_bytes()).sum()
    }

    pub(crate) fn with(mut self, key: &str, value: impl Into<Toml>) -> Self {
        self.set(key, value);
        self
    }
}

/// One spec.
#[derive(Clone, Debug, Default)]
pub(crate) struct Document {
    pub(crate) top: Table,
    pub(crate) publish: Vec<Table>,
    pub(crate) volumes: Vec<Table>,
    pub(crate) containers: Vec<Container>,
    /// `[place]`, `[update]`, `[service]`, `[allow]`.
    pub(crate) tables: Vec<(&'static str, Table)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) table: Table,
    pub(crate) env: Table,
}

impl Document {
    pub(crate) fn table(&mut self, name: &'static str) -> &mut Table {
        let at = self.tables.iter().position(|(other, _)| *other == name);
        let at = at.unwrap_or_else(|| {
            self.tables.push((name, Table::default()));
            self.tables.len() - 1
        });
        &mut self.tables[at].1
    }

    /// At most the length of its text.
    pub(crate) fn size_bytes(&self) -> usize {
        let containers = self.containers.iter().flat_map(|it| [&it.table, &it.env]);
        let tables = self.publish.iter().chain(&self.volumes).chain(containers).chain([&self.top]);
        tables.chain(self.tables.iter().map(|(_, table)| table)).map(Table::size_bytes).sum()
    }

    /// Adds a `[[publish]]` entry, unless it is there. A list that is too long is not searched.
    pub(crate) fn add_publish(&mut self, entry: Table) {
        if self.publish.len() > PUBLISH_MAX || !self.publish.contains(&entry) {
            self.publish.push(entry);
        }
    }

    /// Adds a `[[volume]]` entry, or merges it into that of the same volume. Returns the name to
    /// mount it by, which has a suffix if another volume has the entry's own.
    pub(crate) fn add_volume(&mut self, mut entry: Table) -> String {
        fn identity(entry: &Table) -> [&str; 2] {
            let place = ["source", "path", "name"].into_iter().find_map(|key| entry.text(key));
            [entry.text("kind"), place].map(Option::unwrap_or_default)
        }
        let own = identity(&entry).map(str::to_owned);
        let mut name = entry.text("name").unwrap_or_default().to_owned();
        // The spec is refused in any case.
        if self.volumes.len() > VOLUMES_MAX {
            return name;
        }
        let is_other = |old: &Table| old.text("name") == Some(&name) && own != identity(old);
        if self.volumes.iter().any(is_other) {
            if entry.text("kind") == Some("named") && entry.get("source").is_none() {
                entry.set("source", name.as_str());
            }
            name = crate::volume_name::hashed(&name, &own.join(" "));
            entry.set("name", name.as_str());
        }
        let is_same = |old: &&mut Table| old.text("name") == Some(&name) || own == identity(old);
        let Some(old) = self.volumes.iter_mut().find(is_same) else {
            self.volumes.push(entry);
            return name;
        };
        entry.0.retain(|(key, _)| old.get(key).is_none() && key != "external");
        old.0.extend(entry.0);
        old.text("name").unwrap_or_default().to_owned()
    }

    pub(crate) fn text(&self) -> String {
        let mut out = String::new();
        entries(&mut out, &self.top, false);
        let mut section = |header: &str, table: &Table| {
            let _ = writeln!(out, "\n{header}");
            entries(&mut out, table, header == ENV);
        };
        self.publish.iter().for_each(|table| section("[[publish]]", table));
        self.volumes.iter().for_each(|table| section("[[volume]]", table));
        for container in &self.containers {
            section("[[container]]", &container.table);
            if !container.env.is_empty() {
                section(ENV, &container.env);
            }
        }
        for (name, table) in self.tables.iter().filter(|(_, table)| !table.is_empty()) {
            section(&format!("[{name}]"), table);
        }
        out
    }
}

fn entries(out: &mut String, table: &Table, is_env: bool) {
    for (key, value) in table.0.iter() {
        // A lower-case variable could be mistaken for a spec key.
        let quote = is_env && !key.contains(|c: char| c.is_ascii_uppercase());
        let key = if quote { basic(key) } else { quoted_key(key) };
        let _ = writeln!(out, "{key} = {}", line(value, key.len()));
    }
}

fn quoted_key(key: &str) -> String {
    let bare = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if !key.is_empty() && key.chars().all(bare) { key.to_owned() } else { basic(key) }
}

/// A value; a list that is too long for a line has one entry in each.
fn line(value: &Toml, before: usize) -> String {
    let short = shown(value);
    let Toml::List(list) = value else { return short };
    if short.len() + before <= WIDTH || list.len() < 2 {
        return short;
    }
    let items: Vec<String> = list.iter().map(|item| format!("    {},\n", shown(item))).collect();
    format!("[\n{}]", items.concat())
}

fn shown(value: &Toml) -> String {
    match value {
        Toml::Text(text) => string(text),
        Toml::Number(number) => number.to_string(),
        Toml::Signed(number) => number.to_string(),
        Toml::Float(number) => format!("{number:?}"),
        Toml::Bool(truth) => truth.to_string(),
        Toml::List(list) => format!("[{}]", list.iter().map(shown).collect::<Vec<_>>().join(", ")),
        Toml::Table(table) if table.is_empty() => "{}".to_owned(),
        Toml::Table(table) => {
            let entry =
                |(key, value): &(String, Toml)| format!("{} = {}", quoted_key(key), shown(value));
            format!("{{ {} }}", table.0.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
    }
}

/// Quotes a string in the style that needs the fewest escapes.
pub(crate) fn string(text: &str) -> String {
    let plain = |c: char| !c.is_control() || c == '\t';
    if text.contains('\n') && text.chars().all(|c| plain(c) || c == '\n') {
        if !text.contains("'''") && !text.ends_with('\'') {
            return format!("'''\n{text}'''");
        }
    } else if text.contains(['"', '\\']) && !text.contains('\'') && text.chars().all(plain) {
        return format!("'{text}'");
    }
    basic(text)
}

fn basic(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            c if c.is_control() => drop(write!(out, "\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_string_is_read_back() {
        for text in [
            "",
            "a",
            "a\"b",
            "a'b",
            "a\\b",
            "a'\"b",
            "a\nb",
            "\na\n",
            "a'''\nb",
            "a\nb'",
            "tab\t",
            "a\u{1}b\nc",
            "é\u{7f}",
            "a\r\nb",
        ] {
            let table: toml::Table = format!("a = {}", string(text)).parse().unwrap();
            assert_eq!(table["a"].as_str(), Some(text), "{}", string(text));
        }
        let mut out = String::new();
        let variables = ["A_B", "memory", "a.b"].map(|name| (name.to_owned(), Toml::Number(1)));
        entries(&mut out, &Table(variables.into_iter().collect()), true);
        assert_eq!(out, "A_B = 1\n\"memory\" = 1\n\"a.b\" = 1\n");
    }
}
