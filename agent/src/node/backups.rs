//! Backups on the core thread: their settings, the items with their status records, and the pod
//! that runs restic. The work is in [`crate::backups`].

pub(crate) mod dumps;
pub(crate) mod handover;
pub(crate) mod schedule;

use client::types::BackupItem;
use compact::{BTreeMap, BTreeSet};
use pods::plan::TaskMounts;
use records::Key;
use records::backup::{self, APP, BackupSettings, BackupStatus, NAMESPACE};
use sched::{NodeRecord, Owner};
use tasks::Trigger;
use tasks::duty::{Candidate, Duty};

use super::{Cluster, LocalPods, Outbox, duty};
use crate::features::Storage;

#[derive(Default)]
pub(crate) struct Backups {
    /// The mounts of the task that needs the pod.
    task: Option<TaskMounts>,
    /// Wakes the schedule.
    pub(crate) changed: Trigger,
}

/// The state of this node's backup pod.
pub(crate) enum BackupPod {
    /// The scheduler has admitted none.
    Absent,
    /// With the scheduler's explanation, and whether it has failed.
    NotRunning {
        reason: String,
        has_failed: bool,
    },
    Running,
}

impl Backups {
    pub(super) fn describe(&self, record: &mut NodeRecord) {
        if self.task.is_some() {
            record.labels.insert(backup::TASK_LABEL.into(), "running".into());
        }
    }

    /// Has the pod started with these mounts, or stopped. Returns false, and changes nothing, while
    /// the pod of the last task is still there: it has that task's mounts.
    pub(super) fn set_task(
        &mut self,
        task: Option<TaskMounts>,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> bool {
        if task.is_some() && pods.iter().any(|(_, pod)| is_backup_pod(pod.record())) {
            return false;
        }
        self.task = task;
        out.republish();
        true
    }

    /// The mounts that a new pod gets besides those of its spec.
    pub(super) fn mounts_for(&self, pod: &sched::ClaimRecord) -> TaskMounts {
        self.task.clone().filter(|_| is_backup_pod(pod)).unwrap_or_default()
    }

    pub(super) fn record_changed(&self, key: Option<&Key<'_>>) {
        if matches!(key, Some(Key::Backup | Key::BackupStatus(..))) {
            self.changed.fire();
        }
    }
}

fn is_backup_pod(pod: &sched::ClaimRecord) -> bool {
    pod.daemon && pod.namespace == NAMESPACE && pod.app == APP
}

pub(crate) fn pod(cluster: &Cluster, pods: &LocalPods) -> BackupPod {
    if pods.iter().any(|(_, pod)| is_backup_pod(pod.record()) && pod.mains_run()) {
        return BackupPod::Running;
    }
    match cluster.sched.claims_on(cluster.name()).find(|claim| is_backup_pod(claim)) {
        None => BackupPod::Absent,
        Some(claim) => BackupPod::NotRunning {
            reason: claim.reason.clone(),
            has_failed: claim.restarts > 0 || !claim.holds(),
        },
    }
}

/// The cgroup of the backup pod; `None` on a node without cgroups.
pub(crate) fn cgroup(pods: &LocalPods) -> Option<std::path::PathBuf> {
    let (claim, _) = pods.iter().find(|(_, pod)| is_backup_pod(pod.record()))?;
    pods.host.pod_cgroup(claim)
}

/// Says which server of the backup pod's volume does not answer.
pub(crate) fn storage_problem(pods: &LocalPods) -> Option<String> {
    let (_, pod) = pods.iter().find(|(_, pod)| is_backup_pod(pod.record()))?;
    pod.storage_problem().map(str::to_owned)
}

/// The default if backups were never enabled.
pub(crate) fn settings(cluster: &Cluster) -> BackupSettings {
    let record = cluster.gossip().get(&Key::Backup.to_string());
    record.and_then(|r| BackupSettings::decode(r.body.as_deref()?).ok()).unwrap_or_default()
}

/// The nodes whose builds make no backups, as a list for a message.
pub(crate) fn unsupported_nodes(cluster: &Cluster) -> Option<String> {
    let old = cluster.nodes.iter().filter(|(_, node)| !node.features.contains_key(backup::FEATURE));
    let old: Vec<&str> = old.map(|(name, _)| name.as_str()).collect();
    (!old.is_empty()).then(|| old.join(", "))
}

/// Something to back up.
#[derive(Clone, Default)]
pub(crate) struct Item {
    pub(crate) name: String,
    /// The node that does it.
    pub(crate) node: Option<String>,
    /// That node's status. Only it decides what is due.
    pub(crate) status: BackupStatus,
    /// The newest good backup of another node, such as the one that had the volume before.
    pub(crate) earlier: Option<BackupStatus>,
    /// When the volume or its app was created; 0 for the other items.
    pub(crate) created_ms: u64,
    /// The other [`claimants`] of a volume, with their statuses.
    pub(crate) rivals: Vec<(String, BackupStatus)>,
    /// The nodes that have lost an item that any node can do, with their statuses.
    pub(crate) passed_over: Vec<(String, BackupStatus)>,
}

impl Item {
    /// Whether a node's status record of this item still says something.
    pub(crate) fn needs_status_of(&self, node: &str) -> bool {
        let is_listed = self.rivals.iter().chain(&self.passed_over).any(|(name, _)| name == node);
        self.node.as_deref() == Some(node) || is_listed || self.status.good_ms == 0
    }
}

/// The nodes for the items that any node can do.
fn ranking(cluster: &Cluster) -> Duty<'_> {
    let runs_pods = |candidate: &Candidate<'_>| {
        cluster.nodes.get(candidate.name).filter(|node| !node.in_maintenance()).is_some_and(
            |node| {
                let is_draining =
                    ![sched::record::CORDON, ""].contains(&node.availability.as_str());
                let is_able =
                    node.features.contains_key(backup::FEATURE) && Storage.is_in(&node.features);
                !node.tiebreaker && !is_draining && is_able
            },
        )
    };
    let nodes = duty::candidates(cluster).filter(runs_pods);
    let order = |name: &str| !sched::hash::rank(NAMESPACE, APP, name);
    let mut nodes = nodes.map(|it| Candidate { order: order(it.name), ..it });
    Duty::rank(&mut nodes).first(handover::NODES_MAX)
}

