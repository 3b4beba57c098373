//! What would happen if all nodes of one rack died now.
//!
//! That is a placement of every pod in the flock, which is too much for one turn of a large flock's
//! event loop. So a [`RackForecast`] is worked out in steps, and the flock may change in between.

use compact::{BTreeMap, BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

use super::Quorum;
use super::replacements::{NO_ROOM, Replacements};
use crate::api::MemberState;
use crate::record::ClaimState;
use crate::sched::Sched;
use crate::spec::{Kind, Spec};
use crate::view::{AppKey, Node, View};
use crate::volume::Owner;

const LABEL: &str = "rack";
/// The work of a step, in nodes and claims that it looks at. It ends with the app that exceeds it.
const STEP_WORK: usize = 10_000;
const NO_VOLUME_MAJORITY: &str = "their volumes lose the majority of their voters";

/// The consequences of losing one rack. Apps are `namespace/app`, volumes as commands take them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RackLoss {
    pub rack: String,
    /// Its live nodes.
    pub nodes: u32,
    /// The other nodes can still replace pods and have the room, no service stops or loses its
    /// majority, and all replicated volumes stay usable.
    pub survives: bool,
    /// The other live nodes are a majority of the flock.
    pub keeps_majority: bool,
    /// No pod would wait for CPU, memory, devices or a pod limit.
    pub has_room: bool,
    /// Pods that would start in other racks.
    pub replaced: u32,
    /// Pods that would wait, as `namespace/pod`, by reason. The reasons are JSON keys and stay.
    pub waiting: BTreeMap<String, Vec<String>>,
    /// Services that would have no replica left.
    pub stopped_apps: Vec<String>,
    /// Other services with volumes on nodes, of whose replicas no majority would be left.
    pub apps_without_majority: Vec<String>,
    /// Replicated volumes that would lose the majority of their voters.
    pub volumes_without_majority: Vec<String>,
    /// Replicated volumes that would lose their last current copy.
    pub volumes_without_copy: Vec<String>,
    /// Named volumes on its nodes' disks, and the local volumes of its pods.
    pub unreachable_volumes: Vec<String>,
}

/// A forecast for all racks. Pass it to [`Sched::forecast_racks`] until it is done.
#[derive(Debug, Default)]
pub struct RackForecast {
    /// The racks that have not begun, last first; `None` before the first step.
    racks: Option<Vec<String>>,
    outage: Option<Outage>,
    losses: Vec<RackLoss>,
}

impl RackForecast {
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.outage.is_none() && self.racks.as_ref().is_some_and(Vec::is_empty)
    }

    /// One for each rack with a live node, by name. Empty if the flock has fewer than two racks.
    #[must_use]
    pub fn into_losses(self) -> Vec<RackLoss> {
        self.losses
    }
}

/// The slots and the names of an app's pods in the rack.
type LostPods = Vec<(u32, String)>;

/// The forecast for one rack, while it is worked out.
#[derive(Debug)]
struct Outage {
    loss: RackLoss,
    quorum: Quorum,
    /// The live nodes of the rack.
    nodes: Vec<String>,
    /// How many of them have their pods in `apps`.
    listed: usize,
    /// The replicated volumes with a member in the rack that are yet to be checked.
    volumes: Vec<Owner>,
    /// The apps that are yet to be placed, by priority.
    apps: BTreeMap<(i32, AppKey), LostPods>,
    replacements: Replacements,
}

impl Sched {
    /// Takes one step of a forecast. It changes nothing in the flock.
    pub fn forecast_racks(&mut self, mut forecast: RackForecast) -> RackForecast {
        let racks = forecast.racks.get_or_insert_with(|| racks(&self.view));
        let view = &mut self.view;
        let outage = forecast.outage.take().or_else(|| Some(Outage::new(view, racks.pop()?)));
        let Some(mut outage) = outage else { return forecast };
        // Placement sees the flock as it would be. Nothing else runs until that is undone.
        let set = |view: &mut View, name: &String, state| {
            view.nodes.get_mut(name).and_then(|node| std::mem::replace(&mut node.state, state))
        };
        let states =
            Vec::from_iter(outage.nodes.iter().map(|it| set(view, it, Some(MemberState::Dead))));
        outage.replacements.taken.iter().for_each(|(node, amounts)| view.reserve(node, *amounts));
        let is_done = outage.step(view);
        outage.replacements.taken.iter().for_each(|(node, amounts)| view.release(node, *amounts));
        for (name, state) in outage.nodes.iter().zip(states) {
            set(view, name, state);
        }
        match is_done {
            true => forecast.losses.push(outage.finish()),
            false => forecast.outage = Some(outage),
        }
        forecast
    }
}

