//! The counted devices of this machine, and those that the scheduler assigned to a pod.

use std::collections::BTreeMap;

use pods::cdi::{Device, Inventory};

use super::LocalPods;
use crate::node::outbox::{Alert, Effect, Outbox};

/// Problems that the node's condition names; the record that carries it is bounded.
const PROBLEMS_MAX: usize = 3;

impl LocalPods {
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
            [] => out.clear_alert(Alert::Devices),
            problems => out.alert(Alert::Devices, format!("CDI: {}", problems.join("; "))),
        }
        out.republish();
        self.devices = inventory;
    }
}

/// Divides a claim's devices among its containers, in the order of the spec.
pub(super) fn by_container(claim: &sched::Claim) -> BTreeMap<String, Vec<String>> {
    let mut left = claim.record.devices.clone();
    let mut assigned = BTreeMap::<String, Vec<String>>::new();
    for container in &claim.spec.containers {
        for (kind, count) in container.counted_devices() {
            let of_kind = |name: &mut String| name.split_once('=').is_some_and(|(k, _)| k == kind);
            let taken = left.extract_if(.., of_kind).take(count as usize);
            assigned.entry(container.name.clone()).or_default().extend(taken);
        }
    }
    assigned
}
