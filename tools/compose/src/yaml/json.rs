//! JSON (RFC 8259). YAML covers most of it, but has no surrogate pairs, and its parser holds all
//! tokens of a document in brackets at once.

use super::{At, Builder, Merge, Node, Value};
use crate::Error;

/// What may come next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Document,
    /// A key or a value.
    Item,
    /// The same, or the closing bracket.
    FirstItem,
    Colon,
    /// A comma or the closing bracket.
    Separator,
}

struct Cursor<'a> {
    rest: &'a str,
    line: usize,
    column: usize,
}

impl Cursor<'_> {
    fn advance(&mut self, bytes: usize) {
        let (passed, rest) = self.rest.split_at(bytes);
        for byte in passed.bytes() {
            match byte {
                b'\n' => (self.line, self.column) = (self.line + 1, 1),
                // The further bytes of a character.
                0x80..0xc0 => {}
                _ => self.column += 1,
            }
        }
        self.rest = rest;
    }

    /// The length of the first bytes that pass a test.
    fn span(&self, test: impl Fn(u8) -> bool) -> usize {
        self.rest.bytes().position(|byte| !test(byte)).unwrap_or(self.rest.len())
    }

    /// Between documents, also YAML's comments and `---`.
    fn skip_space(&mut self, state: State) {
        loop {
            self.advance(self.span(|byte| byte.is_ascii_whitespace()));
            match state {
                State::Document if self.rest.starts_with('#') => {
                    self.advance(self.span(|byte| byte != b'\n'));
                }
                State::Document if self.column == 1 && self.rest.starts_with("---") => {
                    self.advance(3);
                }
                _ => return,
            }
        }
    }

    fn scalar(&mut self) -> Option<Value> {
        if self.rest.starts_with('"') {
            return self.string().map(Value::Text);
        }
        let word = &self.rest[..self.span(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))];
        let is_number = word.ends_with(|c: char| c.is_ascii_digit()) && word.parse::<f64>().is_ok();
        self.advance(word.len());
        match word {
            "null" => Some(Value::Null),
            _ => (is_number || matches!(word, "true" | "false")).then(|| Value::Plain(word.into())),
        }
    }

    fn string(&mut self) -> Option<String> {
        let mut text = String::new();
        self.advance(1);
        loop {
            let plain = self.span(|byte| !matches!(byte, b'"' | b'\\' | ..b' '));
            text.push_str(&self.rest[..plain]);
            self.advance(plain);
            let escaped = match self.rest.as_bytes() {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    // As in Go, half a pair becomes U+FFFD.
                    let units = Vec::from_iter(std::iter::from_fn(|| self.code_unit()));
                    units.first()?;
                    text.push_str(&String::from_utf16_lossy(&units));
                    continue;
                }
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => char::from(*byte),
                [b'\\', b'b', ..] => '\u{8}',
                [b'\\', b'f', ..] => '\u{c}',
                [b'\\', b'n', ..] => '\n',
                [b'\\', b'r', ..] => '\r',
                [b'\\', b't', ..] => '\t',
                _ => return None,
            };
            text.push(escaped);
            self.advance(2);
        }
        self.advance(1);
        Some(text)
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.rest.strip_prefix("\\u")?.get(..4).filter(|it| !it.starts_with('+'))?;
        let unit = u16::from_str_radix(digits, 16).ok()?;
        self.advance(6);
        Some(unit)
    }
}

/// Adds the objects of a text to a builder. Returns `false` if the text is not JSON.
///
/// # Errors
/// A limit is exceeded, or a key is repeated.
pub(super) fn read(builder: &mut Builder, text: &str) -> Result<bool, Error> {
    let (mut cursor, mut state) = (Cursor { rest: text, line: 1, column: 1 }, State::Document);
    loop {
        cursor.skip_space(state);
        let Some(byte) = cursor.rest.bytes().next() else { return Ok(state == State::Document) };
        let at = || At { file: builder.file.clone(), line: cursor.line, column: cursor.column };
        let is_map = builder.open.last().is_some_and(|open| open.is_map);
        let is_key = is_map && builder.open.last().is_some_and(|open| open.key.is_none());
        state = match (state, byte) {
            (State::Colon, b':') | (State::Separator, b',') => State::Item,
            (State::FirstItem | State::Separator, b'}' | b']') if is_map == (byte == b'}') => {
                builder.end()?;
                if builder.open.is_empty() { State::Document } else { State::Separator }
            }
            (State::Document, b'{') | (State::Item | State::FirstItem, b'{' | b'[') if !is_key => {
                builder.begin(at(), 0, Merge::Deep, byte == b'{')?;
                State::FirstItem
            }
            (State::Item | State::FirstItem, _) if !is_key || byte == b'"' => {
                let at = at();
                let Some(value) = cursor.scalar() else { return Ok(false) };
                builder.node(Node::new(&at, value), 0)?;
                state = if is_key { State::Colon } else { State::Separator };
                continue;
            }
            _ => return Ok(false),
        };
        cursor.advance(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::parse;

    #[test]
    fn every_escape_is_read() {
        let text = r#"{"a": "\ud83c\udf89 \ud83c! \u00e9\"\\\/\b\f\n\r\t"} {"b": 1}"#;
        let documents = parse("f", text).unwrap();
        assert_eq!(documents[0].text_at("a").unwrap(), "🎉 \u{fffd}! é\"\\/\u{8}\u{c}\n\r\t");
        assert_eq!(documents.len(), 2);
    }

    #[test]
    fn json_has_the_tree_and_the_positions_that_it_has_as_yaml() {
        let text = "# c\n---\n{\"é\": [1, -2.5e3, true, null, {}, []],\n \"b\": {\"c\": \"1\"}}\n";
        let [mut json, mut yaml] = [(); 2].map(|()| Builder::default());
        assert!(read(&mut json, text).unwrap() && yaml.read(text).unwrap().is_none());
        assert_eq!(json.done, yaml.done);
        for other in
            ["{a: 1}", "{\"a\": 1,}", "{\"a\": \"\\x41\"}", "{\"a\": 1 2}", "{\"a\": [}", "{"]
        {
            assert!(!read(&mut Builder::default(), other).unwrap(), "{other}");
        }
    }
}
