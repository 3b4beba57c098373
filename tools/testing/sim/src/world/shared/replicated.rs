//! What the operator of the replicated volume does, and the volume's state after the heal.
//! This operator gives one command at a time, through any node.

use client::types::Replication;
use rand::RngExt;
use rand::seq::IteratorRandom;
use sched::Owner;
use sched::volume::VolumeRecord;
use volume_steps::node::views;

use super::commands::Action;
use super::repair::Deviation;
use super::{Event, apps};
use crate::node::{AppVersion, Node};
use crate::volumes::index;
use crate::volumes::mover::Flock as _;
use crate::world::{S, World};

/// How long the operator of a healed flock waits for a volume that has lost a member.
const PATIENCE_US: u64 = 90 * S;
/// Enough for the first synchronisation.
const HEAD_START_US: u64 = 15 * S;

impl World {
    /// Deploys the app before the faults begin, so that few seeds pass without its volume.
    pub(super) fn begin_replicated(&mut self) {
        let replicas = if self.options.seed % 4 == 1 { 1 } else { 2 };
        self.later(0, Event::ReplicaTick);
        self.shared.store_command = self.begin_command(0, 0, vec![Action::Convert(replicas)]);
        self.later(HEAD_START_US, Event::StoreOperator);
        self.advance(self.now + HEAD_START_US);
    }

    pub(super) fn operate_replicated(&mut self) {
        let nodes = Vec::from_iter((0..self.machines.len()).filter(|it| self.agent(*it).is_some()));
        let is_idle = !self.shared.commands.contains(&self.shared.store_command);
        let mut pause_us = S;
        if let Some(via) = nodes.into_iter().choose(&mut self.rng).filter(|_| is_idle) {
            let actions = self.choose_actions(via);
            self.log(via, || format!("operator: {actions:?}"));
            self.shared.store_command = self.begin_command(via, 0, actions);
            pause_us = self.rng.random_range(2 * S..14 * S);
        }
        self.later(pause_us, Event::StoreOperator);
    }

    fn choose_actions(&mut self, via: usize) -> Vec<Action> {
        let (owner, draw) = (apps::replicable(), self.rng.random_range(0..12));
        let Some(agent) = self.agent(via) else { return Vec::new() };
        let record = agent.sched.volume_record(&owner).cloned().unwrap_or_default();
        let runs = agent.sched.status(apps::NAMESPACE, apps::STORE);
        let runs = runs.is_some_and(|status| status.spec.is_some() && !status.stopped);
        let Some(state) = views::replication(agent, &owner).filter(|_| runs) else {
            return match draw {
                0..3 if !runs => vec![Action::Convert(1)],
                3..9 if record.deleted => vec![Action::Undelete, Action::Convert(2)],
                _ => vec![Action::Convert(2)],
            };
        };
        match (draw, state.state.as_str()) {
            (0..2, _) => vec![Action::Convert(1)],
            (2, _) => {
                let removal = Action::Submit(AppVersion { deleted: true, ..apps::store(2) });
                vec![removal, Action::Delete { owner, now: self.rng.random_ratio(1, 3) }]
            }
            (3, _) => {
                vec![Action::Resize { owner, size_bytes: record.size_bytes + apps::STORE_BYTES }]
            }
            (4..6, "healthy") => vec![Action::SwitchOver],
            // Faults at random nodes hit the primary of a healthy volume too seldom.
            (_, "healthy") => {
                let primary = index(&state.members[0].node);
                if draw < 9 {
                    self.isolate(primary)
                } else {
                    self.crash(primary, draw == 9)
                }
                Vec::new()
            }
            (4..7, _) => Vec::from_iter(self.overriding(via, &state)),
            _ => Vec::new(),
        }
    }

    /// Continues with any usable copy, or else abandons an unavailable volume.
    fn overriding(&mut self, via: usize, state: &Replication) -> Option<Action> {
        let owner = apps::replicable();
        match state.members.iter().filter(|it| it.is_consistent).choose(&mut self.rng) {
            Some(copy) => Some(Action::Restore { owner, node: index(&copy.node) }),
            None => (state.state == "unavailable").then_some(Action::Abandon { owner, node: via }),
        }
    }

    /// Tells the ledger what a new record gives up.
    pub(super) fn note_signature(&mut self, owner: &Owner, old: &VolumeRecord, new: &VolumeRecord) {
        let is_override = new.replica_set != 0 && !self.shared.sets.contains_key(&new.replica_set);
        if is_override {
            self.add_set(new.replica_set, self.now_ms());
        }
        if is_override || (new.deleted && !old.deleted) {
            self.give_up(owner, new.epoch);
        }
        self.marks.hit(match (old.is_replicated(), new.is_replicated()) {
            (true, _) if new.deleted => "replicated volume deleted",
            _ if new.deleted => "volume deleted",
            (_, true) if old.deleted => "replicated volume undeleted",
            (false, true) => "converted to replicated",
            (true, false) => "converted to a directory",
            _ => return,
        });
    }

    pub(super) fn inspect_replicated(&self, agent: &Node) -> Result<(), Deviation> {
        let owner = apps::replicable();
        let state = views::replication(agent, &owner);
        let current = agent.sched.volume_record(&owner).filter(|record| !record.deleted);
        if let Some(state) = state.as_ref().filter(|state| state.state != "healthy") {
            return Err(Deviation::Replicas(state.clone()));
        }
        for (id, set) in &self.shared.sets {
            let is_up = set.drbd.machines.iter().any(|it| it.device().resource.is_some());
            if is_up && current.is_none_or(|record| record.replica_set != *id) {
                return Err(Deviation::Unsettled(format!("the former set {id} is still up")));
            }
        }
        let replicas = if state.is_some() { 2 } else { 1 };
        match apps::deployed_store(&agent.sched).filter(|_| current.is_some()) {
            Some(app) if app != apps::store(replicas) => Err(Deviation::Conversion(replicas)),
            _ => Ok(()),
        }
    }

    /// Overrides a set that has lost a member, or whose chosen copy was gone.
    pub(super) fn repair_replicas(&mut self, state: &Replication) {
        let via = self.survivor();
        let Ok(id) = self.current_set(via) else { return };
        let set = &self.shared.sets[&id];
        let has_cause = set.has_lost_member || set.drbd.acknowledged.is_empty();
        let due_us = *self.shared.override_us.get_or_insert(self.now + PATIENCE_US);
        if has_cause && self.now >= due_us {
            self.shared.override_us = None;
            self.marks.hit("repair: override");
            let actions = Vec::from_iter(self.overriding(via, state));
            self.begin_command(via, 0, actions);
        }
    }
}
