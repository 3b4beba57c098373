//! Finds the local volume whose files a missing named volume takes over.
//!
//! Release 5157855 deployed every volume of a Compose or Kubernetes file as a local one, with a
//! separate copy for each replica and app. A spec can also change `kind` from `local` to `named`.

use anyhow::{Context as _, Result};
use sched::Owner;

use super::decide::Demand;
use super::inventory::{ReplicaData, local_names};
use super::stack::{Relation, Stack, VolumeMount, mounts};
use super::{Choices, FORCE_WORD};
use ops_context::context::split_namespace;
use ops_context::text;

/// An operator's `--keep VOLUME=APP.SLOT[:LOCAL]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keep {
    pub(super) volume: String,
    app: String,
    slot: u32,
    /// Needed only if the replica has several candidates.
    local: Option<String>,
}

impl Keep {
    /// # Errors
    /// The text has another form.
    pub fn parse(text: &str) -> Result<Self> {
        let parse = || {
            let (volume, replica) = text.split_once('=')?;
            let (replica, local) =
                replica.split_once(':').map_or((replica, None), |(r, l)| (r, Some(l)));
            let (app, slot) = split_namespace(replica).1.split_once('.')?;
            let (volume, app, local) = (volume.into(), app.into(), local.map(Into::into));
            Some(Self { volume, app, slot: slot.parse().ok()?, local })
        };
        parse().with_context(|| {
            format!("--keep {text} is not valid: expected VOLUME=APP.SLOT, such as data=db.0")
        })
    }

    /// Whether it is about this volume, by its name in the flock or in the file.
    pub(super) fn is_for(&self, demand: &Demand<'_>) -> bool {
        let Owner { namespace, app: name, .. } = &demand.owner;
        self.volume == format!("{namespace}/{name}")
            || self.volume == *name
            || demand.local_names().any(|local| local == self.volume)
    }

    pub(super) fn selects(&self, replica: &ReplicaData, local: &str) -> bool {
        (&self.app, self.slot) == (&replica.owner.app, replica.owner.slot)
            && self.local.as_deref().is_none_or(|name| name == local)
    }
}

/// A local volume that may hold the data of a named one.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) replica: &'a ReplicaData,
    pub(super) local: &'a str,
    /// It has the volume's name, in an app of the same file.
    is_certain: bool,
}

impl<'a> Candidate<'a> {
    pub(super) fn certain(replica: &'a ReplicaData, local: &'a str) -> Self {
        Self { replica, local, is_certain: true }
    }
}

/// Where the files of a missing named volume come from.
pub(super) enum Origin<'a> {
    Empty,
    Local(Candidate<'a>),
    /// The operator must decide or wait; the text says how.
    Undecided(String),
}

/// The local volume that a named one has adopted, even if its record is not signed yet.
pub(super) fn adopted<'a>(stack: &Stack<'a>, owner: &Owner) -> Option<Candidate<'a>> {
    let replicas = stack.inventory.replicas.iter();
    replicas.filter(|data| data.owner.namespace == owner.namespace).find_map(|replica| {
        let (local, _) = replica.adopted.iter().find(|(_, by)| **by == owner.app)?;
        Some(Candidate::certain(replica, local))
    })
}

/// Decides the origin of a missing volume. `all` are the named volumes of the change.
pub(super) fn origin<'a>(
    stack: &Stack<'a>,
    demand: &Demand<'a>,
    all: &[Demand<'a>],
    choices: &Choices,
) -> Origin<'a> {
    let owner = &demand.owner;
    if let Some(interrupted) = adopted(stack, owner) {
        return Origin::Local(interrupted);
    }
    let mut found = candidates(stack, demand, all);
    let keep = choices.keep.iter().find(|keep| keep.is_for(demand));
    if let Some(keep) = keep {
        let others = options(owner, &found);
        found.retain(|candidate| keep.selects(candidate.replica, candidate.local));
        if found.is_empty() {
            let Keep { app, slot, .. } = keep;
            let advice = match others.is_empty() {
                true => "; no replica has, so leave --keep out".to_owned(),
                false => format!("; choose one of these:{others}"),
            };
            return Origin::Undecided(format!(
                "--keep: {app}.{slot} has no local volume for volume {owner}{advice}"
            ));
        }
    } else if choices.accepts_empty {
        found.retain(|candidate| candidate.is_certain);
        if found.iter().all(|candidate| !candidate.replica.is_reachable) {
            return Origin::Empty;
        }
    }
    match found.as_slice() {
        [] => Origin::Empty,
        [first, ..] if found.iter().all(|candidate| !candidate.replica.is_reachable) => {
            let ReplicaData { owner: replica, node, .. } = first.replica;
            Origin::Undecided(format!(
                "the data of volume {owner} may be in the local volumes of {replica} on node \
                 {node}, which does not answer or is moving them; retry when `quelea volume ls` \
                 lists them as live, or start with an empty volume: --force {FORCE_WORD}"
            ))
        }
        [only] if only.is_certain || keep.is_some() => Origin::Local(*only),
        [one, other] if one.replica.owner == other.replica.owner && one.local == other.local => {
            let replica = &one.replica.owner;
            Origin::Undecided(format!(
                "nodes {} and {} both have a current copy of the volumes of {replica}; choose one \
                 with `quelea volume restore {replica} --from NODE`, then run this again",
                one.replica.node, other.replica.node
            ))
        }
        several => Origin::Undecided(question(owner, several)),
    }
}

