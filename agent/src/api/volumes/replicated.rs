//! Replicated volumes: the conversion of a volume, and the messages among its voters.

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{Conversion, ConvertVolume};
use events::Event;
use identity::tls::Caller;
use replication::register::Body as MessageBody;
use sched::Owner;
use sched::volume::VolumeRecord;
use storage::volumes::StagingDir;
use storage::volumes::mark::Places;

use super::lock::{blocking, detached, replace};
use crate::api::body::{json_body, small_body};
use crate::api::files::named;
use crate::error::{Answer, ApiError};
use crate::moves::quota_mode;
use crate::node::command::{LockFiles, Report, UnlockFiles};
use crate::node::{Cluster, Error};
use crate::replicas::{Envelope, convert};
use crate::state::ServerState;

pub(in crate::api) async fn message(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path(set): Path<String>,
    body: Body,
) -> Result<(), ApiError> {
    let Caller::Node(peer) = caller else {
        return Err(ApiError(ErrorCode::Forbidden, "permission denied: only nodes vote".into()));
    };
    let invalid = |reason: &dyn std::fmt::Display| ApiError::new(ErrorCode::InvalidRequest, reason);
    let set: u64 = set.parse().map_err(|error| invalid(&error))?;
    let envelope = Envelope::decode(&small_body(body).await?).map_err(|error| invalid(&error))?;
    let invitation = envelope.message.as_ref().filter(|it| it.body == MessageBody::Invite);
    let Some(invitation) = invitation else {
        shared.replicas.deliver(set, &peer.name, &envelope);
        return Ok(());
    };
    if invitation.layout.primary.member.node != peer.name {
        return Err(invalid(&"the invitation is not from the primary of its layout"));
    }
    let (owner, sender) = (envelope.owner(), peer.name.clone());
    let check = move |cluster: &Cluster| check_invitation(cluster, owner, set, &sender);
    let epoch = shared.core.read(check).await??;
    if shared.replicas.deliver(set, &peer.name, &envelope) {
        return Ok(());
    }
    let joined = blocking(move || {
        shared.replicas.join(set, epoch, &envelope)?;
        Ok(shared.replicas.deliver(set, &peer.name, &envelope))
    });
    joined
        .await?
        .map(drop)
        .map_err(|error: std::io::Error| ApiError::new(ErrorCode::Internal, error))
}

/// Returns the epoch of the volume's record. A primary repeats an invitation that came too early.
fn check_invitation(
    cluster: &Cluster,
    owner: Owner,
    set: u64,
    sender: &str,
) -> Result<u64, ApiError> {
    let record = cluster.sched.volume_record(&owner);
    let Some(record) = record.filter(|it| it.is_replicated() && it.replica_set == set) else {
        return Err(Error::VolumeNotFound { owner }.into());
    };
    if !cluster.sched.may_invite(&owner, sender) {
        let message =
            format!("permission denied: node {sender} has no known copy of volume {owner}");
        return Err(ApiError(ErrorCode::Forbidden, message));
    }
    Ok(record.epoch)
}

pub(in crate::api) async fn convert(
    State(shared): State<ServerState>,
    Extension(grants): Extension<records::Grants>,
    Path((namespace, name)): Path<(String, String)>,
    body: Body,
) -> Answer<Conversion> {
    let (owner, ConvertVolume { replicated_bytes }) =
        (named(namespace, name)?, json_body(body).await?);
    super::check_restore_quota(&shared, &owner, &grants).await?;
    let converted = detached(async move {
        let shared = ServerState { core: shared.core.patient(), ..shared };
        match replicated_bytes {
            0 => to_directory(&shared, &owner).await,
            size_bytes => to_replicated(&shared, &owner, size_bytes).await,
        }
    });
    converted.await.map(Json)
}

fn refusal(owner: &Owner, node: &str, cause: &dyn std::fmt::Display) -> ApiError {
    ApiError(ErrorCode::Conflict, format!("node {node} cannot convert volume {owner}: {cause}"))
}

async fn to_replicated(
    shared: &ServerState,
    owner: &Owner,
    size_bytes: u64,
) -> Result<Conversion, ApiError> {
    let own = owner.clone();
    let obstacle = shared.core.read(move |cluster: &Cluster| {
        let (sched, node) = (&cluster.sched, cluster.name());
        match sched.record_of(node).and_then(|record| record.copy_obstacle()) {
            _ if sched.holder(&own) != Some(node) => Some("it does not have its data".to_owned()),
            obstacle => obstacle.map(|it| format!("{it}. `quelea volume move` takes it elsewhere")),
        }
    });
    if let Some(obstacle) = obstacle.await? {
        return Err(refusal(owner, &shared.name, &obstacle));
    }
    let lock = LockFiles { owner: owner.clone(), status: "being converted" };
    let epoch = shared.core.command(lock).await??;
    let from = Places::of(&shared.state, owner).home().join(&owner.app);
    let (all, own) = (shared.replicas.clone(), owner.clone());
    let set = blocking(move || all.replicate((&own, epoch), &from, size_bytes)).await;
    shared.core.command(UnlockFiles { owner: owner.clone(), new: None }).await?;
    let replica_set = set?.map_err(|error| refusal(owner, &shared.name, &error))?;
    let event = Event::VolumeConverted { volume: owner.to_string(), replicas: 2 };
    shared.core.command(Report { about: "volume", event }).await?;
    Ok(Conversion { epoch, replica_set })
}

async fn to_directory(shared: &ServerState, owner: &Owner) -> Result<Conversion, ApiError> {
    let failed = |cause: &dyn std::fmt::Display| refusal(owner, &shared.name, cause);
    let own = owner.clone();
    let found = shared.core.read(move |cluster: &Cluster| {
        let record = cluster.sched.volume_record(&own).filter(|record| record.is_replicated())?;
        let is_used = !cluster.network_usage(&own)?.users.is_empty();
        let volume = cluster.network_volume(&own, "").ok()?;
        Some((VolumeRecord::volume(record, &own), volume, cluster.config.run.clone(), is_used))
    });
    let (entry, volume, run, is_used) =
        found.await?.ok_or_else(|| failed(&"it is not replicated"))?;
    if is_used {
        return Err(failed(&"pods use it; `quelea stop` its apps"));
    }
    let share = volume.share(&shared.opener).map_err(|error| failed(&error))?;
    let (state, store, own) = (shared.state.clone(), shared.store.clone(), owner.clone());
    let copy = move |epoch| -> Result<_, convert::ConversionError> {
        let failed = drbd::Error::of("create its directory");
        let staging = StagingDir::new(&state, vec![entry], &quota_mode(&store)).map_err(&failed)?;
        convert::unreplicate(&run, &own, share, &staging)?;
        Ok(staging.install(&own, epoch).map_err(failed)?)
    };
    let event = Event::VolumeConverted { volume: owner.to_string(), replicas: 1 };
    let work =
        |epoch| async move { blocking(move || copy(epoch)).await?.map_err(|error| failed(&error)) };
    let epoch = replace(shared, owner, ("being converted", event), work).await?;
    Ok(Conversion { epoch, replica_set: 0 })
}
