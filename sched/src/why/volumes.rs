//! Explains a pod that waits for its volumes, and names the commands that end the wait.

use compact::{BTreeMap, Sort as _};

use crate::app::App;
use crate::record::Files;
use crate::sched::Sched;
use crate::spec::{Demand, Spec};
use crate::volume::{Location, Loss, Owner};

/// Why a slot cannot start for lack of its volumes.
pub(super) struct VolumeWait {
    pub(super) fix: String,
    /// The data that no live node has, if that is the cause.
    pub(super) lost: Option<Owner>,
}

impl Sched {
    /// A node of an older release that joined later cannot read a spec with named volumes, yet may
    /// rank first for it.
    pub(super) fn outdated_coordinator(&self, spec: &Spec, coordinator: &str) -> Option<String> {
        let features = &self.record_of(coordinator)?.features;
        let lacks = |demand: &Demand| matches!(demand, Demand::Volumes(_)) && !demand.met(features);
        let demand = spec.demands().into_iter().find(lacks)?;
        Some(format!(
            "node {coordinator} schedules this app, but lacks {demand}; {}",
            demand.fix(None)
        ))
    }

    /// The lost volumes of replicas that are stopped or scaled away, for which no slot waits yet.
    pub(super) fn idle_losses(&self, app: &App) -> Vec<Loss> {
        let Some(spec) = app.spec.as_ref().filter(|spec| spec.has_data()) else {
            return Vec::new();
        };
        let own = self.bound_replicas().into_iter().filter(|owner| {
            (&owner.namespace, &owner.app) == (&spec.namespace, &spec.app)
                && (app.stopped || owner.slot >= spec.replicas)
        });
        own.flat_map(|owner| self.losses_of(owner)).collect()
    }

    /// `None` if one live node has all volumes of the slot, or it has none yet.
    pub(super) fn volume_wait(&self, spec: &Spec, slot: u32) -> Option<VolumeWait> {
        let lives = |node: &str| self.view.nodes.get(node).is_some_and(|node| node.live());
        let lost = |owner: Owner, fix| {
            Some(match self.offline_pool(&owner) {
                Some(fix) => VolumeWait { fix, lost: None },
                None => VolumeWait { fix, lost: Some(owner) },
            })
        };
        let mut by_node: BTreeMap<&str, Vec<Owner>> = BTreeMap::new();
        if let Some(homes) = self.view.local_homes(spec, slot) {
            let owner = Owner::replica(&spec.namespace, &spec.app, slot);
            let Some(home) = homes.into_iter().find(|home| lives(home)) else {
                let chosen = spec.files.get(&slot).map(|chosen| (chosen.epoch, &*chosen.node));
                let fix = match (self.losses_of(&owner).first(), self.absent_home(spec, slot)) {
                    (Some(loss), _) => loss.to_string(),
                    (None, Some(home)) => super::maintenance::away_text(home),
                    (None, None) => self.wait_for_files(&owner, chosen.unwrap_or_default()),
                };
                return lost(owner, fix);
            };
            by_node.entry(home).or_default().push(owner);
        }
        for (owner, _) in spec.disk_volumes() {
            let fix = match self.view.locate(&owner, &spec.namespace) {
                Location::Node(node) if lives(node) => {
                    by_node.entry(node).or_default().push(owner);
                    continue;
                }
                Location::Frozen(node) if lives(node) => format!(
                    "volume {owner} on {node} is being moved, copied or restored, and the pod \
                     starts afterwards; `quelea volume ls` shows the progress"
                ),
                Location::Missing => format!(
                    "volume {owner} does not exist; create it with `quelea volume create {owner}`"
                ),
                Location::NotShared => format!(
                    "volume {owner} is not shared with namespace {}; an operator who may deploy in \
                     both namespaces must run the app's file",
                    spec.namespace
                ),
                Location::Mounted => format!(
                    "volume {owner} has become replicated or a network volume since this version \
                     of the app was deployed; `quelea run` the app's file again"
                ),
                Location::Node(_) | Location::Frozen(_) | Location::Unknown => {
                    let record = self.volume_record(&owner)?;
                    let fix = self.wait_for_files(&owner, (record.epoch, &record.node));
                    return lost(owner, fix);
                }
            };
            return Some(VolumeWait { fix, lost: None });
        }
        let mut unserved = spec.replicated_volumes(slot);
        let unserved = unserved.find(|owner| self.serving_nodes(owner).is_empty());
        let fix = unserved.map(|owner| self.replica_wait(&owner));
        let fix = fix.or_else(|| (by_node.len() > 1).then(|| self.join_volumes(&by_node)));
        let fix = fix.or_else(|| self.wait_for_attachment(spec, slot));
        fix.or_else(|| self.wait_for_copy(spec, slot)).map(|fix| VolumeWait { fix, lost: None })
    }

    /// Names the nodes to which a replicated volume limits a pod.
    fn wait_for_copy(&self, spec: &Spec, slot: u32) -> Option<String> {
        let owner = spec.replicated_volumes(slot).next()?;
        let nodes = Vec::from_iter(self.serving_nodes(&owner)).join(" and ");
        Some(format!(
            "the pod can run only beside a current copy of volume {owner}, which is on {nodes}; \
             make room there, or wait for the copy that `quelea volume ls` shows as syncing"
        ))
    }

