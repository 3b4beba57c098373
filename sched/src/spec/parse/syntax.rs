//! TOML syntax errors, explained by their likely cause.

use toml::de::Error;

use crate::spec::fields::{Cx, DIAGNOSTICS_MAX};

/// Reports the parser's errors, one per line where the cause is known.
pub(super) fn report(cx: &mut Cx<'_>, errors: &[Error]) {
    // Each error costs a pass over its line, which may be the whole text.
    let errors = errors.get(..4 * DIAGNOSTICS_MAX).unwrap_or(errors);
    let mut explained = Vec::new();
    for e in errors {
        let at = e.span().map_or(0, |span| span.start);
        let line = line(cx.text, at);
        if explained.contains(&line.0) {
            continue;
        }
        if let Some(cause) = cause(cx.text, line, at, e.message()) {
            explained.push(line.0);
            cx.error_help(cause.span, cause.message, cause.help);
        }
    }
    for e in errors {
        let span = e.span().unwrap_or(0..0);
        if !explained.contains(&line(cx.text, span.start).0) {
            cx.error(span, e.message().trim().trim_end_matches(", expected nothing"));
        }
    }
}

/// Formats a syntax error in any TOML file, with its cause where that is known.
#[must_use]
pub fn explained(text: &str, error: &Error) -> String {
    let message = error.to_string();
    let at = error.span().map_or(0, |span| span.start);
    match cause(text, line(text, at), at, error.message()) {
        Some(cause) => format!("{}\n{}: {}", message.trim_end(), cause.message, cause.help),
        None => message,
    }
}

struct Cause {
    span: std::ops::Range<usize>,
    message: String,
    help: String,
}

/// The start and end offsets of the line that contains `at`.
fn line(text: &str, at: usize) -> (usize, usize) {
    let at = text.floor_char_boundary(at);
    let start = text[..at].rfind('\n').map_or(0, |i| i + 1);
    (start, text[at..].find('\n').map_or(text.len(), |i| at + i))
}

fn cause(text: &str, (start, end): (usize, usize), at: usize, error: &str) -> Option<Cause> {
    let line = &text[start..end];
    if let Some((offset, found, kind)) = foreign_character(line) {
        let span = start + offset..start + offset + found.len_utf8();
        let (what, help) = kind.describe();
        let message = format!("unexpected character U+{:04X}: {what}", u32::from(found));
        return Some(Cause { span, message, help: help.to_owned() });
    }
    let at = text.floor_char_boundary(at).clamp(start, end);
    if error.contains("recursion") {
        let message = "tables, lists or dotted keys are nested more than 80 levels deep".to_owned();
        return Some(Cause { span: at..at, message, help: "close the open brackets".to_owned() });
    }
    let next = text[at..end].trim_start().chars().next();
    if error.starts_with("unexpected key or value") && matches!(next, Some(';' | ',')) {
        let message = "a TOML line must not end with `;` or `,`".to_owned();
        return Some(Cause { span: at..at + 1, message, help: "delete that character".to_owned() });
    }
    if line.trim_start().starts_with("```") {
        let message = "this line is a Markdown code fence, not TOML".to_owned();
        return Some(Cause { span: start..end, message, help: "delete the line".to_owned() });
    }
    if error.starts_with("key with no value") || error.starts_with("invalid unquoted key") {
        let (key, value) = line.split_once(':').filter(|(key, _)| !key.contains(['=', '"']))?;
        let help = format!("{} = {}", key.trim(), in_quotes(value.trim()));
        let message = "TOML separates a key from its value with `=`, not `:`".to_owned();
        return Some(Cause { span: start + key.len()..start + key.len() + 1, message, help });
    }
    if error.starts_with("carriage return") {
        let help = "save the file with Unix (LF) or Windows (CRLF) line endings";
        let message = "a line ends with a carriage return (CR) without a line feed".to_owned();
        return Some(Cause { span: at..at, message, help: help.to_owned() });
    }
    if error.starts_with("missing escaped value") {
        let help = "write `\\\\` for a literal backslash, or put the text in single quotes";
        let message =
            "invalid escape: in double quotes, a backslash starts an escape sequence".to_owned();
        return Some(Cause { span: at..at, message, help: help.to_owned() });
    }
    let unquoted = ["invalid float", "invalid boolean", "string values", "unexpected leading zero"];
    if unquoted.iter().any(|begin| error.starts_with(begin)) {
        bare_text(text, start, end, at)
    } else {
        None
    }
}

