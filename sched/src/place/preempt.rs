//! Preemption: which pods of a lower priority make room for a pod that fits nowhere.
//!
//! Only a strictly lower priority is evicted, so evictions cannot form a cycle. Daemons and pods
//! with local volumes are never evicted: they can run nowhere else. The coordinator estimates with
//! this code which node to ask; that node chooses the victims with it.

use std::cmp::Reverse;

use compact::{BTreeMap, Sort as _};

use super::Placement;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::Spec;
use crate::view::{Amounts, AppKey, View};

/// Resources with counted devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resources {
    pub(crate) amounts: Amounts,
    pub(crate) devices: BTreeMap<String, u32>,
}

impl Resources {
    pub(crate) fn of_spec(spec: &Spec) -> Self {
        Self { amounts: Amounts::of_spec(spec), devices: spec.devices() }
    }

    pub(crate) fn add(&mut self, amounts: Amounts, devices: &BTreeMap<String, u32>) {
        self.amounts = self.amounts.plus(amounts);
        for (kind, count) in devices {
            let sum = self.devices.entry(kind.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    fn covers(&self, need: &Self) -> bool {
        let has = |(kind, count): (&String, &u32)| self.devices.get(kind) >= Some(count);
        need.amounts.minus(self.amounts) == Amounts::default() && need.devices.iter().all(has)
    }
}

/// The pods of a node to evict so that `need` fits beside `free`; `None` if no choice is enough.
/// Pods that are already stopping count as free.
pub(crate) fn victims<'a>(
    view: &View,
    pods: impl Iterator<Item = &'a ClaimRecord>,
    priority: i32,
    mut free: Resources,
    need: &Resources,
) -> Option<Vec<(i32, &'a ClaimRecord)>> {
    let mut victims = Vec::new();
    for pod in pods.filter(|pod| pod.holds()) {
        let key = AppKey::of(pod);
        let evictable = view.catalog.get(&key).filter(|e| !pod.daemon && !e.spec.is_pinned());
        if pod.state == ClaimState::Stopping {
            free.add(Amounts::of(pod), &pod.device_counts);
        } else if let Some(theirs) = evictable.map(|entry| view.catalog.priority(&entry.spec))
            && theirs < priority
        {
            victims.push((theirs, pod));
        }
    }
    let suffice = |victims: &[(i32, &ClaimRecord)]| {
        let mut free = free.clone();
        victims.iter().for_each(|(_, pod)| free.add(Amounts::of(pod), &pod.device_counts));
        free.covers(need)
    };
    if !suffice(&victims) {
        return None;
    }
    // Reprieve all that can stay, the most important and oldest first.
    victims.stable_sort_by_key(|(priority, pod)| (*priority, Reverse(pod.created_ms), &pod.id));
    for at in (0..victims.len()).rev() {
        let spared = victims.remove(at);
        if !suffice(&victims) {
            victims.insert(at, spared);
        }
    }
    Some(victims)
}

impl Placement<'_> {
    /// The node on which evictions do the least harm. `nominee` is making room already.
    pub(crate) fn pick_by_preemption(&self, nominee: Option<&str>) -> Option<String> {
        let priority = self.view.catalog.priority(self.spec);
        if !self.view.catalog.may_have_lower(priority) {
            return None;
        }
        let (filter, floors) = (self.constraints(), self.floors());
        let need = Resources::of_spec(self.spec);
        let cost = |(name, node)| {
            let name: &String = name;
            filter.eligible(name, node).and_then(|()| filter.permits(name, node)).ok()?;
            filter.check_skew(node, &floors).ok().filter(|()| !(self.avoid)(name))?;
            let claims = self.view.claims_on(name).collect::<Vec<_>>();
            let devices = need.devices.keys().map(|kind| (kind.clone(), node.free_devices(kind)));
            let free = Resources { amounts: node.free(), devices: devices.collect() };
            let victims =
                victims(self.view, claims.iter().map(|record| &**record), priority, free, &need)?;
            let highest = victims.last().map(|(priority, _)| *priority);
            Some((nominee != Some(name), highest, self.tally.on(name), victims.len(), name))
        };
        self.view.nodes.iter().filter_map(cost).min().map(|(.., name)| name.clone())
    }
}
