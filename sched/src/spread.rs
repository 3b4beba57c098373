//! Spreads that have broken since an app was placed: finds and describes them, and names the move
//! that repairs them (ADR 051).

use crate::place::{Placement, Tally};
use crate::rebalance::Move;
use crate::sched::Sched;
use crate::spec::{Kind, Spec};
use crate::view::AppKey;
use crate::volume::Owner;

/// An app whose replicas are further from even than its spread allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenSpread {
    /// Which domain has how many replicas.
    pub summary: String,
    /// What repairs it.
    pub advice: String,
    /// The spread is hard, or the replicas have volumes and may be a quorum.
    pub is_serious: bool,
}

/// The outermost spread of an app that is exceeded, with hard ones first.
struct Excess {
    level: usize,
    is_hard: bool,
    /// The fullest domain, with its replicas.
    fullest: (String, u32),
    floor: u32,
}

/// Whether a broken spread of this app would be [serious](BrokenSpread::is_serious).
fn is_serious(spec: &Spec) -> bool {
    spec.has_data_per_slot() || spec.place.spread.iter().any(|spread| spread.hard)
}

impl Sched {
    fn excess(&self, key: &AppKey) -> Option<Excess> {
        let spec = self.apps.get(key)?.wanted().filter(|spec| spec.kind == Kind::Service)?;
        // Replicas that share a volume of one node cannot be apart.
        if spec.is_bound_to_node() && !spec.has_data_per_slot() || spec.has_disk_volumes() {
            return None;
        }
        let (view, avoid) = (&self.view, &|_: &str| false);
        let tally = &Tally::new(view, key, spec, &|_| false);
        let floors = Placement { view, key, spec, slot: 0, tally, avoid, moves: true }.floors();
        let excess = |(level, spread): (usize, &crate::spec::Spread)| {
            let (floor, (domain, pods)) = (floors[level]?, tally.fullest(level)?);
            let fullest = (domain.to_owned(), pods);
            (pods > floor + spread.max_skew).then_some(Excess {
                level,
                is_hard: spread.hard,
                fullest,
                floor,
            })
        };
        spec.place.spread.iter().enumerate().filter_map(excess).min_by_key(|it| !it.is_hard)
    }

    pub(crate) fn has_excess(&self, key: &AppKey) -> bool {
        self.excess(key).is_some()
    }

    /// The next move that lessens an excess.
    fn repair(&self, key: &AppKey, excess: &Excess) -> Option<Move> {
        let step = self.subject(key, true)?.next_move(&self.view)?;
        (step.level <= excess.level).then_some(step.planned)
    }

    /// The move that an app's broken spread needs next, if a node makes it unasked. With
    /// `takes_all` that node has `auto_rebalance`.
    pub(crate) fn automatic_repair(&self, key: &AppKey, takes_all: bool) -> Option<Move> {
        let spec = self.apps.get(key)?.wanted()?;
        let is_wanted = match takes_all {
            true => spec.is_movable() || spec.has_data(),
            false => spec.is_movable() && is_serious(spec),
        };
        let excess = is_wanted.then(|| self.excess(key))??;
        (excess.is_hard || takes_all).then(|| self.repair(key, &excess))?
    }

    /// The apps whose spread would be serious if it broke, as namespace and name.
    #[must_use]
    pub fn apps_with_serious_spread(&self) -> Vec<(String, String)> {
        let apps = self.apps.iter().filter(|(_, app)| app.slots().len() > 1);
        let apps = apps.filter(|(_, app)| app.wanted().is_some_and(|spec| is_serious(spec)));
        apps.map(|(key, _)| key.to_names()).collect()
    }

    /// How an app's spread is broken. A soft one counts only if a move would improve it.
    #[must_use]
    pub fn broken_spread(&self, namespace: &str, app: &str) -> Option<BrokenSpread> {
        let key = AppKey::new(namespace, app);
        let (excess, spec) = (self.excess(&key)?, self.apps.get(&key)?.wanted()?);
        let repair = self.repair(&key, &excess);
        let Excess { level, is_hard, fullest: (domain, pods), floor } = excess;
        let (by, mode) = (&spec.place.spread[level].by, if is_hard { "hard" } else { "soft" });
        let is_automatic = |step: &Move| {
            let takes_all = self.record_of(&step.from).is_some_and(|node| node.auto_rebalance);
            self.automatic_repair(&key, takes_all).is_some()
        };
        let command = match spec.has_data_per_slot() {
            true => "`quelea flock rebalance --volumes`",
            false => "`quelea flock rebalance`",
        };
        let advice = match repair {
            None if !is_hard => return None,
            None if spec.runs_once() => "restart the app, whose pods do not move".to_owned(),
            None => format!("once all replicas are ready and another {by} has room, run {command}"),
            Some(step) if is_automatic(&step) => {
                format!(
                    "replicas move by themselves once the flock is calm; {command} moves them now"
                )
            }
            Some(_) => format!("{command} repairs that"),
        };
        let summary = format!(
            "the {mode} spread of {key} is broken: {by} {domain} has {pods} replicas, and another \
             has {floor}"
        );
        Some(BrokenSpread { summary, advice, is_serious: is_hard || spec.has_data_per_slot() })
    }

    /// The app's other replicas, while that of `owner` is on its way from the node `from`.
    pub(crate) fn tally_without(&self, spec: &Spec, owner: &Owner, from: &str) -> Tally {
        let key = AppKey::of_spec(spec);
        let of_slot = |id: &str| self.view.claim(id).is_some_and(|it| it.record.slot == owner.slot);
        let mut tally = Tally::new(&self.view, &key, spec, &of_slot);
        if !self.view.claims_of(&key).any(|claim| claim.record.slot == owner.slot) {
            tally.remove(&self.view, spec, from);
        }
        tally
    }
}
