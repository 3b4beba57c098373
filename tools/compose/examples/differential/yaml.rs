//! Writes a tree as YAML, in a style that is drawn for each value.

use crate::random::Random;

#[derive(Clone)]
pub(crate) enum Yaml {
    /// Written as it is, so the reader decides its type.
    Raw(String),
    Text(String),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
    /// With a tag or an anchor.
    Marked(&'static str, Box<Yaml>),
}

pub(crate) fn raw(text: impl Into<String>) -> Yaml {
    Yaml::Raw(text.into())
}

pub(crate) fn text(text: impl Into<String>) -> Yaml {
    Yaml::Text(text.into())
}

pub(crate) fn texts<T: Into<String>>(items: impl IntoIterator<Item = T>) -> Yaml {
    Yaml::List(items.into_iter().map(text).collect())
}

pub(crate) fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Yaml)>) -> Yaml {
    Yaml::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// A whole file, sometimes as an editor on Windows saves it.
pub(crate) fn file(random: &mut Random, root: &Yaml) -> Vec<u8> {
    let start = random.pick(&["", "", "---", "# a comment: [\"", "%YAML 1.1\n---"]);
    let text = format!("{start}{}\n", block(random, root, 0, true));
    let text = if random.percent(10) { text.replace('\n', "\r\n") } else { text };
    match random.below(20) {
        0 => format!("\u{feff}{text}").into(),
        1 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => text.into(),
    }
}

/// What follows a colon or a dash. Nested lines start at `indent`.
fn block(random: &mut Random, node: &Yaml, indent: usize, is_root: bool) -> String {
    let (margin, inner) = (" ".repeat(indent), indent + 2 + 2 * random.below(2));
    let is_block = is_root || random.percent(80);
    match node {
        Yaml::Marked(mark, node) => format!(" {mark}{}", block(random, node, indent, false)),
        Yaml::Map(entries) if is_block && !entries.is_empty() => entries
            .iter()
            .map(|(key, value)| format!("\n{margin}{key}:{}", block(random, value, inner, false)))
            .collect(),
        Yaml::List(items) if is_block && !items.is_empty() => items
            .iter()
            .map(|item| format!("\n{margin}-{}", block(random, item, inner, false)))
            .collect(),
        Yaml::Text(text) if random.percent(10) && text.starts_with(char::is_alphanumeric) => {
            let lines: String = text.lines().map(|line| format!("\n{margin}{line}")).collect();
            format!(" {}{lines}", random.pick(&["|-", ">-"]))
        }
        _ => {
            let comment = random.pick(&["", "", "", "", " # it's a note", "  "]);
            format!(" {}{comment}", flow(random, node, indent))
        }
    }
}

fn flow(random: &mut Random, node: &Yaml, indent: usize) -> String {
    // Docker Compose accepts any indentation inside brackets and quotes.
    let line_break = format!("\n{}", " ".repeat(random.below(indent + 3)));
    let gap = if random.percent(20) { line_break.as_str() } else { " " };
    let joined = |items: Vec<String>| format!("{gap}{}{gap}", items.join(&format!(",{gap}")));
    match node {
        Yaml::Raw(text) => text.clone(),
        Yaml::Marked(mark, node) => format!("{mark} {}", flow(random, node, indent)),
        Yaml::List(items) => {
            format!("[{}]", joined(items.iter().map(|item| flow(random, item, indent)).collect()))
        }
        Yaml::Map(entries) => {
            let entry = |(key, value): &(_, _)| format!("{key}: {}", flow(random, value, indent));
            format!("{{{}}}", joined(entries.iter().map(entry).collect()))
        }
        Yaml::Text(text) if is_plain(text) && random.percent(60) => text.clone(),
        Yaml::Text(text) if !text.contains('\n') && random.percent(40) => {
            format!("'{}'", text.replace('\'', "''").replacen(' ', gap, 1))
        }
        Yaml::Text(text) => {
            serde_json::Value::from(text.as_str()).to_string().replacen(' ', gap, 1)
        }
    }
}

fn is_plain(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '/' | '$'))
        && !matches!(text, "true" | "false" | "null")
        && !text.ends_with([':', ' '])
        && !text.contains([',', '[', ']', '{', '}', '\n', '\t', '?'])
        && !text.contains(": ")
        && !text.contains(" #")
}