/// The volumes of the flock with their creation times. `known` adds replicas that were scaled away.
fn volumes(cluster: &Cluster, known: impl Iterator<Item = Owner>) -> BTreeMap<Owner, u64> {
    let sched = &cluster.sched;
    let named = sched.named_volumes().map(|(owner, record)| (owner.clone(), record.created_ms));
    let named = named.filter(|(owner, _)| !owner.app.starts_with(backup::SCRATCH_PREFIX));
    let specs = cluster.apps.keys().filter_map(|(namespace, app)| sched.spec_of(namespace, app));
    let replicas = specs.filter(|spec| spec.has_data()).flat_map(|spec| {
        let replicas = spec.scale.as_ref().map_or(spec.replicas, |scale| scale.max);
        (0..replicas).map(|slot| Owner::replica(&spec.namespace, &spec.app, slot))
    });
    let replicas = replicas.chain(known.filter(|owner| !owner.is_named())).filter_map(|owner| {
        let spec = sched.spec_of(&owner.namespace, &owner.app).filter(|spec| spec.has_data())?;
        // A replica whose node is lost keeps its place in the list.
        let is_awaited = spec.files.get(&owner.slot).is_some_and(|it| !it.node.is_empty())
            && owner.slot < spec.replicas;
        let is_lost = is_awaited || !sched.losses_of(&owner).is_empty();
        (is_lost || sched.holders(&owner).next().is_some()).then_some(())?;
        let app = cluster.apps.get(&(owner.namespace.clone(), owner.app.clone()))?;
        Some((owner, app.envelope.since_ms))
    });
    named.chain(replicas).collect()
}

