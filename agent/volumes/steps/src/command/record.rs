//! Reads and signs the records of named volumes (ADR 024).

use std::time::Duration;

use client::ErrorCode;
use gossip::Record;
use sched::Owner;
use sched::volume::{VolumeRecord, volume_key};

use super::{Api, Error, POLL_INTERVAL};

/// How often a change is applied again when other operators change the same record.
const ATTEMPTS_MAX: usize = 8;
/// How long the connected node may take to hear what another node knows.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a volume's record as the connected node knows it, also that of a deleted volume.
pub async fn record<A: Api>(api: &A, owner: &Owner) -> Result<Option<VolumeRecord>, A::Error> {
    match api.signed_record(&volume_key(owner)).await {
        // An older node does not know this kind of record.
        Err(error) if A::code_of(&error) == Some(ErrorCode::InvalidRequest) => Ok(None),
        found => Ok(decode(found?.as_ref())?),
    }
}

/// Signs a volume's record as it is given, unless it is in place already.
///
/// # Errors
/// The flock has a record with a higher epoch, or a node refuses this one.
pub async fn sign<A: Api>(api: &A, owner: &Owner, record: &VolumeRecord) -> Result<(), A::Error> {
    update(api, owner, &record.node, |_| Ok(record.clone())).await.map(drop)
}

/// Signs that the data with this epoch on `node` is the volume from now on. `template` gives the
/// other fields if the volume has no record.
pub async fn choose<A: Api>(
    api: &A,
    owner: &Owner,
    (epoch, node): (u64, &str),
    template: VolumeRecord,
) -> Result<(), A::Error> {
    let template = VolumeRecord { created_ms: api.wall_ms(), ..template };
    let chosen = |last: Option<VolumeRecord>| {
        let last = last.unwrap_or_else(|| template.clone());
        // The data is a directory, whatever the volume was.
        let class = last.class.clone().filter(|_| last.kind() != sched::volume::Kind::Network);
        let last =
            VolumeRecord { class, on_network: false, replica_set: 0, forked_from: 0, ..last };
        Ok(VolumeRecord { epoch, node: node.to_owned(), deleted: false, ..last })
    };
    update(api, owner, node, chosen).await?;
    await_data(api, owner, epoch).await
}

/// Signs the deletion of a volume, which outdates its data on all nodes.
pub async fn sign_deletion<A: Api>(api: &A, owner: &Owner, node: &str) -> Result<(), A::Error> {
    let epoch = api.files_of(owner).await?.next_epoch;
    let deleted = |last: Option<VolumeRecord>| match last {
        Some(last) if last.deleted => Ok(last),
        last => Ok(VolumeRecord { epoch, deleted: true, ..last.unwrap_or_default() }),
    };
    update(api, owner, node, deleted).await.map(drop)
}

/// Signs the size of an existing volume.
pub async fn sign_size<A: Api>(
    api: &A,
    owner: &Owner,
    node: &str,
    size_bytes: u64,
) -> Result<(), A::Error> {
    edit(api, owner, node, |last| VolumeRecord { size_bytes, ..last }).await
}

/// As [`update`], for a volume that must exist.
pub(super) async fn edit<A: Api>(
    api: &A,
    owner: &Owner,
    node: &str,
    change: impl Fn(VolumeRecord) -> VolumeRecord,
) -> Result<(), A::Error> {
    let edited = |last: Option<VolumeRecord>| match last {
        Some(last) if !last.deleted => Ok(change(last)),
        _ => Err(A::Error::from(Error::NotFound(owner.clone()))),
    };
    update(api, owner, node, edited).await.map(drop)
}

/// Waits until the connected node knows of a volume's new data, so that the next placement or
/// command finds it. The volume is complete without that, so a timeout is no error.
pub(super) async fn await_data<A: Api>(api: &A, owner: &Owner, epoch: u64) -> Result<(), A::Error> {
    let deadline = api.now() + GOSSIP_TIMEOUT;
    while api.files_of(owner).await?.newest < epoch && api.now() < deadline {
        api.sleep(POLL_INTERVAL / 4).await;
    }
    Ok(())
}

/// Applies an idempotent change to the newest record, and returns the result, which the connected
/// node then knows. `node` has the volume's data, and so puts the changes of all operators in order
/// while it is reachable.
pub async fn update<A: Api>(
    api: &A,
    owner: &Owner,
    node: &str,
    change: impl Fn(Option<VolumeRecord>) -> Result<VolumeRecord, A::Error>,
) -> Result<VolumeRecord, A::Error> {
    let key = volume_key(owner);
    let mut holder = api.other_live_node(node).await?;
    for _ in 0..ATTEMPTS_MAX {
        let known = api.signed_record(&key).await?;
        let remote = match &holder {
            Some(holder) => holder.signed_record(&key).await.ok(),
            None => None,
        };
        holder = holder.filter(|_| remote.is_some());
        let last = known.into_iter().chain(remote.flatten()).max_by_key(|record| record.rev);
        let before = decode(last.as_ref())?;
        let after = change(before.clone())?;
        if let Some(last) = last.as_ref().filter(|_| before.as_ref() == Some(&after)) {
            deliver(api, last).await?;
            return Ok(after);
        }
        let epoch = before.map_or(1, |before| before.epoch);
        if after.epoch < epoch {
            return Err(Error::Superseded(owner.clone()).into());
        }
        // Only a higher epoch gets the clock as its revision. So no edit of an outdated record can
        // undo a restore or a deletion, not even from the other side of a partition.
        let next = last.as_ref().map_or(0, |last| last.rev) + 1;
        let revision = if after.epoch > epoch { next.max(api.wall_ms()) } else { next };
        let record = api.sign(revision, &key, last.as_ref(), after.encode())?;
        match holder.as_ref().unwrap_or(api).submit_record(&record).await {
            Ok(()) => {
                deliver(api, &record).await?;
                return Ok(after);
            }
            Err(error) if A::code_of(&error) == Some(ErrorCode::StaleRevision) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::Contended(owner.clone()).into())
}

/// Returns once the connected node has this record or a later one.
pub(super) async fn deliver<A: Api>(api: &A, record: &Record) -> Result<(), A::Error> {
    let deadline = api.now() + GOSSIP_TIMEOUT;
    while api.signed_record(&record.key).await?.is_none_or(|known| known.rev < record.rev) {
        // Gossip brings it even if the node refuses it from a client.
        let Err(error) = api.submit_record(record).await else { break };
        if api.now() > deadline {
            return Err(error);
        }
        api.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn decode(record: Option<&Record>) -> Result<Option<VolumeRecord>, Error> {
    let body = record.and_then(|record| record.body.as_deref());
    body.map(VolumeRecord::decode).transpose().map_err(Error::Unreadable)
}
