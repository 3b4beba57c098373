//! Reads the YAML of a CDI spec into a JSON value.
//!
//! It reads one document. Anchors, aliases, tags and complex keys are errors, so the value is never
//! much larger than its file. Every scalar except null becomes a string, because `name: 0` names a
//! device.

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// Deeper nesting is an error; it bounds the recursion of whatever walks or drops the value.
const DEPTH_MAX: usize = 32;
/// How many closing brackets of a file are indented for the parser, which then starts again.
const CLOSERS_MAX: usize = 100;
/// By how many columns.
const CLOSER_INDENT: usize = 80;

/// Why a text was rejected, and where.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub(super) struct Error {
    line: usize,
    cause: Cause,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Syntax(SyntaxError),
    #[error("duplicate key {0:?}")]
    DuplicateKey(String),
    #[error("a mapping key must be a string")]
    ComplexKey,
    #[error("YAML anchors, aliases and tags are not supported")]
    Reference,
    #[error("lists and mappings are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("a CDI spec file must contain only one YAML document")]
    SecondDocument,
}

/// The parser's error, shown without its position.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.info())]
struct SyntaxError(saphyr_parser::ScanError);

/// Parses one document; an empty one is `Null`.
pub(super) fn parse(text: &str) -> Result<Value, Error> {
    let mut text = text.trim_start_matches('\u{feff}').to_owned();
    for _ in 0..CLOSERS_MAX {
        match read(&text) {
            Err(error) if indent_closer(&mut text, &error) => {}
            result => return result,
        }
    }
    read(&text)
}

/// Indents the line of a syntax error if it begins with a closing bracket. YAML wants that right of
/// its key, but the Go library that other CDI readers use does not.
fn indent_closer(text: &mut String, error: &Error) -> bool {
    let before = text.split_inclusive('\n').take(error.line.saturating_sub(1));
    let start: usize = before.map(str::len).sum();
    let (line, indent) = (text.get(start..).unwrap_or_default(), " ".repeat(CLOSER_INDENT));
    let is_misplaced = matches!(error.cause, Cause::Syntax(_))
        && line.trim_start_matches(' ').starts_with([']', '}'])
        && !line.starts_with(&indent);
    if is_misplaced {
        text.insert_str(start, &indent);
    }
    is_misplaced
}

fn read(text: &str) -> Result<Value, Error> {
    let mut builder = Builder::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| Error {
            line: error.marker().line(),
            cause: Cause::Syntax(SyntaxError(error)),
        })?;
        builder.take(event).map_err(|cause| Error { line: span.start.line(), cause })?;
    }
    Ok(builder.document.unwrap_or_default())
}

/// A collection whose end has not been read yet.
enum Collection {
    List(Vec<Value>),
    /// With the key that waits for its value.
    Mapping(Map<String, Value>, Option<String>),
}

#[derive(Default)]
struct Builder {
    /// The outermost first.
    open: Vec<Collection>,
    document: Option<Value>,
}

impl Builder {
    fn take(&mut self, event: Event<'_>) -> Result<(), Cause> {
        // The parser numbers anchors from 1.
        match event {
            Event::Scalar(text, style, 0, None) => {
                let is_key = matches!(self.open.last(), Some(Collection::Mapping(_, None)));
                let is_null = style == ScalarStyle::Plain
                    && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                self.add(if is_null && !is_key { Value::Null } else { text.into_owned().into() })
            }
            Event::SequenceStart(0, None) => self.begin(Collection::List(Vec::new())),
            Event::MappingStart(0, None) => self.begin(Collection::Mapping(Map::new(), None)),
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(Collection::List(items)) => self.add(Value::Array(items)),
                Some(Collection::Mapping(map, _)) => self.add(Value::Object(map)),
                None => Ok(()),
            },
            Event::Alias(_)
            | Event::Scalar(..)
            | Event::SequenceStart(..)
            | Event::MappingStart(..) => Err(Cause::Reference),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, collection: Collection) -> Result<(), Cause> {
        if self.open.len() >= DEPTH_MAX {
            return Err(Cause::TooDeep);
        }
        if self.document.is_some() {
            return Err(Cause::SecondDocument);
        }
        self.open.push(collection);
        Ok(())
    }

    /// Adds a complete value to the innermost collection.
    fn add(&mut self, value: Value) -> Result<(), Cause> {
        match self.open.last_mut() {
            Some(Collection::List(items)) => items.push(value),
            Some(Collection::Mapping(map, pending)) => match (pending.take(), value) {
                (Some(key), value) => drop(map.insert(key, value)),
                (None, Value::String(key)) if map.contains_key(&key) => {
                    return Err(Cause::DuplicateKey(key));
                }
                (None, Value::String(key)) => *pending = Some(key),
                (None, _) => return Err(Cause::ComplexKey),
            },
            // A `---` at the end of the file begins an empty document.
            None if value.is_null() => {}
            None if self.document.is_some() => return Err(Cause::SecondDocument),
            None => self.document = Some(value),
        }
        Ok(())
    }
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
            (
                "a:\n  b: [\n    x\n  ]\nc: {\n  d: e\n}",
                json!({"a": {"b": ["x"]}, "c": {"d": "e"}}),
            ),
            ("\u{feff}null: 'null'\n---\n", json!({"null": "null"})),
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
            ("a: 1\na: 2", "line 2: duplicate key \"a\""),
            ("a: 1\nb: &x 2", "line 2: YAML anchors"),
            ("a: 1\nb: &x [2]", "line 2: YAML anchors"),
            ("a: !x 1", "line 1: YAML anchors, aliases and tags"),
            ("a: 1\nb: *x", "line 2: "),
            ("[a]: 1", "line 1: a mapping key must be a string"),
            ("a:\n    b: 1\n  c: 2", "line 3: "),
            ("a: 1\n  b: 2", "line 2: "),
            ("a: 1\n---\nb: 2", "line 3: a CDI spec file must contain only one"),
            ("a: [1, 2", "line "),
            ("a: \"x", "line 1: "),
            (&"[".repeat(1000), "line 1: "),
            (&format!("{}{}", "[".repeat(33), "]".repeat(33)), "line 1: lists and mappings are"),
            (&"- ".repeat(1000), "line 1: lists and mappings are nested more than 32"),
        ] {
            let error = parse(text).unwrap_err().to_string();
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
