//! YAML as a tree whose nodes know their positions. Aliases are copied, within bounds.

mod json;
mod repair;

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use compact::BTreeMap;
use saphyr_parser::{Event, Input, Marker, Parser, ScalarStyle, ScanError};

use crate::Error;
use crate::ordered::OrderedMap;
use crate::scalar::Type;

/// The size limit of a file. A chart with its resource definitions has several megabytes.
pub const FILE_BYTES_MAX: usize = 32 << 20;
/// Nodes that the aliases of one file may copy: ten lines of anchors could make billions.
const COPIES_MAX: usize = 200_000;
/// A text counts as one more node for each this many bytes.
const NODE_BYTES: usize = 256;
/// Nodes of all files of one input, including the copies that are kept of anchored ones.
const NODES_MAX: usize = 1_000_000;
/// The length of a key, as YAML limits it for an ordinary one. Many notes may repeat a key.
pub(crate) const KEY_BYTES_MAX: usize = 1024;
/// Punctuation marks that the parser may read for one value. It keeps all tokens of a list or map
/// in brackets that might be a key, at about 100 bytes each.
const LOOKAHEAD_MAX: usize = 500_000;
/// The deepest nesting of lists and maps.
const DEPTH_MAX: usize = 64;

/// Where something was written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct At {
    pub file: Arc<str>,
    /// From 1.
    pub line: usize,
    /// From 1, in characters.
    pub column: usize,
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) at: At,
    pub(crate) value: Value,
    pub(crate) merge: Merge,
    marks: Cell<Marks>,
}

/// What the stages have done with a node. `unread` reports one that is neither read nor consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Marks {
    pub(crate) is_read: bool,
    pub(crate) is_consumed: bool,
    /// `schema` has a form for it.
    pub(crate) is_checked: bool,
    /// `schema` has found it invalid.
    pub(crate) is_reported: bool,
    /// A typed reader has failed on it.
    pub(crate) is_unreadable: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Value {
    #[default]
    Null,
    /// Without quotes: it may be a number or a truth value.
    Plain(String),
    Text(String),
    List(Vec<Node>),
    Map(OrderedMap<Key, Node>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) at: At,
}

impl AsRef<str> for Key {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// How a value merges with the one that an earlier file has in its place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Merge {
    #[default]
    Deep,
    /// `!reset`: it is gone.
    Reset,
    /// `!override`: this one replaces it.
    Override,
}

impl Node {
    pub(crate) fn new(at: &At, value: Value) -> Self {
        Self { at: at.clone(), value, merge: Merge::Deep, marks: Cell::default() }
    }

    pub(crate) fn text(at: &At, text: impl Into<String>) -> Self {
        Self::new(at, Value::Text(text.into()))
    }

    /// A scalar as a program gets it.
    pub(crate) fn scalar(&self) -> Option<String> {
        let text = self.literal()?;
        Some(match self.value {
            Value::Plain(_) => crate::scalar::written(text),
            _ => text.to_owned(),
        })
    }

    /// A scalar exactly as it is written, for data that must not be read as a number or a date.
    pub(crate) fn literal(&self) -> Option<&str> {
        match &self.value {
            Value::Plain(text) | Value::Text(text) => {
                self.marks.set(Marks { is_read: true, ..self.marks() });
                Some(text)
            }
            _ => None,
        }
    }

    /// Whether it is this word. It does not count as read.
    pub(crate) fn is(&self, word: &str) -> bool {
        matches!(&self.value, Value::Plain(text) | Value::Text(text) if text == word)
    }

