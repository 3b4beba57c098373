//! Decides what happens to each named volume of a change.

use client::types::{CreateVolume, LocalVolume, NamedVolume};
use compact::{BTreeMap, BTreeSet};
use sched::Owner;
use sched::spec::{NetworkAccess, Volume, VolumeKind};

use super::adoption::{self, Candidate, Origin};
use super::stack::Stack;
use super::{Action, Choices, VolumeChange, VolumePlan, guard, network, replicas, takeover};
use crate::specs::Source;
use crate::volumes::named::Request;

/// A named volume of a change, with everything that asks for it.
pub(super) struct Demand<'a> {
    pub(super) owner: Owner,
    pub(super) entries: Vec<(&'a Source, &'a Volume)>,
    /// A Kubernetes claim that no app mounts.
    claim: Option<&'a compose::UnmountedVolume>,
}

impl<'a> Demand<'a> {
    /// The names that its data would have as a local volume.
    pub(super) fn local_names(&self) -> impl Iterator<Item = &'a str> + use<'a, '_> {
        let own = self.entries.iter().filter(|(s, _)| s.spec.namespace == self.owner.namespace);
        let names = own.map(|&(_, entry)| entry.name.as_str());
        names.chain(self.claim.map(|claim| claim.local_name.as_str()))
    }

    pub(super) fn is_converted(&self) -> bool {
        self.claim.is_some() || self.entries.iter().any(|(source, _)| source.is_converted)
    }

    fn is_external(&self) -> bool {
        self.claim.is_none() && self.entries.iter().all(|(_, entry)| entry.external)
    }

    /// The other namespaces that mount it.
    fn guests(&self) -> Vec<String> {
        let all = self.entries.iter().map(|(source, _)| source.spec.namespace.clone());
        let others: BTreeSet<String> = all.filter(|name| *name != self.owner.namespace).collect();
        others.into_iter().collect()
    }

    fn request(&self) -> Request {
        let entries = || self.entries.iter().map(|(_, entry)| *entry);
        let sizes = entries().map(|entry| entry.size_bytes);
        let create = CreateVolume {
            size_bytes: sizes.chain(self.claim.map(|claim| claim.size_bytes)).max().unwrap_or(0),
            class: entries()
                .find_map(|entry| entry.class.clone())
                .or_else(|| self.claim?.class.clone()),
            single_node: entries().any(|entry| entry.single_node)
                || self.claim.is_some_and(|claim| claim.single_node),
            replicas: match entries().any(|entry| entry.network == Some(NetworkAccess::Replicated))
            {
                true => Some(2),
                false => {
                    entries().find_map(|entry| entry.replicas).or_else(|| self.claim?.replicas)
                }
            },
            retain_ms: entries().filter_map(|entry| entry.retain_ms).max(),
            fill_for: self.entries.iter().map(|(source, _)| source.app()).collect(),
            ..CreateVolume::default()
        };
        Request { owner: self.owner.clone(), create, node: None, share_with: self.guests() }
    }
}

fn demands<'a>(stack: &Stack<'a>) -> Vec<Demand<'a>> {
    let mut found: BTreeMap<Owner, Demand<'a>> = BTreeMap::new();
    let new = |owner: &Owner| Demand { owner: owner.clone(), entries: Vec::new(), claim: None };
    for source in &stack.change.sources {
        for (owner, entry) in source.spec.named_volumes() {
            found.entry(owner).or_insert_with_key(new).entries.push((source, entry));
        }
    }
    for claim in stack.change.unmounted() {
        found.entry(claim.owner.clone()).or_insert_with_key(new).claim = Some(claim);
    }
    found.into_values().collect()
}

/// Plans a change.
pub(super) fn plan(stack: &Stack<'_>, choices: &Choices) -> VolumePlan {
    let mut plan = VolumePlan::default();
    let all = demands(stack);
    for keep in choices.keep.iter().filter(|keep| !all.iter().any(|demand| keep.is_for(demand))) {
        plan.refusals.push(format!("--keep: these apps mount no named volume {}", keep.volume));
    }
    for demand in &all {
        match stack.inventory.named.get(&demand.owner) {
            Some(volume) => plan.use_existing(stack, demand, volume, choices),
            None => plan.add_missing(stack, demand, &all, choices),
        }
    }
    plan.join_adopted_volumes(stack);
    network::check(stack, choices.may_add_classes, &mut plan);
    replicas::check(stack, &mut plan);
    guard::check(stack, choices, &mut plan);
    plan.add_copies(stack);
    plan.empty = guard::empty_volumes(stack, &plan);
    takeover::find_predecessors(stack, &mut plan);
    plan
}

