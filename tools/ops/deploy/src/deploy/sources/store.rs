//! The records of source objects: one config for each, so that commands on different files do not
//! overwrite each other. The values of a Secret are secrets of their own.

use crate::app::author;
use crate::release::objects::ObjectChange;
use std::fmt;

use anyhow::{Context as _, Result};
use compact::{BTreeMap, BTreeSet};
use compose::{Source, SourceObject, ValueObject};
use gossip::Record;
use records::Key;
use serde::{Deserialize, Serialize};

use super::SourceSet;
use crate::app::stack::Member;
use ops_context::context::Context;
use ops_objects::values;

/// Begins the names of these configs.
pub(super) const PREFIX: &str = records::Internal::Source.name();
/// Stands for the value of a secret that this operator cannot read.
pub(super) const SEALED: &[u8] = b"quelea-sealed:value";

/// By the keys of their records.
pub(super) type Entries = BTreeMap<String, Entry>;

/// One object, with the input that it last came from.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Entry {
    /// It follows from the record's key, so no namespace speaks for another.
    #[serde(skip)]
    pub(super) namespace: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) app: Option<String>,
    /// A hash of the directory's path.
    pub(super) directory: u64,
    /// The directory's path in its Git work tree, which begins with `/`, or else its name.
    pub(super) place: String,
    /// The file's name; `-` for a pipe.
    pub(super) file: String,
    /// Some of the other apps of that input. By them, any checkout of it is recognised.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) peers: Vec<String>,
    /// Its input has dropped it, but its app is not deleted.
    pub(super) is_orphan: bool,
    /// Empty for a spec, which its app has.
    pub(super) text: String,
    /// For each key of a Secret, the name of its secret.
    pub(super) secrets: BTreeMap<String, String>,
    /// The namespaces of the key that has stored it; empty for all. Its signature adds to them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) author_namespaces: Vec<String>,
    #[serde(skip)]
    pub(super) values: BTreeMap<String, ValueObject>,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

pub(super) fn key(namespace: &str, suffix: &str) -> String {
    Key::Config(namespace, &format!("{PREFIX}{suffix}")).to_string()
}

impl Entry {
    /// An app has one entry, whatever its kind or format.
    pub(super) fn key(&self) -> String {
        let identity = self.app.clone().unwrap_or_else(|| format!("{}/{}", self.kind, self.name));
        key(&self.namespace, &imagefs::Digest::of(identity.as_bytes()).hex()[..20])
    }

    pub(super) fn app(&self) -> Option<String> {
        self.app.as_ref().map(|app| format!("{}/{app}", self.namespace))
    }

    pub(super) fn is_spec(&self) -> bool {
        self.text.is_empty()
    }

    pub(super) fn object(&self) -> SourceObject {
        let Self { namespace, kind, name, app, text, values: secrets, .. } = self.clone();
        SourceObject { namespace, kind, name, app, text, secrets, ..SourceObject::default() }
    }

    /// A secret that was deleted gets no value.
    async fn open(&mut self, context: &Context) -> Result<()> {
        for (own, name) in self.secrets.clone() {
            let key = Key::Sealed(&self.namespace, &name).to_string();
            let Some(record) = context.record(&key).await?.filter(|it| !it.is_tombstone()) else {
                continue;
            };
            let opened =
                values::open(context, &record, &context.records(&format!("{key}/")).await?);
            let (namespace, bytes) =
                (self.namespace.clone(), opened.map_or(SEALED.to_vec(), |it| it.to_vec()));
            self.values.insert(
                own,
                ValueObject { is_secret: true, namespace, name, bytes, source: Source::Stored },
            );
        }
        Ok(())
    }
}

async fn records(context: &Context, namespace: &str) -> Result<Vec<Record>> {
    Ok(context
        .records(&key(namespace, ""))
        .await?
        .into_iter()
        .filter(|it| !it.is_tombstone())
        .collect())
}

async fn write(context: &Context, key: &str, body: Option<Vec<u8>>) -> Result<()> {
    let last = context.record(key).await?;
    if last.as_ref().and_then(|it| it.body.as_deref()) != body.as_deref() {
        context.submit(&context.operator()?.record(key, last.as_ref(), body)).await?;
    }
    Ok(())
}

impl SourceSet {
    fn notes_key(&self) -> String {
        key(self.namespaces().next().unwrap_or("default"), "notes")
    }

