//! This node's part in disk quotas: which data the sizes of volumes cover, and when
//! [`crate::retained`] measures the rest.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use storage::volumes::Owner;
use storage::volumes::slots::{Action, LocalVolume, Order};

use super::{Volumes, users};
use crate::node::{Cluster, LocalPods};

const MEASURE_INTERVAL_US: u64 = 10_000_000;
/// A directory, since when it has its state, and whether a pod may still write to it. Retained
/// data does not change otherwise, so each is walked once.
pub(crate) type RetainedVersion = (std::path::PathBuf, u64, bool);

/// The sizes of the last measurement. The lock keeps measurements and their reports in order.
pub(crate) type RetainedSizes = tokio::sync::Mutex<BTreeMap<RetainedVersion, u64>>;

/// The namespaces in a node's record, which is bounded. The smallest amounts are left out.
const NAMESPACES_MAX: usize = 48;

#[derive(Default)]
pub(crate) struct RetainedData {
    pub(crate) sizes: Arc<RetainedSizes>,
    /// By namespace.
    bytes: BTreeMap<String, u64>,
    /// As of the last order.
    reservations: Reservations,
    due_us: u64,
    is_ordered: bool,
}

/// The data on this node that a disk quota counts by its declared size.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Reservations {
    /// The namespaces that have a disk quota.
    pub(crate) namespaces: BTreeSet<String>,
    /// The names of each owner's volumes that are in use.
    pub(crate) volumes: BTreeMap<Owner, Vec<String>>,
    /// The owners that have a pod here.
    pub(crate) mounted: BTreeSet<Owner>,
}

impl RetainedData {
    pub(in crate::node) fn measured(&mut self, bytes: BTreeMap<String, u64>) {
        (self.bytes, self.is_ordered) = (bytes, false);
    }

    pub(super) fn largest(&self) -> BTreeMap<String, u64> {
        let by_size = BTreeSet::from_iter(self.bytes.iter().map(|(name, it)| (*it, name.clone())));
        by_size.into_iter().rev().take(NAMESPACES_MAX).map(|(it, name)| (name, it)).collect()
    }
}

impl Volumes {
    pub(crate) fn reservations(&self, cluster: &Cluster, pods: &LocalPods) -> Reservations {
        let sched = &cluster.sched;
        let namespaces = BTreeSet::from_iter(sched.disk_quotas().map(str::to_owned));
        let is_running = |Owner { namespace, app, slot }: &Owner| {
            let stored = cluster.apps.get(&(namespace.clone(), app.clone()));
            stored.is_some_and(|it| !it.envelope.stopped)
                && sched.spec_of(namespace, app).is_some_and(|spec| *slot < spec.replicas)
        };
        let in_use = |local: &LocalVolume| {
            let owner = Some(local.owner()).filter(|it| namespaces.contains(&it.namespace))?;
            let is_used = owner.is_named() || is_running(owner);
            let is_current = is_used && local.epoch >= sched.signed_epoch(owner);
            let volumes = sched.volumes_of(owner).filter(|_| is_current)?;
            Some((owner.clone(), volumes.into_iter().map(|volume| volume.name).collect()))
        };
        let owners = self.files.values().map(LocalVolume::owner);
        let limited = owners.filter(|owner| namespaces.contains(&owner.namespace));
        let mounted =
            limited.filter(|owner| users(owner, pods).next().is_some()).cloned().collect();
        Reservations {
            volumes: self.files.values().filter_map(in_use).collect(),
            mounted,
            namespaces,
        }
    }

    /// Does nothing in a flock without disk quotas.
    pub(super) fn measure_if_due(&mut self, now_us: u64, cluster: &Cluster, pods: &LocalPods) {
        let (reservations, last) = (self.reservations(cluster, pods), &mut self.retained);
        if reservations.namespaces.is_empty() {
            last.is_ordered = false;
            return last.bytes.clear();
        }
        if !last.is_ordered && (now_us >= last.due_us || reservations != last.reservations) {
            let order = Order { owner: Owner::replica("", "", 0), what: Action::Measure };
            last.is_ordered = self.orders.try_send(order).is_ok();
            (last.reservations, last.due_us) = (reservations, now_us + MEASURE_INTERVAL_US);
        }
    }
}
