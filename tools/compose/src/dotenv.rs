//! `.env` and `env_file`, in Docker Compose's grammar.

use crate::vars::{Fault, Vars};

/// A variable and its value. `None`: only the name was given, and the caller supplies the value.
pub(crate) type Entry = (String, Option<String>);

/// A line number and what is wrong there.
pub(crate) type LineError = (usize, EntryError);

/// Why an entry cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("the variable name `{name}` contains whitespace; write lines as NAME=value")]
    Whitespace { name: String },
    #[error("`{name}` is not a valid variable name: it contains `{character}`")]
    Character { name: String, character: char },
    #[error("the quote before `{start}` is never closed")]
    UnclosedQuote { start: String },
    /// `${NAME:?message}` without a value.
    #[error("the variable {name} is not set{}{message}", separator(.message))]
    Unset { name: String, message: String },
    #[error("`{text}` is not a valid variable reference; write `$$` for a literal `$`")]
    Reference { text: String },
}

fn separator(message: &str) -> &'static str {
    if message.is_empty() { "" } else { ": " }
}

/// Parses `KEY=value` lines. Variables in values resolve from `vars`, then `more`, then earlier
/// lines.
pub(crate) fn parse(
    text: &str,
    vars: &Vars,
    more: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<Entry>, LineError> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut rest = text;
    let (mut line, mut counted) = (1, 0);
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return Ok(entries);
        }
        let start = text.len() - rest.len();
        line += text[counted..start].matches('\n').count();
        counted = start;
        if rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
            continue;
        }
        let (name, after) = name(rest).map_err(|error| (line, error))?;
        rest = after;
        let Some(name) = name else { continue };
        let Some(after) = rest.strip_prefix(['=', ':']) else {
            entries.push((name, None));
            continue;
        };
        let (value, after) = value(after).map_err(|error| (line, error))?;
        let above = |name: &str| {
            let of = |(key, value): &Entry| (key == name).then(|| value.clone())?;
            more(name).or_else(|| entries.iter().rev().find_map(of))
        };
        let value = match value {
            Raw::Plain(text) => vars.fill_with(&text, &above).map_err(|fault| {
                let error = match fault {
                    Fault::Missing { name, message } => EntryError::Unset { name, message },
                    Fault::Form(text) => EntryError::Reference { text },
                };
                (line, error)
            })?,
            Raw::Literal(text) => text,
        };
        entries.push((name, Some(value)));
        rest = after;
    }
}

/// A name without its value; none where only `export` stands.
fn name(text: &str) -> Result<(Option<String>, &str), EntryError> {
    let text = match text.strip_prefix("export") {
        Some(after) if after.starts_with([' ', '\t']) => after.trim_start_matches([' ', '\t']),
        Some(after) if after.is_empty() || after.starts_with('\n') => return Ok((None, after)),
        _ => text,
    };
    let end = text.find(['=', ':', '\n']).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let name = name.trim();
    if let Some(c) = name.chars().find(|c| !c.is_alphanumeric() && !"_.-[]".contains(*c)) {
        return Err(match c {
            ' ' | '\t' => EntryError::Whitespace { name: name.to_owned() },
            character => EntryError::Character { name: name.to_owned(), character },
        });
    }
    Ok((Some(name.to_owned()), rest))
}

enum Raw {
    /// Subject to interpolation.
    Plain(String),
    Literal(String),
}

/// A value, and what follows it.
fn value(text: &str) -> Result<(Raw, &str), EntryError> {
    let text = text.trim_start_matches([' ', '\t']);
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '\'' | '"')) else {
        let (line, next) = text.split_once('\n').unwrap_or((text, ""));
        let comment = line.match_indices('#').find(|(at, _)| line[..*at].ends_with([' ', '\t']));
        let value = comment.map_or(line, |(at, _)| &line[..at]).trim();
        return Ok((Raw::Plain(value.to_owned()), next));
    };
    let inner = &text[1..];
    let mut escaped = false;
    for (at, c) in inner.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            c if c == quote => {
                let (value, next) = (&inner[..at], &inner[at + 1..]);
                let value = match quote {
                    '"' => Raw::Plain(unescaped(value)),
                    _ => Raw::Literal(value.replace("\\'", "'")),
                };
                return Ok((value, next));
            }
            _ => {}
        }
    }
    let begin = inner.lines().next().unwrap_or_default();
    Err(EntryError::UnclosedQuote { start: begin.to_owned() })
}

/// Escapes in double quotes. `\$` is no variable.
fn unescaped(text: &str) -> String {
    let mut done = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            done.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => done.push('\n'),
            Some('r') => done.push('\r'),
            Some('t') => done.push('\t'),
            Some('a') => done.push('\u{7}'),
            Some('b') => done.push('\u{8}'),
            Some('f') => done.push('\u{c}'),
            Some('v') => done.push('\u{b}'),
            Some('$') => done.push_str("$$"),
            Some(c @ ('"' | '\'' | '\\')) => done.push(c),
            Some(c) => done.extend(['\\', c]),
            None => done.push('\\'),
        }
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<Entry>, LineError> {
        let vars = Vars { values: [("OUT".into(), "out".into())].into(), ..Vars::default() };
        parse(text, &vars, &|_| None)
    }

    /// Each as `docker compose config` prints it.
    #[test]
    fn env_files_are_read_as_docker_compose_reads_them() {
        for (line, value) in [
            ("A=plain", "plain"),
            ("A=a#b", "a#b"),
            ("A=a #b", "a"),
            ("A=   # note", "# note"),
            ("A=\"q # x\"  # note", "q # x"),
            ("A='s $X'", "s $X"),
            ("A=d $OUT ${OUT}", "d out out"),
            ("A=", ""),
            ("export A=ex", "ex"),
            ("A: yaml", "yaml"),
            ("A=\"multi\nline\"", "multi\nline"),
            ("A='multi\nl2'", "multi\nl2"),
            ("A=\"a\\nb\\tc\\$d\"", "a\nb\tc$d"),
            ("A=a\\nb", "a\\nb"),
            ("A=a=b", "a=b"),
            ("A = sp", "sp"),
            ("A=a'b'c", "a'b'c"),
            ("A=${NO:-d}$$Z", "d$Z"),
            ("A='a\\'b'", "a'b"),
            ("A=\"a\\\"b\"", "a\"b"),
            ("A=  lead  ", "lead"),
            (" A=sp", "sp"),
            ("A=a\\ #b", "a\\"),
            ("A=\"a\"#c", "a"),
            ("A=\"\\x \\\\\"", "\\x \\"),
        ] {
            assert_eq!(read(line), Ok(vec![("A".into(), Some(value.into()))]), "{line}");
        }
        assert_eq!(
            read("A\n# c\nexport B\nexport"),
            Ok(vec![("A".into(), None), ("B".into(), None)])
        );
        let above = read("A=1\nOUT=2\nB=$A$OUT").unwrap();
        assert_eq!(above[2].1.as_deref(), Some("1out"), "what the reader has comes first");
    }

    #[test]
    fn mistakes_in_env_files_name_their_line() {
        for (text, line, part) in [
            ("A=1\nA B=1", 2, "whitespace"),
            ("- A=1", 1, "whitespace"),
            ("A@=1", 1, "`@`"),
            ("\n\nA=\"x", 3, "never closed"),
            ("A=${X:?set it}", 1, "set it"),
        ] {
            let (at, error) = read(text).unwrap_err();
            let message = error.to_string();
            assert!(at == line && message.contains(part), "{text}: {at} {message}");
        }
    }
}
