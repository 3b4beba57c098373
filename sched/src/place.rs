//! Placement: filters nodes, counting rejections; [`select`] then chooses among the rest.

use compact::{BTreeMap, BTreeSet};

use crate::api::MemberState;
use crate::record::NodeRecord;
use crate::spec::{Demand, Spec};
use crate::view::{Amounts, AppKey, Node, View};

pub(crate) mod affinity;
pub(crate) mod preempt;
mod select;
mod tally;

pub(crate) use tally::Tally;

/// Why a node cannot take a slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reject {
    Dead,
    /// Did not answer a probe just now.
    Suspect,
    /// Its record has not arrived.
    NoRecord,
    Draining,
    Cordoned,
    /// It only votes: `[capacity] pods = 0`.
    Tiebreaker,
    /// An image has no variant for its architecture.
    Architecture,
    /// Index into `place.require`.
    Require(usize),
    /// It has a taint that the spec does not tolerate.
    Taint,
    /// Index into the spec's demands.
    Lacks(usize),
    /// The slot's files are on another node.
    Data,
    /// Its disk has no room for the volumes.
    Disk,
    Unique,
    /// Index for [`Tally::rule`].
    Affinity(usize),
    /// Index into the spec's counted devices.
    Devices(usize),
    Cpu,
    Memory,
    Pods,
    /// It lacks the label of this hard spread, which other nodes have.
    Unlabelled(usize),
    /// Index into `place.spread`.
    Skew(usize),
    /// It refused or failed this app a moment ago.
    Avoided,
}

/// Why a node can never run an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    Tiebreaker,
    Architecture,
    /// Index into `place.require`.
    Require(usize),
    Taint,
    /// Index into the spec's demands.
    Lacks(usize),
}

/// Whether a node may run an app, whatever else it runs.
pub(crate) fn fits(spec: &Spec, node: &NodeRecord) -> Result<(), Misfit> {
    fits_with(spec, &spec.demands(), node, true)
}

fn fits_with(
    spec: &Spec,
    demands: &[Demand],
    node: &NodeRecord,
    may_be_tainted: bool,
) -> Result<(), Misfit> {
    if node.tiebreaker {
        return Err(Misfit::Tiebreaker);
    }
    let is_own = |arch: abi::Arch| node.labels.get("arch").is_some_and(|own| own == arch.name());
    if spec.place.no_image_for.is_some_and(is_own) {
        return Err(Misfit::Architecture);
    }
    if let Some(at) = spec.place.require.iter().position(|e| !e.holds(&node.labels)) {
        return Err(Misfit::Require(at));
    }
    if may_be_tainted && spec.place.untolerated(&node.labels).is_some() {
        return Err(Misfit::Taint);
    }
    let lacking = demands.iter().position(|d| !d.met_in(&spec.namespace, &node.features));
    lacking.map_or(Ok(()), |at| Err(Misfit::Lacks(at)))
}

/// Whether a node's disk has room for the volumes of a new slot.
pub(crate) fn has_room(spec: &Spec, node: &NodeRecord) -> bool {
    // A volume without a size needs some free space.
    let needed = spec.volume_bytes().max(1);
    !spec.has_data() || node.room_for(spec.local_class()).is_none_or(|free| free >= needed)
}

/// The nodes rejected, by reason.
pub(crate) type Rejections<'a> = BTreeMap<Reject, Vec<&'a str>>;

/// What is being placed, and against what.
pub(crate) struct Placement<'a> {
    pub(crate) view: &'a View,
    pub(crate) key: &'a AppKey,
    pub(crate) spec: &'a Spec,
    pub(crate) slot: u32,
    pub(crate) tally: &'a Tally,
    /// Nodes not to ask now.
    pub(crate) avoid: &'a dyn Fn(&str) -> bool,
    /// The slot's files come along, wherever they are.
    pub(crate) moves: bool,
}

/// What a placement asks of each node, worked out once.
struct Constraints<'a> {
    placement: &'a Placement<'a>,
    demands: Vec<Demand>,
    needs: Amounts,
    devices: BTreeMap<String, u32>,
    /// The nodes with the slot's files, if it is bound to them.
    homes: Option<BTreeSet<&'a str>>,
    /// Its local volumes are yet to be created on the node, or moved there.
    needs_disk: bool,
}

