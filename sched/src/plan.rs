//! Where the pods of a spec would go if it were submitted now.

use std::sync::Arc;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::place::{Misfit, Placement, Tally, fits};
use crate::record::ClaimState;
use crate::sched::Sched;
use crate::spec::{Kind, Spec, schedule};
use crate::view::{Amounts, AppKey};
use crate::volume::NewVolume;
use crate::why::SlotWhy;

/// What a spec would change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// By app, a port or host name that it holds against this spec. The agent fills it in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: BTreeMap<String, String>,
    /// Pods that stay as they are.
    pub stay: u32,
    /// Pods that end: of another version, or one too many.
    pub end: u32,
    /// Pods that start, by node.
    pub start: BTreeMap<String, u32>,
    /// Pods for which there is no place.
    pub pending: u32,
    /// Why not, of the first of them.
    pub why: Option<SlotWhy>,
    /// Why the namespace's quota would hold it back; empty if it would not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub quota: String,
}

impl Sched {
    /// What would become of an app by this spec, as seen from this node: it places as a coordinator
    /// does, and starts nothing.
    pub fn plan(&mut self, spec: &Spec) -> Plan {
        let key = AppKey::new(&spec.namespace, &spec.app);
        let template = spec.template();
        let known = self.apps.get(&key);
        let mut app = App { scaled: known.and_then(|app| app.scaled), ..App::default() };
        let running = known.and_then(|app| app.wanted()).cloned();
        app.apply_submission(u64::MAX, Some(Arc::new(spec.clone())), running, false);
        let quota = self.restriction_of(&key, &app).unwrap_or_default();
        let spec = app.wanted().map_or(spec, |scaled| scaled);
        let (spec, home) = &self.with_volumes_created(spec);
        let mut plan = Plan { quota, ..Plan::default() };
        let (mut staying, mut ending) = (Vec::new(), Vec::new());
        let (is_cron, is_daemon) = (spec.kind == Kind::Cron, spec.kind == Kind::Daemon);
        // The slots and nodes of completed pods. An app that has failed is run again as a whole.
        let mut done = Vec::new();
        let mut has_failed = false;
        for claim in self.view.claims_of(&key) {
            let r = &claim.record;
            let is_live = self.view.is_live(r);
            if r.state.is_over() && r.template == template && is_live && !is_cron {
                has_failed |= r.state == ClaimState::Broken;
                done.push((r.slot, r.node.clone()));
            }
            if !r.holds() || r.state == ClaimState::Stopping || !is_live {
                continue;
            }
            let is_wanted = match spec.kind {
                // A run that has begun keeps its version.
                Kind::Cron => schedule::is_run(r.slot),
                Kind::Daemon => r.template == template && !self.is_evicted(spec, &r.node),
                Kind::Service | Kind::Job => r.template == template && r.slot < spec.replicas,
            };
            if is_wanted && r.daemon == is_daemon {
                staying.push((r.slot, r.node.clone()));
            } else {
                ending.push((r.node.clone(), Amounts::of(r)));
            }
        }
        (plan.stay, plan.end) = (staying.len() as u32, ending.len() as u32);
        if is_cron && !staying.is_empty() {
            return plan;
        }
        if !has_failed || !staying.is_empty() {
            staying.extend(done);
        }
        if is_daemon {
            let meant = |n: &crate::view::Node| {
                n.live() && n.record.as_ref().is_some_and(|r| fits(spec, r).is_ok())
            };
            let nodes = self.view.nodes.iter().filter(|(_, node)| meant(node));
            let new = nodes.filter(|(name, _)| !staying.iter().any(|(_, node)| node == *name));
            plan.start = new.map(|(name, _)| (name.clone(), 1)).collect();
            return plan;
        }
        // Room that their going makes.
        for (node, amounts) in &ending {
            if let Some(node) = self.view.nodes.get_mut(node) {
                node.used = node.used.minus(*amounts);
            }
        }
        let mut tally = Tally::new(&self.view, &key, spec, &|_| false);
        for (node, _) in &ending {
            tally.vacate(&self.view, spec, node);
        }
        let ask = Amounts::of_spec(spec);
        let avoid = |node: &str| home.as_ref().is_some_and(|home| home != node);
        let missing = (0..spec.replicas).filter(|slot| !staying.iter().any(|s| s.0 == *slot));
        for slot in missing.collect::<Vec<_>>() {
            let placement = Placement {
                view: &self.view,
                key: &key,
                spec,
                slot,
                tally: &tally,
                avoid: &avoid,
                moves: false,
            };
            if let Some(node) = placement.pick() {
                tally.add(&self.view, spec, &node);
                self.view.reserve(&node, ask);
                *plan.start.entry(node).or_default() += 1;
            } else {
                plan.pending += 1;
                plan.why.get_or_insert_with(|| self.pending(&key, spec, slot, &tally));
            }
        }
        for (node, count) in &plan.start {
            (0..*count).for_each(|_| self.view.release(node, ask));
        }
        for (node, amounts) in &ending {
            if let Some(node) = self.view.nodes.get_mut(node) {
                node.used = node.used.plus(*amounts);
            }
        }
        if is_cron {
            // Its next run has a place, but starts on schedule.
            plan.start.clear();
        }
        plan
    }

    /// The spec without the named volumes that its deployment would create, and their node.
    fn with_volumes_created(&self, spec: &Spec) -> (Spec, Option<String>) {
        let new = spec
            .disk_volumes()
            .filter(|(owner, volume)| !volume.external && self.view.volumes.live(owner).is_none());
        let new = new.map(|(owner, volume)| NewVolume {
            is_replicated: false,
            owner,
            size_bytes: volume.size_bytes,
            class: volume.class.clone(),
            replace: false,
        });
        let new: Vec<NewVolume> = new.collect();
        let placed = self.place_volumes(std::slice::from_ref(spec), &new, None).unwrap_or_default();
        let is_placed = |owner| placed.iter().any(|placement| placement.owner == owner);
        let mut rest = spec.clone();
        // A replicated volume gets its copies where the app can run.
        let is_unmade = |owner| self.serving_nodes(&owner).is_empty();
        if (0..spec.replicas).flat_map(|slot| spec.replicated_volumes(slot)).any(is_unmade) {
            rest.volumes
                .retain(|entry| entry.network != Some(crate::spec::NetworkAccess::Replicated));
        }
        rest.volumes.retain(|volume| !volume.owner(&spec.namespace).is_some_and(is_placed));
        // A conversion leaves the data on its node.
        let mut converted = spec.named_volumes().filter(|(_, it)| it.network.is_some());
        let home = converted.find_map(|(owner, _)| {
            self.holder(&owner).filter(|_| !self.kind_of(&owner).is_mounted()).map(str::to_owned)
        });
        (rest, home.or(placed.into_iter().next().map(|placement| placement.node)))
    }

    /// Whether a daemon's pod has to leave a node. A taint only keeps new pods away.
    fn is_evicted(&self, spec: &Spec, node: &str) -> bool {
        let misfit = self.record_of(node).and_then(|record| fits(spec, record).err());
        misfit.is_some_and(|misfit| misfit != Misfit::Taint)
    }
}
