//! The pods of dead nodes that may still run, so that their connections are worth keeping.

use compact::{BTreeMap, BTreeSet};

use crate::api::MemberState;
use crate::record::ClaimState;
use crate::view::AppKey;
use crate::{ClaimRef, Sched};

/// A pod of a dead node that has neither ended nor been replaced for good.
pub struct LostPod<'a> {
    pub record: ClaimRef<'a>,
    /// When its connections are reset in any case.
    pub until_us: u64,
    /// A replacement has been started, but still gives way if this pod returns.
    pub has_replacement: bool,
}

impl Sched {
    pub fn dead_nodes(&self) -> impl Iterator<Item = &str> {
        let dead = self.view.nodes.iter().filter(|(_, n)| n.state == Some(MemberState::Dead));
        dead.map(|(name, _)| name.as_str())
    }

    /// An app's pods on the `dead` nodes, whose deaths need not have been fed yet.
    #[must_use]
    pub fn lost_pods(
        &self,
        (namespace, app): (&str, &str),
        dead: &[&str],
        now_us: u64,
    ) -> Vec<LostPod<'_>> {
        let (key, view) = (AppKey::new(namespace, app), &self.view);
        let Some(spec) = self.apps.get(&key).and_then(|app| app.wanted()) else {
            return Vec::new();
        };
        let mut lost = Vec::new();
        for (name, node) in dead.iter().filter_map(|name| view.nodes.get_key_value(*name)) {
            let heard_us = if node.live() { now_us } else { node.heard_us };
            let until_us = heard_us + spec.partition.reset_after_ms * 1000;
            if now_us < until_us {
                let pods = view.claims_at(&key, name).filter(|record| record.holds());
                lost.extend(pods.map(|record| LostPod {
                    record,
                    until_us,
                    has_replacement: false,
                }));
            }
        }
        if lost.is_empty() {
            return lost;
        }
        // By slot, whether its pod on a live node is there to stay.
        let mut replaced = BTreeMap::<u32, bool>::new();
        let slots = BTreeSet::from_iter(lost.iter().map(|pod| pod.record.slot));
        let runs = |pod: &ClaimRef<'_>| {
            pod.holds() && view.is_live(pod) && !dead.contains(&pod.node.as_str())
        };
        for pod in view.claims_in_slots(&key, &slots).filter(runs) {
            if !pod.daemon && pod.state != ClaimState::Stopping {
                let stays = pod.state == ClaimState::Running && !pod.provisional;
                *replaced.entry(pod.slot).or_default() |= stays;
            }
        }
        let has_primary = lost.iter().any(|pod| pod.record.primary)
            && view.claims_of(&key).any(|claim| claim.record.primary && runs(&claim.record));
        lost.retain_mut(|pod| {
            let replacement = replaced.get(&pod.record.slot);
            pod.has_replacement = replacement.is_some();
            replacement != Some(&true) && !(pod.record.primary && has_primary)
        });
        lost
    }
}
