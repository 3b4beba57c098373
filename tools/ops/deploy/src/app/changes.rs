//! The difference between two specs, key by key.

use compact::BTreeMap;
use compact::BTreeSet;
use serde::Serialize;
use toml::{Table, Value};

use ops_context::redact;

/// Longer values are truncated in the summary.
const VALUE_MAX: usize = 32;
/// The number of changes in a one-line summary.
const CHANGES_MAX: usize = 4;

/// A spec key whose value changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// `replicas`, `container.web.env.MODE`.
    pub key: String,
    /// The value in TOML syntax; `None` if the key is new.
    pub before: Option<String>,
    pub after: Option<String>,
}

impl Change {
    /// The name of a config file or of mounted content, whose versions have hashes as names.
    fn mounted_files(&self) -> Option<String> {
        let texts = || self.after.iter().chain(&self.before).chain([&self.key]);
        if texts().any(|text| text.contains(client::types::CONTENT_REPOSITORY)) {
            return Some("mounted files".into());
        }
        let (name, _) = texts()
            .filter_map(|text| text.split_once(".v-"))
            .find(|(_, rest)| rest.bytes().take(12).filter(u8::is_ascii_hexdigit).count() == 12)?;
        let name = name.split_once(".configs.").map_or(name, |(_, name)| name);
        Some(format!("config {}", name.trim_start_matches(['"', '[', '{', ' '])))
    }

    pub fn is_image(&self) -> bool {
        self.key.starts_with("container.") && self.key.ends_with(".image")
    }
}

/// Returns the keys that differ, without passwords; `None` if either text is not TOML.
pub fn changes(before: &str, now: &str) -> Option<Vec<Change>> {
    let hidden = |Change { key, before, after }| {
        let hide = |value: String| match key.contains(".env.") && redact::is_password_name(&key) {
            true => format!("{:?}", redact::HIDDEN),
            false => redact::passwords(&value),
        };
        Change { before: before.map(hide), after: after.map(hide), key }
    };
    Some(exact_changes(before, now)?.into_iter().map(hidden).collect())
}

/// As [`changes`], with passwords: for programs that may read both specs anyway.
pub fn exact_changes(before: &str, now: &str) -> Option<Vec<Change>> {
    let (before, now) = (flat(before)?, flat(now)?);
    let mut keys: Vec<&String> = before.keys().chain(now.keys()).collect();
    keys.sort();
    keys.dedup();
    let change = |key: &String| {
        let (before, after) = (before.get(key).cloned(), now.get(key).cloned());
        let key = key.clone();
        (before != after).then_some(Change { key, before, after })
    };
    Some(keys.into_iter().filter_map(change).collect())
}

/// Flattens a spec into values by dotted key.
fn flat(text: &str) -> Option<BTreeMap<String, String>> {
    let mut flat = BTreeMap::new();
    add(&mut flat, "", &Value::Table(text.parse::<Table>().ok()?));
    Some(flat)
}

fn add(flat: &mut BTreeMap<String, String>, path: &str, value: &Value) {
    let below = |name: &str| match path {
        "" => name.to_owned(),
        path => format!("{path}.{name}"),
    };
    match value {
        Value::Table(table) if !table.is_empty() => {
            table.iter().for_each(|(name, value)| add(flat, &below(name), value));
        }
        Value::Array(items) if items.iter().any(Value::is_table) => {
            for (at, item) in items.iter().enumerate() {
                add(flat, &below(&name(item).unwrap_or_else(|| at.to_string())), item);
            }
        }
        value => drop(flat.insert(path.to_owned(), value.to_string())),
    }
}

/// Returns the field that identifies a list element, so that an insertion does not shift the
/// others.
fn name(item: &Value) -> Option<String> {
    ["name", "volume", "port", "path", "by"].into_iter().find_map(|key| match item.get(key)? {
        Value::String(name) => Some(name.clone()),
        Value::Integer(number) => Some(number.to_string()),
        _ => None,
    })
}

