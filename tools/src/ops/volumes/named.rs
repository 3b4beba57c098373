//! Named volumes: their signed records, and their creation (ADR 024).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result, bail};
use client::types::{NamedVolume, Nodes, PlaceVolumes, VolumeLocation};
use client::{ErrorCode, routes};
use gossip::Record;
use sched::Owner;
use sched::volume::{VolumeRecord, volume_key};

use super::{POLL_INTERVAL, files_of};
use crate::ops::context::Context;
use crate::ops::failure::missing;
use crate::text;

mod create;

pub(super) use create::create_on;
pub use create::{Outcome, Request, ensure};

/// How often a change is applied again when other operators change the same record.
const ATTEMPTS_MAX: usize = 8;
/// How long the connected node may take to hear what another node knows.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the named volumes that the operator may read, without deleted ones.
pub async fn list(context: &Context) -> Result<Vec<NamedVolume>> {
    match context.endpoint.get(&routes::named_volumes()).await {
        // An older node has no named volumes.
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(Vec::new()),
        answer => Ok(answer?),
    }
}

/// The identity of a listed volume.
#[must_use]
pub fn owner_of(volume: &NamedVolume) -> Owner {
    Owner::named(&volume.namespace, &volume.name)
}

/// The apps that mount a listed volume, as `[NAMESPACE/]APP`.
#[must_use]
pub fn apps_of(volume: &NamedVolume) -> Vec<String> {
    volume.apps.iter().map(|user| text::name(&user.namespace, &user.app)).collect()
}

/// The node with the current data of a listed volume.
pub(super) fn node_of(volume: &NamedVolume) -> Result<String> {
    super::network::refuse(volume)?;
    volume.node.clone().with_context(|| {
        let owner = owner_of(volume);
        format!(
            "no single node has the current data of volume {owner}: it is being moved, or was \
             lost; see `quelea volume inspect {owner}`"
        )
    })
}

/// Returns one volume of [`list`].
pub async fn find(context: &Context, owner: &Owner) -> Result<Option<NamedVolume>> {
    Ok(list(context).await?.into_iter().find(|volume| owner_of(volume) == *owner))
}

/// Like [`find`], but a missing volume is an error.
pub async fn get(context: &Context, owner: &Owner) -> Result<NamedVolume> {
    find(context, owner).await?.ok_or_else(|| not_found(owner))
}

pub(super) fn not_found(owner: &Owner) -> Error {
    missing(format!(
        "no volume {owner}; see `quelea volume ls`. For the local volumes of a replica, write \
         APP.SLOT, such as {owner}.0"
    ))
}

/// Returns a volume's record as the connected node knows it, also that of a deleted volume.
pub async fn record(context: &Context, owner: &Owner) -> Result<Option<VolumeRecord>> {
    match context.record(&volume_key(owner)).await {
        // An older node does not know this kind of record.
        Err(error) if code_of(&error) == Some(ErrorCode::InvalidRequest) => Ok(None),
        found => decode(found?.as_ref()),
    }
}

/// Asks where volumes are, or should be created.
pub async fn place(context: &Context, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>> {
    match context.endpoint.post(&routes::place_volumes(), wanted).await {
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => bail!(
            "the node at {} is too old for named volumes; upgrade all nodes first",
            context.endpoint
        ),
        answer => Ok(answer?),
    }
}

/// Signs a volume's record as it is given, unless it is in place already.
///
/// # Errors
/// The flock has a record with a higher epoch, or a node refuses this one.
pub async fn sign(context: &Context, owner: &Owner, record: &VolumeRecord) -> Result<()> {
    update(context, owner, &record.node, |_| Ok(record.clone())).await.map(drop)
}

/// Signs that the data with this epoch on `node` is the volume from now on. `template` gives the
/// other fields if the volume has no record.
pub(super) async fn choose(
    context: &Context,
    owner: &Owner,
    (epoch, node): (u64, &str),
    template: VolumeRecord,
) -> Result<()> {
    let template = VolumeRecord { created_ms: setup::host::wall_ms(), ..template };
    let chosen = |last: Option<VolumeRecord>| {
        let last = last.unwrap_or_else(|| template.clone());
        // The data is a directory, even if the volume was replicated.
        let last = VolumeRecord { on_network: false, replica_set: 0, forked_from: 0, ..last };
        Ok(VolumeRecord { epoch, node: node.to_owned(), deleted: false, ..last })
    };
    update(context, owner, node, chosen).await?;
    await_data(context, owner, epoch).await
}

/// Waits until the connected node knows of a volume's new data, so that the next placement or
/// command finds it. The volume is complete without that, so a timeout is no error.
pub(super) async fn await_data(context: &Context, owner: &Owner, epoch: u64) -> Result<()> {
    let start = Instant::now();
    while files_of(context, owner).await?.newest < epoch && start.elapsed() < GOSSIP_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL / 4).await;
    }
    Ok(())
}

