//! Finds the data that a change leaves behind, and refuses empty volumes in its place.

use compact::BTreeSet;
use sched::Owner;

use super::inventory::{DeployedApp, ReplicaData, adoption_refusal, local_names};
use super::stack::{Relation, Stack, VolumeMount, app_name, mounts};
use super::{Action, Choices, FORCE_WORD, UnusedVolume, VolumePlan, adoption};

/// What a deployed mount shows, and what becomes of that.
#[derive(Default)]
struct Data {
    /// Its name in messages; empty if the mount has no data.
    name: String,
    /// The parts that no app mounts after the change.
    unused: Vec<UnusedVolume>,
    /// Whether the change still mounts some of it.
    is_used: bool,
    /// The named volume that adopts it, or has.
    adopter: Option<Owner>,
}

/// Adds the unused volumes and the refusals to a plan that has its changes.
pub(super) fn check(stack: &Stack<'_>, choices: &Choices, plan: &mut VolumePlan) {
    let replicas = &stack.inventory.replicas;
    plan.refusals.extend(stack.change.specs().filter_map(|spec| adoption_refusal(spec, replicas)));
    for app in &stack.inventory.apps {
        let relation = stack.relation(&app.spec.namespace, &app.spec.app);
        if !relation.is_own() {
            continue;
        }
        let new_mounts = Vec::from_iter(
            stack.change.specs().filter(|it| it.namespace == app.spec.namespace).flat_map(mounts),
        );
        for old in mounts(&app.spec) {
            let data = match old.named() {
                Some(owner) => named_data(stack, app, &owner),
                None => local_data(stack, plan, app, &old.volume.name),
            };
            if !choices.accepts_empty && !data.name.is_empty() {
                let found =
                    new_mounts.iter().find_map(|new| refusal(stack, plan, &old, &data, new));
                let found = found.filter(|text| !plan.refusals.contains(text));
                plan.hazards.extend(found.clone());
                plan.refusals.extend(found);
            }
            // An earlier deployment has reported the volumes of a stopped orphan.
            if relation == Relation::Orphan && app.is_stopped {
                continue;
            }
            for unused in data.unused {
                let is_same =
                    |v: &UnusedVolume| v.volume == unused.volume && v.replica == unused.replica;
                if !plan.unused.iter().any(is_same) {
                    plan.unused.push(unused);
                }
            }
        }
    }
}

fn named_data(stack: &Stack<'_>, app: &DeployedApp, owner: &Owner) -> Data {
    let Some(volume) = stack.inventory.named.get(owner) else { return Data::default() };
    let mut new = stack.change.specs().flat_map(mounts);
    let is_used = new.any(|mount| mount.named().as_ref() == Some(owner));
    let mut others = volume.apps.iter().filter(|user| !user.stopped);
    let has_others = others.any(|user| {
        let is_known = stack.deployed(&user.namespace, &user.app).is_some();
        !is_known || !stack.relation(&user.namespace, &user.app).is_own()
    });
    let unused = (!is_used && !has_others).then(|| UnusedVolume {
        app: app_name(&app.spec),
        volume: owner.to_string(),
        replica: None,
        node: volume.node.clone().unwrap_or_default(),
    });
    Data { name: format!("volume {owner}"), unused: Vec::from_iter(unused), is_used, adopter: None }
}

fn local_data(stack: &Stack<'_>, plan: &VolumePlan, app: &DeployedApp, name: &str) -> Data {
    let old = &app.spec;
    let new = stack.source(&old.namespace, &old.app).map(|source| &source.spec);
    let new = new.filter(|new| local_names(new).iter().any(|local| local == name));
    let mut data = Data::default();
    for replica in replicas_of(stack, &old.namespace, &old.app) {
        let slot = replica.owner.slot;
        let earlier = replica.adopted.get(name).map(|by| Owner::named(&old.namespace, by));
        if earlier.is_none() && !replica.volumes.iter().any(|local| local == name) {
            continue;
        }
        data.name = format!("the local volume {name} of {}", app_name(old));
        if let Some(adopter) = earlier.or_else(|| plan.adopter(&replica.owner, name)) {
            (data.adopter, data.is_used) = (Some(adopter), true);
        } else if new.is_some_and(|new| slot < new.replicas || new.scale.is_some()) {
            data.is_used = true;
        } else if slot < old.replicas || new.is_none() {
            data.unused.push(UnusedVolume {
                app: app_name(old),
                volume: name.to_owned(),
                replica: Some(replica.owner.to_string()),
                node: replica.node.clone(),
            });
        }
    }
    // An app that is scaled to zero keeps its volume.
    data.is_used |= new.is_some();
    data
}

