//! Named volumes: list, place and create. See ADR 024.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{
    CreateVolume, NamedVolume, PlaceVolumes, PlannedApp, VolumeEpoch, VolumeLocation, WantedVolume,
};
use events::Event;
use identity::tls::Caller;
use records::{Grants, Verb};
use sched::spec::{Expr, NetworkAccess};
use sched::volume::{Creation, NewVolume, VolumePlacement, VolumeRecord};
use sched::{Owner, Spec};
use storage::volumes;
use storage::volumes::mark::{self, AdoptError, Mark, Places, Real};

use super::lock::detached;
use crate::api::access::check_grant;
use crate::api::files::named;
use crate::body::{json_body, json_within};
use crate::boxed::blocking;
use crate::error::{Answer, ApiError};
use crate::moves::quota_mode;
use crate::node::command::{BeginCreation, EndCreation};
use crate::node::{Cluster, CreationResult, Error, views};
use crate::state::ServerState;

/// The limit of a request that has the specs of a whole deployment.
pub(in crate::api) const DEPLOYMENT_BYTES_MAX: usize = 4 << 20;
/// How often the state of a poll is read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(in crate::api) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<NamedVolume>> {
    let page = move |cluster: &Cluster, after: Option<&str>| {
        views::named_volumes_page(cluster, &grants, after)
    };
    shared.core.list(page).await.map(Json)
}

pub(in crate::api) async fn place(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    body: Body,
) -> Answer<Vec<VolumeLocation>> {
    let PlaceVolumes { volumes, apps, node } = json_within(body, DEPLOYMENT_BYTES_MAX).await?;
    let mut wanted = Vec::new();
    for WantedVolume { namespace, name, size_bytes, class, replace, replicated } in volumes {
        let owner = named(namespace, name)?;
        wanted.push(NewVolume { owner, size_bytes, class, replace, is_replicated: replicated });
    }
    let specs = parse_all(apps).await?;
    let placed = shared.core.read(move |cluster: &Cluster| {
        if let Caller::Operator(peer) = &caller {
            check_placement(&peer.name, &grants, &specs, &wanted, cluster)?;
        }
        if let Some(first) = wanted.first() {
            cluster.check_volume_support(&first.owner.subject())?;
        }
        let is_replicated =
            |owner| cluster.sched.volume_record(owner).is_some_and(|r| r.is_replicated());
        let new = wanted
            .iter()
            .filter(|it| it.is_replicated && (it.replace || !is_replicated(&it.owner)));
        for volume in new {
            cluster.check_replication_support(&volume.owner.subject())?;
            cluster.sched.check_replication(volume).map_err(Error::from)?;
        }
        let placed = cluster.sched.place_volumes(&specs, &wanted, node.as_deref());
        placed.map_err(|error| ApiError::from(Error::from(error)))
    });
    let location = |VolumePlacement { owner, node, epoch }| VolumeLocation {
        namespace: owner.namespace,
        name: owner.app,
        node,
        epoch,
    };
    Ok(Json(placed.await??.into_iter().map(location).collect()))
}

pub(in crate::api) async fn parse_all(apps: Vec<PlannedApp>) -> Result<Vec<Spec>, ApiError> {
    blocking(move || apps.iter().map(parse).collect()).await?
}

fn parse(app: &PlannedApp) -> Result<Spec, ApiError> {
    let mut spec = Spec::parse(&app.document, "spec").map_err(|diagnostics| {
        Error::InvalidSpec { diagnostics: diagnostics.iter().map(ToString::to_string).collect() }
    })?;
    for condition in &app.require {
        let parsed = Expr::parse(condition);
        spec.place.require.push(parsed.map_err(|e| ApiError::new(ErrorCode::InvalidSpec, e))?);
    }
    // Which access they have makes no difference to the place of the other volumes.
    for entry in spec.volumes.iter_mut().filter(|entry| app.network_volumes.contains(&entry.name)) {
        let is_replicated = app.replicated_volumes.contains(&entry.name);
        entry.network =
            Some(if is_replicated { NetworkAccess::Replicated } else { NetworkAccess::Shared });
    }
    Ok(spec)
}

/// An operator needs `deploy` for each app, and for each volume that is not shared with them.
fn check_placement(
    operator: &str,
    grants: &Grants,
    specs: &[Spec],
    volumes: &[NewVolume],
    cluster: &Cluster,
) -> Result<(), ApiError> {
    let is_shared = |volume: &&NewVolume| {
        let record = cluster.sched.volume_record(&volume.owner).filter(|record| !record.deleted);
        let mut namespaces = record.into_iter().flat_map(|record| &record.shared_with);
        !volume.replace && namespaces.any(|namespace| grants.allow(Verb::Deploy, Some(namespace)))
    };
    let own = volumes.iter().filter(|volume| !is_shared(volume)).map(|v| &v.owner.namespace);
    let mut namespaces = own.chain(specs.iter().map(|spec| &spec.namespace));
    namespaces
        .try_for_each(|namespace| check_grant(grants, operator, Verb::Deploy, Some(namespace)))
}