/// The racks with a live node, last first. One that is down still makes the flock one of racks.
fn racks(view: &View) -> Vec<String> {
    let mut racks: BTreeMap<&str, bool> = BTreeMap::new();
    for node in view.nodes.values().filter(|it| it.state.is_some() && !it.label(LABEL).is_empty()) {
        *racks.entry(node.label(LABEL)).or_default() |= node.live();
    }
    let live = racks.iter().rev().filter(|(_, is_live)| **is_live && racks.len() > 1);
    live.map(|(rack, _)| (*rack).to_owned()).collect()
}

impl Outage {
    fn new(view: &View, rack: String) -> Self {
        let is_lost = |node: &Node| node.live() && node.label(LABEL) == rack;
        let (mut nodes, mut data, mut sets) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (name, node) in view.nodes.iter().filter(|(_, node)| is_lost(node)) {
            nodes.push(name.clone());
            let Some(record) = &node.record else { continue };
            data.extend(record.data.iter().copied().filter(|it| !record.old_copies.contains(it)));
            sets.extend(record.replicas.keys().copied());
        }
        let quorum = Quorum::without(view, &|_, node| is_lost(node));
        let mut loss = RackLoss {
            rack,
            nodes: nodes.len() as u32,
            keeps_majority: quorum == Quorum::Majority,
            has_room: true,
            ..RackLoss::default()
        };
        let mut volumes = Vec::new();
        for (owner, record) in view.volumes.records.iter().filter(|(_, it)| !it.deleted) {
            if record.is_replicated() && sets.contains(&record.replica_set) {
                volumes.push(owner.clone());
            } else if !record.kind().is_mounted() && data.contains(&owner.hash()) {
                loss.unreachable_volumes.push(owner.to_string());
            }
        }
        let (apps, replacements) = Default::default();
        Self { loss, quorum, nodes, listed: 0, volumes, apps, replacements }
    }

    /// Returns whether all is worked out. In `view` the rack is dead.
    fn step(&mut self, view: &mut View) -> bool {
        let mut work = 0;
        while work < STEP_WORK {
            work += if self.listed < self.nodes.len() {
                self.list_pods(view)
            } else if let Some(owner) = self.volumes.pop() {
                self.check_volume(view, &owner);
                view.nodes.len()
            } else if let Some(((_, key), pods)) = self.apps.pop_last() {
                self.replace(view, &key, pods)
            } else {
                return true;
            };
        }
        false
    }

    /// Adds the next node's pods to `apps`, and returns the work.
    fn list_pods(&mut self, view: &View) -> usize {
        let mut work = 1;
        for pod in view.claims_on(&self.nodes[self.listed]) {
            work += 4;
            let key = AppKey::of(&pod);
            let Some(entry) = view.catalog.get(&key) else { continue };
            if pod.holds() && !pod.daemon && pod.state != ClaimState::Stopping {
                let pods = self.apps.entry((view.catalog.priority(&entry.spec), key)).or_default();
                pods.push((pod.slot, format!("{}/{}", pod.namespace, pod.pod_name())));
            }
        }
        self.listed += 1;
        work
    }

    fn check_volume(&mut self, view: &View, owner: &Owner) {
        if !has_majority(view, owner) {
            self.loss.volumes_without_majority.push(owner.to_string());
        }
        let layout = view.newest_report(owner);
        let has_copy = layout.is_some_and(|it| self.nodes.iter().any(|node| it.has_copy_on(node)));
        if has_copy && view.serving_nodes(owner).is_empty() {
            self.loss.volumes_without_copy.push(owner.to_string());
        }
    }

