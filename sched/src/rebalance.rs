//! The plan of `quelea flock rebalance`: few moves that restore spreading and relieve crowded
//! nodes.
//!
//! Each move of a plan is asked of the pod's node, and the app's coordinator then treats it like a
//! drain of that one pod. Nodes make some moves for a [spread](crate::spread) unasked.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

use crate::place::{Placement, Tally};
use crate::sched::Sched;
use crate::spec::Spec;
use crate::view::{Amounts, AppKey, Node, View};

/// Moves in one plan.
pub const MOVES_MAX: usize = 50;
/// A node is crowded above this percentage of the mean load.
const CROWDED_PERCENT: u64 = 120;

/// One pod that should run elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub namespace: String,
    pub pod: String,
    /// The id of its claim.
    pub claim: String,
    pub from: String,
    pub to: String,
    pub reason: String,
    /// The replica moves with its volumes, as by `quelea volume move`.
    #[serde(default)]
    pub has_volumes: bool,
}

/// A move that spreads an app better.
pub(crate) struct SpreadMove {
    pub(crate) planned: Move,
    /// The outermost spread that it improves; their number if only the nodes are more even.
    pub(crate) level: usize,
    /// An index into [`Subject::pods`].
    at: usize,
}

struct Pod {
    claim: String,
    name: String,
    slot: u32,
    node: String,
    amounts: Amounts,
}

/// An app whose pods may move.
pub(crate) struct Subject {
    key: AppKey,
    spec: Arc<Spec>,
    tally: Tally,
    pods: Vec<Pod>,
}

struct Planner<'a> {
    view: &'a mut View,
    moves: Vec<Move>,
}

impl Sched {
    /// The moves that would balance the flock. Jobs, daemons and apps that are not fully ready stay
    /// where they are. Replicas with volumes move only `with_volumes`, and only for their spread.
    pub fn rebalance_plan(&mut self, with_volumes: bool) -> Vec<Move> {
        let subjects = self.apps.keys().filter_map(|key| self.subject(key, with_volumes));
        let mut subjects = Vec::from_iter(subjects);
        let used: Vec<Amounts> = self.view.nodes.values().map(|node| node.used).collect();
        let mut planner = Planner { view: &mut self.view, moves: Vec::new() };
        for subject in &mut subjects {
            while planner.moves.len() < MOVES_MAX && planner.spread(subject) {}
        }
        subjects.retain(|subject| subject.spec.is_movable());
        while planner.moves.len() < MOVES_MAX && planner.relieve(&mut subjects) {}
        let moves = planner.moves;
        self.view.nodes.values_mut().zip(used).for_each(|(node, used)| node.used = used);
        moves
    }

    pub(crate) fn subject(&self, key: &AppKey, with_volumes: bool) -> Option<Subject> {
        let app = self.apps.get(key).filter(|app| !app.on_trial())?;
        let can_move = |spec: &Spec| {
            let has_own_volumes = spec.has_data_per_slot() && !spec.has_disk_volumes();
            spec.is_movable() || (with_volumes && has_own_volumes && !spec.runs_once())
        };
        let spec = app.wanted().filter(|spec| can_move(spec) && !app.slots().is_empty())?.clone();
        // Moving one of two related apps would only pull the other along, or collide with it.
        let tally = Tally::new(&self.view, key, &spec, &|_| false);
        let attracts = |(other, entry): (&AppKey, &crate::catalog::Entry)| {
            entry.spec.place.with.iter().any(|rule| rule.selects(other.namespace(), &spec))
        };
        if self.view.catalog.with_affinity().any(attracts) {
            return None;
        }
        let claims = self.view.claims_of(key).map(|claim| claim.record);
        let pods = claims.filter(|r| r.holds() && self.view.is_live(r)).map(|r| {
            (r.ready && !self.view.must_leave(&r) && app.is_current(&r)).then(|| Pod {
                claim: r.id.clone(),
                name: r.pod_name(),
                slot: r.slot,
                node: r.node.clone(),
                amounts: Amounts::of(&r),
            })
        });
        let pods: Vec<Pod> = pods.collect::<Option<_>>()?;
        (pods.len() == app.slots().len()).then(|| Subject { key: key.clone(), spec, tally, pods })
    }
}

impl Subject {
    /// The app's pods in each domain of a node, outermost first, the node itself last.
    fn crowding(&self, view: &View, node: &str) -> Vec<u32> {
        let label = |by: &str| view.nodes.get(node).map_or("", |n| n.label(by));
        let levels = self.spec.place.spread.iter().enumerate();
        let domains = levels.map(|(level, spread)| match label(&spread.by) {
            "" => 0,
            domain => self.tally.domain(level, domain),
        });
        domains.chain([self.tally.on(node)]).collect()
    }

    /// Where a pod would go, and the crowding there and at its own node, both without it.
    fn destination(
        &mut self,
        view: &View,
        at: usize,
        only: Option<&str>,
    ) -> Option<(String, Vec<u32>, Vec<u32>)> {
        let Pod { node: from, slot, .. } = &self.pods[at];
        self.tally.remove(view, &self.spec, from);
        let Self { key, spec, tally, .. } = &*self;
        // A sick node, or one outside the failure domains, is no improvement.
        let is_worse = |node: &str| {
            let (Some(old), Some(new)) = (view.nodes.get(from), view.nodes.get(node)) else {
                return true;
            };
            let loses = |by: &str| new.label(by).is_empty() && !old.label(by).is_empty();
            new.is_sick || spec.place.spread.iter().any(|spread| loses(&spread.by))
        };
        let avoid =
            &|node: &str| node == from || only.is_some_and(|only| node != only) || is_worse(node);
        // A replicated volume only switches over to its other copy.
        let moves = spec.has_data() && spec.attachments(*slot).next().is_none();
        let placement = Placement { view, key, spec, slot: *slot, tally, avoid, moves };
        let found = placement.pick().map(|to| (self.crowding(view, &to), to));
        let found = found.map(|(there, to)| (to, there, self.crowding(view, from)));
        self.tally.restore(view, &self.spec, from);
        found
    }

