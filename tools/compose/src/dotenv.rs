//! `.env` and `env_file`, in Docker Compose's grammar.

use compact::BTreeMap;

use crate::vars::{DEPTH_MAX, EXPANSION_BYTES_MAX, Fault, Lookup, Vars};

/// Variables of one file.
const ENTRIES_MAX: usize = 100_000;

/// A line number and what is wrong there.
pub(crate) type LineError = (usize, EntryError);

/// Why an entry cannot be read. None quotes a value, which may be a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("the variable's name contains whitespace; write lines as NAME=value")]
    Whitespace,
    #[error("the variable's name contains `{character}`; write lines as NAME=value")]
    Character { character: char },
    #[error("the quote before the value is never closed")]
    UnclosedQuote,
    /// `${NAME:?message}` without a value.
    #[error("the variable {name} is not set{}{message}", separator(.message))]
    Unset { name: String, message: String },
    #[error("`{text}` is not a valid variable reference; write `$$` for a literal `$`")]
    Reference { text: String },
    #[error("the project's variables expand to more than {EXPANSION_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the defaults of a variable are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("the file has more than {ENTRIES_MAX} variables")]
    TooMany,
}

impl From<Fault> for EntryError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Missing { name, message } => Self::Unset { name, message },
            Fault::Form(text) => Self::Reference { text },
            Fault::TooLarge => Self::TooLarge,
            Fault::TooDeep => Self::TooDeep,
        }
    }
}

fn separator(message: &str) -> &'static str {
    if message.is_empty() { "" } else { ": " }
}

/// Adds the `KEY=value` lines of a file to `values`, and returns their names in order. A line with
/// a name alone takes its value from `vars`, else from `more`. So do references, and after those
/// from `values`.
pub(crate) fn parse(
    text: &str,
    vars: &Vars,
    more: Lookup<'_>,
    values: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, LineError> {
    let outer = |name: &str| vars.values.get(name).cloned().or_else(|| more(name));
    let mut names = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, next)| next).trim_start();
            continue;
        }
        let before = &text[..text.len() - rest.len()];
        let place = |error: EntryError| (before.matches('\n').count() + 1, error);
        let (name, after) = name(rest).map_err(place)?;
        let (value, after) = match after.strip_prefix(['=', ':']) {
            Some(after) => value(after).map(|(raw, after)| (Some(raw), after)).map_err(place)?,
            None => (outer(name).map(Raw::Literal), after),
        };
        rest = after.trim_start();
        let lookup = |name: &str| outer(name).or_else(|| values.get(name).cloned());
        let value = match value.filter(|_| !name.is_empty()) {
            Some(Raw::Plain(text)) => vars.fill_from(&text, &lookup),
            Some(Raw::Literal(text)) => vars.spend(text.len()).map(|()| text),
            None => continue,
        };
        values.insert(name.to_owned(), value.map_err(|fault| place(fault.into()))?);
        names.push(name.to_owned());
        if names.len() > ENTRIES_MAX {
            return Err(place(EntryError::TooMany));
        }
    }
    Ok(names)
}

/// As [`parse`], for `format: raw`: lines as `docker run` reads them, without quotes or references.
pub(crate) fn parse_raw(
    text: &str,
    vars: &Vars,
    more: Lookup<'_>,
    values: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, LineError> {
    let mut names = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        let (name, value) = match line.split_once('=') {
            _ if line.starts_with('#') => continue,
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, vars.values.get(line).cloned().or_else(|| more(line))),
        };
        let Some(value) = value.filter(|_| !name.is_empty()) else { continue };
        vars.spend(value.len()).map_err(|fault| (number, fault.into()))?;
        values.insert(name.to_owned(), value);
        names.push(name.to_owned());
        if names.len() > ENTRIES_MAX {
            return Err((number, EntryError::TooMany));
        }
    }
    Ok(names)
}

/// A name, and what follows it. The name is empty where only `export` stands.
fn name(text: &str) -> Result<(&str, &str), EntryError> {
    let text = match text.strip_prefix("export") {
        Some(after) if after.starts_with([' ', '\t']) => after.trim_start_matches([' ', '\t']),
        Some(after) if after.is_empty() || after.starts_with('\n') => return Ok(("", after)),
        _ => text,
    };
    let end = text.find(['=', ':', '\n']).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let name = name.trim();
    if let Some(c) = name.chars().find(|c| !c.is_alphanumeric() && !"_.-[]".contains(*c)) {
        return Err(match c {
            ' ' | '\t' => EntryError::Whitespace,
            character => EntryError::Character { character },
        });
    }
    Ok((name, rest))
}

enum Raw {
    /// Subject to interpolation.
    Plain(String),
    Literal(String),
}

/// A value, and what follows it.
fn value(text: &str) -> Result<(Raw, &str), EntryError> {
    let text = text.trim_start_matches([' ', '\t', '\u{a0}']);
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '\'' | '"')) else {
        let (line, next) = text.split_once('\n').unwrap_or((text, ""));
        let value = line.split_once(" #").map_or(line, |(value, _)| value).trim_end();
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
    Err(EntryError::UnclosedQuote)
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
            Some(c @ ('"' | '\\')) => done.push(c),
            // `\0101` is the octal code of `A`. An incomplete one only loses its zero.
            Some('0') => {
                let digits = chars.as_str().get(..3).filter(|digits| !digits.starts_with('+'));
                match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
                    Some(code) => {
                        done.push(code.into());
                        chars.nth(2);
                    }
                    None => done.push('\\'),
                }
            }
            Some(c) => done.extend(['\\', c]),
            None => done.push('\\'),
        }
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<BTreeMap<String, String>, LineError> {
        let vars = Vars { values: [("OUT".into(), "out".into())].into(), ..Vars::default() };
        let mut values = BTreeMap::new();
        parse(text, &vars, &|_| None, &mut values).map(|_| values)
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
            ("A=a\t#b", "a\t#b"),
            ("A=\"\\0101 \\012 \\'\"", "A \\12 \\'"),
            ("=x\nA=1\nA\n# c\nexport B\nexport", "1"),
        ] {
            assert_eq!(read(line), Ok([("A".into(), value.into())].into()), "{line}");
        }
        let above = read("A=1\nOUT=2\nB=$A$OUT").unwrap();
        assert_eq!(above["B"], "1out", "what the reader has comes first");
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