fn replicas_of<'a>(stack: &Stack<'a>, namespace: &str, app: &str) -> Vec<&'a ReplicaData> {
    let replicas = stack.inventory.replicas.iter();
    replicas.filter(|data| data.owner.namespace == namespace && data.owner.app == app).collect()
}

/// Whether a mount of the change gets a new, empty volume.
fn is_empty(stack: &Stack<'_>, plan: &VolumePlan, new: &VolumeMount<'_>) -> bool {
    if let Some(owner) = new.named() {
        return plan.action(&owner) == Some(Action::Create);
    }
    let replicas = replicas_of(stack, &new.spec.namespace, &new.spec.app);
    // Nodes are not asked about a spec that keeps its volumes.
    let deployed = stack.deployed(&new.spec.namespace, &new.spec.app);
    let is_kept = deployed.is_some_and(|it| local_names(&it.spec).contains(&new.volume.name));
    !(is_kept && replicas.is_empty())
        && replicas.iter().all(|replica| !replica.volumes.contains(&new.volume.name))
}

/// See [`VolumePlan::empty`].
pub(super) fn empty_volumes(stack: &Stack<'_>, plan: &VolumePlan) -> BTreeSet<(String, String)> {
    let starts_empty = |mount: &VolumeMount<'_>| match mount.named() {
        Some(owner) if plan.copies.iter().any(|copy| copy.owner == owner) => false,
        Some(owner) if stack.inventory.empty.contains(&owner) => true,
        _ => is_empty(stack, plan, mount),
    };
    let empty = stack.change.specs().flat_map(mounts).filter(starts_empty);
    empty.map(|mount| (app_name(mount.spec), mount.volume.name.clone())).collect()
}

/// Why `new` must not follow `old`, if it would hide the data.
fn refusal(
    stack: &Stack<'_>,
    plan: &VolumePlan,
    old: &VolumeMount<'_>,
    data: &Data,
    new: &VolumeMount<'_>,
) -> Option<String> {
    let (app, path, name) = (app_name(new.spec), new.path, &data.name);
    let is_same_place = stack.is_same_place(old, new);
    let is_unused = |owner: &Owner| {
        let deployed = stack.deployed(&new.spec.namespace, &new.spec.app);
        let is_its_own =
            deployed.is_some_and(|it| it.spec.named_volumes().any(|(own, _)| own == *owner));
        stack.inventory.empty.contains(owner)
            && !is_its_own
            && old.named().is_some_and(|old| old != *owner)
    };
    if is_empty(stack, plan, new) || new.named().as_ref().is_some_and(is_unused) {
        let is_replaced = is_same_place || (!data.is_used && stack.is_same_service(old, new));
        let volume = new.named().map_or_else(|| new.volume.name.clone(), |owner| owner.to_string());
        let was = &old.volume.name;
        return is_replaced.then(|| {
            format!(
                "{app} would start with the new, empty volume {volume} at {path}, in place of \
                 {name}\n  to keep the data, mount `{was}` as before; to go on with an empty \
                 volume, pass --force {FORCE_WORD}. Nothing is deleted either way"
            )
        });
    }
    let owner = new.named().filter(|_| is_same_place && old.named().is_none())?;
    if let Some(subpath) = new.subpath.filter(|_| old.subpath.is_none())
        && data.adopter.as_ref() == Some(&owner)
    {
        return Some(format!(
            "{app} sees all of {name} at {path} now, but would see only its subpath \
             {subpath}\n  to keep the data in sight, remove the subpath from the file; if the \
             files are in that directory, pass --force {FORCE_WORD}"
        ));
    }
    // If the volume came from another replica or app, the operator has chosen that copy.
    let is_unrelated =
        stack.inventory.named.contains_key(&owner) && adoption::adopted(stack, &owner).is_none();
    (is_unrelated && !data.is_used).then(|| {
        format!(
            "{app} would mount the existing volume {owner} at {path}, which does not have the \
             files of {name}\n  compare them with `quelea volume ls`; to go on with {owner}, pass \
             --force {FORCE_WORD}. Nothing is deleted either way"
        )
    })
}
