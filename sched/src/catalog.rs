//! The specs and quotas that placing one app needs to know of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::quota::Quota;
use crate::spec::Spec;
use crate::view::AppKey;

/// An app that should run.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) spec: Arc<Spec>,
    pub(crate) generation: u64,
}

/// Indexed so that a flock without affinity, priorities or daemons pays nothing for them.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    apps: BTreeMap<AppKey, Entry>,
    with_affinity: BTreeSet<AppKey>,
    /// Apps below the default priority.
    preemptible: BTreeSet<AppKey>,
    daemons: BTreeSet<AppKey>,
    autoscaled: BTreeSet<AppKey>,
    publishing: BTreeSet<AppKey>,
    /// By namespace, with the revision of its record.
    pub(crate) quotas: BTreeMap<String, (u64, Quota)>,
}

impl Catalog {
    /// `None`: the app is stopped or deleted.
    pub(crate) fn set(&mut self, key: &AppKey, generation: u64, spec: Option<&Arc<Spec>>) {
        let index = |set: &mut BTreeSet<AppKey>, member: fn(&Spec) -> bool| {
            if spec.is_some_and(|spec| member(spec)) {
                set.insert(key.clone());
            } else {
                set.remove(key);
            }
        };
        index(&mut self.with_affinity, |s| !s.place.with.is_empty() || !s.place.apart.is_empty());
        index(&mut self.preemptible, |s| s.place.priority < 0);
        index(&mut self.daemons, |s| s.kind == crate::spec::Kind::Daemon);
        index(&mut self.autoscaled, |s| s.scale.is_some());
        index(&mut self.publishing, |s| !s.publish.is_empty());
        match spec {
            Some(spec) => self.apps.insert(key.clone(), Entry { spec: spec.clone(), generation }),
            None => self.apps.remove(key),
        };
    }

    pub(crate) fn get(&self, key: &AppKey) -> Option<&Entry> {
        self.apps.get(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&AppKey, &Entry)> {
        self.apps.iter()
    }

    pub(crate) fn with_affinity(&self) -> impl Iterator<Item = (&AppKey, &Entry)> {
        self.with_affinity.iter().filter_map(|key| self.apps.get_key_value(key))
    }

    pub(crate) fn has_affinity(&self, key: &AppKey) -> bool {
        self.with_affinity.contains(key)
    }

    pub(crate) fn autoscaled(&self) -> impl Iterator<Item = &Spec> {
        self.autoscaled.iter().filter_map(|key| Some(&*self.apps.get(key)?.spec))
    }

    pub(crate) fn publishing(&self) -> impl Iterator<Item = &Spec> {
        self.publishing.iter().filter_map(|key| Some(&*self.apps.get(key)?.spec))
    }

    pub(crate) fn daemons(&self) -> &BTreeSet<AppKey> {
        &self.daemons
    }

    /// A spec's priority, capped by its namespace's quota.
    pub(crate) fn priority(&self, spec: &Spec) -> i32 {
        let cap = self.quotas.get(&spec.namespace).and_then(|(_, quota)| quota.priority);
        spec.place.priority.min(cap.map_or(i32::MAX, i32::from))
    }

    /// False when no app can have a lower priority.
    pub(crate) fn may_have_lower(&self, priority: i32) -> bool {
        priority > 0 || !self.preemptible.is_empty()
    }
}

impl Spec {
    /// Whether a pod can be replaced on another node without losing files or work.
    pub(crate) fn is_movable(&self) -> bool {
        self.kind == crate::spec::Kind::Service && !self.has_data() && !self.ends()
    }

    /// Whether a slot may run on both sides of an even split.
    pub(crate) fn tolerates_duplicates(&self) -> bool {
        self.is_movable() && !self.place.unique_host && self.partition.duplicates
    }

    /// The most replicas that this spec allows.
    pub(crate) fn replicas_max(&self) -> u32 {
        self.scale.as_ref().map_or(self.replicas, |scale| scale.max)
    }
}
