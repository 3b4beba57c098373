//! Withdraws the shares that deployments and `volume create` give to other namespaces.

use anyhow::{Context as _, Result};
use client::types::NamedVolume;
use sched::Owner;

use crate::volumes::named::{get, update};
use ops_context::context::Context;
use ops_context::text;

/// Closes a volume to these namespaces, and names the apps that lose it.
pub async fn unshare(
    context: &Context,
    owner: &Owner,
    namespaces: &[String],
) -> Result<NamedVolume> {
    let volume = get(context, owner).await?;
    let close = |last: Option<sched::volume::VolumeRecord>| {
        let mut record = last.with_context(|| format!("volume {owner} was deleted"))?;
        record.shared_with.retain(|it| !namespaces.contains(it));
        Ok(record)
    };
    let shared_with = update(context, owner, volume.node.as_deref().unwrap_or_default(), close)
        .await?
        .shared_with;
    for user in volume
        .apps
        .iter()
        .filter(|it| it.namespace != owner.namespace && namespaces.contains(&it.namespace))
    {
        let app = text::name(&user.namespace, &user.app);
        context.reporter().warn(&format!(
            "{app} mounts volume {owner}, and has no pods until its spec drops that"
        ));
    }
    Ok(NamedVolume { shared_with, ..volume })
}