/// Applies an idempotent change to the newest record, and returns the result, which the connected
/// node then knows. `node` has the volume's data, and so puts the changes of all operators in order
/// while it is reachable.
pub(super) async fn update(
    context: &Context,
    owner: &Owner,
    node: &str,
    change: impl Fn(Option<VolumeRecord>) -> Result<VolumeRecord>,
) -> Result<VolumeRecord> {
    let key = volume_key(owner);
    let mut holder = other_live_node(context, node).await?;
    for _ in 0..ATTEMPTS_MAX {
        let known = context.record(&key).await?;
        let remote = match &holder {
            Some(holder) => holder.record(&key).await.ok(),
            None => None,
        };
        holder = holder.filter(|_| remote.is_some());
        let last = known.into_iter().chain(remote.flatten()).max_by_key(|record| record.rev);
        let before = decode(last.as_ref())?;
        let after = change(before.clone())?;
        if let Some(last) = last.as_ref().filter(|_| before.as_ref() == Some(&after)) {
            deliver(context, last).await?;
            return Ok(after);
        }
        let epoch = before.map_or(1, |before| before.epoch);
        anyhow::ensure!(
            after.epoch >= epoch,
            "volume {owner} was restored, replaced or deleted in the meantime; check it with \
             `quelea volume inspect {owner}`, then try again"
        );
        // Only a higher epoch gets the clock as its revision. So no edit of an outdated record can
        // undo a restore or a deletion, not even from the other side of a partition.
        let operator = context.operator()?;
        let rev = match after.epoch > epoch {
            true => operator.next_rev(last.as_ref()),
            false => last.as_ref().map_or(0, |last| last.rev) + 1,
        };
        let record = operator.record_at(rev, &key, last.as_ref(), Some(after.encode()));
        match holder.as_ref().unwrap_or(context).submit(&record).await {
            Ok(_) => {
                deliver(context, &record).await?;
                return Ok(after);
            }
            Err(error) if code_of(&error) == Some(ErrorCode::StaleRevision) => {}
            Err(error) => return Err(error),
        }
    }
    bail!("volume {owner} is being changed by other operators at the same time; try again")
}

/// Returns once the connected node has this record or a later one.
async fn deliver(context: &Context, record: &Record) -> Result<()> {
    let start = Instant::now();
    while context.record(&record.key).await?.is_none_or(|known| known.rev < record.rev) {
        // Gossip brings it even if the node refuses it from a client.
        let Err(error) = context.submit(record).await else { break };
        if start.elapsed() > GOSSIP_TIMEOUT {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// A context for `node`, unless that is the connected node or is not alive.
async fn other_live_node(context: &Context, node: &str) -> Result<Option<Context>> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let is_alive = nodes.nodes.iter().any(|own| own.name == node && own.state == "alive");
    if !is_alive || node == nodes.answered_by {
        return Ok(None);
    }
    Ok(Some(context.at(context.way_to(&nodes.answered_by, node)?)))
}

/// Signs the deletion of a volume, which outdates its data on all nodes.
pub(super) async fn sign_deletion(context: &Context, owner: &Owner, node: &str) -> Result<()> {
    let epoch = files_of(context, owner).await?.next_epoch;
    let deleted = |last: Option<VolumeRecord>| match last {
        Some(last) if last.deleted => Ok(last),
        last => Ok(VolumeRecord { epoch, deleted: true, ..last.unwrap_or_default() }),
    };
    update(context, owner, node, deleted).await.map(drop)
}

/// The code with which a node refused a request.
pub(in crate::ops) fn code_of(error: &Error) -> Option<ErrorCode> {
    match error.downcast_ref() {
        Some(client::Error::Refused { code, .. }) => Some(*code),
        _ => None,
    }
}

fn decode(record: Option<&Record>) -> Result<Option<VolumeRecord>> {
    let body = record.and_then(|record| record.body.as_deref());
    let decoded = body.map(VolumeRecord::decode).transpose();
    decoded.context("cannot read the volume's settings; upgrade `quelea` to the nodes' version")
}
