//! The persons behind the last deletions of a namespace's apps. A deletion is a record without a
//! body, so its signer names the person in a config beside it.

use anyhow::Result;
use compact::BTreeMap;
use gossip::Record;
use records::Key;
use serde::{Deserialize, Serialize};

use ops_context::context::Context;

/// The names of these configs begin with it.
const PREFIX: &str = records::Internal::Deleters.name();
/// The oldest is overwritten. The audit log still has its person.
const DELETIONS_MAX: usize = 32;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Deletion {
    /// The time in the records of the deleted apps.
    at_ms: u64,
    person: String,
}

async fn stored(context: &Context, namespace: &str) -> Result<Vec<Record>> {
    context.records(&Key::Config(namespace, PREFIX).to_string()).await
}

/// Stores the context's person, if it has one, for the deletions that it has signed at `at_ms`.
pub async fn record(context: &Context, namespace: &str, at_ms: u64) -> Result<()> {
    let Some(person) = context.person.clone() else { return Ok(()) };
    let stored = stored(context, namespace).await?;
    let last = |key: &str| stored.iter().find(|record| *record.key == *key);
    let keys = (0..DELETIONS_MAX)
        .map(|slot| Key::Config(namespace, &format!("{PREFIX}{slot}")).to_string());
    let key = keys.min_by_key(|key| last(key).map(|record| record.rev)).unwrap_or_default();
    let body = serde_json::to_vec(&Deletion { at_ms, person })?;
    context.submit(&context.operator()?.record(&key, last(&key), Some(body))).await.map(drop)
}

/// The persons, by the signer and the time of their deletions.
pub async fn read(context: &Context, namespace: &str) -> Result<BTreeMap<(String, u64), String>> {
    let entry = |record: &Record| {
        let Deletion { at_ms, person } = serde_json::from_slice(record.body.as_deref()?).ok()?;
        Some(((record.writer.to_string(), at_ms), person))
    };
    Ok(stored(context, namespace).await?.iter().filter_map(entry).collect())
}
