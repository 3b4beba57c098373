//! Decides which volumes of a change are replicated, and plans their conversions.

use client::types::NamedVolume;
use compact::BTreeMap;
use sched::spec::{NetworkAccess, Volume, VolumeKind};
use sched::{Owner, Spec};

use super::adoption::{self, Candidate, Origin};
use super::inventory::Inventory;
use super::stack::Stack;
use super::{FORCE_WORD, VolumePlan};
use crate::specs::Change;

const REPLICATED: Option<NetworkAccess> = Some(NetworkAccess::Replicated);

/// The volume of a `named` entry, or that of the first replica for a `local` one.
fn first_owner(spec: &Spec, entry: &Volume) -> Option<Owner> {
    let local = || (entry.kind == VolumeKind::Local).then(|| entry.owner_for_slot(spec, 0));
    entry.owner(&spec.namespace).or_else(local)
}

/// Marks the entries whose volumes are replicated after the change. A storage class that stands for
/// `replicas = 2` becomes that setting. Without a setting, an existing volume stays as it is.
pub(super) fn resolve(change: &mut Change, inventory: &Inventory) {
    let mut wanted = BTreeMap::new();
    for spec in change.sources.iter_mut().map(|source| &mut source.spec) {
        for entry in &mut spec.volumes {
            let is_setting = |name: &mut String| {
                inventory.classes.get(name).is_some_and(|it| it.is_replicated())
            };
            if entry.class.take_if(is_setting).is_some() {
                entry.replicas.get_or_insert(2);
            }
        }
        for entry in spec.volumes.iter().filter(|entry| entry.replicas.is_some()) {
            let most = first_owner(spec, entry).map(|owner| wanted.entry(owner).or_insert(None));
            most.into_iter().for_each(|most| *most = entry.replicas.max(*most));
        }
    }
    for spec in change.sources.iter_mut().map(|source| &mut source.spec) {
        let owners: Vec<_> = spec.volumes.iter().map(|entry| first_owner(spec, entry)).collect();
        for (entry, owner) in spec.volumes.iter_mut().zip(owners) {
            let Some(owner) =
                owner.filter(|_| entry.network.is_none() || entry.network == REPLICATED)
            else {
                continue;
            };
            let exists = inventory.named.get(&owner).is_some_and(|it| it.replication.is_some());
            let replicas = wanted.get(&owner).copied().flatten();
            // A replica's own volume never becomes a directory again, which would start empty.
            let stays = exists && (replicas.is_none() || entry.kind == VolumeKind::Local);
            entry.network = REPLICATED.filter(|_| stays || replicas == Some(2));
        }
    }
}

/// The files that a replica's replicated volume starts with: those of its local volume.
pub(super) fn local_origin<'a>(
    stack: &Stack<'a>,
    owner: &Owner,
    spec: &Spec,
    entry: &'a Volume,
    accepts_empty: bool,
) -> Origin<'a> {
    let is_its = |data: &&super::inventory::ReplicaData| {
        (&data.owner.namespace, &data.owner.app) == (&spec.namespace, &spec.app)
            && entry.owner_for_slot(spec, data.owner.slot) == *owner
            && data.volumes.contains(&entry.name)
    };
    let found: Vec<_> = stack.inventory.replicas.iter().filter(is_its).collect();
    match (adoption::adopted(stack, owner), found.as_slice()) {
        (Some(interrupted), _) => Origin::Local(interrupted),
        (None, []) => Origin::Empty,
        (None, [replica]) if replica.is_reachable => {
            Origin::Local(Candidate::certain(replica, &entry.name))
        }
        (None, [_]) if accepts_empty => Origin::Empty,
        (None, [replica, ..]) => Origin::Undecided(format!(
            "cannot convert the volumes of {}: no single live node has them; retry when `quelea \
             volume ls` lists them as live, or start empty with --force {FORCE_WORD}",
            replica.owner
        )),
    }
}

/// The apps that would go on using a volume while it is converted.
pub(super) fn bystanders(stack: &Stack<'_>, volume: &NamedVolume) -> Vec<String> {
    let others =
        volume.apps.iter().filter(|user| stack.source(&user.namespace, &user.app).is_none());
    others
        .filter(|user| !user.stopped)
        .map(|user| format!("{}/{}", user.namespace, user.app))
        .collect()
}

/// Refuses the settings that cannot be applied.
pub(super) fn check(stack: &Stack<'_>, plan: &mut VolumePlan) {
    for spec in stack.change.specs() {
        let mounts = spec.containers.iter().flat_map(|it| &it.mounts);
        let is_local =
            |name: &&String| spec.volumes.iter().any(|it| it.is_local() && it.name == **name);
        if spec.kind == sched::spec::Kind::Daemon
            && let Some(name) = mounts.map(|it| &it.volume).find(is_local)
        {
            plan.refusals.push(format!(
                "{} runs on every node, and cannot have the local volume {name}; mount a host path, or \
                 give it a replica count",
                spec.app
            ));
        }
        for entry in spec.volumes.iter().filter(|entry| entry.network.is_some()) {
            let (app, name) = (&spec.app, &entry.name);
            let is_local = entry.kind == VolumeKind::Local;
            let last = entry.owner_for_slot(spec, spec.replicas.saturating_sub(1));
            plan.refusals.push(match entry.replicas {
                Some(2) if entry.network != REPLICATED => format!(
                    "volume {name} of {app} is on network storage, which replicates it or not; remove \
                     `replicas`"
                ),
                _ if is_local && !identity::name_is_valid(&last.app) => format!(
                    "the replicas' volumes would be named like {}, which is longer than 63 \
                     characters; shorten the name of the volume {name}",
                    last.app
                ),
                Some(1) if is_local => format!(
                    "the replicated local volume {name} of {app} cannot become a local directory \
                     again. For one replica, write kind = \"named\", source = \"{name}-{app}-0\" and \
                     replicas = 1; for more, back the volumes up and restore them into a new app"
                ),
                _ => continue,
            });
        }
    }
}
