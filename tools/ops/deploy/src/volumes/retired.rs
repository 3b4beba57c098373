//! The copies that remain of a replicated volume after it was deleted or replaced.

use anyhow::{Result, ensure};
use client::types::Volume;
use sched::Owner;

use super::{age, named, owner, query_live_nodes, replicated};
use ops_context::context::Context;

/// Returns the copies that live nodes keep of a volume's former replica sets.
pub(super) async fn list(context: &Context, wanted: &Owner) -> Result<Vec<Volume>> {
    let mut found = query_live_nodes(context, "?retired=true").await?;
    found.retain(|copy| copy.state == Volume::RETIRED && owner(copy) == *wanted);
    Ok(found)
}

/// Restores the retired copy that `from` and `kept` name, or else all copies of a deleted volume.
/// Returns false if the command is about other data.
pub async fn restore(
    context: &Context,
    wanted: &Owner,
    from: Option<&str>,
    kept: Option<&str>,
    max_age_ms: Option<u64>,
) -> Result<bool> {
    let record = if wanted.is_named() { named::record(context, wanted).await? } else { None };
    let Some(record) = record else { return Ok(false) };
    let all = list(context, wanted).await?;
    let is_last = |copy: &Volume| replicated::set_of(copy) == Some(record.replica_set);
    let is_meant =
        |copy: &Volume| if kept.is_some() { copy.kept.as_deref() == kept } else { is_last(copy) };
    let chosen =
        all.iter().find(|copy| from.is_none_or(|node| node == copy.node) && is_meant(copy));
    if let Some((copy, max_age_ms)) = chosen.zip(max_age_ms) {
        let is_young = setup::host::wall_ms().saturating_sub(copy.since_ms) <= max_age_ms;
        ensure!(
            is_young,
            "that copy of volume {wanted} is {} old, more than --max-age",
            age(copy.since_ms)
        );
    }
    if kept.is_some() {
        let Some(copy) = chosen else { return Ok(false) };
        return replicated::take_retired(context, wanted, copy).await.map(|()| true);
    }
    let is_restored =
        (from.is_none() || chosen.is_some()) && replicated::undelete(context, wanted).await?;
    for Volume { node, kept, since_ms, .. } in all.iter().filter(|it| !(is_restored && is_last(it)))
    {
        context.note(format!(
            "{node} also has the data of volume {wanted} from {} ago: `quelea volume restore \
             {wanted} --from {node} --kept {}`",
            age(*since_ms),
            kept.as_deref().unwrap_or_default()
        ));
    }
    Ok(is_restored)
}
