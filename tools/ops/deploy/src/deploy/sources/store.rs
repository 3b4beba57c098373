//! The records of source objects: one config for each, so that commands on different files do not
//! overwrite each other. The values of a Secret are secrets of their own.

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
    #[serde(skip)]
    pub(super) values: BTreeMap<String, ValueObject>,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

fn key(namespace: &str, suffix: &str) -> String {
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
        for namespace in self.namespaces.clone() {
            for Record { key, body, .. } in records(context, &namespace).await? {
                let body = body.as_deref().unwrap_or_default();
                if *key == self.notes_key() {
                    self.notes.fill(serde_json::from_slice(body).unwrap_or_default());
                } else if let Ok(entry) = serde_json::from_slice(body) {
                    let mut entry = Entry { namespace: namespace.clone(), ..entry };
                    entry.open(context).await?;
                    self.before.insert(key.to_string(), entry);
                }
            }
        }
        Ok(())
    }

    /// Writes what the command changes.
    pub(in crate::deploy) async fn store(&self, context: &Context) -> Result<()> {
        let gone = self.before.iter().filter(|(key, _)| !self.after.contains_key(*key));
        for (key, entry) in self.after.iter().chain(gone) {
            let body = |all: &Entries| all.get(key).map(serde_json::to_vec).transpose();
            if body(&self.before)? != body(&self.after)? {
                write(context, key, body(&self.after)?)
                    .await
                    .with_context(|| format!("cannot store {entry}"))?;
            }
        }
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
        keys.extend((it.revision > 0).then(|| key(&it.namespace, "notes")));
    }
    if let Some(namespace) = namespace {
        keys.extend(records(context, namespace).await?.iter().map(|it| it.key.to_string()));
    }
    for key in keys {
        write(context, &key, None).await?;
    }
    Ok(())
}
