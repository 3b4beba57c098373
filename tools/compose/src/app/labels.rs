//! The labels of a service or workload, as those of its app.

use sched::spec::{SITE_LABEL, SOURCE_APP_LABEL};

use crate::Request;
use crate::write::{Document, Table};
use crate::yaml::Node;

/// Stands for a value that a spec cannot hold, so that `-l KEY` and `-l !KEY` still see the label.
const OTHER_VALUE: &str = "_";

/// Whether a spec can have this label, and gives it no meaning of its own.
pub(crate) fn has_key(key: &str) -> bool {
    is_word(key) && !["namespace", SITE_LABEL].contains(&key) && !key.starts_with("quelea/")
}

pub(crate) fn is_word(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
}

/// Gives a document with its containers the labels of two maps. The second overrides the first.
pub(crate) fn set(request: &Request, maps: [Option<&Node>; 2], document: &mut Document) {
    let app = document.top.text("app").and_then(|app| app.split_once('/'));
    let (namespace, app) = app.unwrap_or_default();
    let mut labels = Table::default();
    for (key, value) in maps.into_iter().flatten().flat_map(Node::entries) {
        match (key.name.as_str(), value.scalar().unwrap_or_default()) {
            (key, _) if !has_key(key) || crate::routes::reads(key) => {}
            (key, value) if key != "app" && !is_word(&value) => labels.set(key, OTHER_VALUE),
            (_, value) if !is_word(&value) => {}
            ("app", value) if value == app => {}
            ("app", value) => labels.set(SOURCE_APP_LABEL, value),
            (key, value) => labels.set(key, value),
        }
    }
    // Any change of its spec runs a job again, so one without labels gets them with its next image.
    let images = || document.containers.iter().filter_map(|it| it.table.text("image"));
    let is_kept = document.top.text("kind") == Some("job")
        && request.flock.specs.iter().any(|spec| {
            (&*spec.namespace, &*spec.app) == (namespace, app)
                && labels.0.iter().all(|(key, _)| !spec.labels.contains_key(key))
                && spec.containers.iter().map(|it| it.image.as_str()).eq(images())
        });
    if !labels.is_empty() && !is_kept {
        document.top.set("labels", labels);
    }
}