    /// Names the node that has a network volume of the app for itself.
    fn wait_for_attachment(&self, spec: &Spec, slot: u32) -> Option<String> {
        let waits = spec.attachments(slot).filter_map(|(owner, access)| {
            let node = self.view.attached(&owner, access)?;
            Some((self.view.nodes.get(node)?.live(), owner, node))
        });
        let (is_live, owner, node) = waits.min()?;
        Some(match is_live {
            true => format!(
                "only one node may mount volume {owner} at a time, and pods on {node} use it; make \
                 room for this pod there, or run `quelea node drain {node}`"
            ),
            false => format!(
                "only one node may mount volume {owner} at a time, and its server cannot lock out \
                 {node}, which may still write to it; the pod waits for {node}. If that machine is \
                 switched off for good, run `quelea node forget {node}`"
            ),
        })
    }

    /// The volumes that would move with this one, which is on `node`.
    pub(super) fn group_on(&self, node: &str, owner: &Owner) -> Vec<Owner> {
        self.volume_group(owner, &|other| self.holder(other) == Some(node))
    }

    /// The moves that bring an app's volumes to one node.
    fn join_volumes(&self, by_node: &BTreeMap<&str, Vec<Owner>>) -> String {
        let groups: BTreeMap<&str, Vec<Owner>> =
            by_node.iter().map(|(node, owners)| (*node, self.group_on(node, &owners[0]))).collect();
        let takes_all = |to: &str| {
            let mut others = groups.iter().filter(|(from, _)| **from != to);
            others.all(|(from, group)| self.new_home_from(from, group, Some(to)).is_ok())
        };
        // The largest group stays, if its node can take the others.
        let best = groups.iter().rev().max_by_key(|(node, group)| (takes_all(node), group.len()));
        let to = best.map_or("", |(node, _)| *node);
        let places = by_node.iter().map(|(node, owners)| {
            let names: Vec<String> = owners.iter().map(Owner::to_string).collect();
            format!("{} on {node}", names.join(", "))
        });
        let moves = by_node.iter().filter(|(node, _)| **node != to);
        let moves =
            moves.map(|(_, owners)| format!("`quelea volume move {} --to {to}`", owners[0]));
        format!(
            "the app's volumes are on different nodes ({}), and a pod needs them on one; run {}",
            places.collect::<Vec<_>>().join("; "),
            moves.collect::<Vec<_>>().join(" and ")
        )
    }

    /// The move that would place an app which does not fit the node of its volumes.
    pub(super) fn move_advice(&self, spec: &Spec, slot: u32) -> Option<String> {
        let local = spec.local_class().map(|_| Owner::replica(&spec.namespace, &spec.app, slot));
        let owner = spec.disk_volumes().next().map(|it| it.0).or(local)?;
        let from = self.holder(&owner)?;
        let to = self.new_home_from(from, &self.group_on(from, &owner), None).ok()?;
        Some(format!(
            "the app runs only on {from}, the node of volume {owner}; `quelea volume move {owner} \
             --to {to}` moves the volume and all its apps to a node that fits them"
        ))
    }

    /// Names the node whose disk a pod waits for, and the ways out. Released clients look for the
    /// words `quelea volume restore POD `.
    fn wait_for_files(&self, owner: &Owner, (signed, signed_node): (u64, &str)) -> String {
        let mut files: Vec<(&str, Files)> = self.view.files(owner, signed).collect();
        files.stable_sort_by_key(|(_, files)| std::cmp::Reverse(files.epoch));
        let newest = files.first().map_or(0, |(_, files)| files.epoch);
        let volume = if owner.is_named() { owner.subject() } else { "the volume".to_owned() };
        if newest < signed && owner.is_named() {
            return format!(
                "no node reports {volume}, which was last known on {signed_node}. If its disk is \
                 lost, `quelea backup restore {owner} --list` shows its backups and copies, `quelea \
                 volume restore {owner} --from NODE` restores a copy, and `quelea volume \
                 abandon {owner}` replaces it with an empty volume"
            );
        }
        if newest < signed {
            return format!(
                "the current volume is on {signed_node}, which was removed or has not reported it \
                 yet; `quelea backup restore {owner} --list` shows its backups and copies, and \
                 `quelea volume abandon {owner}` starts the pod with an empty volume"
            );
        }
        let (last, older): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|(_, f)| f.epoch == newest);
        let names = |files: &[(&str, Files)]| -> String {
            files.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
        };
        match last.as_slice() {
            [(node, files)] if files.old_copy => format!(
                "{volume} was moved away from {node}, and its new node is not known yet. If that \
                 node is lost, `quelea volume restore {owner} --from {node}` restores the copy \
                 that {node} kept"
            ),
            [(node, _)] => {
                // Scheduled copies are not listed: nodes do not announce them.
                let older = match older.as_slice() {
                    [] => String::new(),
                    older => format!(" (older copies are on {})", names(older)),
                };
                let pools = self.record_of(node).filter(|it| !it.pool_bytes.is_empty());
                let disk = pools
                    .map_or("", |_| "`quelea node pool import NODE` takes over its data disk, ");
                format!(
                    "{volume} is on {node}, so the pod waits for that node. If {node} will not \
                     come back, {disk}`quelea backup restore {owner} --list` shows its backups and \
                     copies{older}, `quelea volume restore {owner} --from NODE` restores a copy, and \
                     `quelea volume abandon {owner}` starts the pod with an empty volume"
                )
            }
            _ => format!(
                "{} each have a copy of {volume}, and it is unknown which is newer: `quelea volume \
                 ls` shows when each was last written; choose one with `quelea volume restore \
                 {owner} --from NODE`",
                names(&last)
            ),
        }
    }
}
