//! Merges override files and `extends`.

use crate::yaml::{Key, Merge, Node, Value};

/// Keys of a service whose later value replaces the earlier one whole.
const REPLACED: [&str; 2] = ["command", "entrypoint"];

/// Merges `over` into `base`. Both are in the long form of `canonical`.
pub(crate) fn merge(base: &mut Node, over: Node, path: &[&str]) {
    if over.merge == Merge::Override {
        *base = Node { merge: Merge::Deep, ..over };
        return;
    }
    let name = path.last().copied().unwrap_or_default();
    let replaced = path.len() == 3 && path[0] == "services" && REPLACED.contains(&name)
        || path.ends_with(&["healthcheck", "test"]);
    let at = over.at.clone();
    match (&mut base.value, over.value) {
        (Value::Map(_), Value::Null) => {}
        (Value::Map(_), Value::Map(map)) => {
            if name == "logging" && driver(base) != map_driver(&map) {
                base.value = Value::Map(map);
                return;
            }
            for (key, node) in map {
                put(base, key, node, path);
            }
        }
        (Value::List(list), Value::List(more)) if !replaced => {
            for node in more {
                let same = |old: &&mut Node| identity(old, name) == identity(&node, name);
                match list.iter_mut().find(same) {
                    Some(old) => *old = node,
                    None => list.push(node),
                }
            }
        }
        (old, value) => {
            *old = value;
            base.at = at;
        }
    }
}

fn driver(logging: &Node) -> Option<String> {
    logging.get("driver").and_then(Node::scalar)
}

fn map_driver(logging: &[(Key, Node)]) -> Option<String> {
    logging.iter().find(|(key, _)| key.name == "driver").and_then(|(_, node)| node.scalar())
}

fn put(base: &mut Node, key: Key, node: Node, path: &[&str]) {
    if node.merge == Merge::Reset {
        base.remove(&key.name);
        return;
    }
    let mut path = path.to_vec();
    path.push(&key.name);
    match base.get_mut(&key.name) {
        Some(old) => merge(old, node, &path),
        None => {
            if let Value::Map(map) = &mut base.value {
                map.push((key.clone(), node));
            }
        }
    }
}

/// The merge key of a list entry: a volume's path, or a port with all its fields.
fn identity(node: &Node, list: &str) -> String {
    let parts: &[&str] = match list {
        "volumes" => &["target"],
        "ports" => &["target", "published", "protocol", "host_ip"],
        "secrets" | "configs" => &["source", "target"],
        "env_file" => &["path"],
        _ => &[],
    };
    let part = |key: &&str| node.get(key).and_then(Node::scalar).unwrap_or_default();
    match node.scalar() {
        Some(text) => text,
        None if parts.is_empty() => format!("{:?}", node.value),
        None => parts.iter().map(part).collect::<Vec<_>>().join("\n"),
    }
}

/// Removes `!reset` values that had nothing to reset.
pub(crate) fn drop_resets(node: &mut Node) {
    match &mut node.value {
        Value::Map(map) => {
            map.retain(|(_, node)| node.merge != Merge::Reset);
            map.iter_mut().for_each(|(_, node)| drop_resets(node));
        }
        Value::List(list) => list.iter_mut().for_each(drop_resets),
        _ => {}
    }
}
