//! Where an app's pods are, kept up to date while offers are made.

use compact::{BTreeMap, BTreeSet};

use super::affinity::{self, Rule};
use crate::record::ClaimState;
use crate::spec::Spec;
use crate::view::{AppKey, View};

#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Pods that count for spreading, by node.
    counted: BTreeMap<String, u32>,
    /// Nodes on which any pod of the app holds resources.
    occupied: BTreeSet<String>,
    /// By spread level, by domain.
    domains: Vec<BTreeMap<String, u32>>,
    /// Pods beyond those that the claims show, by node: their devices are spoken for.
    planned: BTreeMap<String, i32>,
    /// Where other apps' pods attract or repel it.
    pub(super) rules: Vec<Rule>,
}

impl Tally {
    /// Counts the live claims of an app, except those that `leaving` selects by id. A replica with
    /// local volumes also counts while it is down, because it returns to them.
    pub(crate) fn new(
        view: &View,
        key: &AppKey,
        spec: &Spec,
        leaving: &dyn Fn(&str) -> bool,
    ) -> Self {
        let mut tally = Self {
            counted: BTreeMap::new(),
            occupied: BTreeSet::new(),
            domains: vec![BTreeMap::new(); spec.place.spread.len()],
            planned: BTreeMap::new(),
            rules: affinity::rules(view, key, spec),
        };
        let mut down = BTreeSet::from_iter(0..if spec.has_data() { spec.replicas } else { 0 });
        for claim in view.claims_of(key) {
            let r = &claim.record;
            let is_up = r.holds() && view.is_live(r);
            if !down.is_empty() && (is_up || leaving(&r.id)) {
                down.remove(&r.slot);
            }
            if !is_up {
                continue;
            }
            tally.occupied.insert(r.node.clone());
            if r.state != ClaimState::Stopping && !leaving(&r.id) {
                tally.restore(view, spec, &r.node);
            }
        }
        for home in down.into_iter().filter_map(|slot| view.local_homes(spec, slot)?.pop_first()) {
            tally.restore(view, spec, home);
        }
        tally
    }

    /// Counts a pod that has no claim yet.
    pub(crate) fn add(&mut self, view: &View, spec: &Spec, node: &str) {
        self.occupied.insert(node.to_owned());
        *self.planned.entry(node.to_owned()).or_default() += 1;
        self.restore(view, spec, node);
    }

    /// Undoes [`Tally::remove`].
    pub(crate) fn restore(&mut self, view: &View, spec: &Spec, node: &str) {
        *self.counted.entry(node.to_owned()).or_default() += 1;
        let node = view.nodes.get(node);
        for (domains, spread) in self.domains.iter_mut().zip(&spec.place.spread) {
            *domains.entry(node.map_or("", |n| n.label(&spread.by)).to_owned()).or_default() += 1;
        }
    }

    /// Leaves a pod out of the spread; it keeps its resources.
    pub(crate) fn remove(&mut self, view: &View, spec: &Spec, node: &str) {
        if let Some(n) = self.counted.get_mut(node) {
            *n = n.saturating_sub(1);
        }
        let node = view.nodes.get(node);
        for (domains, spread) in self.domains.iter_mut().zip(&spec.place.spread) {
            if let Some(n) = domains.get_mut(node.map_or("", |n| n.label(&spread.by))) {
                *n = n.saturating_sub(1);
            }
        }
    }

    /// Counts a pod as gone.
    pub(crate) fn vacate(&mut self, view: &View, spec: &Spec, node: &str) {
        self.remove(view, spec, node);
        *self.planned.entry(node.to_owned()).or_default() -= 1;
        if self.on(node) == 0 {
            self.occupied.remove(node);
        }
    }

    /// Counts all pods as gone. They must all have been left out as leaving.
    pub(crate) fn vacate_all(&mut self) {
        self.occupied.clear();
    }

    pub(crate) fn on(&self, node: &str) -> u32 {
        self.counted.get(node).copied().unwrap_or(0)
    }

    pub(crate) fn domain(&self, level: usize, domain: &str) -> u32 {
        self.domains[level].get(domain).copied().unwrap_or(0)
    }

    /// The domain of a level that has the most pods, and their number.
    pub(crate) fn fullest(&self, level: usize) -> Option<(&str, u32)> {
        let domains = self.domains[level].iter().filter(|(domain, _)| !domain.is_empty());
        domains.map(|(domain, pods)| (domain.as_str(), *pods)).max_by_key(|(_, pods)| *pods)
    }

    /// Nodes with pods that count.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.counted.iter().filter(|(_, pods)| **pods > 0).map(|(node, _)| node.as_str())
    }

    pub(super) fn occupies(&self, node: &str) -> bool {
        self.occupied.contains(node)
    }

    pub(super) fn planned(&self, node: &str) -> i32 {
        self.planned.get(node).copied().unwrap_or(0)
    }

    /// The affinity rule that [`Reject::Affinity`](super::Reject::Affinity) refers to.
    pub(crate) fn rule(&self, index: usize) -> &str {
        self.rules.get(index).map_or("", |rule| &rule.text)
    }
}
