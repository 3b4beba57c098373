//! Remembers the local volumes that were on a forgotten node, also while their app is deleted.
//!
//! The node's records go with it, and the app's decisions with the app. Without this config,
//! deleting a waiting app and running it again would start it empty.

use anyhow::{Context as _, Result};
use compact::BTreeMap;
use gossip::Record;
use records::Key;
use sched::Owner;

use ops_context::context::Context;

/// The config of a namespace that lists them.
const CONFIG: &str = records::Internal::LostVolumes.name();

/// By replica, the epoch and the node, as in [`records::Submission::files`].
type Replicas = BTreeMap<u32, (u64, String)>;

async fn load(
    context: &Context,
    namespace: &str,
) -> Result<(Option<Record>, BTreeMap<String, Replicas>)> {
    let record = context.record(&Key::Config(namespace, CONFIG).to_string()).await?;
    let apps =
        serde_json::from_slice(record.as_ref().and_then(|it| it.body.as_deref()).unwrap_or(b"{}"));
    let damaged = || {
        format!(
            "cannot read the list of lost volumes; delete it with `quelea config rm {namespace}/{CONFIG}`"
        )
    };
    Ok((record, apps.with_context(damaged)?))
}

/// What a new app of this name waits for.
pub async fn of_app(context: &Context, namespace: &str, app: &str) -> Result<Replicas> {
    Ok(load(context, namespace).await?.1.remove(app).unwrap_or_default())
}

/// Records a replica's loss, or with `None` its end. Returns whether that is a change.
pub async fn set(context: &Context, replica: &Owner, loss: Option<(u64, String)>) -> Result<bool> {
    let (last, mut apps) = load(context, &replica.namespace).await?;
    let replicas = apps.entry(replica.app.clone()).or_default();
    if replicas.remove(&replica.slot) == loss {
        return Ok(false);
    }
    replicas.extend(loss.map(|it| (replica.slot, it)));
    apps.retain(|_, replicas| !replicas.is_empty());
    let body = (!apps.is_empty()).then(|| serde_json::to_vec(&apps)).transpose()?;
    let key = Key::Config(&replica.namespace, CONFIG).to_string();
    context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    Ok(true)
}
