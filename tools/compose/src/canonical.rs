//! Expands the short forms of a service's keys and makes paths absolute, so that services can be
//! merged.

use std::path::{Component, Path, PathBuf};

use compact::BTreeMap;

use crate::merge::{WRITTEN_SOURCE, deduplicate};
use crate::scalar::{Type, typed};
use crate::schema::Dialect;
use crate::words;
use crate::yaml::{At, Key, Node, Value};
use crate::{Error, ports};

/// Resolves a path against a folder and removes dots. `~` is the user's home.
pub(crate) fn absolute(dir: &Path, path: &str, home: &str) -> PathBuf {
    let path = match path.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        _ => path.to_owned(),
    };
    let mut whole = PathBuf::new();
    for part in dir.join(path).components() {
        match part {
            Component::ParentDir => drop(whole.pop()),
            Component::CurDir => {}
            part => whole.push(part),
        }
    }
    whole
}

/// The base for a file's relative paths.
pub(crate) struct Base<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) home: &'a str,
    /// The file is neither included nor extended.
    pub(crate) is_main: bool,
}

impl Base<'_> {
    fn path(&self, node: &Node) -> Result<Node, Error> {
        check_string(node)?;
        let text = node.scalar().unwrap_or_default();
        let path = absolute(self.dir, &text, self.home).display().to_string();
        Ok(Node::text(&node.at, path))
    }
}

/// Whether YAML reads it as a number or a boolean.
fn is_typed(node: &Node) -> bool {
    matches!(&node.value, Value::Plain(text) if typed(text, Dialect::Compose).0 != Type::String)
}

/// For the values that are used before `schema` checks them.
fn check_string(node: &Node) -> Result<(), Error> {
    if is_typed(node) {
        return Err(Error::at(&node.at, "expected a string; write this value in quotes"));
    }
    if node.is_null() { Ok(()) } else { text(node).map(drop) }
}

fn map(at: &At, entries: Vec<(&str, Node)>) -> Node {
    let key =
        |(name, node): (&str, Node)| (Key { name: name.to_owned(), at: node.at.clone() }, node);
    Node::new(at, Value::Map(entries.into_iter().map(key).collect()))
}

/// Turns a list into a map. Of entries with the same key, the last wins.
fn to_map(node: &mut Node, entry: impl Fn(String, &At) -> (String, Node)) -> Result<(), Error> {
    let Value::List(list) = &node.value else { return Ok(()) };
    let (mut entries, mut index) = (Vec::<(Key, Node)>::new(), BTreeMap::new());
    for item in list {
        let (name, value) = entry(text(item)?, &item.at);
        let at = *index.entry(name.clone()).or_insert(entries.len());
        match entries.get_mut(at) {
            Some((_, old)) => *old = value,
            None => entries.push((Key { name, at: item.at.clone() }, value)),
        }
    }
    node.value = Value::Map(entries.into());
    Ok(())
}

/// `["A=b", "C"]` as a map. An entry without a separator gets the value `none`.
fn pairs(node: &mut Node, signs: &[char], none: &Value) -> Result<(), Error> {
    to_map(node, |text, at| match text.split_once(signs) {
        Some((name, value)) => (name.to_owned(), Node::text(at, value)),
        None => (text, Node::new(at, none.clone())),
    })
}

/// An entry of a list that has to be a text.
fn text(item: &Node) -> Result<String, Error> {
    item.scalar()
        .ok_or_else(|| Error::at(&item.at, format!("expected a string, found {}", item.kind())))
}

/// `[a, b]` as `{ a: …, b: … }`.
fn names(node: &mut Node, value: impl Fn(&At) -> Node) -> Result<(), Error> {
    to_map(node, |name, at| (name, value(at)))
}

/// `a` as `[a]`.
fn list(node: &mut Node) {
    if node.scalar().is_some() {
        node.value = Value::List(vec![node.clone()]);
    }
}

fn each(node: &mut Node, change: impl Fn(&mut Node) -> Result<(), Error>) -> Result<(), Error> {
    match &mut node.value {
        Value::List(list) => list.iter_mut().try_for_each(change),
        _ => Ok(()),
    }
}