impl VolumePlan {
    fn add_change(&mut self, request: &Request, action: Action, node: &str, from: Option<String>) {
        let Owner { namespace, app: name, .. } = request.owner.clone();
        let (node, size_bytes) = (node.to_owned(), request.create.size_bytes);
        self.changes.push(VolumeChange {
            namespace,
            name,
            action,
            node,
            size_bytes,
            from,
            address: None,
            replicated: request.create.replicas == Some(2),
        });
    }

    /// A volume that adopts files gets none from this machine, because those are older.
    fn add_copies(&mut self, stack: &Stack<'_>) {
        for copy in &stack.inventory.copies {
            let Some(request) = self
                .requests
                .iter_mut()
                .find(|it| it.owner == copy.owner && it.create.adopt.is_none())
            else {
                continue;
            };
            // The copy hides the image's files.
            request.create.fill_for.clear();
            let request = request.clone();
            self.add_change(&request, Action::Copy, "", Some(copy.path.display().to_string()));
            self.copies.push(copy.clone());
        }
    }

    fn use_existing(
        &mut self,
        stack: &Stack<'_>,
        demand: &Demand<'_>,
        volume: &NamedVolume,
        choices: &Choices,
    ) {
        let (owner, mut request) = (&demand.owner, demand.request());
        // The command that adopted it may be repeated, but cannot choose again.
        let from = adoption::adopted(stack, owner);
        if let Some(keep) = choices.keep.iter().find(|keep| keep.is_for(demand))
            && let Some(from) = from.filter(|from| !keep.selects(from.replica, from.local))
        {
            self.refusals.push(format!(
                "--keep: volume {owner} has already adopted the files of {}; leave --keep out",
                from.replica.owner
            ));
        }
        request.share_with.retain(|guest| !volume.shared_with.contains(guest));
        if choices.forbidden.contains(&owner.namespace) {
            self.refusals.extend(request.share_with.iter().map(|guest| not_shared(owner, guest)));
            return;
        }
        request.create.retain_ms = request.create.retain_ms.or(volume.retain_ms);
        let node = volume.node.as_deref().unwrap_or_default();
        let conversion = match (request.create.replicas, &volume.network) {
            (Some(2), None) => Some(Action::Replicate),
            (Some(1), _) if volume.replication.is_some() => Some(Action::Unreplicate),
            _ => None,
        };
        if let Some(action) = conversion {
            let others = replicas::bystanders(stack, volume).join(", ");
            if !others.is_empty() {
                return self.refusals.push(format!(
                    "cannot convert volume {owner} while {others} may use it; run all its apps in \
                     one command, or `quelea stop` the others and run their files again afterwards"
                ));
            }
            request.create.size_bytes = request.create.size_bytes.max(volume.size_bytes);
            self.add_change(&request, action, node, None);
        }
        if volume.size_bytes > 0 && request.create.size_bytes > volume.size_bytes {
            self.add_change(&request, Action::Grow, node, None);
        }
        if !request.share_with.is_empty() {
            self.add_change(&request, Action::Share, node, None);
        }
        self.requests.push(request);
    }

