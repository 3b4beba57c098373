//! What commands do to replicated volumes (ADR 027). Each signs the volume's record; the nodes do
//! the rest.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Conversion, ConvertVolume, NamedVolume, ReplicaMember, Replication};
use client::{escape, routes};
use sched::Owner;
use sched::volume::VolumeRecord;

use super::named::{self, Request};
use super::{POLL_INTERVAL, classes, files_of, remove};
use crate::ops::context::Context;
use crate::ops::failure::undecided;

/// How long the nodes may take to act on a record.
const TIMEOUT: Duration = Duration::from_secs(90);
/// How long they may take to report the copies of a deleted volume again.
const UNDELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a named volume's state if it is replicated.
pub async fn find(context: &Context, owner: &Owner) -> Result<Option<Replication>> {
    match owner.is_named() {
        true => Ok(named::find(context, owner).await?.and_then(|volume| volume.replication)),
        false => Ok(None),
    }
}

/// Returns whether the volume came into this state in time.
async fn wait(
    context: &Context,
    owner: &Owner,
    timeout: Duration,
    is_done: impl Fn(&Replication) -> bool,
) -> Result<bool> {
    let start = Instant::now();
    while !find(context, owner).await?.is_some_and(|state| is_done(&state)) {
        if start.elapsed() > timeout {
            return Ok(false);
        }
        tokio::time::sleep(3 * POLL_INTERVAL).await;
    }
    Ok(true)
}

fn is_served(state: &Replication) -> bool {
    state.members.iter().any(|member| member.can_serve)
}

fn late(owner: &Owner, what: &str) -> anyhow::Error {
    undecided(format!("volume {owner} {what} yet; see `quelea volume inspect {owner}`"))
}

/// A node on which the volume can be mounted; its primary if possible.
pub(super) fn serving_node(owner: &Owner, state: &Replication) -> Result<String> {
    let member = state.members.iter().find(|member| member.can_serve);
    let member =
        member.with_context(|| format!("volume {owner} is unavailable: {}", state.reason))?;
    Ok(member.node.clone())
}