fn question(owner: &Owner, found: &[Candidate<'_>]) -> String {
    let options = options(owner, found);
    if found.iter().any(|candidate| candidate.is_certain) {
        return format!(
            "the data of volume {owner} is split over {} local volumes; choose the one to keep \
             using. The others are not deleted:{options}",
            found.len()
        );
    }
    format!(
        "volume {owner} would be new and empty, but a local volume may hold its data. To start \
         empty, pass --force {FORCE_WORD}; to stop that app and take its files over, choose \
         one:{options}"
    )
}

/// One line for each candidate, with the option that chooses it.
fn options(owner: &Owner, found: &[Candidate<'_>]) -> String {
    let line = |Candidate { replica, local, .. }: &Candidate<'_>| {
        let ReplicaData { owner: Owner { app, slot, .. }, node, .. } = replica;
        let count = found.iter().filter(|other| other.replica.owner == replica.owner).count();
        let suffix = if count > 1 { format!(":{local}") } else { String::new() };
        let state = match replica.is_reachable {
            true => format!(
                "the replica has {}, last written {}",
                text::bytes(replica.bytes),
                text::time(replica.written_ms)
            ),
            false => "the node does not answer".to_owned(),
        };
        format!("\n  --keep {}={app}.{slot}{suffix}  ({local} on {node}; {state})", owner.app)
    };
    found.iter().map(line).collect()
}

fn candidates<'a>(
    stack: &Stack<'a>,
    demand: &Demand<'a>,
    all: &[Demand<'a>],
) -> Vec<Candidate<'a>> {
    let namespace = &demand.owner.namespace;
    let mut found = Vec::new();
    for replica in stack.inventory.replicas.iter().filter(|r| r.owner.namespace == *namespace) {
        let app = &replica.owner.app;
        let relation = stack.relation(namespace, app);
        // A spec file takes over only the volumes of its own app.
        let is_own_app = demand.entries.iter().any(|(source, _)| source.spec.app == *app);
        if relation == Relation::Unrelated || !(demand.is_converted() || is_own_app) {
            continue;
        }
        let stays = stack.source(namespace, app).map(|new| local_names(&new.spec));
        let stays = stays.unwrap_or_default();
        let count = found.len();
        for local in replica.volumes.iter().filter(|local| !stays.contains(local)) {
            let candidate = Candidate { replica, local, is_certain: false };
            let has_name = |demand: &Demand<'_>| demand.local_names().any(|name| name == local);
            let is_candidate = match (has_name(demand), relation.is_own()) {
                (true, true) => true,
                (true, false) => is_similar(stack, demand, &candidate),
                (false, true) => {
                    !all.iter().any(has_name) && is_replaced(stack, demand, &candidate)
                }
                (false, false) => false,
            };
            if is_candidate {
                let is_certain = has_name(demand) && relation.is_own();
                found.push(Candidate { is_certain, ..candidate });
            }
        }
        // Without an answer, only the spec of an app that records its project lists all its data.
        let old = stack.deployed(namespace, app);
        let may_have_more = old.is_none_or(|old| old.project.is_empty() && relation.is_own());
        if !replica.is_reachable && may_have_more && found.len() == count {
            let local = demand.local_names().next().unwrap_or_default();
            found.push(Candidate { replica, local, is_certain: false });
        }
    }
    found
}

/// Where a candidate's app mounts it; `None` if the app is deleted.
fn old_mounts<'a>(stack: &Stack<'a>, candidate: &Candidate<'_>) -> Option<Vec<VolumeMount<'a>>> {
    let Owner { namespace, app, .. } = &candidate.replica.owner;
    let mut found = mounts(&stack.deployed(namespace, app)?.spec);
    found.retain(|mount| mount.named().is_none() && mount.volume.name == candidate.local);
    Some(found)
}

fn new_mounts<'a>(stack: &Stack<'a>, owner: &Owner) -> Vec<VolumeMount<'a>> {
    let mut found = stack.converted_mounts(&owner.namespace);
    found.retain(|mount| mount.named().as_ref() == Some(owner));
    found
}

/// Whether a volume of the same name in an app of unknown origin is worth a question. Unrelated
/// Kubernetes files often share a namespace, and names such as `data`.
fn is_similar(stack: &Stack<'_>, demand: &Demand<'_>, candidate: &Candidate<'_>) -> bool {
    let new = new_mounts(stack, &demand.owner);
    let Some(old) = old_mounts(stack, candidate) else { return true };
    let resembles =
        |old: &VolumeMount<'_>| new.iter().any(|new| old.path == new.path || old.has_image_of(new));
    stack.is_compose(&demand.owner.namespace) || new.is_empty() || old.iter().any(resembles)
}

/// Whether the file mounts the named volume where a local volume of another name is now.
fn is_replaced(stack: &Stack<'_>, demand: &Demand<'_>, candidate: &Candidate<'_>) -> bool {
    let new = new_mounts(stack, &demand.owner);
    let is_there = |old: &VolumeMount<'_>| {
        new.iter().any(|new| old.path == new.path && stack.is_same_service(old, new))
    };
    old_mounts(stack, candidate).is_some_and(|old| old.iter().any(is_there))
}
