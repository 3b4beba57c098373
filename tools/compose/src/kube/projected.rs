//! `configMap`, `secret` and `projected` volumes, as the files that they hold.

use super::{Cx, Object};
use crate::load::is_true;
use crate::note::Weight;
use crate::yaml::Node;

/// One key of a ConfigMap or a Secret.
pub(super) struct File {
    pub(super) is_secret: bool,
    pub(super) map: String,
    pub(super) key: String,
    /// Below the mount.
    pub(super) path: String,
    pub(super) mode: Option<u32>,
}

/// The files of a pod's volume; `None` if it has another type.
pub(super) fn files(cx: &mut Cx<'_>, object: &Object<'_>, volume: &Node) -> Option<Vec<File>> {
    let Some(projected) = volume.get("projected") else {
        return of_source(cx, object, volume, None);
    };
    let mut files = Vec::new();
    for source in projected.items_at("sources") {
        match of_source(cx, object, source, Some(projected)) {
            Some(more) => files.extend(more),
            None => {
                source.consume();
                let kind = source.entries().first().map_or("", |(key, _)| key.name.as_str());
                let note = "only ConfigMaps and Secrets are projected; this file is left out";
                let key = format!("projected: {kind}");
                cx.notes.add(Weight::Lacking, &key, &object.name, &source.at, note);
            }
        }
    }
    // A later source replaces the file of an earlier one.
    let mut paths = compact::BTreeSet::new();
    files.reverse();
    files.retain(|file| paths.insert(file.path.clone()));
    files.reverse();
    Some(files)
}

fn of_source(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    source: &Node,
    projected: Option<&Node>,
) -> Option<Vec<File>> {
    let (kind, node) =
        ["configMap", "secret"].iter().find_map(|kind| Some((*kind, source.get(kind)?)))?;
    let is_secret = kind == "secret";
    let map = node.text_at("secretName").or_else(|| node.text_at("name")).unwrap_or_default();
    cx.index.budget.spend_bytes(node.items_at("items").len() * map.len());
    let default_mode = mode(projected.unwrap_or(node), "defaultMode");
    let file = |key: String, path: String, mode: Option<u32>| File {
        is_secret,
        map: map.clone(),
        key,
        path,
        mode: mode.or(default_mode),
    };
    let item = |item: &Node| {
        let text = |key: &str| item.text_at(key).unwrap_or_default();
        file(text("key"), text("path"), mode(item, "mode"))
    };
    let mut files: Vec<File> = node.items_at("items").iter().map(item).collect();
    if files.is_empty() {
        let keys = cx.keys(is_secret, &object.namespace, &map);
        files.extend(keys.into_iter().map(|key| file(key.clone(), key, None)));
    }
    if !is_true(node, "optional")
        && files.is_empty()
        && !cx.has_map(is_secret, &object.namespace, &map)
    {
        let note =
            "the ConfigMap or Secret is not in the input files, so its files would be missing";
        match projected {
            // Earlier releases accepted any projected volume.
            Some(_) => cx.notes.add(Weight::Lacking, "projected", &map, &source.at, note),
            None => cx.notes.change("missing-files", kind, &map, &source.at, note),
        }
    }
    Some(files)
}

/// Octal where it begins with a 0, as YAML 1.1 has it, else decimal.
fn mode(node: &Node, key: &str) -> Option<u32> {
    node.integer_at(key).filter(|mode| *mode <= 0o777)
}
