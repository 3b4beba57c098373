//! Lists, places and creates named volumes (ADR 024). The steps are in [`volume_steps::command`].

use anyhow::{Error, Result, bail};
use client::types::{
    CreateVolume, NamedVolume, PlaceVolumes, PlannedApp, VolumeEpoch, VolumeLocation,
};
use client::{Endpoint, ErrorCode, escape, routes};
use sched::Owner;
use volume_steps::command;
pub use volume_steps::command::{
    Outcome, Request, choose, get, record, sign, sign_deletion, update,
};

use super::{classes, network};
use crate::ops::context::Context;
use crate::text;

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
    Ok(volume.node.clone().ok_or_else(|| command::Error::NoHolder(owner_of(volume)))?)
}

/// Fails unless a node has the volume's data. For a moment of each move, none has.
pub async fn await_holder(context: &Context, owner: &Owner) -> Result<()> {
    let deadline = std::time::Instant::now() + 30 * super::POLL_INTERVAL;
    loop {
        match node_of(&get(context, owner).await?) {
            Err(_) if std::time::Instant::now() < deadline => {
                tokio::time::sleep(super::POLL_INTERVAL).await
            }
            found => return found.map(drop),
        }
    }
}

/// Returns one volume of [`list`].
pub async fn find(context: &Context, owner: &Owner) -> Result<Option<NamedVolume>> {
    Ok(list(context).await?.into_iter().find(|volume| owner_of(volume) == *owner))
}

pub(super) fn not_found(owner: &Owner) -> Error {
    command::Error::NotFound(owner.clone()).into()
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

/// As [`command::ensure`], also for volumes of storage classes.
pub async fn ensure(
    context: &Context,
    requests: &[Request],
    apps: &[PlannedApp],
) -> Result<Vec<Outcome>> {
    let requests = resolve_classes(context, requests).await?;
    let on_network = network::create_missing(context, &requests).await?;
    let mut outcomes = command::ensure(context, &requests, apps).await?;
    outcomes.iter_mut().for_each(|outcome| outcome.is_new |= on_network.contains(&outcome.owner));
    Ok(outcomes)
}

/// Turns the storage classes that stand for `replicas = 2` into that setting.
async fn resolve_classes(context: &Context, requests: &[Request]) -> Result<Vec<Request>> {
    let mut requests = requests.to_vec();
    if requests.iter().any(|request| request.create.class.is_some()) {
        let classes = classes::list(context).await?;
        for Request { create, .. } in &mut requests {
            if create
                .class
                .take_if(|name| classes.get(name).is_some_and(|it| it.is_replicated()))
                .is_some()
            {
                create.replicas.get_or_insert(2);
            }
        }
    }
    Ok(requests)
}

/// Has one node create a volume, and returns the epoch to sign.
pub(super) async fn create_on(
    endpoint: &Endpoint,
    owner: &Owner,
    create: &CreateVolume,
) -> Result<u64> {
    let path = routes::create_volume(escape(&owner.namespace), escape(&owner.app));
    let answer: VolumeEpoch = endpoint.post(&path, create).await?;
    Ok(answer.epoch)
}

/// The code with which a node refused a request.
pub(in crate::ops) fn code_of(error: &Error) -> Option<ErrorCode> {
    match error.downcast_ref() {
        Some(client::Error::Refused { code, .. }) => Some(*code),
        _ => None,
    }
}