/// Turns the storage classes that stand for `replicas = 2` into that setting.
pub(super) async fn resolve_classes(
    context: &Context,
    requests: &[Request],
) -> Result<Vec<Request>> {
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

async fn sign(
    context: &Context,
    owner: &Owner,
    node: &str,
    change: impl Fn(VolumeRecord) -> VolumeRecord,
) -> Result<VolumeRecord> {
    named::update(context, owner, node, |last| {
        last.map(&change).ok_or_else(|| named::not_found(owner))
    })
    .await
}

/// The apps that mount a volume and are not stopped.
fn running_apps(volume: &NamedVolume) -> Vec<String> {
    let running = volume.apps.iter().filter(|app| !app.stopped);
    running.map(|user| crate::text::name(&user.namespace, &user.app)).collect()
}

/// Gives an existing volume the requested number of copies. Its old form is kept as outdated data,
/// unless it is new.
pub(super) async fn convert(context: &Context, request: &Request, is_new: bool) -> Result<()> {
    let (owner, Some(replicas)) = (&request.owner, request.create.replicas) else { return Ok(()) };
    let (volume, is_wanted) = (named::get(context, owner).await?, replicas == 2);
    if volume.replication.is_some() == is_wanted {
        return Ok(());
    }
    let apps = running_apps(&volume);
    ensure!(
        is_new || apps.is_empty(),
        "cannot convert volume {owner} while {} may use it; set `replicas` in its spec, and run that",
        apps.join(", ")
    );
    let node = match &volume.replication {
        Some(state) => serving_node(owner, state)?,
        None => named::node_of(&volume)?,
    };
    if !is_new {
        context.note(format!("volume {owner}: copying its files on {node}"));
    }
    let size_bytes = volume.size_bytes.max(request.create.size_bytes);
    let wanted = ConvertVolume { replicated_bytes: if is_wanted { size_bytes } else { 0 } };
    ensure!(
        !is_wanted || size_bytes > 0,
        sched::VolumeError::ReplicatedSize { owner: owner.clone() }
    );
    let route = routes::convert_volume(escape(&owner.namespace), escape(&owner.app));
    let Conversion { epoch, replica_set } =
        context.reach(&node).await?.post(&route, &wanted).await?;
    let converted = |last: VolumeRecord| match last.is_replicated() == is_wanted {
        // Another operator was faster.
        true => last,
        false => VolumeRecord {
            epoch,
            node: node.clone(),
            size_bytes,
            on_network: is_wanted,
            replica_set,
            forked_from: 0,
            switch_to: None,
            ..last
        },
    };
    sign(context, owner, &node, converted).await?;
    if !is_wanted {
        return named::await_data(context, owner, epoch).await;
    }
    remove::release(context, owner, &node, is_new).await?;
    ensure!(wait(context, owner, TIMEOUT, is_served).await?, late(owner, "has no working copy"));
    context.note(format!(
        "volume {owner} can fail over once its second copy is synchronised; `quelea volume ls` shows \
         the progress"
    ));
    Ok(())
}

/// Grows a volume, and waits for its copies.
pub async fn resize(context: &Context, owner: &Owner, size_bytes: u64) -> Result<NamedVolume> {
    sign(context, owner, "", |last| VolumeRecord { size_bytes, ..last }).await?;
    let has_grown = |state: &Replication| {
        let mut copies = state.members.iter().filter(|member| member.role != "witness");
        copies.all(|copy| copy.size_bytes >= size_bytes && copy.state == "current")
    };
    let message = "grows when both of its copies are current, and has not";
    ensure!(wait(context, owner, TIMEOUT, has_grown).await?, late(owner, message));
    named::get(context, owner).await
}

/// Has the pods of a volume switch over to its other copy. Returns the two nodes.
pub async fn switch_over(
    context: &Context,
    owner: &Owner,
    state: &Replication,
    (to, detach): (Option<&str>, bool),
) -> Result<(String, String)> {
    let [from, other, ..] = state.members.as_slice() else {
        bail!("volume {owner} has no second copy to move to; see `quelea volume inspect {owner}`");
    };
    let (from, node) = (from.node.clone(), other.node.clone());
    if to == Some(&from) {
        return Ok((from.clone(), from));
    }
    ensure!(
        to.is_none_or(|to| to == node),
        "the replicated volume {owner} can move only to its other copy, on {node}. A copy follows \
         the `[place]` rules of its apps: change those to bring one to another node"
    );
    ensure!(other.can_serve, "cannot move volume {owner}: its copy on {node} is {}", other.state);
    let switch_to = Some((node.clone(), state.epoch));
    sign(context, owner, "", |last| VolumeRecord { switch_to: switch_to.clone(), ..last }).await?;
    // Without pods, the next one starts there.
    if !detach && !running_apps(&named::get(context, owner).await?).is_empty() {
        let leads = |state: &Replication| state.members.first().is_some_and(|it| it.node == node);
        let message =
            format!("has not moved, because its pods do not fit {node} or have not stopped");
        ensure!(wait(context, owner, TIMEOUT, leads).await?, late(owner, &message));
    }
    Ok((from, node))
}

/// What is lost if a volume continues with this copy.
fn loss(copy: &ReplicaMember, state: &Replication) -> String {
    let others = state.members.iter().filter(|it| it.node != copy.node && it.role != "witness");
    let other = others.map(|it| it.node.as_str()).next().unwrap_or("the other node");
    let node = &copy.node;
    let lost = match copy.state.as_str() {
        "current" => format!(
            "the copy on {node} has all writes, unless {other} has gone on without it behind a \
             network partition; those would be lost"
        ),
        "unverified" => format!(
            "the copy on {node} was restarted, and may lack the last writes that {other} \
             acknowledged; those would be lost"
        ),
        _ => format!(
            "the copy on {node} is outdated: all that was written on {other} since they were last \
             connected would be lost"
        ),
    };
    format!("{lost}. Make sure that {other} is switched off")
}

/// An operator's override: the volume continues with the copy on `node`, under new voters.
///
/// # Errors
/// Without `force`, what may be lost.
pub async fn take_copy(
    context: &Context,
    owner: &Owner,
    state: &Replication,
    (node, force): (Option<&str>, bool),
) -> Result<String> {
    let node = node.with_context(|| {
        format!("name the copy of volume {owner} to continue with: --from NODE")
    })?;
    let copy = state.members.iter().find(|member| member.node == node && member.is_consistent);
    let copy = copy.with_context(|| {
        format!(
            "node {node} has no usable copy of volume {owner}; see `quelea volume inspect {owner}`"
        )
    })?;
    ensure!(
        state.state != "healthy",
        "volume {owner} is healthy; `quelea volume move {owner}` switches to its other copy"
    );
    let loss = loss(copy, state);
    ensure!(force, "{loss}, then repeat the command with --force");
    let epoch = files_of(context, owner).await?.next_epoch;
    let before = named::record(context, owner).await?.ok_or_else(|| named::not_found(owner))?;
    let forked_from = before.replica_set;
    let replica_set = sched::hash::stable(&[&forked_from.to_le_bytes(), node.as_bytes()]).max(1);
    let forked = VolumeRecord {
        epoch,
        node: node.into(),
        replica_set,
        forked_from,
        switch_to: None,
        ..before
    };
    named::sign(context, owner, &forked).await?;
    ensure!(wait(context, owner, TIMEOUT, is_served).await?, late(owner, "is not available"));
    Ok(loss)
}

/// Deletes a volume. Its nodes keep the copies until `retain` ends, or with `now` not at all.
pub(super) async fn remove(context: &Context, owner: &Owner, now: bool) -> Result<()> {
    named::sign_deletion(context, owner, "").await?;
    match now {
        true => sign(context, owner, "", |last| VolumeRecord { retain_ms: Some(0), ..last })
            .await
            .map(drop),
        false => Ok(()),
    }
}

/// Brings a deleted volume back. Returns false if it was not a replicated one.
pub async fn undelete(context: &Context, owner: &Owner) -> Result<bool> {
    let record = if owner.is_named() { named::record(context, owner).await? } else { None };
    let Some(record) = record.filter(|record| record.deleted && record.replica_set != 0) else {
        return Ok(false);
    };
    let epoch = files_of(context, owner).await?.next_epoch;
    named::sign(context, owner, &VolumeRecord { epoch, deleted: false, ..record }).await?;
    if !wait(context, owner, UNDELETE_TIMEOUT, |state| !state.members.is_empty()).await? {
        named::sign_deletion(context, owner, "").await?;
        bail!("no live node has a copy of volume {owner} any more, so it stays deleted");
    }
    Ok(true)
}