    /// Works out what becomes of an app's pods in the rack, and returns the work.
    fn replace(&mut self, view: &mut View, key: &AppKey, mut pods: LostPods) -> usize {
        let Some(spec) = view.catalog.get(key).map(|entry| entry.spec.clone()) else { return 1 };
        let (spec, mut work) = (&*spec, 10 + pods.len());
        pods.stable_sort();
        let lost = pods.len();
        if spec.has_data() {
            let owner = |(slot, _): &(u32, _)| Owner::replica(&spec.namespace, &spec.app, *slot);
            self.loss.unreachable_volumes.extend(pods.iter().map(|pod| owner(pod).to_string()));
        }
        pods.retain(|(slot, name)| {
            work += spec.replicated_volumes(*slot).count() * view.nodes.len();
            let is_outvoted = || spec.replicated_volumes(*slot).any(|it| !has_majority(view, &it));
            let is_unserved = |owner| view.serving_nodes(&owner).is_empty();
            let obstacle =
                super::volume_obstacle(spec, || spec.replicated_volumes(*slot).any(is_unserved));
            let obstacle = obstacle.or_else(|| is_outvoted().then_some(NO_VOLUME_MAJORITY));
            obstacle.inspect(|reason| self.wait(reason, name)).is_none()
        });
        // They are placed even without a majority, so that `has_room` has a meaning.
        let slots = Vec::from_iter(pods.iter().map(|(slot, _)| *slot));
        let unplaced = self.replacements.place(view, (key, spec), &slots, &mut work);
        self.loss.has_room &= !unplaced.values().any(|reason| *reason == NO_ROOM);
        let mut replaced = 0;
        for (index, (_, name)) in pods.iter().enumerate() {
            match self.quorum.obstacle(spec).or(unplaced.get(&index).copied()) {
                Some(reason) => self.wait(reason, name),
                None => replaced += 1,
            }
        }
        self.loss.replaced += replaced as u32;
        if replaced < lost && spec.kind == Kind::Service {
            work += self.check_service(view, (key, spec), replaced);
        }
        work
    }

    fn wait(&mut self, reason: &str, pod: &str) {
        self.loss.waiting.entry(reason.to_owned()).or_default().push(pod.to_owned());
    }

    /// Checks what is left of a service of which some pods wait, and returns the work.
    fn check_service(
        &mut self,
        view: &View,
        (key, spec): (&AppKey, &Spec),
        replaced: usize,
    ) -> usize {
        let pods = view.claims_of(key).map(|claim| claim.record);
        let ready = pods.filter(|pod| view.is_live(pod) && view.is_ready(pod));
        let left = BTreeSet::from_iter(ready.map(|pod| pod.slot)).len() + replaced;
        let name = format!("{}/{}", spec.namespace, spec.app);
        let has_volumes = spec.is_pinned() || spec.has_data_per_slot();
        if left == 0 {
            self.loss.stopped_apps.push(name);
        } else if has_volumes && left * 2 <= spec.replicas as usize {
            self.loss.apps_without_majority.push(name);
        }
        spec.replicas as usize
    }

    fn finish(self) -> RackLoss {
        let mut loss = self.loss;
        let mut fatal = [
            &mut loss.stopped_apps,
            &mut loss.apps_without_majority,
            &mut loss.volumes_without_majority,
            &mut loss.volumes_without_copy,
        ];
        loss.survives = matches!(self.quorum, Quorum::Majority | Quorum::Tiebreaker)
            && loss.has_room
            && fatal.iter().all(|names| names.is_empty());
        fatal.iter_mut().for_each(|names| names.stable_sort());
        loss.waiting.values_mut().for_each(|pods| pods.stable_sort());
        loss.unreachable_volumes.stable_sort();
        loss
    }
}

/// Whether most voters of a replicated volume are alive.
fn has_majority(view: &View, owner: &Owner) -> bool {
    let Some(layout) = view.newest_report(owner) else { return true };
    let voters = [&layout.primary, &layout.secondary, &layout.witness];
    let voters = voters.into_iter().filter(|name| !name.is_empty());
    let live = voters.clone().filter(|name| view.nodes.get(*name).is_some_and(Node::live));
    live.count() * 2 > voters.count()
}