    /// The move of the app's most crowded pod, if that spreads the app better.
    pub(crate) fn next_move(&mut self, view: &View) -> Option<SpreadMove> {
        let at = (0..self.pods.len()).max_by_key(|at| self.crowding(view, &self.pods[*at].node))?;
        let (to, there, here) = self.destination(view, at, None)?;
        let level = there.iter().zip(&here).position(|(a, b)| a != b).filter(|_| there < here)?;
        let name = |node: &str| match self.spec.place.spread.get(level) {
            Some(spread) => format!("{} {}", spread.by, view.nodes[node].label(&spread.by)),
            None => node.to_owned(),
        };
        let (from, most, fewest) = (name(&self.pods[at].node), here[level] + 1, there[level]);
        let reason = format!("{from} has {most} replicas of the app, {} has {fewest}", name(&to));
        Some(SpreadMove { planned: self.plan(at, to, reason), level, at })
    }

    fn plan(&self, at: usize, to: String, reason: String) -> Move {
        let Pod { claim, name, node, .. } = &self.pods[at];
        let (claim, pod, from) = (claim.clone(), name.clone(), node.clone());
        let (namespace, has_volumes) = (self.key.namespace().to_owned(), !self.spec.is_movable());
        Move { namespace, pod, claim, from, to, reason, has_volumes }
    }
}

/// The dominant share of a node's resources that these amounts are, in millionths.
fn share(node: &Node, amounts: Amounts) -> u64 {
    let Some(record) = &node.record else { return 0 };
    let of = |used: u64, all: u64| (u128::from(used) * 1_000_000 / u128::from(all.max(1))) as u64;
    let shares = [
        of(amounts.cpu_milli, record.cpu_milli),
        of(amounts.memory_bytes, record.memory_bytes),
        of(amounts.pods.into(), record.pods.into()),
    ];
    shares.into_iter().max().unwrap_or(0)
}

impl Planner<'_> {
    /// Books the next move for an app's spread, if there is one.
    fn spread(&mut self, subject: &mut Subject) -> bool {
        let step = subject.next_move(self.view);
        step.map(|step| self.commit(subject, step.at, step.planned)).is_some()
    }

    /// Moves one pod from a crowded node to an emptier one, without spreading its app worse.
    fn relieve(&mut self, subjects: &mut [Subject]) -> bool {
        let takes_pods = |n: &Node| n.record.as_ref().is_some_and(|r| !r.cordoned() && r.pods > 0);
        let nodes = self.view.nodes.iter().filter(|(_, n)| n.live() && takes_pods(n));
        let loads: BTreeSet<(u64, String)> =
            nodes.map(|(name, n)| (share(n, n.used), name.clone())).collect();
        let mean = loads.iter().map(|(load, _)| load).sum::<u64>() / loads.len().max(1) as u64;
        let mut pods: BTreeMap<&str, Vec<(u64, usize, usize)>> = BTreeMap::new();
        for (app, subject) in subjects.iter().enumerate() {
            for (at, pod) in subject.pods.iter().enumerate() {
                let Some((name, node)) = self.view.nodes.get_key_value(&pod.node) else { continue };
                pods.entry(name).or_default().push((share(node, pod.amounts), app, at));
            }
        }
        let crowded =
            loads.iter().rev().take_while(|(load, _)| load * 100 > mean * CROWDED_PERCENT);
        for (high, from) in crowded {
            let mut own = pods.remove(from.as_str()).unwrap_or_default();
            // The largest first: fewer moves.
            own.stable_sort_by(|a, b| b.cmp(a));
            for (low, to) in loads.iter().take_while(|(load, _)| *load < mean).take(MOVES_MAX) {
                for (_, app, at) in &own {
                    let (source, target) = (&self.view.nodes[from], &self.view.nodes[to]);
                    let amounts = subjects[*app].pods[*at].amounts;
                    let left = share(source, source.used.minus(amounts));
                    if left == *high || share(target, target.used.plus(amounts)) >= *high {
                        continue;
                    }
                    let found = subjects[*app].destination(self.view, *at, Some(to));
                    if found.is_some_and(|(_, there, here)| there <= here) {
                        let (high, low) = (high / 10_000, low / 10_000);
                        let reason = format!(
                            "pods reserve {high}% of node {from}, but only \
                 {low}% of node {to}"
                        );
                        let planned = subjects[*app].plan(*at, to.clone(), reason);
                        self.commit(&mut subjects[*app], *at, planned);
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Books a move. No pod moves twice in a plan.
    fn commit(&mut self, subject: &mut Subject, at: usize, planned: Move) {
        let (amounts, Move { from, to, .. }) = (subject.pods.remove(at).amounts, &planned);
        subject.tally.vacate(self.view, &subject.spec, from);
        subject.tally.add(self.view, &subject.spec, to);
        if let Some(node) = self.view.nodes.get_mut(from) {
            node.used = node.used.minus(amounts);
        }
        if let Some(node) = self.view.nodes.get_mut(to) {
            node.used = node.used.plus(amounts);
        }
        self.moves.push(planned);
    }
}
