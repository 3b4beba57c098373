//! Finds nodes for the pods of a lost rack.
//!
//! A real placement looks at all nodes for each app, which adds up to many seconds in a large
//! flock. There a pod goes to the next node that can take it, unless its rules are too complex.

use std::ops::Bound::{Excluded, Included, Unbounded};

use compact::{BTreeMap, BTreeSet};

use super::NO_PLACE;
use crate::api::SMALL_FLOCK;
use crate::catalog::Entry;
use crate::place::{Placement, Reject, Tally, fits};
use crate::spec::Spec;
use crate::view::{Amounts, AppKey, Node, View};

pub(super) const NO_ROOM: &str = "the other racks have no room for them";
/// For more pods of an app with a hard spread, one real placement is cheaper.
const SPREAD_SLOTS_MAX: usize = 8;

/// Why some of an app's pods get no node, by their index.
type Obstacles = BTreeMap<usize, &'static str>;

/// The pods placed so far.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// What they take, by node. Each is reserved in the view as it is placed.
    pub(super) taken: BTreeMap<String, Amounts>,
    /// The search for the next node begins after this one.
    cursor: String,
    /// By label, its values on the nodes that take pods.
    domains: BTreeMap<String, BTreeSet<String>>,
}

impl Replacements {
    /// Places an app's slots, and adds the nodes and claims that it looks at to `work`.
    pub(super) fn place(
        &mut self,
        view: &mut View,
        (key, spec): (&AppKey, &Spec),
        slots: &[u32],
        work: &mut usize,
    ) -> Obstacles {
        if slots.is_empty() {
            return Obstacles::new();
        }
        let is_simple = view.live() > SMALL_FLOCK && is_independent(view, key, spec);
        if is_simple && !spec.place.unique_host && !spec.place.spread.iter().any(|it| it.hard) {
            let mut take = |_: &usize| self.take_next(view, spec, &|_, _| true, work).is_some();
            let placed = (0..slots.len()).take_while(&mut take).count();
            let is_full = || view.nodes.values().any(|node| is_eligible(spec, node));
            let reason = if placed < slots.len() && is_full() { NO_ROOM } else { NO_PLACE };
            return (placed..slots.len()).map(|index| (index, reason)).collect();
        }
        let mut tally = Tally::new(view, key, spec, &|_| false);
        *work += 4 * spec.replicas as usize;
        let mut next = 0;
        if is_simple && slots.len() <= SPREAD_SLOTS_MAX {
            while next < slots.len() && self.take_spread(view, spec, &mut tally, work) {
                next += 1;
            }
        }
        // Each replica with a replicated volume of its own has other nodes to choose from.
        let batch = if spec.has_data_per_slot() { 1 } else { slots.len() };
        let mut unplaced = Obstacles::new();
        for slots in slots[next..].chunks(batch) {
            *work += view.nodes.len() * (2 + slots.len() / 8);
            let (slot, avoid, moves) = (slots[0], &|_: &str| false, false);
            let targets =
                Placement { view, key, spec, slot, tally: &tally, avoid, moves }.pick_many(slots);
            for target in &targets {
                tally.add(view, spec, target);
                self.take(view, target, spec);
            }
            if targets.len() < slots.len() {
                let placement = Placement { view, key, spec, slot, tally: &tally, avoid, moves };
                let is_full = placement.filter().1.keys().any(|it| {
                    matches!(it, Reject::Cpu | Reject::Memory | Reject::Pods | Reject::Devices(_))
                });
                let reason = if is_full { NO_ROOM } else { NO_PLACE };
                unplaced.extend((targets.len()..slots.len()).map(|at| (next + at, reason)));
            }
            next += slots.len();
        }
        unplaced
    }

    fn take(&mut self, view: &mut View, node: &str, spec: &Spec) {
        let amounts = Amounts::of_spec(spec);
        view.reserve(node, amounts);
        let taken = self.taken.entry(node.to_owned()).or_default();
        *taken = taken.plus(amounts);
    }

    /// Places a pod on the next node that has room and is permitted.
    fn take_next(
        &mut self,
        view: &mut View,
        spec: &Spec,
        permits: &dyn Fn(&str, &Node) -> bool,
        work: &mut usize,
    ) -> Option<String> {
        let (needs, cursor) = (Amounts::of_spec(spec), self.cursor.as_str());
        let after = view.nodes.range::<str, _>((Excluded(cursor), Unbounded));
        let mut nodes = after.chain(view.nodes.range::<str, _>((Unbounded, Included(cursor))));
        let (name, _) = nodes.find(|(name, node)| {
            *work += 1;
            let has_room = needs.minus(node.free()) == Amounts::default();
            has_room && permits(name, node) && is_eligible(spec, node)
        })?;
        let name = name.clone();
        self.take(view, &name, spec);
        self.cursor.clone_from(&name);
        Some(name)
    }

    /// The same within the app's hard spreads and `unique`. It also counts the domains that the
    /// app cannot use, so a real placement may succeed where this fails.
    fn take_spread(
        &mut self,
        view: &mut View,
        spec: &Spec,
        tally: &mut Tally,
        work: &mut usize,
    ) -> bool {
        let hard = spec.place.spread.iter().enumerate().filter(|(_, spread)| spread.hard);
        let limits = Vec::from_iter(hard.map(|(level, spread)| {
            let domains = self.domains.entry(spread.by.clone()).or_insert_with(|| {
                let open = view.nodes.values().filter(|node| is_open(node));
                let values = open.map(|node| node.label(&spread.by)).filter(|it| !it.is_empty());
                values.map(str::to_owned).collect()
            });
            *work += domains.len();
            let floor = domains.iter().map(|domain| tally.domain(level, domain)).min();
            (level, &spread.by, floor.unwrap_or(0) + spread.max_skew)
        }));
        let permits = |name: &str, node: &Node| {
            let is_below = |(level, by, limit): &(usize, &String, u32)| match node.label(by) {
                "" => false,
                domain => tally.domain(*level, domain) < *limit,
            };
            limits.iter().all(is_below) && !(spec.place.unique_host && tally.on(name) > 0)
        };
        let target = self.take_next(view, spec, &permits, work);
        target.inspect(|node| tally.add(view, spec, node)).is_some()
    }
}

fn is_open(node: &Node) -> bool {
    node.live() && node.record.as_ref().is_some_and(|it| !it.cordoned() && !it.is_vacated)
}

fn is_eligible(spec: &Spec, node: &Node) -> bool {
    is_open(node) && node.record.as_ref().is_some_and(|record| fits(spec, record).is_ok())
}

/// Whether the place of an app's pods depends on no other app, volume or device.
fn is_independent(view: &View, key: &AppKey, spec: &Spec) -> bool {
    let repels = |(other, entry): (&AppKey, &Entry)| {
        entry.spec.place.apart.iter().any(|rule| rule.selects(other.namespace(), spec))
    };
    !view.catalog.has_affinity(key)
        && !view.catalog.may_repel(key).any(repels)
        && !spec.is_bound_to_node()
        && spec.devices().is_empty()
}