    pub(super) async fn read(&mut self, context: &Context) -> Result<()> {
        let trust = context.trust().await?;
        self.operator = Some(context.operator()?.name().to_owned());
        for namespace in self.namespaces.clone() {
            for record in records(context, &namespace).await? {
                let (key, body) = (&record.key, record.body.as_deref().unwrap_or_default());
                self.signers.insert(key.to_string(), record.writer.to_string());
                self.bodies.insert(key.to_string(), String::from_utf8_lossy(body).into_owned());
                if key.ends_with(super::files::NAME) {
                    continue;
                }
                if **key == self.notes_key() {
                    self.notes.fill(serde_json::from_slice(body).unwrap_or_default());
                } else if let Ok(entry) = serde_json::from_slice::<Entry>(body) {
                    let mut entry = Entry { namespace: namespace.clone(), ..entry };
                    let limits = [&author::limits(&trust, &record)[..], &entry.author_namespaces];
                    entry.author_namespaces = author::intersection(&namespace, &limits);
                    entry.open(context).await?;
                    self.before.insert(key.to_string(), entry);
                }
            }
        }
        Ok(())
    }

    /// The records that the command changes.
    pub(in crate::deploy) fn changes(&self) -> Result<Vec<ObjectChange>> {
        let mut changes = Vec::new();
        for key in BTreeSet::from_iter(self.before.keys().chain(self.after.keys())) {
            let [old, new] = [&self.before, &self.after].map(|all| all.get(key));
            let [before, after] = [old, new].map(|it| it.map(serde_json::to_string).transpose());
            let (before, after) = (before?, after?);
            // A limited key does not repeat its limits in its own objects.
            let is_stored = after.as_ref() == self.bodies.get(key)
                && self.signers.get(key) == self.operator.as_ref();
            let Some(entry) = new.or(old).filter(|_| before != after && !is_stored) else {
                continue;
            };
            let is_undone = old.is_some() || entry.app.is_none();
            changes.push(ObjectChange {
                key: key.clone(),
                is_edit: old.map(|it| &it.text) != new.map(|it| &it.text) && entry.app.is_none(),
                is_undone,
                is_rolled_back: is_undone && entry.kind != "Secret",
                before,
                after,
            });
        }
        if let Some((key, after)) =
            self.files.clone().filter(|(key, it)| self.bodies.get(key) != it.as_ref())
        {
            let (before, is_edit) = (self.bodies.get(&key).cloned(), false);
            changes.push(ObjectChange {
                key,
                before,
                after,
                is_edit,
                is_undone: true,
                is_rolled_back: true,
            });
        }
        Ok(changes)
    }

    /// One line for each object besides workloads that the command adds or changes.
    pub(in crate::deploy) fn edits(&self) -> impl Iterator<Item = String> {
        self.after.iter().filter(|(_, it)| it.app.is_none()).filter_map(|(key, new)| {
            match self.before.get(key) {
                Some(old) if old.text == new.text => None,
                Some(_) => Some(format!("{new} changes")),
                None => Some(format!("{new} is added to the project")),
            }
        })
    }

    /// Writes what the command changes, if no release does.
    pub(in crate::deploy) async fn store(&self, context: &Context) -> Result<()> {
        for ObjectChange { key, after, .. } in self.changes()? {
            let written = write(context, &key, after.map(String::into_bytes)).await;
            written.context("cannot store a source object")?;
        }
        self.store_notes(context).await
    }

    pub(in crate::deploy) async fn store_notes(&self, context: &Context) -> Result<()> {
        if self.notes[0] != self.notes[1] {
            write(context, &self.notes_key(), Some(serde_json::to_vec(&self.notes[1])?)).await?;
        }
        Ok(())
    }
}

/// Deletes the objects of deleted apps, or all of a deleted namespace.
pub async fn forget(context: &Context, apps: &[Member], namespace: Option<&str>) -> Result<()> {
    let mut keys = BTreeSet::new();
    for it in apps.iter().map(|app| &app.submission) {
        keys.insert(
            Entry {
                namespace: it.namespace.clone(),
                app: Some(it.app.clone()),
                ..Entry::default()
            }
            .key(),
        );
        keys.extend(
            ["notes", super::files::NAME]
                .map(|name| key(&it.namespace, name))
                .into_iter()
                .filter(|_| it.revision > 0),
        );
    }
    if let Some(namespace) = namespace {
        keys.extend(records(context, namespace).await?.iter().map(|it| it.key.to_string()));
    }
    for key in keys {
        write(context, &key, None).await?;
    }
    Ok(())
}
