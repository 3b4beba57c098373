//! Changes the size limit of a named volume.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::types::NamedVolume;
use sched::Owner;
use sched::spec::units::show_size;

use super::{POLL_INTERVAL, current, data_on, named};
use ops_context::context::Context;
use ops_context::failure::undecided;
use ops_context::text;

/// How long the node may take. It waits up to 30 s after a failed move or copy of the volume.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(45);

/// Sets the limit, 0 for none, and waits until the volume's node has applied it.
///
/// # Errors
/// The volume uses more than that, or its node does not answer or cannot apply the limit. The old
/// limit then stays.
pub async fn resize(context: &Context, owner: &Owner, size_bytes: u64) -> Result<NamedVolume> {
    let (endpoint, before) = current(context, owner).await?;
    let node = &before.node;
    ensure!(
        size_bytes == 0 || size_bytes >= before.bytes,
        "cannot resize volume {owner} to {}: it uses {}; delete files first, or choose a larger \
         size",
        show_size(size_bytes),
        text::bytes(before.bytes)
    );
    let old_bytes = named::get(context, owner).await?.size_bytes;
    sign_size(context, owner, node, size_bytes).await?;
    let start = Instant::now();
    loop {
        match data_on(&endpoint, owner).await?.filter(|volume| volume.live) {
            Some(now) if now.size_bytes == size_bytes => break,
            Some(now) if !now.fault.is_empty() && now.fault != before.fault => {
                sign_size(context, owner, node, old_bytes).await?;
                bail!("node {node} cannot resize volume {owner}: {}", now.fault);
            }
            Some(_) => {}
            // It has moved on, and its new node applies the size.
            None => break,
        }
        if start.elapsed() > RESIZE_TIMEOUT {
            return Err(undecided(format!(
                "node {node} has not applied the new size of volume {owner} yet, and keeps \
                 trying; see `quelea volume inspect {owner}`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    named::get(context, owner).await
}

async fn sign_size(context: &Context, owner: &Owner, node: &str, size_bytes: u64) -> Result<()> {
    let signed = volume_steps::command::sign_size(context, owner, node, size_bytes).await;
    signed.with_context(|| format!("cannot resize volume {owner}"))
}