/// `image = nginx`: the parser sees a broken `nan`.
fn bare_text(text: &str, start: usize, end: usize, at: usize) -> Option<Cause> {
    let before = &text[start..at];
    let from = start + before.rfind(['=', '[', ',', '{']).map_or(0, |i| i + 1);
    let nested = before.split_once('=').is_some_and(|(_, value)| value.contains(['[', '{']));
    let closed = |c: char| c == '#' || nested && matches!(c, ',' | ']' | '}');
    let value = &text[from..end];
    let value = value[..value.find(closed).unwrap_or(value.len())].trim_end();
    let word = value.trim_start();
    if word.is_empty() || word.contains(['"', '\'']) {
        return None;
    }
    let key = before.split_once('=').filter(|_| !nested).map(|(key, _)| key.trim());
    let line = |value: &str| key.map_or(value.to_owned(), |key| format!("{key} = {value}"));
    let quoted = in_quotes(word.trim_matches('`'));
    let help = match word.to_ascii_lowercase().as_str() {
        "yes" | "on" | "true" => format!("{}; or, for a string, {quoted}", line("true")),
        "no" | "off" | "false" => format!("{}; or, for a string, {quoted}", line("false")),
        "null" | "nil" | "~" => "TOML has no null; leave the line out".to_owned(),
        _ => line(&quoted),
    };
    let message = format!("`{word}` has no quotes; TOML strings must be quoted");
    Some(Cause { span: from + value.len() - word.len()..from + value.len(), message, help })
}

fn in_quotes(text: &str) -> String {
    let plain = text.parse::<i64>().is_ok() && !text.starts_with('0');
    if plain || text.starts_with(['"', '\'', '[', '{']) || matches!(text, "true" | "false") {
        text.to_owned()
    } else {
        format!("{text:?}")
    }
}

/// A non-ASCII character that is easily taken for TOML syntax.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lookalike {
    Quote,
    Space,
    Invisible,
    Punctuation,
}

impl Lookalike {
    /// What the character is, and how to fix it.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Quote => ("a typographic quotation mark", "write `\"` on both sides of the text"),
            Self::Space => ("a non-ASCII space", "replace the character with a plain space"),
            Self::Invisible => {
                ("an invisible character", "delete the character, or retype the line")
            }
            Self::Punctuation => {
                ("non-ASCII punctuation", "write the ASCII character instead: `=`, `-` or `,`")
            }
        }
    }
}

/// Finds a non-ASCII look-alike from a word processor, web page or chat: outside of quotes, or a
/// quotation mark that was meant to close a string.
fn foreign_character(line: &str) -> Option<(usize, char, Lookalike)> {
    let mut quote = None;
    let mut inside = None;
    let mut escaped = false;
    for (at, c) in line.char_indices() {
        let what = match c {
            '\u{201c}'..='\u{201f}'
            | '\u{2018}'..='\u{201b}'
            | '\u{ab}'
            | '\u{bb}'
            | '\u{2032}'
            | '\u{2033}'
            | '\u{ff02}' => Some(Lookalike::Quote),
            '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'
            | '\u{feff}'
            | '\u{ad}' => Some(Lookalike::Invisible),
            '\u{ff1d}' | '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{ff0c}' => {
                Some(Lookalike::Punctuation)
            }
            c if c.is_whitespace() && !c.is_ascii() => Some(Lookalike::Space),
            _ => None,
        };
        match (quote, what) {
            (None, Some(what)) => return Some((at, c, what)),
            (None, None) if c == '#' => return None,
            (None, None) if matches!(c, '"' | '\'') => quote = Some(c),
            (Some(open), _) if c == open && !escaped => (quote, inside) = (None, None),
            (Some(_), Some(what)) if what == Lookalike::Quote => {
                inside = inside.or(Some((at, c, what)));
            }
            _ => {}
        }
        escaped = quote == Some('"') && c == '\\' && !escaped;
    }
    inside
}