/// The nodes with a copy that they have not handed over and that no operator has given up, and
/// whether a pod there uses it. Any node can announce a higher epoch, so that is no reason to stop
/// the backups of another copy. Empty if there is no dispute.
fn claimants<'a>(cluster: &'a Cluster, owner: &Owner) -> Vec<(&'a str, bool)> {
    let (sched, signed) = (&cluster.sched, cluster.sched.signed_epoch(owner));
    let holders =
        sched.holders(owner).filter(|(_, files)| !files.old_copy && files.epoch >= signed);
    let nodes = Vec::from_iter(holders.map(|(node, _)| node));
    if nodes.len() == 1 && sched.holder(owner) == nodes.first().copied() {
        return Vec::new();
    }
    let is_used = |node| sched.claims_on(node).any(|pod| pod.holds() && pod.uses(owner));
    let live = nodes.into_iter().filter(|node| cluster.is_live(node));
    // An operator's choice among a replica's copies ends with its app, so an idle one may be old.
    live.map(|node| (node, is_used(node)))
        .filter(|(_, is_used)| *is_used || owner.is_named())
        .collect()
}

/// All items in the order in which a node takes them up: the flock, its volumes, the retention.
pub(crate) fn items(cluster: &Cluster, own: &super::Volumes) -> Vec<Item> {
    if settings(cluster).repository.is_empty() {
        Vec::new()
    } else {
        prospective_items(cluster, own)
    }
}

/// Like [`items`], also before the settings have reached this node.
pub(crate) fn prospective_items(cluster: &Cluster, own: &super::Volumes) -> Vec<Item> {
    let settings = settings(cluster);
    let mut statuses = BTreeMap::<String, BTreeMap<String, BackupStatus>>::new();
    for record in cluster.gossip().range("b/") {
        let Some(Key::BackupStatus(node, _)) = Key::parse(&record.key) else { continue };
        let status = record.body.as_deref().and_then(|body| BackupStatus::decode(body).ok());
        if let Some(status) = status.filter(|own| own.repository_id == settings.repository_id) {
            statuses.entry(status.item.clone()).or_default().insert(node.to_owned(), status);
        }
    }
    let known = statuses.keys().filter_map(|item| backup::owner_of(item));
    let known = known.chain(own.files.values().map(|files| files.owner().clone()));
    let (ranking, now_ms) = (ranking(cluster), cluster.clock.wall_ms());
    let volumes = volumes(cluster, known).into_iter().map(|(owner, created_ms)| {
        let claimants = claimants(cluster, &owner);
        let usage = cluster.network_usage(&owner);
        let node = match &usage {
            Some(usage) => usage.backup_node().map(str::to_owned),
            // An idle copy is left out: if it is the older one, it must not be the newest backup.
            None if claimants.contains(&(cluster.name(), true)) => Some(cluster.name().to_owned()),
            None => cluster.sched.holder(&owner).map(str::to_owned),
        };
        let is_shared = usage.is_some() && node.is_none();
        (backup::item_of(&owner), node, is_shared, created_ms, claimants)
    });
    let shared = |name: &str| [(name.to_owned(), None, true, 0, Vec::new())];
    let all = shared(backup::FLOCK).into_iter().chain(volumes).chain(shared(backup::RETENTION));
    all.map(|(name, node, is_shared, created_ms, claimants)| {
        let mut by_node = statuses.remove(&name).unwrap_or_default();
        if is_shared {
            let item = handover::assign(&settings, name, &ranking, by_node, now_ms);
            return Item { created_ms, ..item };
        }
        let status = node.as_ref().and_then(|node| by_node.remove(node)).unwrap_or_default();
        let rivals = claimants.into_iter().map(|(rival, _)| rival);
        let rivals = rivals.filter(|rival| Some(*rival) != node.as_deref());
        let status_of = |rival: &str| by_node.get(rival).cloned().unwrap_or_default();
        let rivals = rivals.map(|rival| (rival.to_owned(), status_of(rival))).collect();
        let earlier = by_node.into_values().max_by_key(|status| status.good_ms);
        Item { name, node, status, earlier, created_ms, rivals, passed_over: Vec::new() }
    })
    .collect()
}

