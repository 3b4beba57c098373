//! Gives up a volume's data: for a copy, for an empty volume, or for nothing.

use std::time::Duration;

use client::ErrorCode;
use client::types::{CreateVolume, PlaceVolumes, RestoreFiles, WantedVolume};
use sched::Owner;
use sched::volume::VolumeRecord;

use super::{Api, Error, POLL_INTERVAL, choose};

/// How long the pods of a deleted app may take to let go of a named volume.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(45);

/// Makes a copy on `node` the volume, and returns its epoch. `size_bytes` is for a volume without
/// a record, as one from another site is.
pub async fn restore<A: Api>(
    api: &A,
    owner: &Owner,
    (node, source): (&str, &RestoreFiles),
    size_bytes: u64,
) -> Result<u64, A::Error> {
    let epoch = api.connect(node).await?.restore(owner, source).await?;
    let template = VolumeRecord { size_bytes, ..VolumeRecord::default() };
    choose(api, owner, (epoch, node), template).await.map(|()| epoch)
}

/// Creates an empty directory in place of the volume with this record, and returns its node.
pub async fn replace<A: Api>(
    api: &A,
    owner: &Owner,
    record: VolumeRecord,
    to: Option<&str>,
) -> Result<String, A::Error> {
    let wanted = WantedVolume {
        namespace: owner.namespace.clone(),
        name: owner.app.clone(),
        size_bytes: record.size_bytes,
        class: record.class.clone(),
        replace: true,
        replicated: record.is_replicated(),
    };
    let node = to.map(str::to_owned);
    let request = PlaceVolumes { volumes: vec![wanted], apps: Vec::new(), node };
    let no_node = || Error::NoNode(owner.clone());
    let node = api.place(&request).await?.pop().ok_or_else(no_node)?.node;
    let creation = vec![(node.clone(), owner.clone(), successor(&record))];
    let epoch = api.create(creation).await?.pop().ok_or_else(no_node)??;
    choose(api, owner, (epoch, &node), record).await?;
    Ok(node)
}

/// The request for a volume that replaces the one with this record.
#[must_use]
pub fn successor(record: &VolumeRecord) -> CreateVolume {
    CreateVolume {
        size_bytes: record.size_bytes,
        class: record.class.clone(),
        retain_ms: record.retain_ms,
        abandon: true,
        ..CreateVolume::default()
    }
}

/// Has a node give up its data of a deleted volume, once its last pod has ended.
pub async fn release<A: Api>(
    api: &A,
    owner: &Owner,
    node: &str,
    now: bool,
) -> Result<(), A::Error> {
    let deadline = api.now() + RELEASE_TIMEOUT;
    let left =
        |cause| A::explain(cause, Error::DataLeft { owner: owner.clone(), node: node.into() });
    let holder = api.connect(node).await.map_err(left)?;
    while let Err(error) = holder.delete(owner, now).await {
        match A::code_of(&error) {
            // Another operator was faster.
            Some(ErrorCode::NotFound) => break,
            Some(ErrorCode::Conflict) if api.now() < deadline => api.sleep(2 * POLL_INTERVAL).await,
            _ => return Err(left(error)),
        }
    }
    Ok(())
}
