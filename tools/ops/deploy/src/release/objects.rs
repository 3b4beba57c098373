//! The stored source objects that a revision changes. Their former bodies are kept beside the
//! revision, so that a rollback can bring them back.

use std::io::{Read as _, Write as _};

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use gossip::Record;
use ops_context::context::Context;
use planner::script::Value;
use records::{Internal, Key};
use releases::Stage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::revisions::{Entry, PREFIX, REVISIONS_MAX, Revisions};
use crate::app::author;

/// The most that a compressed record may expand to.
const EXPANDED_BYTES_MAX: u64 = 32 << 20;

/// Bodies are JSON; `None` stands for no object.
#[derive(Clone, Debug)]
pub struct ObjectChange {
    pub key: String,
    pub before: Option<String>,
    pub after: Option<String>,
    /// Whether the project differs by it, and not only the place of a file.
    pub is_edit: bool,
    /// A workload that was added stays listed when it is retired.
    pub is_undone: bool,
    /// Secrets keep their newest values in a rollback, and so do their objects.
    pub is_rolled_back: bool,
}

impl ObjectChange {
    pub(super) fn namespace(&self) -> &str {
        self.key.split('/').nth(1).unwrap_or_default()
    }
}

/// The body of `quelea-revision-objects-<slot>`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct FormerObjects {
    /// With `at_ms`, it tells whether the slot still belongs to a revision.
    revision: u64,
    at_ms: u64,
    /// By the names of their configs.
    bodies: BTreeMap<String, Option<String>>,
    /// See [`author::limits`].
    author_namespaces: Vec<String>,
}

/// Clients of release 0.5 take any JSON under these names for a revision, so it is compressed.
pub fn pack(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    packed.write_all(&serde_json::to_vec(value)?)?;
    Ok(packed.finish()?)
}

#[must_use]
pub fn unpack<T: DeserializeOwned>(record: &Record) -> Option<T> {
    let mut json = Vec::new();
    GzDecoder::new(record.body.as_deref()?).take(EXPANDED_BYTES_MAX).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

fn key(namespace: &str, revision: u64) -> String {
    Key::Config(namespace, &format!("{PREFIX}objects-{}", revision % REVISIONS_MAX)).to_string()
}

/// The writes of each stage of a release.
pub(super) fn staged(changes: &[ObjectChange], entry: &Entry) -> Result<Vec<Value>> {
    let value = |stage, key: &str, body: Option<Vec<u8>>| Value {
        body,
        is_history: true,
        ..Value::new(stage, key.to_owned(), Vec::new())
    };
    let (mut values, bytes) =
        (Vec::new(), |body: &Option<String>| body.clone().map(String::into_bytes));
    for ObjectChange { key, before, after, is_undone, .. } in changes {
        values.push(value(Stage::Forward, key, bytes(after)));
        if *is_undone {
            values.push(value(Stage::Undo, key, bytes(before)));
            values.push(value(Stage::Confirm, key, bytes(after)));
        }
    }
    for namespace in BTreeSet::from_iter(changes.iter().map(ObjectChange::namespace)) {
        let own = changes.iter().filter(|it| it.namespace() == namespace && it.is_rolled_back);
        let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
        let bodies = own.map(|it| (name(&it.key), it.before.clone())).collect();
        let Entry { revision, at_ms, .. } = *entry;
        let former = FormerObjects { revision, at_ms, bodies, author_namespaces: Vec::new() };
        values.push(value(Stage::Stop, &key(namespace, revision), Some(pack(&former)?)));
    }
    Ok(values)
}

/// Adds an author's limits to the body of a source object.
fn limited(namespace: &str, body: &str, limits: &[String]) -> Option<String> {
    let mut object: serde_json::Map<_, _> = serde_json::from_str(body).ok()?;
    let own = object.get("author_namespaces").cloned().map(serde_json::from_value::<Vec<String>>);
    let limits =
        author::intersection(namespace, &[limits, &own.transpose().ok()?.unwrap_or_default()]);
    if limits.is_empty() {
        return Some(body.to_owned());
    }
    object.insert("author_namespaces".into(), limits.into());
    serde_json::to_string(&object).ok()
}

/// The body with which another key can sign a record of source objects, without lending them its
/// rights. `None` for any other record.
pub async fn with_author_limits(context: &Context, record: &Record) -> Result<Option<Vec<u8>>> {
    let Some(Key::Config(namespace, name)) = Key::parse(&record.key) else { return Ok(None) };
    let is_former = name.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with("objects-"));
    if !is_former && Internal::of_name(name) != Some(Internal::Source) {
        return Ok(None);
    }
    let limits = author::limits(&context.trust().await?, record);
    if let Some(mut former) = unpack::<FormerObjects>(record).filter(|_| is_former) {
        former.author_namespaces =
            author::intersection(namespace, &[&limits, &former.author_namespaces]);
        return pack(&former).map(Some);
    }
    let text = record.body.as_deref().and_then(|body| str::from_utf8(body).ok());
    Ok(text.and_then(|text| limited(namespace, text, &limits)).map(String::into_bytes))
}

/// Returns what makes the source objects those before these revisions, which are in their order.
pub async fn before(
    context: &Context,
    revisions: &Revisions,
    later: &[&Entry],
) -> Result<Vec<ObjectChange>> {
    let (mut wanted, trust) = (BTreeMap::new(), context.trust().await?);
    for namespace in revisions.namespaces() {
        for entry in later {
            let Some(record) = context.record(&key(namespace, entry.revision)).await? else {
                continue;
            };
            let is_own =
                |it: &FormerObjects| (it.revision, it.at_ms) == (entry.revision, entry.at_ms);
            let Some(former) = unpack(&record).filter(is_own) else { continue };
            let signer = author::limits(&trust, &record);
            let limits = author::intersection(namespace, &[&signer, &former.author_namespaces]);
            for (name, body) in former.bodies {
                if Internal::of_name(&name) == Some(Internal::Source) && !name.contains('/') {
                    let body = body.and_then(|body| limited(namespace, &body, &limits));
                    wanted.entry(Key::Config(namespace, &name).to_string()).or_insert(body);
                }
            }
        }
    }
    let mut changes = Vec::new();
    for (key, after) in wanted {
        let now = context.record(&key).await?;
        let before = match &now {
            Some(record) => with_author_limits(context, record).await?,
            None => None,
        };
        let before = before.and_then(|body| String::from_utf8(body).ok());
        if before != after {
            let (is_edit, is_undone, is_rolled_back) = (true, false, true);
            changes.push(ObjectChange { key, before, after, is_edit, is_undone, is_rolled_back });
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_can_only_narrow_the_limits_of_its_signer() {
        let limits = |body: &str, signer: &[&str]| {
            let signer = Vec::from_iter(signer.iter().map(|it| (*it).to_owned()));
            let body: serde_json::Value =
                serde_json::from_str(&limited("blog", body, &signer)?).ok()?;
            Some(body["author_namespaces"].to_string())
        };
        assert_eq!(limits("{}", &[]).unwrap(), "null");
        assert_eq!(limits("{}", &["blog"]).unwrap(), r#"["blog"]"#);
        assert_eq!(limits(r#"{"author_namespaces":["shop"]}"#, &["blog"]).unwrap(), r#"["blog"]"#);
        assert_eq!(limits(r#"{"author_namespaces":["blog"]}"#, &[]).unwrap(), r#"["blog"]"#);
        assert_eq!(limits("[1]", &["blog"]), None);
    }
}
