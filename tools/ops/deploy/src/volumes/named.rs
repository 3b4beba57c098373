//! Lists, places and creates named volumes (ADR 024). The steps are in [`volume_steps::command`].

use anyhow::{Error, Result};
use client::types::{NamedVolume, PlannedApp};
pub use ops_context::volume_api::{code_of, create_on, find, list, owner_of, place};
use sched::Owner;
use volume_steps::command;
pub use volume_steps::command::{
    Outcome, Request, choose, get, record, sign, sign_deletion, update,
};

use super::{classes, network};
use ops_context::context::Context;
use ops_context::text;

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

pub(super) fn not_found(owner: &Owner) -> Error {
    command::Error::NotFound(owner.clone()).into()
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
