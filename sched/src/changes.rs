//! A change log of apps for watchers: [`Sched::changed`].

use std::collections::VecDeque;

use compact::{BTreeMap, BTreeSet};

use crate::sched::Sched;
use crate::view::AppKey;

/// Apps whose last change is remembered. A watcher that falls further behind must list all.
const APPS_MAX: usize = 4_096;
/// Changes of pods whose nodes are remembered.
const PODS_MAX: usize = 256;

/// Apps in the order of their last change.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Changes are recorded only once there is a watcher.
    on: bool,
    next: u64,
    /// Changes before it are forgotten.
    first: u64,
    order: BTreeMap<u64, AppKey>,
    by_app: BTreeMap<AppKey, u64>,
    /// The last changes of pods, each with its number, app and node.
    pods: VecDeque<(u64, AppKey, Box<str>)>,
    /// Those before it are forgotten.
    first_pod: u64,
}

impl Changes {
    pub(crate) fn touch(&mut self, key: &AppKey) {
        if !self.on {
            return;
        }
        let before = self.by_app.insert(key.clone(), self.next);
        // The first copy of the key is the one that other tables share.
        let known = before.and_then(|before| self.order.remove(&before));
        self.order.insert(self.next, known.unwrap_or_else(|| key.clone()));
        self.next += 1;
        if self.order.len() > APPS_MAX
            && let Some((at, key)) = self.order.pop_first()
        {
            self.by_app.remove(&key);
            self.first = at + 1;
        }
    }

    pub(crate) fn touch_pod(&mut self, key: &AppKey, node: &str) {
        if !self.on {
            return;
        }
        if self.pods.len() == PODS_MAX
            && let Some((at, ..)) = self.pods.pop_front()
        {
            self.first_pod = at + 1;
        }
        self.pods.push_back((self.next, key.clone(), node.into()));
        self.touch(key);
    }

    fn nodes_since(&self, key: &AppKey, cursor: u64) -> Option<BTreeSet<&str>> {
        let recent = self.pods.iter().rev().take_while(|(at, ..)| *at >= cursor);
        let nodes = recent.filter(|(_, app, _)| app == key).map(|(.., node)| &**node);
        (self.on && cursor >= self.first_pod).then(|| nodes.collect())
    }

    fn since(&self, cursor: u64) -> Option<Vec<(String, String)>> {
        let known = self.on && (self.first..=self.next).contains(&cursor);
        let keys = self.order.range(cursor..).map(|(_, key)| key);
        known.then(|| keys.map(AppKey::to_names).collect())
    }
}

impl Sched {
    /// From now on changes are remembered.
    pub fn watch(&mut self) {
        self.view.changes.on = true;
    }

    /// A counter that rises with each change of an app's spec, its pods, or their nodes' state.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.view.changes.next
    }

    /// The apps that changed since [`Sched::changes`] returned `since`; `None` if that is too long
    /// ago.
    #[must_use]
    pub fn changed(&self, since: u64) -> Option<Vec<(String, String)>> {
        self.view.changes.since(since)
    }

    /// The nodes on which an app's pods changed since then; `None` if that is too long ago.
    #[must_use]
    pub fn changed_nodes(&self, namespace: &str, app: &str, since: u64) -> Option<BTreeSet<&str>> {
        self.view.changes.nodes_since(&AppKey::new(namespace, app), since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_changed_pods_are_all_known_or_not_at_all() {
        let mut changes = Changes { on: true, ..Changes::default() };
        let (web, db) = (AppKey::new("d", "web"), AppKey::new("d", "db"));
        changes.touch_pod(&web, "n1");
        changes.touch_pod(&web, "n2");
        (2..PODS_MAX).for_each(|_| changes.touch_pod(&db, "n3"));
        assert_eq!(changes.nodes_since(&web, 0), Some(["n1", "n2"].into()));
        changes.touch_pod(&db, "n3");
        assert_eq!(changes.nodes_since(&web, 0), None);
        assert_eq!(changes.nodes_since(&web, 1), Some(["n2"].into()));
    }

    #[test]
    fn a_watch_that_fell_behind_is_resynced() {
        let mut changes = Changes::default();
        changes.touch(&AppKey::new("d", "a"));
        assert_eq!(changes.since(0), None, "nobody watched");
        changes.on = true;
        for app in ["a", "b", "a"] {
            changes.touch(&AppKey::new("d", app));
        }
        let named = |since| {
            let apps = changes.since(since)?.into_iter();
            Some(apps.map(|(_, app)| app).collect::<Vec<_>>())
        };
        assert_eq!(named(0), Some(vec!["b".into(), "a".into()]), "each once");
        assert_eq!(named(3), Some(Vec::new()));
        assert_eq!(named(4), None, "of another node, or of an agent before this one");
        for n in 0..APPS_MAX {
            changes.touch(&AppKey::new("d", &n.to_string()));
        }
        assert_eq!(changes.since(0), None);
        assert_eq!(changes.since(changes.first).map(|all| all.len()), Some(APPS_MAX));
    }
}
