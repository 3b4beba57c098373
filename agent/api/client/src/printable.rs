//! Escapes untrusted text from images, containers, nodes and registries for terminals and log
//! files.
//!
//! Control characters can move the cursor, hide lines and retitle windows, and bidirectional
//! overrides can disguise text. Both are written as `\u001b` here. JSON uses the same escape, so a
//! JSON document keeps its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes control characters other than newlines and tabs.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_hidden(c) && c != '\n' && c != '\t')
}

/// Escapes newlines and tabs too.
#[must_use]
pub fn printable_line(text: &str) -> Cow<'_, str> {
    escaped(text, is_hidden)
}

fn is_hidden(c: char) -> bool {
    // C0, DEL and C1; separators of lines; overrides and isolates of direction (UAX #9).
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, is_hidden: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_hidden(c) {
            // Writing to a String cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_text_stays() {
        for text in ["", "plain\n\ttext", "Grüße, 世界, שלום, 👩‍👩‍👧", "back\\slash"]
        {
            assert!(matches!(printable(text), Cow::Borrowed(same) if same == text), "{text}");
        }
        for (text, shown) in [
            ("\x1b[2J\x07", "\\u001b[2J\\u0007"),
            ("a\rb\x08\x7f", "a\\u000db\\u0008\\u007f"),
            ("\u{9b}31m", "\\u009b31m"),
            ("gpj.\u{202e}exe\u{2066}", "gpj.\\u202eexe\\u2066"),
        ] {
            assert_eq!(printable(text), shown);
        }
        assert_eq!(printable_line("one\ntwo"), "one\\u000atwo");
    }

    #[test]
    fn json_stays_the_same_document() {
        let every: String = (0..0x3000).filter_map(char::from_u32).collect();
        let json = serde_json::to_string_pretty(&vec![&every]).expect("text");
        let shown = printable(&json);
        assert!(!shown.contains(|c| is_hidden(c) && c != '\n'));
        let back: Vec<String> = serde_json::from_str(&shown).expect("JSON");
        assert_eq!(back, [every]);
    }
}