    /// A scalar as a value of a type. `schema` reports a failure, so the caller may go on as if the
    /// field were not set.
    pub(crate) fn parsed<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = parse(&self.scalar().filter(|text| !text.is_empty())?);
        if value.is_none() {
            self.marks.set(Marks { is_unreadable: true, ..self.marks() });
        }
        value
    }

    pub(crate) fn integer<T: TryFrom<i64>>(&self) -> Option<T> {
        let kind = if matches!(self.value, Value::Plain(_)) { Type::Number } else { Type::String };
        self.parsed(|text| crate::scalar::whole_number(text, kind)?.try_into().ok())
    }

    pub(crate) fn integer_at<T: TryFrom<i64>>(&self, path: &str) -> Option<T> {
        self.at_path(path)?.integer()
    }

    pub(crate) fn marks(&self) -> Marks {
        self.marks.get()
    }

    pub(crate) fn mark_checked(&self) {
        self.marks.set(Marks { is_checked: true, ..self.marks() });
    }

    pub(crate) fn mark_reported(&self) {
        self.marks.set(Marks { is_reported: true, is_consumed: true, ..self.marks() });
    }

    /// Marks the node and all below it as dealt with, for example by a note on the whole.
    pub(crate) fn consume(&self) {
        self.marks.set(Marks { is_consumed: true, ..self.marks() });
    }

    pub(crate) fn consume_at(&self, path: &str) {
        self.at_path(path).into_iter().for_each(Node::consume);
    }

    /// Marks the whole tree as unread.
    pub(crate) fn unconsume(&self) {
        self.marks.take();
        self.items().iter().for_each(Node::unconsume);
        self.entries().iter().for_each(|(_, node)| node.unconsume());
    }

    pub(crate) fn is_consumed(&self) -> bool {
        self.marks().is_read || self.marks().is_consumed
    }

    pub(crate) fn is_null(&self) -> bool {
        self.value == Value::Null
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Node> {
        self.entry(key).map(|(_, node)| node)
    }

    pub(crate) fn entry(&self, key: &str) -> Option<&(Key, Node)> {
        if let Value::Map(map) = &self.value { map.entry(key) } else { None }
    }

    /// The node at a dotted path, such as `metadata.labels`.
    pub(crate) fn at_path(&self, path: &str) -> Option<&Node> {
        path.split('.').try_fold(self, Node::get)
    }

    pub(crate) fn text_at(&self, path: &str) -> Option<String> {
        self.at_path(path)?.scalar()
    }

    pub(crate) fn items_at(&self, path: &str) -> &[Node] {
        self.at_path(path).map(Node::items).unwrap_or_default()
    }

    pub(crate) fn strings_at(&self, path: &str) -> Vec<String> {
        self.items_at(path).iter().filter_map(Node::scalar).collect()
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        match &mut self.value {
            Value::Map(map) => map.value_mut(key),
            _ => None,
        }
    }

    pub(crate) fn entries(&self) -> &[(Key, Node)] {
        if let Value::Map(map) = &self.value { map } else { &[] }
    }

    pub(crate) fn items(&self) -> &[Node] {
        if let Value::List(list) = &self.value { list } else { &[] }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Node> {
        let Value::Map(map) = &mut self.value else { return None };
        let at = map.iter().position(|(k, _)| k.name == key)?;
        Some(map.remove(at).1)
    }

    /// Sets a key, replacing any old value.
    pub(crate) fn set(&mut self, key: &str, node: Node) {
        if let Some(old) = self.get_mut(key) {
            *old = node;
        } else if let Value::Map(map) = &mut self.value {
            let at = node.at.clone();
            map.push((Key { name: key.to_owned(), at }, node));
        }
    }

    /// The type's name, for messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Plain(_) | Value::Text(_) => "a value",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }
}

/// A list or map that is not complete yet.
struct Open {
    at: At,
    anchor: usize,
    merge: Merge,
    is_map: bool,
    list: Vec<Node>,
    map: OrderedMap<Key, Node>,
    key: Option<Key>,
}

/// The documents of a file.
///
/// # Errors
/// It is no YAML, or more than a bound.
pub(crate) fn parse(file: &str, text: &str) -> Result<Vec<Node>, Error> {
    parse_counted(file, text, &mut 0)
}

/// As [`parse`], for one of several files. `nodes` counts the nodes of all of them.
pub(crate) fn parse_counted(file: &str, text: &str, nodes: &mut usize) -> Result<Vec<Node>, Error> {
    let new = || Builder { file: file.into(), nodes: *nodes, ..Builder::default() };
    let text = text.trim_start_matches('\u{feff}');
    let mut builder = new();
    if !json::read(&mut builder, text)? {
        builder = new();
        if let Some(error) = builder.read(text)? {
            let repaired = repair::repaired(text, 2 * FILE_BYTES_MAX).filter(|it| it != text);
            let text = repaired.ok_or_else(|| builder.broken(&error, text))?;
            builder = new();
            if let Some(error) = builder.read(&text)? {
                return Err(builder.broken(&error, &text));
            }
        }
    }
    *nodes = builder.nodes;
    Ok(builder.done)
}

/// Whether a character may begin or end a token.
fn is_punctuation(byte: u8) -> bool {
    matches!(
        byte,
        b',' | b':'
            | b'['
            | b']'
            | b'{'
            | b'}'
            | b'"'
            | b'\''
            | b'#'
            | b'?'
            | b'&'
            | b'*'
            | b'!'
            | b'-'
    )
}

/// A value that aliases may copy.
struct Anchor {
    node: Node,
    size: usize,
    depth: usize,
}

#[derive(Default)]
struct Builder {
    file: Arc<str>,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Anchor>,
    copies: usize,
    nodes: usize,
    done: Vec<Node>,
}

impl Builder {
    /// Returns the first syntax error, if there is one.
    fn read(&mut self, text: &str) -> Result<Option<ScanError>, Error> {
        let ahead = Cell::new(0);
        if text.bytes().filter(|byte| is_punctuation(*byte)).nth(LOOKAHEAD_MAX).is_none() {
            return self.events(Parser::new_from_str(text), &ahead);
        }
        let chars = text.chars().take_while(|c| {
            ahead.set(ahead.get() + usize::from(u8::try_from(*c).is_ok_and(is_punctuation)));
            ahead.get() <= LOOKAHEAD_MAX
        });
        self.events(Parser::new_from_iter(chars), &ahead)
    }

    /// `ahead` counts the punctuation that the parser has read since its last event.
    fn events<T: Input>(
        &mut self,
        parser: Parser<'_, T>,
        ahead: &Cell<usize>,
    ) -> Result<Option<ScanError>, Error> {
        let mut last = Marker::default();
        for event in parser {
            if ahead.take() > LOOKAHEAD_MAX {
                let message = format!("one value has more than {LOOKAHEAD_MAX} punctuation marks");
                let error = Error::at(&self.place(&last), message);
                return Err(error.help("write long lists and maps without brackets"));
            }
            match event {
                Ok((event, span)) => {
                    last = span.start;
                    self.event(event, &span.start)?;
                }
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    fn place(&self, mark: &Marker) -> At {
        At { file: self.file.clone(), line: mark.line().max(1), column: mark.col() + 1 }
    }

    fn broken(&self, error: &ScanError, text: &str) -> Error {
        let at = self.place(error.marker());
        let line = text.lines().nth(at.line - 1).unwrap_or_default();
        let before = text.lines().nth(at.line.saturating_sub(2)).unwrap_or_default();
        let error = Error::at(&at, format!("invalid YAML: {}", error.info()));
        if line.contains("{{") || before.contains("{{") {
            return error.help(crate::TEMPLATE);
        }
        if line.starts_with('\t') || line.trim_start_matches(' ').starts_with('\t') {
            return error.help("indent YAML with spaces, not tabs");
        }
        if line.contains('\u{a0}') || before.contains('\u{a0}') {
            return error.help("replace the no-break space (U+00A0) in this line or the one above");
        }
        if line.starts_with("```") {
            return error.help("delete the Markdown code fence");
        }
        error
    }

    fn event(&mut self, event: Event<'_>, mark: &Marker) -> Result<(), Error> {
        let at = self.place(mark);
        let merge = |tag: Option<&str>| match tag {
            Some("reset") => Merge::Reset,
            Some("override") => Merge::Override,
            _ => Merge::Deep,
        };
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let suffix = tag.as_ref().map(|tag| tag.suffix.as_str());
                let value = scalar(String::from(&*text), style, suffix);
                self.node(Node { merge: merge(suffix), ..Node::new(&at, value) }, anchor)
            }
            Event::SequenceStart(anchor, tag) => {
                self.begin(at, anchor, merge(tag.as_ref().map(|tag| tag.suffix.as_str())), false)
            }
            Event::MappingStart(anchor, tag) => {
                self.begin(at, anchor, merge(tag.as_ref().map(|tag| tag.suffix.as_str())), true)
            }
            Event::SequenceEnd | Event::MappingEnd => self.end(),
            Event::Alias(anchor) => {
                let Some(Anchor { node, size, depth }) = self.anchors.get(&anchor) else {
                    return Err(Error::at(
                        &at,
                        "a YAML alias refers to a value that contains the alias",
                    ));
                };
                if self.open.len() + depth > DEPTH_MAX {
                    return Err(too_deep(&at));
                }
                self.copies += size;
                if self.copies > COPIES_MAX {
                    let message =
                        format!("the file's YAML aliases expand to more than {COPIES_MAX} values");
                    return Err(Error::at(&at, message));
                }
                self.nodes += size;
                self.node(node.clone(), 0)
            }
            _ => Ok(()),
        }
    }

    fn begin(&mut self, at: At, anchor: usize, merge: Merge, is_map: bool) -> Result<(), Error> {
        if self.open.len() >= DEPTH_MAX {
            return Err(too_deep(&at));
        }
        let (list, map, key) = (Vec::new(), OrderedMap::default(), None);
        self.open.push(Open { at, anchor, merge, is_map, list, map, key });
        Ok(())
    }

    fn end(&mut self) -> Result<(), Error> {
        let Some(mut open) = self.open.pop() else { return Ok(()) };
        open.list.shrink_to_fit();
        open.map.shrink_to_fit();
        let value =
            if open.is_map { Value::Map(merged(open.map)?) } else { Value::List(open.list) };
        self.node(Node { merge: open.merge, ..Node::new(&open.at, value) }, open.anchor)
    }

    /// Adds a complete value to the list or map that is open.
    fn node(&mut self, node: Node, anchor: usize) -> Result<(), Error> {
        let size = if anchor > 0 { size(&node) } else { 0 };
        self.nodes += 1 + size;
        if self.nodes > NODES_MAX {
            let error = Error::at(&node.at, format!("the input has more than {NODES_MAX} values"));
            return Err(error.help("split it into smaller projects"));
        }
        if anchor > 0 {
            self.anchors.insert(anchor, Anchor { node: node.clone(), size, depth: depth(&node) });
        }
        let Some(open) = self.open.last_mut() else {
            self.done.push(node);
            return Ok(());
        };
        if !open.is_map {
            open.list.push(node);
            return Ok(());
        }
        match open.key.take() {
            None => {
                let name = match node.value {
                    Value::Plain(ref text) | Value::Text(ref text)
                        if text.len() > KEY_BYTES_MAX =>
                    {
                        let message = format!("a key is longer than {KEY_BYTES_MAX} bytes");
                        return Err(Error::at(&node.at, message));
                    }
                    Value::Plain(text) | Value::Text(text) => text,
                    Value::Null => "null".to_owned(),
                    _ => {
                        let error =
                            Error::at(&node.at, format!("{} cannot be a YAML key", node.kind()));
                        return Err(error.help(crate::TEMPLATE));
                    }
                };
                open.key = Some(Key { name, at: node.at });
            }
            Some(key) => {
                let first = open.map.entry(&key.name).map(|(first, _)| first.at.line);
                if let Some(line) = first.filter(|_| key.name != "<<") {
                    let message =
                        format!("duplicate key `{}`; first defined on line {line}", key.name);
                    return Err(Error::at(&key.at, message));
                }
                open.map.push((key, node));
            }
        }
        Ok(())
    }
}

/// A tag decides the type of a scalar; without one, its quotes do.
fn scalar(text: String, style: ScalarStyle, tag: Option<&str>) -> Value {
    let is_plain = style == ScalarStyle::Plain;
    let is_null = is_plain && matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL");
    let decoded = || String::from_utf8(crate::scalar::decode_base64(&text)?).ok();
    match tag {
        Some("str") => Value::Text(text),
        Some("null") => Value::Null,
        _ if is_null => Value::Null,
        Some("binary") => Value::Text(decoded().unwrap_or(text)),
        Some("int" | "float" | "bool" | "timestamp") => Value::Plain(text),
        None | Some("override") if is_plain => Value::Plain(text),
        _ => Value::Text(text),
    }
}

fn too_deep(at: &At) -> Error {
    Error::at(at, format!("lists and maps are nested more than {DEPTH_MAX} levels deep"))
}

fn depth(node: &Node) -> usize {
    let inner = node.items().iter().chain(node.entries().iter().map(|(_, node)| node));
    inner.map(|node| 1 + depth(node)).max().unwrap_or(0)
}

/// The cost of copying a value, in nodes.
pub(crate) fn size(node: &Node) -> usize {
    let inner: usize = match &node.value {
        Value::List(list) => list.iter().map(size).sum(),
        Value::Map(map) => {
            map.iter().map(|(key, node)| 1 + key.name.len() / NODE_BYTES + size(node)).sum()
        }
        Value::Plain(text) | Value::Text(text) => text.len() / NODE_BYTES,
        Value::Null => 0,
    };
    inner + 1
}

/// Resolves `<<`; a map's own keys win.
fn merged(map: OrderedMap<Key, Node>) -> Result<OrderedMap<Key, Node>, Error> {
    if !map.iter().any(|(key, _)| key.name == "<<") {
        return Ok(map);
    }
    let (others, own): (Vec<_>, Vec<_>) = map.into_iter().partition(|(key, _)| key.name == "<<");
    let mut own = OrderedMap::from(own);
    for (_, other) in others {
        let maps = match other.value {
            Value::List(list) => list,
            _ => vec![other],
        };
        for other in maps {
            let Value::Map(entries) = other.value else {
                return Err(Error::at(
                    &other.at,
                    format!("`<<` expects a map, found {}", other.kind()),
                ));
            };
            for (key, node) in entries {
                if own.entry(&key.name).is_none() {
                    own.push((key, node));
                }
            }
        }
    }
    Ok(own)
}
