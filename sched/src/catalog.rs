//! The specs and quotas that placing one app needs to know of the others.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet, btree_map};

use crate::quota::Quota;
use crate::spec::{Affinity, Spec};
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
    /// Apps with `place.apart`, by the app that an entry names; `None` for any other selector.
    repelling: BTreeMap<Option<AppKey>, BTreeSet<AppKey>>,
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
        let old = match spec {
            Some(spec) => self.apps.insert(key.clone(), Entry { spec: spec.clone(), generation }),
            None => self.apps.remove(key),
        };
        for target in old.iter().flat_map(|old| apart_targets(&old.spec)) {
            if let btree_map::Entry::Occupied(mut owners) = self.repelling.entry(target) {
                owners.get_mut().remove(key);
                if owners.get().is_empty() {
                    owners.remove();
                }
            }
        }
        for target in spec.into_iter().flat_map(|spec| apart_targets(spec)) {
            self.repelling.entry(target).or_default().insert(key.clone());
        }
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

    /// The apps that an entry of an app in this namespace selects.
    pub(crate) fn selected_by(&self, namespace: &str, affinity: &Affinity) -> Vec<&AppKey> {
        if let Some(key) = named_key(namespace, affinity) {
            return Vec::from_iter(self.apps.get_key_value(&key).map(|(key, _)| key));
        }
        let selected = self.iter().filter(|(_, entry)| affinity.selects(namespace, &entry.spec));
        selected.map(|(key, _)| key).collect()
    }

    /// The apps whose `place.apart` may select this one, in order.
    pub(crate) fn may_repel(&self, key: &AppKey) -> impl Iterator<Item = (&AppKey, &Entry)> {
        static NONE: BTreeSet<AppKey> = BTreeSet::new();
        let owners = |target| self.repelling.get(&target).unwrap_or(&NONE);
        let owners = owners(None).union(owners(Some(key.clone())));
        owners.filter_map(|key| self.apps.get_key_value(key))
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

fn named_key(own_namespace: &str, affinity: &Affinity) -> Option<AppKey> {
    let (namespace, app) = affinity.named_app()?;
    Some(AppKey::new(namespace.unwrap_or(own_namespace), app))
}

fn apart_targets(spec: &Spec) -> impl Iterator<Item = Option<AppKey>> {
    spec.place.apart.iter().map(|affinity| named_key(&spec.namespace, affinity))
}

impl Spec {
    fn is_stateless_service(&self) -> bool {
        self.kind == crate::spec::Kind::Service && !self.is_bound_to_node()
    }

    /// Whether a pod must not run twice, but is replaced on another node if its own seems lost. It
    /// then needs fencing, in case only the agent hangs.
    #[must_use]
    pub fn needs_fencing(&self) -> bool {
        self.kind != crate::spec::Kind::Daemon && !self.tolerates_duplicates() && !self.is_pinned()
    }

    /// Whether a pod can be replaced on another node without losing files or work.
    pub(crate) fn is_movable(&self) -> bool {
        self.is_stateless_service() && !self.runs_once()
    }

    /// Whether a slot may run on both sides of an even split. The restart policy has no say: most
    /// Compose services have none.
    pub(crate) fn tolerates_duplicates(&self) -> bool {
        self.is_stateless_service() && !self.place.unique_host && self.partition.duplicates
    }

    /// The most replicas that this spec allows.
    pub(crate) fn replicas_max(&self) -> u32 {
        self.scale.as_ref().map_or(self.replicas, |scale| scale.max)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const APPS: [&str; 4] = ["x/a", "x/b", "y/a", "y/b"];
    const SELECTORS: [&str; 5] = ["a", "b", "y/a", "app != a", "namespace == x"];

    #[test]
    fn only_pods_that_are_replaced_and_must_not_run_twice_need_fencing() {
        for (top, needs_fencing) in [
            ("", false),
            ("kind = 'daemon'", false),
            ("place.unique = 'host'\nvolume = [{ name = 'v', kind = 'local' }]", false),
            ("kind = 'job'", true),
            ("place.unique = 'host'", true),
            ("partition.duplicates = false", true),
        ] {
            let text = format!("app = 'a'\n{top}\n[[container]]\nname = 'c'\nimage = 'i'\n");
            assert_eq!(Spec::parse(&text, "spec").unwrap().needs_fencing(), needs_fencing, "{top}");
        }
    }

    proptest! {
        #[test]
        fn the_affinity_index_finds_what_a_scan_finds(
            steps in proptest::collection::vec(
                (0..APPS.len(), proptest::option::of(proptest::sample::subsequence(&SELECTORS, 0..3))),
                0..12,
            ),
        ) {
            let mut catalog = Catalog::default();
            for (app, apart) in steps {
                let text = format!(
                    "app = {:?}\n[[container]]\nname = \"c\"\nimage = \"i\"\n[place]\napart = {:?}\n",
                    APPS[app],
                    apart.as_deref().unwrap_or_default(),
                );
                let spec = Arc::new(Spec::parse(&text, "spec").unwrap());
                catalog.set(&AppKey::new(&spec.namespace, &spec.app), 1, apart.and(Some(&spec)));
            }
            for (owner, entry) in catalog.iter() {
                for affinity in &entry.spec.place.apart {
                    let scan = catalog.iter().filter(|(_, e)| affinity.selects(owner.namespace(), &e.spec));
                    let selected: Vec<&AppKey> = scan.map(|(key, _)| key).collect();
                    prop_assert_eq!(&catalog.selected_by(owner.namespace(), affinity), &selected);
                    for key in selected {
                        prop_assert!(catalog.may_repel(key).any(|(other, _)| other == owner));
                    }
                }
            }
            for key in Vec::from_iter(catalog.apps.keys().cloned()) {
                catalog.set(&key, 2, None);
            }
            prop_assert!(catalog.repelling.is_empty());
        }
    }
}