/// Formats a one-line summary: `replicas 2 → 3, env.MODE = "fast"`.
pub fn summary(changes: &[Change]) -> String {
    let short = |text: &String| match text.char_indices().nth(VALUE_MAX) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.clone(),
    };
    let container = common_prefix(changes);
    let word = |change: &Change| {
        let key = change.key.strip_prefix(&container).unwrap_or(&change.key);
        match (&change.before, &change.after) {
            (Some(before), Some(after)) => format!("{key} {} → {}", short(before), short(after)),
            (None, Some(after)) => format!("{key} = {}", short(after)),
            (_, None) => format!("no {key}"),
        }
    };
    let files = BTreeSet::from_iter(changes.iter().filter_map(Change::mounted_files));
    let (images, others): (Vec<_>, Vec<_>) =
        changes.iter().filter(|it| it.mounted_files().is_none()).partition(|it| it.is_image());
    let words = images.into_iter().map(word).chain(files).chain(others.into_iter().map(word));
    let mut summary = Vec::from_iter(words);
    if summary.len() > CHANGES_MAX {
        let more = summary.drain(CHANGES_MAX..).count();
        summary.push(format!("{more} more"));
    }
    summary.join(", ")
}

/// Returns the prefix to omit: `container.NAME.` if only one container changed.
fn common_prefix(changes: &[Change]) -> String {
    let mut names = changes.iter().filter_map(|change| {
        let (name, _) = change.key.strip_prefix("container.")?.split_once('.')?;
        Some(name)
    });
    match names.next() {
        Some(first) if names.all(|name| name == first) => format!("container.{first}."),
        _ => "container.".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_keys_are_named_with_their_values() {
        let spec = |top: &str, more: &str| {
            format!("app = \"a\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n{more}")
        };
        let summarize = |before: &str, now: &str| summary(&changes(before, now).unwrap());
        let old = spec("replicas = 2", "env = { A = 1, B = \"x\" }");
        assert_eq!(summarize(&old, &old.replace("= 2", "= 3 # more")), "replicas 2 → 3");
        let new = spec("", "env = { A = 2 }\nports = { web = 80 }");
        assert_eq!(summarize(&old, &new), "env.A 1 → 2, no env.B, ports.web = 80, no replicas");
        let more = old.replace("i:1", &"i".repeat(40))
            + "\n[[container]]\nname = \"log\"\nimage = \"l\"\n";
        let text = summarize(&old, &more);
        assert!(text.starts_with("c.image \"i:1\" → \"iii") && text.contains("…"), "{text}");
        assert!(text.ends_with("log.image = \"l\", log.name = \"log\""), "{text}");
        let login = spec("", "env = { DB_PASSWORD = 'old', URL = 'pg://a:old@db' }");
        assert_eq!(
            summarize(&login, &login.replace("old", &"new".repeat(20))),
            r#"env.DB_PASSWORD "***" → "***", env.URL "pg://a:***@db" → "pg://a:***@db""#
        );
        assert_eq!(changes(&old, "app ="), None);
    }

    #[test]
    fn inserted_element_does_not_change_the_others() {
        let publish = |ports: &[u16]| -> String {
            ports.iter().map(|port| format!("[[publish]]\nport = {port}\n")).collect()
        };
        let changes = changes(&publish(&[80, 443]), &publish(&[80, 81, 443])).unwrap();
        assert_eq!(changes.len(), 1, "{changes:?}");
        assert_eq!(changes[0].key, "publish.81.port");
    }

    #[test]
    fn a_summary_begins_with_images_and_names_a_config_file_once() {
        let spec = |image: &str, hash: &str| {
            let config = format!("{{ name = 'app.conf.v-{hash}', path = '/etc/app.conf' }}");
            format!("[[container]]\nname = 'c'\nimage = '{image}'\nconfigs = [{config}]")
        };
        let all = changes(&spec("web:1", "0123456789ab"), &spec("web:2", "ba9876543210")).unwrap();
        assert_eq!(summary(&all), r#"image "web:1" → "web:2", config app.conf"#);
    }
}
