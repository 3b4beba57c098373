//! Requests to storage servers: trying a class, and creating, measuring and deleting a volume.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{NetworkFiles, TestClass};
use mounter::{Contents, Mounts, Share};
use records::storage_class::{ISCSI_FEATURE, Protocol, StorageClass};
use tokio::sync::Semaphore;

use super::lock::detached;
use crate::api::files::named;
use crate::body::json_body;
use crate::boxed::blocking;
use crate::error::{Answer, ApiError};
use crate::node::{Cluster, Error, StorageError};
use crate::state::ServerState;
use crate::volume::{self, Volume};

/// Each request has a process and a mount, which a silent server keeps for half a minute.
static REQUESTS: Semaphore = Semaphore::const_new(8);

type VolumePath = Path<(String, String, String)>;

pub(in crate::api) async fn test(State(shared): State<ServerState>, body: Body) -> Answer<()> {
    let TestClass { class, secret } = json_body(body).await?;
    let invalid = |reason: String| ApiError(ErrorCode::InvalidRequest, reason);
    let bytes =
        identity::hex::decode(&class).ok_or_else(|| invalid("`class` is not in hex".into()))?;
    let class = StorageClass::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    let share = Share::new(&class, None, secret.as_bytes()).map_err(|e| invalid(e.to_string()))?;
    let find_old = |cluster: &Cluster| {
        let old = cluster.nodes.iter().find(|(_, it)| !it.features.contains_key(ISCSI_FEATURE));
        old.map(|(name, _)| name.clone())
    };
    if class.check() == Ok(Protocol::Iscsi)
        && let Some(node) = shared.core.read(find_old).await?
    {
        let message = format!("node {node} runs a build without iSCSI; upgrade all nodes first");
        return Err(ApiError(ErrorCode::Conflict, message));
    }
    on_server(&shared, share, Mounts::test).await.map(Json)
}

pub(in crate::api) async fn create(
    State(shared): State<ServerState>,
    path: VolumePath,
) -> Answer<NetworkFiles> {
    let share = unused_share(&shared, path).await?;
    let Contents { has_files, foreign_owner, .. } =
        on_server(&shared, share, Mounts::provision).await?;
    Ok(Json(NetworkFiles { has_files, foreign_owner }))
}

pub(in crate::api) async fn delete(
    State(shared): State<ServerState>,
    path: VolumePath,
) -> Answer<()> {
    let share = unused_share(&shared, path).await?;
    on_server(&shared, share, Mounts::delete).await.map(Json)
}

/// Returns the bytes in use; `None` if measuring would get in the way of a pod or a failover.
pub(in crate::api) async fn usage(
    State(shared): State<ServerState>,
    Path((namespace, name)): Path<(String, String)>,
) -> Answer<Option<u64>> {
    static MEASUREMENTS: Semaphore = Semaphore::const_new(2);

    let (owner, permit) = (named(namespace, name)?, MEASUREMENTS.acquire().await);
    let own = owner.clone();
    let is_idle = move |cluster: &Cluster| {
        cluster.network_usage(&own).is_none_or(|usage| usage.users.is_empty())
            && cluster.reader_of(&own).is_none_or(|node| node == cluster.name())
            && crate::node::replicas::replication(cluster, &own)
                .is_none_or(|it| it.state == "healthy")
    };
    let measured = detached(async move {
        let _permit = permit;
        let usage = match shared.core.read(is_idle).await? {
            true => Some(Volume::open(&shared.core, &shared.opener, &owner).await?.usage().await?),
            false => volume::usage::in_pod(&shared.core, &owner).await?,
        };
        Ok(usage.map(|usage| usage.used_bytes))
    });
    measured.await.map(Json)
}

/// The place of a volume that does not exist. One that does is never created again or emptied.
async fn unused_share(
    shared: &ServerState,
    Path((class, namespace, name)): VolumePath,
) -> Result<Share, ApiError> {
    let owner = named(namespace, name)?;
    let read = move |cluster: &Cluster| match cluster.sched.volume_record(&owner) {
        Some(record) if !record.deleted => Err(StorageError::Exists { owner }),
        _ => cluster.network_volume(&owner, &class),
    };
    let volume = shared.core.read(read).await?.map_err(Error::from)?;
    let opener = shared.opener.clone();
    let share = blocking(move || volume.share(&opener)).await?;
    share.map_err(|error| ApiError::new(ErrorCode::Conflict, error))
}

async fn on_server<T: Send + 'static>(
    shared: &ServerState,
    share: Share,
    work: fn(&Mounts, Share) -> Result<T, mounter::Error>,
) -> Result<T, ApiError> {
    let run = shared.core.read(|cluster: &Cluster| cluster.config.run.clone()).await?;
    let done = detached(async move {
        let _permit = REQUESTS.acquire().await;
        blocking(move || work(&Mounts::temporary(&run), share)).await
    });
    let failed = |error| format!("node {} cannot use {error}", shared.name);
    done.await?.map_err(|error| ApiError(ErrorCode::Conflict, failed(error)))
}