/// Expands the short forms of a service.
pub(crate) fn service(service: &mut Node, base: &Base<'_>) -> Result<(), Error> {
    let Value::Map(entries) = &mut service.value else { return Ok(()) };
    for (key, node) in entries.iter_mut() {
        match key.name.as_str() {
            "environment" => pairs(node, &['='], &Value::Null)?,
            "labels" | "annotations" | "sysctls" => {
                pairs(node, &['='], &Value::Text(String::new()))?;
            }
            "extra_hosts" => pairs(node, &['=', ':'], &Value::Null)?,
            "depends_on" => {
                names(node, |at| {
                    let defaults = [("condition", "service_started"), ("required", "true")];
                    map(at, defaults.map(|(key, text)| (key, Node::text(at, text))).into())
                })?;
            }
            "networks" => names(node, |at| Node::new(at, Value::Null))?,
            "profiles" => node.items().iter().try_for_each(check_string)?,
            "command" | "entrypoint" if is_typed(node) => list(node),
            "command" | "entrypoint" => {
                if let Some(text) = node.scalar() {
                    let words = words::split(&text)
                        .map_err(|error| Error::at(&node.at, error.to_string()))?;
                    let words = words.into_iter().map(|word| Node::text(&node.at, word)).collect();
                    node.value = Value::List(words);
                }
            }
            "healthcheck" => {
                if let Some(test) = node.get_mut("test")
                    && test.scalar().is_some()
                {
                    test.value = Value::List(vec![Node::text(&test.at, "CMD-SHELL"), test.clone()]);
                }
            }
            "deploy" => {
                if let Some(labels) = node.get_mut("labels") {
                    pairs(labels, &['='], &Value::Text(String::new()))?;
                }
            }
            "build" => build(node, base)?,
            "env_file" => {
                list(node);
                each(node, |item| {
                    if item.scalar().is_some() {
                        *item = map(&item.at, vec![("path", item.clone())]);
                    }
                    if let Some(path) = item.get("path").cloned() {
                        item.set("path", base.path(&path)?);
                        if base.is_main {
                            item.set(WRITTEN_SOURCE, path);
                        }
                    }
                    Ok(())
                })?;
            }
            "volumes" => each(node, |item| volume(item, base))?,
            "ports" => ports::canonical(node)?,
            "secrets" | "configs" => each(node, |item| {
                if item.scalar().is_some() {
                    *item = map(&item.at, vec![("source", item.clone())]);
                }
                Ok(())
            })?,
            "tmpfs" | "dns" | "dns_search" | "dns_opt" | "label_file" => list(node),
            _ => {}
        }
        if let Value::List(list) = &mut node.value
            && !matches!(key.name.as_str(), "command" | "entrypoint")
        {
            deduplicate(list, &key.name);
        }
    }
    Ok(())
}

fn build(node: &mut Node, base: &Base<'_>) -> Result<(), Error> {
    if node.scalar().is_some() {
        *node = map(&node.at, vec![("context", node.clone())]);
    }
    if let Some(context) = node.get_mut("context")
        && !context.scalar().is_some_and(|text| text.contains("://") || text.starts_with("git@"))
    {
        *context = base.path(context)?;
    }
    if let Some(args) = node.get_mut("args") {
        pairs(args, &['='], &Value::Null)?;
    }
    Ok(())
}

/// Expands `SOURCE:TARGET:OPTIONS`.
fn volume(item: &mut Node, base: &Base<'_>) -> Result<(), Error> {
    let at = item.at.clone();
    let Some(text) = item.scalar() else {
        let is_bind = item.get("type").and_then(Node::scalar).as_deref() == Some("bind");
        if let Some(source) = item.get("source").filter(|_| is_bind).cloned() {
            item.set("source", base.path(&source)?);
            item.set(WRITTEN_SOURCE, source);
        }
        return Ok(());
    };
    let mut parts = text.split(':');
    let (first, second) = (parts.next().unwrap_or_default(), parts.next());
    let (options, more) = (parts.next().unwrap_or_default(), parts.next());
    if more.is_some() || first.is_empty() || second == Some("") {
        let error = Error::at(&at, format!("`{text}` is not a valid volume mount"));
        return Err(error.help(match first.is_empty() {
            true => "the volume's source before the colon is empty; check for an unset variable",
            false => "volumes are written SOURCE:TARGET or SOURCE:TARGET:ro",
        }));
    }
    let Some(target) = second else {
        *item =
            map(&at, vec![("type", Node::text(&at, "volume")), ("target", Node::text(&at, first))]);
        return Ok(());
    };
    let is_path = first.starts_with(['/', '.', '~']);
    let source = match is_path {
        true => base.path(&Node::text(&at, first))?,
        false => Node::text(&at, first),
    };
    let kind = if is_path { "bind" } else { "volume" };
    let mut entries = vec![
        ("type", Node::text(&at, kind)),
        ("source", source),
        (WRITTEN_SOURCE, Node::text(&at, first)),
        ("target", Node::text(&at, target)),
    ];
    for option in options.split(',') {
        match option {
            "ro" | "rw" => {
                entries.retain(|(key, _)| *key != "read_only");
                entries.push((
                    "read_only",
                    Node::text(&at, if option == "ro" { "true" } else { "false" }),
                ));
            }
            // Docker would mount it for writing.
            "RO" | "Ro" | "readonly" | "read-only" | "read_only" => {
                entries.push(("read_only", Node::text(&at, option)));
            }
            "nocopy" => {
                entries.push(("volume", map(&at, vec![("nocopy", Node::text(&at, "true"))])))
            }
            "shared" | "rshared" | "slave" | "rslave" => {
                let way = map(&at, vec![("propagation", Node::text(&at, option))]);
                entries.push(("bind", way));
            }
            // Defaults, SELinux labels, and hints for Docker Desktop.
            "" | "private" | "rprivate" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            // No reader consumes it, so it gets a note.
            _ => entries.push(("option", map(&at, vec![(option, Node::text(&at, "true"))]))),
        }
    }
    *item = map(&at, entries);
    Ok(())
}
