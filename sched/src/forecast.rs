//! What would happen to each node's pods if that node died now.

mod racks;
mod replacements;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::api::SMALL_FLOCK;
use crate::place::{Placement, Tally};
use crate::record::ClaimRecord;
use crate::sched::Sched;
use crate::spec::{NetworkAccess, Spec};
use crate::view::{AppKey, Node, View};

pub use racks::{RackForecast, RackLoss};

const NO_PLACE: &str = "no other node has a place for them";

/// The consequences of one node's death.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    pub node: String,
    /// Pods that would start on other nodes.
    pub replaced: u32,
    /// Pods that would wait, as `namespace/pod`, by reason. The reasons are JSON keys and stay.
    pub waiting: BTreeMap<String, Vec<String>>,
}

/// What the survivors may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quorum {
    Majority,
    /// Half of the flock, and it reaches the tiebreaker.
    Tiebreaker,
    Tie,
    Minority,
}

impl Quorum {
    fn without(view: &View, is_lost: &dyn Fn(&str, &Node) -> bool) -> Self {
        let survivors = || view.nodes.iter().filter(|(name, n)| n.live() && !is_lost(name, n));
        let reaches = |node: &Node| node.record.as_ref().is_some_and(|r| r.reaches_tiebreaker);
        match (survivors().count() * 2).cmp(&(view.roster() + view.recently_departed())) {
            std::cmp::Ordering::Greater => Self::Majority,
            std::cmp::Ordering::Less => Self::Minority,
            _ if survivors().all(|(_, node)| reaches(node)) => Self::Tiebreaker,
            _ => Self::Tie,
        }
    }

    /// Why the survivors may not replace an app's pods.
    fn obstacle(self, spec: &Spec) -> Option<&'static str> {
        match self {
            Self::Minority => Some("the other nodes are no majority"),
            Self::Tie => Some("the other nodes are no majority and reach no tiebreaker"),
            Self::Tiebreaker if !spec.tolerates_duplicates() => {
                Some("they must not run twice, and the other nodes are no majority")
            }
            Self::Majority | Self::Tiebreaker => None,
        }
    }
}

/// Why an app's volumes keep its pods from starting elsewhere.
fn volume_obstacle(spec: &Spec, loses_copy: impl FnOnce() -> bool) -> Option<&'static str> {
    if spec.is_pinned() {
        Some("their volumes are on it")
    } else if spec.attachments(0).any(|(_, access)| access == NetworkAccess::SingleNode) {
        Some("their volumes' server cannot lock it out")
    } else {
        loses_copy().then_some("their volumes have no second current copy")
    }
}

impl Sched {
    /// The forecast for each live node. Empty above [`SMALL_FLOCK`] nodes: it costs a placement of
    /// every pod.
    pub fn failover_forecast(&mut self) -> Vec<Failover> {
        let live = self.view.nodes.iter().filter(|(_, node)| node.live());
        let names: Vec<String> = live.map(|(name, _)| name.clone()).collect();
        if names.len() > SMALL_FLOCK {
            return Vec::new();
        }
        names.into_iter().map(|node| self.failover(node)).collect()
    }

    fn failover(&mut self, node: String) -> Failover {
        let quorum = Quorum::without(&self.view, &|name, _| name == node);
        let mut by_app: BTreeMap<AppKey, Vec<ClaimRecord>> = BTreeMap::new();
        for record in self.view.claims_on(&node).filter(|r| r.holds() && !r.daemon) {
            by_app.entry(AppKey::of(&record)).or_default().push(record.clone());
        }
        let (mut failover, mut reserved) = (Failover::default(), Vec::new());
        for (key, pods) in by_app {
            let Some(spec) = self.view.catalog.get(&key).map(|e| e.spec.clone()) else { continue };
            let is_alone = |owner| self.view.serving_nodes(&owner).iter().all(|own| **own == node);
            let loses_copy =
                || pods.iter().flat_map(|pod| spec.replicated_volumes(pod.slot)).any(is_alone);
            let obstacle = volume_obstacle(&spec, loses_copy).or(quorum.obstacle(&spec));
            let slots: Vec<u32> = pods.iter().map(|pod| pod.slot).collect();
            let lost = |id: &str| pods.iter().any(|pod| pod.id == id);
            let (view, avoid) = (&self.view, &|other: &str| other == node);
            let tally = &Tally::new(view, &key, &spec, &lost);
            // A volume's attachment ends with its node.
            let moves = spec.attachments(0).next().is_some();
            let placement =
                Placement { view, key: &key, spec: &spec, slot: 0, tally, avoid, moves };
            let targets = if obstacle.is_none() { placement.pick_many(&slots) } else { Vec::new() };
            failover.replaced += targets.len() as u32;
            for pod in pods.iter().skip(targets.len()) {
                let reason = obstacle.unwrap_or(NO_PLACE).to_owned();
                let name = format!("{}/{}", pod.namespace, pod.pod_name());
                failover.waiting.entry(reason).or_default().push(name);
            }
            for target in targets {
                let amounts = crate::view::Amounts::of_spec(&spec);
                self.view.reserve(&target, amounts);
                reserved.push((target, amounts));
            }
        }
        reserved.into_iter().for_each(|(target, amounts)| self.view.release(&target, amounts));
        Failover { node, ..failover }
    }
}
