//! Finds the apps that must stop before others start on their data. Two database servers on one
//! directory destroy it.

use std::fmt;

use sched::spec::NetworkAccess;
use sched::{Owner, Spec};

use super::inventory::{DeployedApp, local_names};
use super::stack::{Relation, Stack, app_name};
use super::{Action, VolumePlan};
use crate::specs::Source;

/// An app whose data another app or a named volume takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// `NAMESPACE/APP`.
    pub app: String,
    reason: String,
    /// It is stopped already.
    pub is_stopped: bool,
    /// The change has a new version of it.
    pub(super) is_member: bool,
    /// It has left the file, and holds a port or host name that the file needs. A stopped app would
    /// keep those.
    pub is_deleted: bool,
}

impl fmt::Display for Predecessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fate = if self.is_deleted { "stopped first and deleted" } else { "stopped first" };
        write!(f, "{} is {fate}, because {}", self.app, self.reason)
    }
}

/// Adds the predecessors to a plan that has its changes.
pub(super) fn find_predecessors(stack: &Stack<'_>, plan: &mut VolumePlan) {
    for old in &stack.inventory.apps {
        let (app, relation) =
            (app_name(&old.spec), stack.relation(&old.spec.namespace, &old.spec.app));
        let successor = successor(stack, old);
        let converted = old.spec.named_volumes().map(|(owner, _)| owner).find(|owner| {
            matches!(plan.action(owner), Some(Action::Replicate | Action::Unreplicate))
                || is_converted(stack, old, owner)
        });
        let copied = plan
            .copies
            .iter()
            .find(|copy| old.spec.named_volumes().any(|(owner, _)| owner == copy.owner));
        let reason = match (adopter(stack, plan, old), &successor) {
            _ if let Some(volume) = converted.filter(|_| relation == Relation::Member) => {
                format!("volume {volume} is converted")
            }
            (Some(volume), _) => format!("volume {volume} takes over its files"),
            (None, Some((new, volume))) if relation.is_own() => {
                format!("{} takes over its volume {volume}", new.app())
            }
            _ if let Some(copy) = copied.filter(|_| relation == Relation::Member) => {
                format!("volume {} gets the files of {}", copy.owner, copy.path.display())
            }
            _ => continue,
        };
        let mut wanted = stack.change.specs().flat_map(|spec| &spec.publish);
        let clashes = wanted.any(|new| old.spec.publish.iter().any(|held| held.clashes(new)));
        let (is_stopped, is_member) = (old.is_stopped, relation == Relation::Member);
        let is_deleted = clashes && !is_member;
        plan.predecessors.push(Predecessor { app, reason, is_stopped, is_member, is_deleted });
    }
}

/// A named volume of the change that adopts a local volume of this app, or has in an interrupted
/// deployment.
fn adopter(stack: &Stack<'_>, plan: &VolumePlan, old: &DeployedApp) -> Option<Owner> {
    let Spec { namespace, app, .. } = &old.spec;
    let is_mounted = |owner: &Owner| {
        stack.change.specs().any(|spec| spec.named_volumes().any(|(own, _)| own == *owner))
    };
    let replicas = stack.inventory.replicas.iter();
    let mut own = replicas.filter(|r| r.owner.namespace == *namespace && r.owner.app == *app);
    own.find_map(|replica| {
        let planned = replica.volumes.iter().find_map(|name| plan.adopter(&replica.owner, name));
        let names = local_names(&old.spec);
        let earlier = names.iter().filter_map(|name| replica.adopted.get(name));
        planned.or_else(|| earlier.map(|by| Owner::named(namespace, by)).find(is_mounted))
    })
}

/// Whether an interrupted deployment has converted a volume that this app expects in the old form.
fn is_converted(stack: &Stack<'_>, old: &DeployedApp, owner: &Owner) -> bool {
    let mut entries = old.spec.named_volumes().filter(|(own, _)| own == owner);
    let expects = entries.any(|(_, entry)| entry.network == Some(NetworkAccess::Replicated));
    stack.inventory.named.get(owner).is_some_and(|volume| volume.replication.is_some() != expects)
}

fn writes(spec: &Spec, owner: &Owner) -> bool {
    spec.named_volumes().any(|(own, entry)| own == *owner && spec.writes(entry))
}

/// An app of the change that begins to write a named volume that `old` writes now, but not in the
/// change.
fn successor<'a>(stack: &Stack<'a>, old: &DeployedApp) -> Option<(&'a Source, Owner)> {
    let next = stack.source(&old.spec.namespace, &old.spec.app);
    old.spec.named_volumes().find_map(|(owner, entry)| {
        if !old.spec.writes(entry) || next.is_some_and(|next| writes(&next.spec, &owner)) {
            return None;
        }
        let begins = |new: &Source| {
            let now = stack.deployed(&new.spec.namespace, &new.spec.app);
            // An interrupted deployment may have submitted the successor, but not this app.
            now.is_none_or(|now| now.is_stopped || !writes(&now.spec, &owner))
                || (old.is_stopped && next.is_some())
        };
        let new =
            stack.change.sources.iter().find(|new| writes(&new.spec, &owner) && begins(new))?;
        Some((new, owner))
    })
}
