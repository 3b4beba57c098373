//! What commands do to replicated volumes (ADR 027). Each signs the volume's record; the nodes do
//! the rest.

use std::time::Duration;

use client::types::{
    Conversion, ConvertVolume, CreateVolume, NamedVolume, ReplicaMember, Replication, Volume,
};
use sched::volume::replicated::{DAMAGED, INCOMPLETE};
use sched::volume::{VolumeRecord, volume_key};
use sched::{Owner, VolumeError};

use super::record::{await_data, deliver, edit};
use super::{
    Api, Error, POLL_INTERVAL, Request, get, record, release, replace, sign, sign_deletion,
    sign_size, update,
};

/// How long the nodes may take to act on a record.
const TIMEOUT: Duration = Duration::from_secs(90);
/// How long they may take to report the copies of a deleted volume again.
const UNDELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a named volume's state if it is replicated.
pub async fn find<A: Api>(api: &A, owner: &Owner) -> Result<Option<Replication>, A::Error> {
    match owner.is_named() {
        true => Ok(api.volume(owner).await?.and_then(|volume| volume.replication)),
        false => Ok(None),
    }
}

/// Returns whether the volume came into this state in time.
async fn wait<A: Api>(
    api: &A,
    owner: &Owner,
    timeout: Duration,
    is_done: impl Fn(&Replication) -> bool,
) -> Result<bool, A::Error> {
    let deadline = api.now() + timeout;
    while !find(api, owner).await?.is_some_and(|state| is_done(&state)) {
        if api.now() > deadline {
            return Ok(false);
        }
        api.sleep(3 * POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Waits for a state. `what` describes a volume that has not reached it.
async fn require<A: Api>(
    api: &A,
    owner: &Owner,
    what: &str,
    is_done: impl Fn(&Replication) -> bool,
) -> Result<(), A::Error> {
    match wait(api, owner, TIMEOUT, is_done).await? {
        true => Ok(()),
        false => Err(Error::Late { owner: owner.clone(), what: what.to_owned() }.into()),
    }
}

fn is_served(state: &Replication) -> bool {
    state.members.iter().any(|member| member.can_serve)
}

/// A node on which the volume can be mounted; its primary if possible.
pub fn serving_node(owner: &Owner, state: &Replication) -> Result<String, Error> {
    match state.members.iter().find(|member| member.can_serve) {
        Some(member) => Ok(member.node.clone()),
        None => Err(Error::Unavailable { owner: owner.clone(), reason: state.reason.clone() }),
    }
}

/// Fails if an app that is not stopped mounts the volume.
fn check_stopped(owner: &Owner, volume: &NamedVolume) -> Result<(), Error> {
    let running = volume.apps.iter().filter(|user| !user.stopped);
    let apps = Vec::from_iter(running.map(|it| Owner::named(&it.namespace, &it.app).to_string()));
    match apps.is_empty() {
        true => Ok(()),
        false => Err(Error::InUse { owner: owner.clone(), apps: apps.join(", ") }),
    }
}

/// The node that repairs a volume's file system: if possible, the one that reports the damage.
pub async fn repairing_node<A: Api>(
    api: &A,
    owner: &Owner,
    state: &Replication,
) -> Result<String, A::Error> {
    if let Err(Error::InUse { owner, apps }) = check_stopped(owner, &get(api, owner).await?) {
        return Err(Error::RepairInUse { owner, apps }.into());
    }
    if let Some(member) =
        state.members.iter().find(|it| it.error.contains(sched::volume::replicated::CHOOSE_A_COPY))
    {
        return Err(
            Error::CopiesDiffer { owner: owner.clone(), finding: member.error.clone() }.into()
        );
    }
    match state.members.iter().find(|it| it.can_serve && it.error.starts_with(DAMAGED)) {
        Some(member) => Ok(member.node.clone()),
        None => Ok(serving_node(owner, state)?),
    }
}

/// The node that can convert a volume.
fn converting_node(owner: &Owner, volume: &NamedVolume) -> Result<String, Error> {
    volume.kind().check(sched::volume::Operation::Convert, owner)?;
    match &volume.replication {
        Some(state) => serving_node(owner, state),
        None => volume.node.clone().ok_or_else(|| Error::NoHolder(owner.clone())),
    }
}

/// Gives an existing volume the requested number of copies. Its old form is kept as outdated data,
/// unless it is new.
pub async fn convert<A: Api>(api: &A, request: &Request, is_new: bool) -> Result<(), A::Error> {
    let (owner, Some(replicas)) = (&request.owner, request.create.replicas) else { return Ok(()) };
    let (volume, is_wanted) = (get(api, owner).await?, replicas == 2);
    if volume.replication.is_some() == is_wanted {
        return Ok(());
    }
    if !is_new {
        check_stopped(owner, &volume)?;
    }
    let node = converting_node(owner, &volume)?;
    let size_bytes = volume.size_bytes.max(request.create.size_bytes);
    if is_wanted && size_bytes == 0 {
        let error = VolumeError::ReplicatedSize { owner: owner.clone() };
        return Err(Error::Invalid(error.into()).into());
    }
    if !is_new {
        api.note(format!("volume {owner}: copying its files on {node}"));
    }
    let wanted = ConvertVolume { replicated_bytes: if is_wanted { size_bytes } else { 0 } };
    let holder = api.connect(&node).await?;
    let Conversion { epoch, replica_set } = holder.convert(owner, &wanted).await?;
    if !is_new {
        // An app that was started during the copy writes to the old form.
        check_stopped(owner, &get(api, owner).await?)?;
    }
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
    // No other node will do: until this one has the record, it starts pods on the old form.
    pass_record(api, &holder, owner).await?;
    edit(&holder, owner, "", converted).await?;
    pass_record(&holder, api, owner).await?;
    if !is_wanted {
        return await_data(api, owner, epoch).await;
    }
    // A purge would also take the data of earlier volumes of this name.
    let purges = is_new && !holder.has_retained(owner).await?;
    release(api, owner, &node, purges).await?;
    require(api, owner, "has no working copy", is_served).await?;
    api.note(format!(
        "volume {owner} can fail over once its second copy is synchronised; `quelea volume ls` shows \
         the progress"
    ));
    Ok(())
}

/// Brings one node's record of a volume to another, unless that has a later one.
async fn pass_record<A: Api>(from: &A, to: &A, owner: &Owner) -> Result<(), A::Error> {
    match from.signed_record(&volume_key(owner)).await? {
        Some(record) => deliver(to, &record).await,
        None => Ok(()),
    }
}

/// Replaces a volume with an empty one, and returns the node of its first copy.
pub async fn abandon<A: Api>(api: &A, owner: &Owner, to: Option<&str>) -> Result<String, A::Error> {
    let record = record(api, owner).await?.ok_or_else(|| Error::NotFound(owner.clone()))?;
    let node = replace(api, owner, record, to).await?;
    // Its copies and backups must not displace those of the lost data.
    let created_ms = api.wall_ms();
    super::record::edit(api, owner, &node, |last| VolumeRecord { created_ms, ..last }).await?;
    let create = CreateVolume { replicas: Some(2), ..CreateVolume::default() };
    let request = Request { owner: owner.clone(), create, node: None, share_with: Vec::new() };
    convert(api, &request, true).await.map(|()| node)
}

/// Grows a volume, and waits for its copies.
pub async fn resize<A: Api>(
    api: &A,
    owner: &Owner,
    size_bytes: u64,
) -> Result<NamedVolume, A::Error> {
    sign_size(api, owner, "", size_bytes).await?;
    api.note(format!("volume {owner} is degraded until both copies have grown"));
    let has_grown = |state: &Replication| {
        let mut copies = state.members.iter().filter(|member| member.role != "witness");
        copies.all(|copy| copy.size_bytes >= size_bytes && copy.state == "current")
    };
    require(api, owner, "grows when both of its copies are current, and has not", has_grown)
        .await?;
    get(api, owner).await
}

/// Has the pods of a volume switch over to its other copy. Returns the two nodes.
pub async fn switch_over<A: Api>(
    api: &A,
    owner: &Owner,
    state: &Replication,
    (to, detach): (Option<&str>, bool),
) -> Result<(String, String), A::Error> {
    let [from, other, ..] = state.members.as_slice() else {
        return Err(Error::NoSecondCopy(owner.clone()).into());
    };
    let (from, node) = (from.node.clone(), other.node.clone());
    if to == Some(&from) {
        return Ok((from.clone(), from));
    }
    if to.is_some_and(|to| to != node) {
        return Err(Error::OtherTarget { owner: owner.clone(), node }.into());
    }
    if !other.can_serve {
        let (owner, state) = (owner.clone(), other.state.clone());
        return Err(Error::TargetBehind { owner, node, state }.into());
    }
    let switch_to = Some((node.clone(), state.epoch));
    edit(api, owner, "", |last| VolumeRecord { switch_to: switch_to.clone(), ..last }).await?;
    // Without pods, the next one starts there.
    if !detach && check_stopped(owner, &get(api, owner).await?).is_err() {
        let leads = |state: &Replication| state.members.first().is_some_and(|it| it.node == node);
        let what = format!(
            "has not moved, because its pods do not fit {node}, wait for their disruption budget or \
             have not stopped"
        );
        require(api, owner, &what, leads).await?;
    }
    Ok((from, node))
}

/// What is lost if a volume continues with this copy.
fn loss(copy: &ReplicaMember, state: &Replication) -> String {
    let others = state.members.iter().filter(|it| it.node != copy.node && it.role != "witness");
    let other = others.map(|it| it.node.as_str()).next().unwrap_or("the other node");
    let node = &copy.node;
    if state.members.iter().filter(|it| it.state == "current").count() == 2 {
        return format!(
            "the copy on {other} is given up. Stop the volume's apps first, or their writes of that \
             moment would be lost"
        );
    }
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
/// Without `force`, what may be lost. If the copy is incomplete, the override is undone.
pub async fn take_copy<A: Api>(
    api: &A,
    owner: &Owner,
    state: &Replication,
    (node, force): (Option<&str>, bool),
) -> Result<String, A::Error> {
    let node = node.ok_or_else(|| Error::NeedsNode(owner.clone()))?;
    let copy = state.members.iter().find(|member| member.node == node && member.is_consistent);
    let copy =
        copy.ok_or_else(|| Error::NoUsableCopy { owner: owner.clone(), node: node.into() })?;
    if state.state == "healthy" {
        return Err(Error::Healthy(owner.clone()).into());
    }
    let loss = loss(copy, state);
    if !force {
        return Err(Error::NeedsForce { loss }.into());
    }
    let epoch = api.files_of(owner).await?.next_epoch;
    let before = record(api, owner).await?.filter(VolumeRecord::is_replicated);
    let before = before.ok_or_else(|| Error::Superseded(owner.clone()))?;
    let source = (before.replica_set, node);
    if fork(api, owner, source, VolumeRecord { epoch, ..before.clone() }).await? {
        return Ok(loss);
    }
    // The old set has all its members and votes still, and resumes as after a deletion.
    let next_epoch = api.files_of(owner).await?.next_epoch;
    let undone = |last: Option<VolumeRecord>| match last {
        Some(last) if last.epoch == epoch => {
            Ok(VolumeRecord { epoch: next_epoch, ..before.clone() })
        }
        _ => Err(A::Error::from(Error::Superseded(owner.clone()))),
    };
    update(api, owner, "", undone).await?;
    Err(Error::Incomplete { owner: owner.clone(), node: node.into() }.into())
}

/// The replica set of a retired copy.
#[must_use]
pub fn set_of(copy: &Volume) -> Option<u64> {
    u64::from_str_radix(copy.kept.as_deref()?, 16).ok()
}

/// Continues a volume with a retired copy. The copies that it has now are retired in turn.
pub async fn take_retired<A: Api>(api: &A, owner: &Owner, copy: &Volume) -> Result<(), A::Error> {
    let unusable = || Error::NoUsableCopy { owner: owner.clone(), node: copy.node.clone() };
    let (set, epoch) = (set_of(copy).ok_or_else(unusable)?, api.files_of(owner).await?.next_epoch);
    let last = record(api, owner).await?.ok_or_else(|| Error::NotFound(owner.clone()))?;
    let size_bytes = match last.deleted {
        true => copy.size_bytes,
        false if last.is_replicated() && check_stopped(owner, &get(api, owner).await?).is_ok() => {
            copy.size_bytes.max(last.size_bytes)
        }
        false => return Err(Error::Occupied(owner.clone()).into()),
    };
    let class = last.class.clone().filter(|_| last.kind() != sched::volume::Kind::Network);
    let record = VolumeRecord {
        epoch,
        size_bytes,
        class,
        deleted: false,
        on_network: true,
        single_node: false,
        replaced_ms: api.wall_ms(),
        ..last
    };
    match fork(api, owner, (set, &copy.node), record).await? {
        true => Ok(()),
        false => Err(unusable().into()),
    }
}

/// Begins a new replica set with a node's copy of another one. `record` has the new epoch.
/// Returns false if the node refuses, because that copy is incomplete.
async fn fork<A: Api>(
    api: &A,
    owner: &Owner,
    (forked_from, node): (u64, &str),
    record: VolumeRecord,
) -> Result<bool, A::Error> {
    let replica_set = sched::hash::stable(&[&forked_from.to_le_bytes(), node.as_bytes()]).max(1);
    let forked =
        VolumeRecord { node: node.into(), replica_set, forked_from, switch_to: None, ..record };
    sign(api, owner, &forked).await?;
    let is_refused = |state: &Replication| state.members.iter().any(|it| it.error == INCOMPLETE);
    require(api, owner, "is not available", |state| is_served(state) || is_refused(state)).await?;
    Ok(!find(api, owner).await?.as_ref().is_some_and(is_refused))
}

/// Deletes a volume. Its nodes keep the copies until `retain` ends, or with `now` not at all.
pub async fn remove<A: Api>(api: &A, owner: &Owner, now: bool) -> Result<(), A::Error> {
    sign_deletion(api, owner, "").await?;
    let purged = |last: Option<VolumeRecord>| match last {
        Some(last) if last.deleted => Ok(VolumeRecord { retain_ms: Some(0), ..last }),
        _ => Err(A::Error::from(Error::Superseded(owner.clone()))),
    };
    if now {
        update(api, owner, "", purged).await?;
    }
    Ok(())
}

/// Brings a deleted volume back. Returns false if it was not a replicated one.
pub async fn undelete<A: Api>(api: &A, owner: &Owner) -> Result<bool, A::Error> {
    let record = if owner.is_named() { record(api, owner).await? } else { None };
    let Some(record) =
        record.filter(|record| record.deleted && record.kind() == sched::volume::Kind::Replicated)
    else {
        return Ok(false);
    };
    let epoch = api.files_of(owner).await?.next_epoch;
    sign(api, owner, &VolumeRecord { epoch, deleted: false, ..record }).await?;
    if !wait(api, owner, UNDELETE_TIMEOUT, |state| !state.members.is_empty()).await? {
        sign_deletion(api, owner, "").await?;
        return Err(Error::Purged(owner.clone()).into());
    }
    if !wait(api, owner, TIMEOUT, is_served).await? {
        api.note(format!(
            "volume {owner} is not available yet; see `quelea volume inspect {owner}`"
        ));
    }
    Ok(true)
}
