//! `x-quelea` on a volume or a mount: keys of `[[volume]]` that Compose has no word for.

use compact::BTreeSet;

use crate::Error;
use crate::note::{Notes, Weight};
use crate::write::{Table, Toml};
use crate::yaml::{Node, Value};

pub(super) const KEY: &str = "x-quelea";

/// Copies the options into an entry. The spec parser checks their values.
pub(super) fn apply(options: &Node, entry: &mut Table, notes: &mut Notes) {
    options.consume();
    if !options.is_null() && !matches!(options.value, Value::Map(_)) {
        let note = "expected a map, such as { size: 10Gi }";
        notes.change("unknown-keys", KEY, "", &options.at, note);
    }
    for (key, value) in options.entries().iter().filter(|(_, value)| !value.is_null()) {
        let shown = format!("{KEY}.{}", key.name);
        match key.name.as_str() {
            "size" | "class" | "retain" | "single_node" | "replicas"
                if entry.get("external").is_some() =>
            {
                let note = "ignored for a volume that this file does not create";
                notes.add(Weight::Differs, &shown, "", &key.at, note);
            }
            "size" | "class" | "retain" | "copy" | "replicas" => {
                entry.set(&key.name, toml(&key.name, value))
            }
            "single_node" | "exclusive" => {
                entry.set(&key.name, crate::load::is_true(options, &key.name))
            }
            _ => {
                let note = "unknown volume option; the options are size, class, replicas, \
                            single_node, exclusive, retain and copy";
                notes.change("unknown-keys", &shown, "", &key.at, note);
            }
        }
    }
}

fn toml(key: &str, node: &Node) -> Toml {
    let entry = |(key, node): &(crate::yaml::Key, Node)| (key.name.clone(), toml(&key.name, node));
    match &node.value {
        Value::Map(map) => Toml::Table(Table(map.iter().map(entry).collect())),
        Value::List(list) => Toml::List(list.iter().map(|item| toml(key, item)).collect()),
        _ => {
            let text = node.literal().unwrap_or_default();
            let count = text.parse().ok().filter(|_| ["keep", "replicas"].contains(&key));
            count.map_or_else(|| text.into(), Toml::Number)
        }
    }
}

/// `copy.run` is a command of one image, so it must be clear which service runs it.
pub(super) fn check_one_runner(
    volume: &str,
    options: &Node,
    pods: &BTreeSet<String>,
) -> Result<(), Error> {
    let Some(run) = options.at_path("copy.run").filter(|_| pods.len() > 1) else { return Ok(()) };
    let services: Vec<&str> = pods.iter().map(String::as_str).collect();
    let message = format!(
        "`copy.run` of the volume `{volume}` needs one service to run in, but {} mount it",
        services.join(", ")
    );
    let help = "move `copy` into `x-quelea` of one service's mount, written in the long syntax";
    Err(Error::at(&run.at, message).help(help))
}