pub(in crate::api) async fn create(
    State(shared): State<ServerState>,
    Path((namespace, name)): Path<(String, String)>,
    body: Body,
) -> Answer<VolumeEpoch> {
    let (owner, request) = (named(namespace, name)?, json_body::<CreateVolume>(body).await?);
    let created = detached(async move {
        let begin = BeginCreation { owner: owner.clone(), request: request.clone() };
        shared.core.command(begin).await??;
        let source = source_of(&owner, &request).map(|source| (source, None));
        let made = match granted_epoch(&shared, &owner).await {
            Ok(epoch) => {
                let (shared, owner) = (shared.clone(), owner.clone());
                blocking(move || make(&shared, &owner, epoch, &request)).await
            }
            Err(refusal) => Err(refusal),
        };
        let (answer, result) = made
            .unwrap_or_else(|error| (Err(error), CreationResult { source, ..Default::default() }));
        shared.core.patient().command(EndCreation { owner, result }).await?;
        answer
    });
    Ok(Json(VolumeEpoch { epoch: created.await? }))
}

/// The replica whose local volume a request adopts.
fn source_of(owner: &Owner, request: &CreateVolume) -> Option<Owner> {
    request.adopt.as_ref().map(|local| Owner::replica(&owner.namespace, &local.app, local.slot))
}

/// Waits for the end of the poll, which the scheduler limits.
async fn granted_epoch(shared: &ServerState, owner: &Owner) -> Result<u64, ApiError> {
    loop {
        let asked = owner.clone();
        let read = move |cluster: &Cluster| cluster.sched.creation(&asked).cloned();
        let error = match shared.core.patient().read(read).await? {
            Some(Creation::Granted { epoch }) => return Ok(epoch),
            Some(Creation::Refused(error)) => error,
            Some(Creation::Pending) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            // A poll ends by itself only when this node has the volume.
            None => {
                sched::VolumeError::Exists { owner: owner.clone(), node: shared.name.to_string() }
            }
        };
        return Err(Error::from(error).into());
    }
}

/// Makes the volume's directory. Returns the answer for the client, and what is on the disk now.
fn make(
    shared: &ServerState,
    owner: &Owner,
    epoch: u64,
    request: &CreateVolume,
) -> (Result<u64, ApiError>, CreationResult) {
    let CreateVolume { size_bytes, retain_ms, .. } = *request;
    let record =
        VolumeRecord { size_bytes, retain_ms, class: request.class.clone(), ..Default::default() };
    let (state, entry, quotas) =
        (&shared.state, record.volume(owner), quota_mode(&shared.store, &shared.state, owner));
    let (source, volume) = (source_of(owner, request), owner.to_string());
    let (made, event) = match source.as_ref().zip(request.adopt.as_ref()) {
        Some((from, local)) => (
            volumes::adopt(state, from, &local.volume, owner, epoch, &entry, &quotas),
            Event::VolumeAdopted { volume, pod: from.to_string(), local: local.volume.clone() },
        ),
        None => (
            volumes::create(state, owner, epoch, &entry, &request.fill_for, &quotas),
            Event::VolumeCreated { volume, node: shared.name.to_string() },
        ),
    };
    let source = source.map(|source| {
        let mark = mark::read(&Real, &Places::of(state, &source).home()).ok().flatten();
        (source, mark)
    });
    match made {
        Ok(mark) => {
            let epoch = mark.epoch;
            (
                Ok(epoch),
                CreationResult { volume: Some((mark, event)), source, is_unfinished: false },
            )
        }
        Err(error) => {
            let is_unfinished = may_appear(&error, &Places::of(state, owner), epoch);
            let message = format!("node {}: {error}", shared.name);
            let answer = Err(ApiError(code_of(&error), message));
            (answer, CreationResult { volume: None, source, is_unfinished })
        }
    }
}

/// Whether a failed creation has left something that becomes the volume at a retry or restart. No
/// other node may create it then.
fn may_appear(error: &volumes::Error, places: &Places, epoch: u64) -> bool {
    let is_new = |mark: Mark| mark.state == mark::State::Live && mark.epoch >= epoch;
    let is_live = |dir: &std::path::PathBuf| {
        mark::read(&Real, dir).map_or(true, |mark| mark.is_some_and(is_new))
    };
    matches!(error, volumes::Error::Adopt { cause: AdoptError::Io(_), .. })
        || [places.home(), places.arriving()].iter().any(is_live)
}

fn code_of(error: &volumes::Error) -> ErrorCode {
    use volumes::Error::{Adopt, BelowUse, InvalidName};
    match error {
        InvalidName { .. } | BelowUse { .. } => ErrorCode::InvalidRequest,
        Adopt { cause: AdoptError::NotFound | AdoptError::AlreadyAdopted { .. }, .. } => {
            ErrorCode::NotFound
        }
        Adopt { cause: AdoptError::Exists, .. } => ErrorCode::Conflict,
        _ => ErrorCode::InsufficientStorage,
    }
}
