//! What this machine offers to pods: cgroups, granted host resources and counted devices.

use std::path::PathBuf;
use std::sync::Arc;

use compact::BTreeMap;
use containers::cgroup::NodeCgroup;
use containers::grants::Grants;
use events::{Condition, ConditionReason};
use pods::cdi::{Device, Inventory};
use sched::NodeRecord;
use sched::spec::{Demand, Features};
use setup::config::NodeConfig;

use crate::node::Cluster;
use crate::node::outbox::{Effect, Outbox};
use crate::node::tenancy::host_paths;

/// Problems that the node's condition names; the record that carries it is bounded.
const PROBLEMS_MAX: usize = 3;

pub(crate) struct PodHost {
    /// `None` on a machine without cgroup v2.
    pub(super) cgroup: Option<NodeCgroup>,
    grants: Arc<Grants>,
    /// In place of `grants`, for the namespaces that have some of their own.
    namespaces: BTreeMap<String, Arc<Grants>>,
    pub(super) devices: Inventory,
    features: Features,
    /// How writable layers are limited, for `quelea status`.
    pub(crate) layering: String,
}

/// The features that no grant gives.
fn add_own_features(config: &NodeConfig, features: &mut Features) {
    let class = config.capacity.disk_class.clone().map(Demand::DiskClass);
    features.extend(class.map(|class| (class.feature(), 1)));
    features.extend(sched::spec::built_in_features());
    features.extend(crate::features::missing().map(|it| (it.marker().to_owned(), 1)));
    for name in [
        records::backup::FEATURE,
        releases::FEATURE,
        tasks::duty::FEATURE,
        records::KeyRecord::FEATURE,
        records::NodeSettings::FEATURE,
        records::storage_class::ISCSI_FEATURE,
    ] {
        features.insert(name.into(), 1);
    }
}

impl PodHost {
    pub(crate) fn new(
        config: &NodeConfig,
        cgroup: Option<NodeCgroup>,
        (grants, namespaces, mut features): (Grants, BTreeMap<String, Grants>, Features),
        layering: String,
    ) -> Self {
        add_own_features(config, &mut features);
        let namespaces = namespaces.into_iter().map(|(name, own)| (name, Arc::new(own))).collect();
        let (grants, devices) = (Arc::new(grants), Inventory::default());
        Self { cgroup, grants, namespaces, devices, features, layering }
    }

    pub(crate) fn grants_of(&self, namespace: &str) -> &Arc<Grants> {
        self.namespaces.get(namespace).unwrap_or(&self.grants)
    }

    /// The grants for a new pod.
    pub(super) fn grants_for(&self, spec: &sched::Spec, cluster: &Cluster) -> Arc<Grants> {
        let mut grants = self.grants_of(&spec.namespace).clone();
        if let Some(closed) = host_paths::closed_to(spec, &grants.directories, cluster) {
            Arc::make_mut(&mut grants).closed = Some(closed);
        }
        grants
    }

    /// `None` on a machine without cgroups.
    pub(crate) fn pod_cgroup(&self, claim: &str) -> Option<PathBuf> {
        self.cgroup.as_ref().map(|cgroup| cgroup.pod(claim))
    }

    /// A sibling of the pods' cgroups: the next agent would take one among them for a pod's.
    pub(crate) fn ingress_cgroup(&self) -> Option<PathBuf> {
        let shim = self.cgroup.as_ref()?.shim("ingress");
        shim.ancestors().nth(2).map(|node| node.join("ingress"))
    }

    /// The host resources that pods may use here.
    pub(crate) fn features(&self) -> &Features {
        &self.features
    }

    pub(crate) fn describe(&self, record: &mut NodeRecord) {
        record.features = self.features.clone().into();
    }

    pub(in crate::node) fn set_grants(
        &mut self,
        config: &NodeConfig,
        granted: pods::grants::HostGrants,
        out: &mut Outbox,
    ) {
        self.grants = Arc::new(granted.grants);
        self.namespaces =
            granted.namespaces.into_iter().map(|(name, own)| (name, Arc::new(own))).collect();
        self.features.retain(|name, _| name.starts_with("cgroup."));
        self.features.extend(granted.features);
        add_own_features(config, &mut self.features);
        out.replace_conditions(&pods::grants::CONDITIONS, granted.conditions);
    }

    /// Offers these devices to the scheduler. Running pods keep theirs.
    pub(in crate::node) fn set_devices(&mut self, inventory: Inventory, out: &mut Outbox) {
        // The longest name is the UUID where there is one. An index shifts when a device fails.
        let name = |device: &Device| {
            let names = std::iter::once(&device.name).chain(&device.aliases);
            names.max_by_key(|name| name.len()).cloned().unwrap_or_default()
        };
        let kinds = inventory.kinds.iter();
        let names = kinds.map(|(kind, all)| (kind.clone(), all.iter().map(name).collect()));
        out.push(Effect::Devices(names.collect()));
        match inventory.problems.get(..PROBLEMS_MAX).unwrap_or(&inventory.problems) {
            [] => out.clear_condition(ConditionReason::DeviceSpecInvalid),
            problems => {
                out.set_condition(&Condition::DeviceSpecInvalid { error: problems.join("; ") });
            }
        }
        out.republish();
        self.devices = inventory;
    }
}

/// Divides a claim's devices among its containers, in the spec's order, and adds the shared ones.
pub(super) fn devices_by_container(
    claim: &sched::Claim,
    inventory: &Inventory,
) -> BTreeMap<String, Vec<String>> {
    let mut left = claim.record.devices.clone();
    let mut assigned = BTreeMap::<String, Vec<String>>::new();
    for container in &claim.spec.containers {
        for kind in container.shared_devices() {
            let names = match inventory.kinds.get(kind) {
                Some(all) => all.iter().map(|device| format!("{kind}={}", device.name)).collect(),
                // It is reported as missing.
                None => vec![format!("{kind}=all")],
            };
            assigned.entry(container.name.clone()).or_default().extend(names);
        }
        for (kind, count) in container.counted_devices() {
            let of_kind = |name: &mut String| name.split_once('=').is_some_and(|(k, _)| k == kind);
            let taken = left.extract_if(.., of_kind).take(count as usize);
            assigned.entry(container.name.clone()).or_default().extend(taken);
        }
    }
    assigned
}