impl Constraints<'_> {
    fn is_home(&self, name: &str) -> bool {
        self.homes.as_ref().is_some_and(|homes| homes.contains(name))
    }

    /// Whether a node could take pods of this app at all. A slot runs where its files are even
    /// during a drain, until they have moved.
    fn eligible(&self, name: &str, node: &Node) -> Result<(), Reject> {
        if !node.live() {
            return Err(Reject::Dead);
        }
        let record = node.record.as_ref().ok_or(Reject::NoRecord)?;
        if record.is_vacated || (record.cordoned() && !self.is_home(name)) {
            return Err(if record.drain { Reject::Draining } else { Reject::Cordoned });
        }
        match fits_with(self.placement.spec, &self.demands, record, node.is_tainted) {
            Err(Misfit::Tiebreaker) => Err(Reject::Tiebreaker),
            Err(Misfit::Architecture) => Err(Reject::Architecture),
            Err(Misfit::Require(at)) => Err(Reject::Require(at)),
            Err(Misfit::Taint) => Err(Reject::Taint),
            Err(Misfit::Lacks(at)) => Err(Reject::Lacks(at)),
            Ok(()) if node.state == Some(MemberState::Suspect) => Err(Reject::Suspect),
            Ok(()) => Ok(()),
        }
    }

    /// The constraints that no eviction would lift.
    fn permits(&self, name: &str, node: &Node) -> Result<(), Reject> {
        let Placement { view, spec, tally, .. } = self.placement;
        if self.needs_disk && !node.record.as_ref().is_some_and(|r| has_room(spec, r)) {
            return Err(Reject::Disk);
        }
        if self.homes.is_some() && !self.is_home(name) {
            return Err(Reject::Data);
        }
        if spec.place.unique_host && tally.occupies(name) {
            return Err(Reject::Unique);
        }
        // Files cannot follow a rule: their pod starts at home, whatever has moved in meanwhile.
        let broken = tally.rules.iter().filter(|_| self.homes.is_none()).position(|rule| {
            let domain = |node| affinity::domain(view, rule.by.as_deref(), node);
            let sibling = || tally.nodes().any(|other| domain(other) == domain(name));
            !rule.admits(view, name) || (rule.repels_own && sibling())
        });
        broken.map_or(Ok(()), |at| Err(Reject::Affinity(at)))
    }

    /// Whether no spread has a say: files cannot follow one.
    fn is_pinned(&self) -> bool {
        self.homes.as_ref().is_some_and(|homes| homes.len() == 1)
    }

    fn check_skew(&self, node: &Node, floors: &[Option<u32>]) -> Result<(), Reject> {
        let Placement { spec, tally, .. } = self.placement;
        for (level, (floor, spread)) in floors.iter().zip(&spec.place.spread).enumerate() {
            let Some(floor) = floor.filter(|_| spread.hard && !self.is_pinned()) else { continue };
            match node.label(&spread.by) {
                "" => return Err(Reject::Unlabelled(level)),
                domain if tally.domain(level, domain) >= floor + spread.max_skew => {
                    return Err(Reject::Skew(level));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// How many pods the node has room for: one at least.
    fn room(&self, name: &str, node: &Node) -> Result<u64, Reject> {
        let mut room = u64::MAX;
        let mut limit = |pods: u64, reject| {
            room = room.min(pods);
            if room == 0 { Err(reject) } else { Ok(()) }
        };
        let times = |free: u64, need: u64| free.checked_div(need).unwrap_or(u64::MAX);
        for (at, (kind, count)) in self.devices.iter().enumerate() {
            let pods = times(node.free_devices(kind).into(), (*count).into());
            let planned = i64::from(self.placement.tally.planned(name));
            limit(pods.saturating_add_signed(-planned), Reject::Devices(at))?;
        }
        let free = node.free();
        limit(times(free.cpu_milli, self.needs.cpu_milli), Reject::Cpu)?;
        limit(times(free.memory_bytes, self.needs.memory_bytes), Reject::Memory)?;
        limit(free.pods.into(), Reject::Pods)?;
        Ok(room)
    }
}

impl Placement<'_> {
    fn constraints(&self) -> Constraints<'_> {
        Constraints {
            placement: self,
            demands: self.spec.demands(),
            needs: Amounts::of_spec(self.spec),
            devices: self.spec.devices(),
            homes: self.view.homes(self.spec, self.slot).filter(|_| !self.moves),
            needs_disk: self.moves || self.view.local_homes(self.spec, self.slot).is_none(),
        }
    }

    /// For each spread, the pods in its emptiest eligible domain: skew is measured from there.
    /// `None` if no eligible node has its label.
    pub(crate) fn floors(&self) -> Vec<Option<u32>> {
        let constraints = self.constraints();
        let eligible = |(name, node): &(&String, &Node)| {
            matches!(constraints.eligible(name, node), Ok(()) | Err(Reject::Suspect))
        };
        let floor = |level: usize, by: &str| {
            let domains = self.view.nodes.iter().filter(eligible).map(|(_, node)| node.label(by));
            domains.filter(|it| !it.is_empty()).map(|it| self.tally.domain(level, it)).min()
        };
        let levels = self.spec.place.spread.iter().enumerate();
        levels.map(|(level, spread)| floor(level, &spread.by)).collect()
    }

    /// Sorts all nodes on the roster into the feasible ones and the rest, by reason.
    pub(crate) fn filter(&self) -> (Vec<(&str, &Node)>, Rejections<'_>) {
        let (constraints, floors) = (self.constraints(), self.floors());
        let check = |name: &str, node: &Node| {
            constraints.eligible(name, node)?;
            constraints.permits(name, node)?;
            constraints.room(name, node)?;
            constraints.check_skew(node, &floors)?;
            if (self.avoid)(name) { Err(Reject::Avoided) } else { Ok(()) }
        };
        let (mut feasible, mut rejected) = (Vec::new(), Rejections::new());
        for (name, node) in self.view.nodes.iter().filter(|(_, node)| node.on_roster()) {
            match check(name, node) {
                Ok(()) => feasible.push((name.as_str(), node)),
                Err(reason) => rejected.entry(reason).or_default().push(name),
            }
        }
        (feasible, rejected)
    }
}
