//! Merges override files, included files and `extends`.

use compact::{BTreeMap, btree_map::Entry};

use crate::ordered::OrderedMap;
use crate::schema::ENTRIES_MAX;
use crate::yaml::{Key, Merge, Node, Value};

/// The key of a mount or an `env_file` that keeps its path as it was before it was made absolute.
pub(crate) const WRITTEN_SOURCE: &str = "written source";

/// The keys that a document marks `!reset` or `!override`. `None` stands for a marked key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tags(BTreeMap<String, Option<Tags>>);

impl Tags {
    /// Takes the tags out of a document, together with the values that are `!reset`.
    pub(crate) fn take(node: &mut Node) -> Self {
        let mut tags = Self::default();
        match &mut node.value {
            Value::Map(map) => map.retain_mut(|(key, node)| {
                let (merge, inner) = (std::mem::take(&mut node.merge), Self::take(node));
                if merge != Merge::Deep || !inner.0.is_empty() {
                    tags.0.insert(key.name.clone(), (merge == Merge::Deep).then_some(inner));
                }
                merge != Merge::Reset
            }),
            Value::List(list) => list.retain_mut(|node| {
                Self::take(node);
                std::mem::take(&mut node.merge) != Merge::Reset
            }),
            _ => {}
        }
        tags
    }

    pub(crate) fn below(&self, key: &str) -> Option<&Self> {
        self.0.get(key)?.as_ref()
    }

    /// Removes the marked keys from a value that the document is about to override.
    pub(crate) fn clear(&self, base: &mut Node) {
        let Value::Map(map) = &mut base.value else { return };
        for (key, inner) in &self.0 {
            if let Some((inner, node)) = inner.as_ref().zip(map.value_mut(key)) {
                inner.clear(node);
            }
        }
        if self.0.iter().any(|(key, inner)| inner.is_none() && map.entry(key).is_some()) {
            map.retain(|(key, _)| !matches!(self.0.get(&key.name), Some(None)));
        }
    }
}

/// Merges `over` into `base`. Both are in the long form of `canonical`, at `path` in a document.
pub(crate) fn merge(base: &mut Node, over: Node, path: &[&str]) {
    let in_service = match path {
        ["services", _, rest @ ..] => rest,
        _ => &[],
    };
    let is_replaced = match in_service {
        ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _] => true,
        // A variable without a value is taken from the shell.
        ["environment" | "labels" | "extra_hosts", _] | ["build", "args", _] => true,
        ["logging"] => {
            base.text_at("driver").zip(over.text_at("driver")).is_some_and(|(old, new)| old != new)
        }
        _ => false,
    };
    match (&mut base.value, over.value) {
        (_, Value::Null) if !is_replaced => {}
        (Value::Map(map), Value::Map(more)) if !is_replaced => merge_maps(map, more, path),
        (Value::List(list), Value::List(more)) if !is_replaced => {
            // A longer list is refused, or is not read.
            let is_short = list.len() <= ENTRIES_MAX;
            list.extend(more);
            if is_short {
                deduplicate(list, path.last().copied().unwrap_or_default());
            }
        }
        (_, value) => *base = Node::new(&over.at, value),
    }
}

fn merge_maps(map: &mut OrderedMap<Key, Node>, more: OrderedMap<Key, Node>, path: &[&str]) {
    for (key, node) in more {
        match map.value_mut(&key.name) {
            Some(old) => merge(old, node, &[path, &[&key.name]].concat()),
            None => map.push((key, node)),
        }
    }
}

/// Adds the services, volumes and other resources of an included project to a document. Where both
/// define one, the document overrides the included definition.
pub(crate) fn add_included(document: &mut Node, included: Node) {
    let Value::Map(sections) = included.value else { return };
    for (section, node) in sections {
        let section = section.name.as_str();
        if !matches!(section, "services" | "volumes" | "networks" | "secrets" | "configs") {
            continue;
        }
        let Some(Node { value: Value::Map(own), .. }) = document.get_mut(section) else {
            document.set(section, node);
            continue;
        };
        let Value::Map(entries) = node.value else { continue };

        for (key, node) in entries {
            match own.value_mut(&key.name) {
                Some(old) => {
                    let over = std::mem::replace(old, node);
                    merge(old, over, &[section, &key.name]);
                }
                None => own.push((key, node)),
            }
        }
    }
}

/// Of the entries that mean the same thing, keeps the last, in the place of the first. `key` is the
/// name of the list.
pub(crate) fn deduplicate(list: &mut Vec<Node>, key: &str) {
    let mut index = BTreeMap::new();
    for node in std::mem::take(list) {
        match identity(&node, key).map(|identity| index.entry(identity)) {
            Some(Entry::Occupied(place)) => list[*place.get()] = node,
            Some(Entry::Vacant(place)) => {
                place.insert(list.len());
                list.push(node);
            }
            None => list.push(node),
        }
    }
}

/// The merge key of a list entry, such as a mount's path in the container.
fn identity(node: &Node, list: &str) -> Option<String> {
    let part = |key: &str, default: &str| node.text_at(key).unwrap_or_else(|| default.to_owned());
    match (list, node.scalar()) {
        ("devices", Some(text)) => Some(text.split(':').nth(1).unwrap_or(&text).to_owned()),
        ("tmpfs", Some(text)) => text.split(':').next().map(str::to_owned),
        (_, Some(text)) => Some(text),
        ("volumes" | "devices", None) => Some(node.text_at("target")?.trim_end_matches('/').into()),
        // Docker Compose reads a file once for each spelling of its path in the main files.
        ("env_file", None) => Some([part("path", ""), part(WRITTEN_SOURCE, "")].join("\n")),
        ("ports", None) => {
            let (address, protocol) = (part("host_ip", "0.0.0.0"), part("protocol", "tcp"));
            Some([address, part("published", ""), part("target", ""), protocol].join("\n"))
        }
        ("secrets" | "configs", None) => {
            let target = node.text_at("target").or_else(|| node.text_at("source"))?;
            let dir = if list == "secrets" { "/run/secrets/" } else { "/" };
            Some(if target.starts_with('/') { target } else { format!("{dir}{target}") })
        }
        _ => None,
    }
}
