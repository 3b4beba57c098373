//! Repairs broken spreads once the flock is calm. Each node moves only its own pods, one at a time;
//! all choose the same pod of an app, from the same view.

use compact::BTreeSet;
use rand::Rng;

use super::Sched;
use crate::api::{MemberState, Output};
use crate::turn::Turn;
use crate::view::{AppKey, Node};
use crate::volume::Owner;

/// The flock is calm this long after a node last came, went or was cordoned.
const CALM_US: u64 = 30_000_000;
/// The interval of reviews while a spread is being repaired.
const REPAIR_US: u64 = 5_000_000;
/// Their interval otherwise. Other nodes' pods can break a spread without any news here.
const REVIEW_US: u64 = 120_000_000;

#[derive(Debug, Default)]
pub(super) struct Spreads {
    pub(super) review_at: Option<u64>,
    /// The local volumes that should move, and their target.
    volumes: Option<(Owner, String)>,
}

impl Sched {
    /// Whether replicas and voters may move for their spread: no node has come, gone or been
    /// cordoned lately, none is away or going down as planned, and all have this build's gate.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let view = &self.view;
        let is_settled = |node: &Node| match &node.record {
            _ if matches!(node.state, None | Some(MemberState::Forgotten)) => true,
            Some(it) if it.is_away(view.wall_ms) => false,
            // A node that has left keeps the record of its shutdown.
            _ if !node.on_roster() => true,
            Some(it) => {
                it.has_gate && !(node.live() && (it.is_cleared || !it.waits_for.is_empty()))
            }
            None => false,
        };
        self.hold.is_none() && view.now_us >= self.calm_at() && view.nodes.values().all(is_settled)
    }

    fn calm_at(&self) -> u64 {
        self.view.disturbed_us.max(self.joined_us) + CALM_US
    }

    /// The replica whose local volumes this node should move for its app's spread, and where to.
    #[must_use]
    pub fn misplaced_volumes(&self) -> Option<&(Owner, String)> {
        self.spreads.volumes.as_ref().filter(|_| self.is_calm())
    }

    /// A node has come, gone or changed: brings a planned review forward.
    pub(super) fn review_spreads_soon(&mut self, now_us: u64) {
        let at = self.calm_at().max(now_us + REPAIR_US);
        self.spreads.review_at = self.spreads.review_at.map(|due| due.min(at));
    }

    /// An app's spec or local pods have changed, or with `None` this node's record.
    pub(super) fn watch_spreads(&mut self, now_us: u64, key: Option<&AppKey>) {
        if key.map_or(self.has_voters() || self.takes_all(), |key| self.is_watched(key)) {
            self.spreads.review_at.get_or_insert(u64::MAX);
            self.review_spreads_soon(now_us);
        }
    }

    /// Their repair asks [`Self::is_calm`], which needs a step now and then to know the time.
    fn has_voters(&self) -> bool {
        self.record_of(self.node()).is_some_and(|own| !own.replicas.is_empty())
    }

    fn takes_all(&self) -> bool {
        self.record_of(self.node()).is_some_and(|own| own.auto_rebalance)
    }

    fn is_watched(&self, key: &AppKey) -> bool {
        let spec = self.apps.get(key).and_then(|app| app.wanted());
        spec.is_some_and(|spec| self.takes_all() || spec.place.spread.iter().any(|it| it.hard))
    }

    pub(super) fn review_spreads(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if self.spreads.review_at.take_if(|at| *at <= now_us).is_none() {
            return;
        }
        self.spreads.volumes = None;
        let pods = || self.admit.local_pods.values().map(|pod| &pod.record);
        let (is_moving, takes_all) = (pods().any(|pod| pod.moving), self.takes_all());
        let keys = BTreeSet::from_iter(pods().map(AppKey::of).filter(|key| self.is_watched(key)));
        if keys.is_empty() && !self.has_voters() {
            return;
        }
        if now_us < self.calm_at() {
            self.spreads.review_at = Some(self.calm_at());
            return;
        }
        let is_broken = keys.iter().any(|key| self.has_excess(key));
        self.spreads.review_at = Some(now_us + if is_broken { REPAIR_US } else { REVIEW_US });
        if !is_broken || is_moving || !self.is_calm() {
            return;
        }
        let mut repairs = keys.iter().filter_map(|key| self.automatic_repair(key, takes_all));
        let Some(step) = repairs.find(|step| step.from == self.node()) else { return };
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        match turn.view.claim(&step.claim).filter(|_| step.has_volumes) {
            Some(claim) => {
                let owner = Owner::replica(&step.namespace, &claim.record.app, claim.record.slot);
                self.spreads.volumes = Some((owner, step.to));
            }
            None => self.admit.request_move(&mut turn, &step.claim, &step.to),
        }
    }
}
