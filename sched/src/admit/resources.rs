//! Room on this node: its counted devices, and evictions for pods of a higher priority.

use compact::{BTreeMap, BTreeSet};

use super::Admit;
use crate::api::Event;
use crate::msg::{Offer, Refusal};
use crate::place::preempt::{Resources, victims};
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::{Amounts, AppKey, View};

/// Room stays reserved for this long after the last request for it, microseconds.
const NOMINATION_US: u64 = 5_000_000;

/// Room that evictions free is kept for the pod that caused them: else the victims would return.
#[derive(Debug)]
pub(super) struct Nomination {
    priority: i32,
    need: Resources,
    until_us: u64,
}

impl Admit {
    /// The devices of this machine: names by kind.
    pub(crate) fn set_devices(&mut self, turn: &mut Turn<'_>, all: BTreeMap<String, Vec<String>>) {
        self.devices = all;
        self.write_node(turn);
    }

    /// Qualified names of the devices of a kind that no pod holds. A stopping pod still holds its.
    fn free_devices(&self, kind: &str) -> impl Iterator<Item = String> {
        let holding = self.local_pods.values().filter(|m| m.record.holds());
        let taken: BTreeSet<&String> = holding.flat_map(|m| &m.record.devices).collect();
        let names = self.devices.get(kind).into_iter().flatten();
        names.map(move |name| format!("{kind}={name}")).filter(move |name| !taken.contains(name))
    }

    /// Devices for a new pod; [`Admit::room`] has checked that there are enough.
    pub(super) fn assign_devices(&self, spec: &Spec) -> Vec<String> {
        let kinds = spec.devices();
        kinds.iter().flat_map(|(kind, n)| self.free_devices(kind).take(*n as usize)).collect()
    }

    /// What is free, and what a pod needs together with the nominees that go before it.
    fn balance(
        &self,
        view: &View,
        spec: &Spec,
        is_rival: impl Fn(&(AppKey, u32)) -> bool,
    ) -> (Resources, Resources) {
        let (priority, mut need) = (view.catalog.priority(spec), Resources::of_spec(spec));
        for (slot, nomination) in &self.nominations {
            if nomination.until_us > view.now_us
                && nomination.priority >= priority
                && is_rival(slot)
            {
                need.add(nomination.need.amounts, &nomination.need.devices);
            }
        }
        // A rival's devices do not matter to a pod that wants none of their kind.
        let wanted = spec.devices();
        need.devices.retain(|kind, _| wanted.contains_key(kind));
        let free = self.free();
        let amounts =
            Amounts { cpu_milli: free.cpu_milli, memory_bytes: free.memory_bytes, pods: free.pods };
        let count = |kind: String| (self.free_devices(&kind).count() as u32, kind);
        let devices = wanted.into_keys().map(count).map(|(free, kind)| (kind, free)).collect();
        (Resources { amounts, devices }, need)
    }

    /// Whether a pod fits now. Room that was freed for an app serves any of its slots.
    pub(super) fn room(&self, view: &View, spec: &Spec) -> Result<(), Refusal> {
        let key = AppKey::new(&spec.namespace, &spec.app);
        let (free, need) = self.balance(view, spec, |(app, _)| *app != key);
        let lack = need.amounts.minus(free.amounts);
        if need.devices.iter().any(|(kind, count)| free.devices.get(kind) < Some(count)) {
            Err(Refusal::Devices)
        } else if lack.cpu_milli > 0 {
            Err(Refusal::Cpu)
        } else if lack.memory_bytes > 0 {
            Err(Refusal::Memory)
        } else if lack.pods > 0 {
            Err(Refusal::Pods)
        } else {
            Ok(())
        }
    }

    /// Evicts pods of a lower priority for an offer that lacks only room. False: that cannot help.
    pub(super) fn preempt(&mut self, turn: &mut Turn<'_>, spec: &Spec, offer: &Offer) -> bool {
        let slot = (AppKey::new(&offer.namespace, &offer.app), offer.slot);
        self.nominations.retain(|_, nomination| nomination.until_us > turn.now_us);
        let (free, need) = self.balance(turn.view, spec, |other| *other != slot);
        let priority = turn.view.catalog.priority(spec);
        let pods = self.local_pods.values().map(|local_pod| &local_pod.record);
        let Some(victims) = victims(turn.view, pods, priority, free, &need) else { return false };
        let victims: Vec<_> = victims.into_iter().map(|(_, pod)| pod.clone()).collect();
        for pod in victims {
            let (app, by) = (AppKey::of(&pod).to_string(), slot.0.to_string());
            let note = format!("preempted by {by}, which has a higher priority");
            turn.event(Event::Preempted { app, slot: pod.slot, by });
            if let Some(local_pod) = self.local_pods.get_mut(&pod.id) {
                local_pod.record.note = note;
            }
            self.stop(turn, &pod.id);
        }
        let (need, until_us) = (Resources::of_spec(spec), turn.now_us + NOMINATION_US);
        self.nominations.insert(slot, Nomination { priority, need, until_us });
        true
    }

    /// A pod was admitted: it has used up its own nomination, or else another of its app.
    pub(super) fn redeem_nomination(&mut self, key: AppKey, slot: u32) {
        let own = (key, slot);
        if self.nominations.remove(&own).is_none()
            && let Some(other) = self.nominations.keys().find(|(app, _)| *app == own.0).cloned()
        {
            self.nominations.remove(&other);
        }
    }
}
