//! The part of YAML that CDI specs use. A complete parser does not fit the agent's size limit.
//!
//! It reads one document of block and flow collections with plain, quoted and block scalars, and
//! comments. Anchors, aliases, tags and complex keys are errors. Every scalar except null becomes a
//! string, because `name: 0` names a device.

use serde_json::{Map, Value};

/// Deeper nesting is an error; it bounds the recursion.
const DEPTH_MAX: usize = 32;

type Result<T> = std::result::Result<T, &'static str>;

/// # Errors
/// A message with the line number.
pub(super) fn parse(text: &str) -> std::result::Result<Value, String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut reader = Reader { text: &text, at: 0, line_start: 0 };
    reader.document().map_err(|reason| {
        let line = text.bytes().take(reader.at).filter(|byte| *byte == b'\n').count() + 1;
        format!("line {line}: {reason}")
    })
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    text: &'a str,
    at: usize,
    line_start: usize,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let c = self.peek()?;
        self.at += c.len_utf8();
        if c == '\n' {
            self.line_start = self.at;
        }
        Some(c)
    }

    fn eat(&mut self, c: char) -> bool {
        self.peek() == Some(c) && self.next().is_some()
    }

    fn take_while(&mut self, wanted: fn(char) -> bool) -> &'a str {
        let (rest, start) = (self.rest(), self.at);
        while self.peek().is_some_and(wanted) {
            self.next();
        }
        rest.get(..self.at - start).unwrap_or_default()
    }

    fn column(&self) -> usize {
        self.at - self.line_start
    }

    /// Whether `token` comes next, followed by white space or the end.
    fn at_token(&self, token: &str) -> bool {
        let after = self.rest().strip_prefix(token);
        after.is_some_and(|after| after.chars().next().is_none_or(is_space))
    }

    fn at_end(&self) -> bool {
        self.peek().is_none()
            || self.column() == 0 && (self.at_token("---") || self.at_token("..."))
    }

    /// Skips white space and comments. Returns whether it has passed a line break.
    fn skip(&mut self) -> bool {
        let line = self.line_start;
        self.take_while(is_space);
        while self.peek() == Some('#') {
            self.take_while(|c| c != '\n');
            self.take_while(is_space);
        }
        line != self.line_start
    }

    /// Skips `marker` if a document marker comes next.
    fn skip_marker(&mut self, marker: &str) {
        self.skip();
        if self.at_token(marker) {
            self.at += marker.len();
            self.skip();
        }
    }

    fn document(&mut self) -> Result<Value> {
        self.skip_marker("---");
        let value = self.block(0, 0)?;
        self.skip_marker("...");
        self.skip_marker("---");
        match self.peek() {
            None => Ok(value),
            Some(_) => Err("unexpected text: wrong indentation, or a second document"),
        }
    }

    /// A node that starts at the next token, if that is indented by at least `indent`.
    fn block(&mut self, indent: usize, depth: usize) -> Result<Value> {
        self.skip();
        if self.at_end() || self.column() < indent {
            return Ok(Value::Null);
        }
        if depth > DEPTH_MAX {
            return Err("nested too deeply");
        }
        let column = self.column();
        let continues = |reader: &mut Self| {
            reader.skip();
            !reader.at_end() && reader.column() == column
        };
        if self.at_token("-") {
            let mut items = Vec::new();
            while continues(self) && self.at_token("-") {
                self.next();
                items.push(self.block(column + 1, depth + 1)?);
            }
            return Ok(Value::Array(items));
        }
        if { *self }.key().is_none() {
            return self.inline(indent, depth);
        }
        let mut map = Map::new();
        while continues(self) {
            let key = self.key().ok_or("expected `key: value`")?;
            if map.contains_key(&key) {
                return Err("duplicate key");
            }
            let value = if !self.skip() {
                self.inline(column + 1, depth + 1)?
            } else if self.at_token("-") {
                // A list may be indented as far as its key.
                self.block(column, depth + 1)?
            } else {
                self.block(column + 1, depth + 1)?
            };
            map.insert(key, value);
        }
        Ok(Value::Object(map))
    }

    /// Reads a key and its colon.
    fn key(&mut self) -> Option<String> {
        let key = match self.peek()? {
            quote @ ('"' | '\'') => self.quoted(quote).ok()?,
            '[' | '{' | '&' | '*' | '!' | '?' => return None,
            _ => self.plain_line(false).to_owned(),
        };
        self.take_while(|c| c == ' ');
        (self.at_token(":") && self.eat(':')).then_some(key)
    }

    /// A scalar or a flow collection whose further lines are indented by at least `indent`.
    fn inline(&mut self, indent: usize, depth: usize) -> Result<Value> {
        let value = match self.peek() {
            Some(style @ ('|' | '>')) => return self.block_scalar(style, indent),
            _ => self.flow(Some(indent), depth)?,
        };
        let mut after = *self;
        if after.skip() || after.at_end() {
            Ok(value)
        } else {
            Err("unexpected text after a value")
        }
    }

    /// `indent` is `None` inside brackets, where indentation has no meaning.
    fn flow(&mut self, indent: Option<usize>, depth: usize) -> Result<Value> {
        match self.peek() {
            Some('[' | '{') if depth > DEPTH_MAX => Err("nested too deeply"),
            Some(open @ ('[' | '{')) => self.flow_collection(open, depth),
            Some(quote @ ('"' | '\'')) => self.quoted(quote).map(Value::String),
            Some('&' | '*' | '!') => Err("anchors, aliases and tags are not supported"),
            _ if self.at_token("?") || self.at_token("-") => Err("unexpected `?` or `-`"),
            _ => Ok(self.plain(indent)),
        }
    }

    fn flow_collection(&mut self, open: char, depth: usize) -> Result<Value> {
        let close = if open == '[' { ']' } else { '}' };
        let (mut items, mut map) = (Vec::new(), Map::new());
        self.next();
        self.skip();
        while !self.eat(close) {
            let item = self.flow(None, depth + 1)?;
            self.skip();
            match item {
                _ if open == '[' => items.push(item),
                Value::String(key) if self.eat(':') => {
                    self.skip();
                    if map.insert(key, self.flow(None, depth + 1)?).is_some() {
                        return Err("duplicate key");
                    }
                    self.skip();
                }
                _ => return Err("expected `key: value`"),
            }
            if !self.eat(',') && self.peek() != Some(close) {
                return Err("expected a comma or a closing bracket");
            }
            self.skip();
        }
        Ok(if open == '[' { Value::Array(items) } else { Value::Object(map) })
    }

    /// Generators fold long values at spaces, so a plain scalar may continue on further lines.
    fn plain(&mut self, indent: Option<usize>) -> Value {
        let mut text = self.plain_line(indent.is_none()).to_owned();
        loop {
            let mut next = *self;
            let breaks = next.take_while(is_space).matches('\n').count();
            let is_indented = next.column() >= indent.unwrap_or(0);
            if breaks == 0 || !is_indented || next.at_end() || next.peek() == Some('#') {
                break;
            }
            let line = next.plain_line(indent.is_none());
            if line.is_empty() {
                break;
            }
            text.extend([&fold(breaks), line]);
            *self = next;
        }
        if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") {
            Value::Null
        } else {
            text.into()
        }
    }

    /// Stops before a line break, a comment or a key's colon, and in brackets before `,[]{}`.
    fn plain_line(&mut self, in_brackets: bool) -> &'a str {
        let (rest, start) = (self.rest(), self.at);
        while let Some(c) = self.peek() {
            let is_comment =
                is_space(c) && self.rest().get(1..).is_some_and(|r| r.starts_with('#'));
            if c == '\n' || is_comment || self.at_token(":") || in_brackets && ",[]{}".contains(c) {
                break;
            }
            self.next();
        }
        rest.get(..self.at - start).unwrap_or_default().trim_end_matches(is_space)
    }

    fn quoted(&mut self, quote: char) -> Result<String> {
        let mut text = String::new();
        self.next();
        loop {
            let space = self.take_while(is_space);
            match space.matches('\n').count() {
                0 => text.push_str(space),
                breaks => text.push_str(&fold(breaks)),
            }
            match self.next().ok_or("a quote is not closed")? {
                '\'' if quote == '\'' && self.eat('\'') => text.push('\''),
                c if c == quote => return Ok(text),
                '\\' if quote == '"' && self.eat('\n') => {
                    self.take_while(|c| c == ' ' || c == '\t');
                }
                '\\' if quote == '"' => text.push(self.escape().ok_or("unsupported escape")?),
                c => text.push(c),
            }
        }
    }

    fn escape(&mut self) -> Option<char> {
        let digits = match self.next()? {
            c @ ('"' | '\\' | '/' | ' ') => return Some(c),
            'n' => return Some('\n'),
            'r' => return Some('\r'),
            't' => return Some('\t'),
            'x' => 2,
            'u' => 4,
            'U' => 8,
            _ => return None,
        };
        let code = (0..digits).try_fold(0, |code, _| Some(code << 4 | self.next()?.to_digit(16)?));
        char::from_u32(code?)
    }

    /// A `|` or `>` scalar. Of the header's indicators only `-` is supported.
    fn block_scalar(&mut self, style: char, indent: usize) -> Result<Value> {
        self.next();
        let strip = self.eat('-');
        let header = self.take_while(|c| c != '\n').trim_start();
        if !header.is_empty() && !header.starts_with('#') {
            return Err("unsupported block scalar header");
        }
        let (mut text, mut margin) = (String::new(), None);
        let mut was_indented = false;
        loop {
            let mut next = *self;
            let breaks = next.take_while(is_space).matches('\n').count();
            if next.at_end() || next.column() < margin.unwrap_or(indent) {
                break;
            }
            let extra = next.column() - margin.unwrap_or(next.column());
            text += &match margin {
                None => "\n".repeat(breaks.saturating_sub(1)),
                Some(_) if style == '>' && extra == 0 && !was_indented => fold(breaks),
                Some(_) => "\n".repeat(breaks),
            };
            (margin, was_indented) = (Some(next.column() - extra), extra > 0);
            text.extend([&" ".repeat(extra), next.take_while(|c| c != '\n')]);
            *self = next;
        }
        if !strip && margin.is_some() {
            text.push('\n');
        }
        Ok(text.into())
    }
}

fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n')
}

/// One line break inside a scalar stands for a space; each further one stands for itself.
fn fold(breaks: usize) -> String {
    if breaks == 1 { " ".to_owned() } else { "\n".repeat(breaks.saturating_sub(1)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_collections_and_scalars() {
        for (text, expected) in [
            (
                "---\n# note\na:\n- b: 1 # note\n  c:\n  - x\n- y\nd:\n",
                json!({"a": [{"b": "1", "c": ["x"]}, "y"], "d": null}),
            ),
            ("a:\n    - - x\n      - y\n...\n", json!({"a": [["x", "y"]]})),
            (
                "- ../card0::/dev/a:b#c\n- --link\n- A=b c",
                json!(["../card0::/dev/a:b#c", "--link", "A=b c"]),
            ),
            (
                "a: [ro, \"b,c\", {d: e},\n  ]\r\nf: {}",
                json!({"a": ["ro", "b,c", {"d": "e"}], "f": {}}),
            ),
            ("{\n \"a\":\"b\"\n}", json!({"a": "b"})),
            ("'a b': 'it''s'\nc: \"\\u00e9\\n\\\"\"", json!({"a b": "it's", "c": "é\n\""})),
            ("- one\n  two\n- \"one\n  two\\\n  \\ three\"", json!(["one two", "one two three"])),
            (
                "a: |\n  x\n    y\n\n  z\nb: >-\n  x\n  y\n",
                json!({"a": "x\n  y\n\nz\n", "b": "x y"}),
            ),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("a: 1\na: 2", "line 2: duplicate key"),
            ("a: 1\nb: &x 2", "line 2: anchors"),
            ("a:\n    b: 1\n  c: 2", "line 3: unexpected text"),
            ("a: 1\n  b: 2", "line 2: unexpected text"),
            ("a: 1\n---\nb: 2", "line 3: unexpected text"),
            ("a: [1, 2", "line 1: expected a comma"),
            ("a: \"x", "line 1: a quote is not closed"),
            (&"[".repeat(1000), "line 1: nested too deeply"),
            (&"- ".repeat(1000), "line 1: nested too deeply"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_neither_panics_nor_hangs(text in r#"[-:a \n\t#"'\[\]{},|>\\.é]{0,60}"#) {
            let _ = parse(&text);
        }
    }
}
