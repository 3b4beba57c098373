//! Handles the records of named volumes, and the polls that create them.

use rand::Rng;

use super::Sched;
use crate::api::Output;
use crate::turn::Turn;
use crate::view::AppKey;
use crate::volume::{Owner, VolumeRecord};

impl Sched {
    pub(super) fn set_volume(
        &mut self,
        (now_us, wall_ms): (u64, u64),
        owner: &Owner,
        record: Option<VolumeRecord>,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        match record {
            Some(record) => self.view.volumes.records.insert(owner.clone(), record),
            None => self.view.volumes.records.remove(owner),
        };
        self.drop_ledger(now_us, &owner.namespace);
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        self.admit.obey_volume(&mut turn, owner);
        for key in self.view.volumes.users(owner).cloned().collect::<Vec<AppKey>>() {
            if self.is_coordinator(&key) {
                self.mark(&key, now_us);
            }
        }
    }

    /// Indexes the named volumes of an app's newest spec, and of the one in effect.
    pub(super) fn index_mounts(&mut self, key: &AppKey) {
        let Some(app) = self.apps.get(key) else { return };
        let specs = app.spec.iter().chain(app.newest.as_ref().map(|newest| &newest.spec));
        let mounts = specs.flat_map(|spec| spec.named_volumes()).map(|(owner, _)| owner);
        self.view.volumes.set_mounts(key, mounts.collect());
    }

    /// Whether this node has had the time to hear of the flock's members and volumes.
    pub(super) fn is_informed(&self, now_us: u64) -> bool {
        let has_joined = self.met || self.config.bootstrap;
        self.admit.recovered && has_joined && now_us >= self.joined_us + self.settle_us()
    }

    pub(super) fn advance_polls(
        &mut self,
        (now_us, wall_ms): (u64, u64),
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let is_informed = self.is_informed(now_us);
        self.polls.log.advance(&self.view, &self.config.node, (now_us, self.joined_us));
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        self.polls.advance(&mut turn, is_informed);
        self.admit.attach(&mut turn, &mut self.polls);
        self.admit.set_intents(&mut turn, self.polls.intents());
        self.admit.set_has_complete_log(&mut turn, !self.polls.log.is_new());
    }
}
