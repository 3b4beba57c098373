//! Daemons: every node decides by itself that it runs one, and when it is its turn to update it.

use compact::BTreeSet;
use rand::Rng;

use super::Sched;
use crate::api::Output;
use crate::hash;
use crate::place::fits;
use crate::turn::Turn;
use crate::view::{AppKey, Node};

impl Sched {
    pub(super) fn daemons_due(&self, now_us: u64) -> bool {
        let due = |(_, at): &(u32, u64)| *at != 0 && *at <= now_us;
        self.daemons_dirty || self.admit.daemons.values().any(due)
    }

    pub(super) fn run_daemons(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        self.daemons_dirty = false;
        let keys = self.view.catalog.daemons().clone();
        self.admit.daemons.retain(|k, _| keys.contains(k));
        for key in keys {
            if self.restriction(&key).is_some() {
                continue;
            }
            let Some(app) = self.apps.get(&key) else { continue };
            let reached = self.admit.outdated(&key, app) && self.daemon_reached(&key);
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            self.admit.daemon(&mut turn, &key, app, reached);
        }
        for (_, at) in self.admit.daemons.values_mut() {
            if *at <= now_us {
                *at = 0;
            }
        }
    }

    /// Nodes update a daemon in the order of their rank: this one when fewer than `max_unavailable`
    /// of those before it are still without a ready pod of the new template.
    fn daemon_reached(&self, key: &AppKey) -> bool {
        let Some(app) = self.apps.get(key) else { return false };
        let Some(spec) = app.wanted().filter(|spec| !spec.update.paused) else { return false };
        let rank = |node: &str| (hash::rank(key.namespace(), key.app(), node), node.to_owned());
        let local_pod = rank(&self.config.node);
        // A draining node gets no new pod and must not block the others.
        let eligible = |n: &Node| {
            n.live() && !n.draining() && n.record.as_ref().is_some_and(|r| fits(spec, r).is_ok())
        };
        let nodes: Vec<&String> =
            self.view.nodes.iter().filter(|(_, n)| eligible(n)).map(|(name, _)| name).collect();
        let done: BTreeSet<String> = self
            .view
            .claims_of(key)
            .filter(|c| c.record.template == app.template && self.view.is_ready(&c.record))
            .map(|c| c.record.node.clone())
            .collect();
        let budget = spec.update.max_unavailable.of(nodes.len() as u32).max(1) as usize;
        let before =
            nodes.iter().filter(|n| rank(n) > local_pod && !done.contains(n.as_str())).count();
        before < budget
    }
}