    fn add_missing<'a>(
        &mut self,
        stack: &Stack<'a>,
        demand: &Demand<'a>,
        all: &[Demand<'a>],
        choices: &Choices,
    ) {
        let (owner, mut request) = (&demand.owner, demand.request());
        if choices.forbidden.contains(&owner.namespace) {
            self.refusals.extend(request.share_with.iter().map(|guest| not_shared(owner, guest)));
            return;
        }
        // Local volumes of its name are the copies that were not kept; they must not come back.
        let was_deleted = stack.inventory.deleted.contains(owner);
        let has_server = |access: NetworkAccess| access != NetworkAccess::Replicated;
        let on_network =
            demand.entries.iter().any(|(_, entry)| entry.network.is_some_and(has_server));
        let local = demand.entries.iter().find(|(_, entry)| entry.kind == VolumeKind::Local);
        let origin = if was_deleted || on_network {
            Origin::Empty
        } else if let Some((source, entry)) = local {
            replicas::local_origin(stack, owner, &source.spec, entry, choices.accepts_empty)
        } else {
            adoption::origin(stack, demand, all, choices)
        };
        match origin {
            Origin::Undecided(question) => {
                self.hazards.extend((!choices.accepts_empty).then(|| question.clone()));
                return self.refusals.push(question);
            }
            Origin::Empty if demand.is_external() => {
                return self.refusals.push(no_external(demand));
            }
            Origin::Empty => {
                let is_copied = stack.inventory.copies.iter().any(|copy| copy.owner == *owner);
                if was_deleted && !on_network && !is_copied {
                    self.warnings.push(format!("volume {owner} was deleted; the new one is empty"));
                }
                self.add_change(&request, Action::Create, "", None);
            }
            Origin::Local(Candidate { replica, local, .. }) => {
                if let Some(other) = self.adopter(&replica.owner, local) {
                    return self.refusals.push(format!(
                        "volumes {other} and {owner} would both take over the local volume {local} \
                         of {}; deploy one of them first",
                        replica.owner
                    ));
                }
                let Owner { app, slot, .. } = replica.owner.clone();
                request.create.adopt = Some(LocalVolume { app, slot, volume: local.to_owned() });
                request.create.fill_for.clear();
                request.node = Some(replica.node.clone());
                let from = Some(replica.owner.to_string());
                self.add_change(&request, Action::Adopt, &replica.node, from);
            }
        }
        self.requests.push(request);
    }

    /// The named volume that is to adopt a replica's local volume.
    pub(super) fn adopter(&self, replica: &Owner, local: &str) -> Option<Owner> {
        let adopts = |request: &&Request| {
            request.create.adopt.as_ref().is_some_and(|from| {
                Owner::replica(&request.owner.namespace, &from.app, from.slot) == *replica
                    && from.volume == local
            })
        };
        self.requests.iter().find(adopts).map(|request| request.owner.clone())
    }

    /// Gives new volumes the node of their apps' adopted ones, and warns of an app whose volumes
    /// are on several nodes.
    fn join_adopted_volumes(&mut self, stack: &Stack<'_>) {
        for source in &stack.change.sources {
            let changes = self.changes_of(&source.spec);
            let is_home =
                |change: &&VolumeChange| change.action == Action::Adopt && !change.replicated;
            let Some(home) = changes.iter().find(is_home) else { continue };
            let is_new = |change: &&mut VolumeChange| {
                change.action == Action::Create
                    && change.node.is_empty()
                    && source.spec.disk_volumes().any(|(owner, _)| owner == change.owner())
                    && changes.contains(change)
            };
            self.changes.iter_mut().filter(is_new).for_each(|c| c.node.clone_from(&home.node));
            let mut nodes = changes.iter().filter(|change| !change.node.is_empty());
            if let Some(other) = nodes.find(|change| change.node != home.node) {
                self.warnings.push(format!(
                    "{} mounts volumes on {} and {}, and waits until they are on one node; after \
                     this deployment, run `quelea volume move {} --to {}`",
                    source.app(),
                    home.node,
                    other.node,
                    other.owner(),
                    home.node
                ));
            }
        }
    }
}

fn not_shared(owner: &Owner, guest: &str) -> String {
    format!(
        "volume {owner} does not exist or is not shared with the namespace {guest}, and this \
         deployment has no right in {}; an operator of that namespace shares it with `quelea volume \
         create {owner} --share-with {guest}`",
        owner.namespace
    )
}

fn no_external(demand: &Demand<'_>) -> String {
    let owner = &demand.owner;
    let apps: Vec<String> = demand.entries.iter().map(|(source, _)| source.app()).collect();
    format!(
        "the external volume {owner} of {} does not exist; create it with `quelea volume create \
         {owner}`, or bring its data with `quelea volume import {owner} FILE`",
        apps.join(", ")
    )
}