/// The items as operators and alerts see them.
pub(crate) fn overview(cluster: &Cluster, own: &super::Volumes) -> client::types::Backups {
    let (settings, now_ms) = (settings(cluster), cluster.clock.wall_ms());
    let items = items(cluster, own);
    let checks =
        items.last().into_iter().flat_map(|it| [&it.status].into_iter().chain(&it.earlier));
    let BackupStatus { checked_ms, damage, .. } =
        checks.max_by_key(|it| it.checked_ms).cloned().unwrap_or_default();
    let view = |item: Item| {
        let node_alive = item.node.as_ref().is_some_and(|node| cluster.is_live(node));
        let mut state = schedule::state(&settings, &item, node_alive, now_ms);
        let mut error = item.status.error.clone();
        // A check does not tell which backups need the damaged data.
        if !damage.is_empty() && matches!(state, "ok" | "running" | "pending") {
            state = "damaged";
            if item.name == backup::RETENTION {
                error = format!(
                    "the repository is damaged; run `quelea backup repair`. Restic says: {damage}"
                );
            }
        }
        let good = item.earlier.as_ref().filter(|earlier| {
            let was_handed_over = !item.passed_over.is_empty();
            item.status.good_ms == 0 || (was_handed_over && earlier.good_ms > item.status.good_ms)
        });
        let BackupStatus { good_ms, snapshot, method, added_bytes, .. } =
            good.unwrap_or(&item.status).clone();
        let is_wanted = settings.enabled && !settings.skip.contains(&item.name);
        let is_verified = damage.is_empty() && good_ms > 0 && item.created_ms <= checked_ms;
        BackupItem {
            verified_ms: if is_verified { checked_ms } else { 0 },
            tested_ms: settings.tested_ms.get(&item.name).copied().unwrap_or(0),
            error: if is_wanted { error } else { String::new() },
            request: item.status.request,
            item: item.name,
            node: item.node.unwrap_or_default(),
            node_alive,
            state: state.into(),
            good_ms,
            snapshot,
            method,
            added_bytes,
        }
    };
    // One node's good report does not cover another node's copy.
    let worst = |mut item: Item| {
        let rivals = std::mem::take(&mut item.rivals).into_iter();
        let mut rivals = rivals.map(|(node, status)| {
            view(Item { node: Some(node), status, earlier: None, ..item.clone() })
        });
        let late =
            rivals.find(|rival| matches!(rival.state.as_str(), "failed" | "partial" | "overdue"));
        late.unwrap_or_else(|| view(item))
    };
    let items = items.into_iter().map(worst).collect();
    client::types::Backups { enabled: settings.enabled, items }
}

/// The keys of this node's status records that say nothing any more: their item is gone, or its
/// new node has backed it up.
pub(crate) fn outdated_statuses(cluster: &Cluster, items: &[Item]) -> Vec<String> {
    let node = cluster.name();
    let is_needed = |item: &&Item| item.needs_status_of(node);
    let needed = items.iter().filter(is_needed).map(|item| backup::status_key(node, &item.name));
    let needed = needed.chain(items.iter().map(|item| dumps::key(node, &item.name)));
    let (needed, prefix) = (BTreeSet::from_iter(needed), format!("b/{node}/"));
    let keys = cluster.gossip().range(&prefix).map(|record| record.key.to_string());
    keys.filter(|key| !needed.contains(key)).collect()
}
