//! Which commands operators give while the faults go on.

use rand::RngExt;
use rand::seq::IteratorRandom;
use sched::Owner;
use storage::volumes::slots::Copy;
use volume_steps::node::views::View as _;

use super::apps::{self, App};
use super::commands::Action;
use crate::node::AppVersion;
use crate::options::Fault;
use crate::volumes::mover::{self, Flock as _};
use crate::volumes::{index, name, places};
use crate::world::{S, World};

const SIZE_BYTES: u64 = 1 << 20;

/// What `quelea run` does for these apps.
fn deployment(apps: Vec<AppVersion>, node: Option<usize>) -> Vec<Action> {
    let specs: Vec<_> = apps.iter().map(AppVersion::spec).collect();
    let mut owners: Vec<Owner> =
        specs.iter().flat_map(|spec| spec.named_volumes()).map(|(owner, _)| owner).collect();
    owners.sort();
    owners.dedup();
    let ensure = Action::Ensure { volumes: owners, apps: apps.clone(), node };
    std::iter::once(ensure).chain(apps.into_iter().map(Action::Submit)).collect()
}

impl World {
    fn any_node(&mut self) -> usize {
        self.rng.random_range(0..self.machines.len())
    }

    /// Two or three operators deploy at once, often while a partition begins or lasts.
    pub(super) fn first_deployments(&mut self) {
        if self.rng.random() {
            let fault = if self.rng.random() { Fault::Partition } else { Fault::Isolate };
            self.inject(fault);
        }
        let begin_us = if self.rng.random() { 0 } else { self.rng.random_range(0..12 * S) };
        for _ in 0..self.rng.random_range(2..=3) {
            let after_us = begin_us + self.rng.random_range(0..2 * S);
            self.deploy_some(after_us);
        }
        // One tries again, so that few seeds pass without a volume.
        let after_us = begin_us + self.rng.random_range(15 * S..35 * S);
        self.deploy_some(after_us);
    }

    /// Deploys most of the apps through any node. Operators who name no node mostly pick the same.
    fn deploy_some(&mut self, after_us: u64) {
        let apps = self.shared.apps.iter().filter(|_| self.rng.random_ratio(3, 4));
        let apps = apps.map(App::version).collect();
        let via = self.any_node();
        let node = self.rng.random::<bool>().then_some(via);
        self.begin_command(via, after_us, deployment(apps, node));
    }

    /// Deploys all apps in the healed flock.
    pub(super) fn deploy_all(&mut self) {
        let apps = self.shared.apps.iter().map(App::version).collect();
        self.begin_command(self.survivor(), 0, deployment(apps, None));
        if self.options.replicated {
            self.begin_command(self.survivor(), 0, vec![Action::Convert(2)]);
        }
    }

    /// Has operators try, for a while, to create a volume on other nodes than its creator.
    pub(super) fn create_elsewhere(&mut self, creator: usize, volume: &Owner) {
        for _ in 0..3 {
            let others = (0..self.machines.len()).filter(|node| *node != creator);
            let Some(via) = others.choose(&mut self.rng) else { return };
            let (volumes, after_us) = (vec![volume.clone()], self.rng.random_range(0..25 * S));
            let ensure = Action::Ensure { volumes, apps: Vec::new(), node: Some(via) };
            self.begin_command(via, after_us, vec![ensure]);
        }
    }

    /// Gives one random command through a node whose agent runs.
    pub(in crate::world) fn operate_volumes(&mut self, via: usize) {
        let owner = apps::volume(self.rng.random_range(0..apps::VOLUMES));
        let app = self.rng.random_range(0..self.shared.apps.len());
        let actions = match self.rng.random_range(0..40) {
            0..6 => return self.deploy_some(0),
            6..16 => {
                self.shared.apps[app].edit(&mut self.rng);
                deployment(vec![self.shared.apps[app].version()], None)
            }
            16..27 => return self.move_or_copy(via, &owner, false),
            27..30 => return self.move_or_copy(via, &owner, true),
            30..33 => {
                let size_bytes = SIZE_BYTES * self.rng.random_range(1..100_u64);
                vec![Action::Resize { owner, size_bytes }]
            }
            33 => {
                let version = AppVersion { stopped: true, ..self.shared.apps[app].version() };
                vec![Action::Submit(version)]
            }
            34 => self.deletion(via, owner),
            // Whether its node is lost for good or only out of reach, an operator cannot tell.
            _ if self.is_out_of_reach(via, &owner) => self.replacement(via, &owner),
            _ => return,
        };
        self.begin_command(via, 0, actions);
    }

    fn move_or_copy(&mut self, via: usize, owner: &Owner, is_copy: bool) {
        let holder = self.agent(via).and_then(|agent| agent.sched.holder(owner)).map(index);
        let Some(from) = holder.filter(|from| self.connects(via, *from)) else { return };
        let to = self.any_node();
        self.threaten(from);
        self.threaten(to);
        // The node may refuse either; the operator leaves it at that.
        if is_copy {
            let (to, run) = (name(to), Vec::new());
            let copy = Copy { to, volume: None, run, whole: true, keep: 2, by_hand: true };
            let _ = mover::order_copy(self, from, owner.clone(), copy);
        } else {
            let to = self.rng.random::<bool>().then(|| name(to));
            let _ = mover::order_move(self, from, owner, to.as_deref());
        }
    }

    fn is_out_of_reach(&self, via: usize, owner: &Owner) -> bool {
        self.agent(via).is_some_and(|agent| {
            agent.sched.volume_record(owner).is_some_and(|record| !record.deleted)
                && !agent.sched.holder(owner).is_some_and(|node| agent.is_live(node))
        })
    }

    /// The apps that mount a volume, as far as a node knows.
    fn users(&self, via: usize, owner: &Owner) -> Vec<AppVersion> {
        if *owner == apps::replicable() {
            return Vec::from_iter(self.agent(via).and_then(|it| apps::deployed_store(&it.sched)));
        }
        let specs = self.agent(via).into_iter().flat_map(|agent| agent.sched.volume_users(owner));
        let users = specs.filter_map(|spec| self.shared.apps.iter().find(|a| a.name == spec.app));
        users.map(App::version).collect()
    }

    /// Deletes a volume with its apps, and deploys them again.
    fn deletion(&self, via: usize, owner: Owner) -> Vec<Action> {
        let users = self.users(via, &owner);
        let remove = |app: &AppVersion| Action::Submit(AppVersion { deleted: true, ..app.clone() });
        let removals: Vec<Action> = users.iter().map(remove).collect();
        [removals, vec![Action::Delete { owner, now: false }], deployment(users, None)].concat()
    }

    /// Restores a volume from a copy that is within reach, or else abandons it.
    pub(super) fn replacement(&mut self, via: usize, owner: &Owner) -> Vec<Action> {
        let has_copy = |node: &usize| {
            let store = self.store(*node);
            self.connects(via, *node)
                && (store.mark(owner).is_some()
                    || !places(owner).all_retained(&store.disk).is_empty())
        };
        let nodes: Vec<usize> = (0..self.machines.len()).filter(has_copy).collect();
        let Some(node) = nodes.into_iter().choose(&mut self.rng) else {
            return vec![Action::Abandon { owner: owner.clone(), node: via }];
        };
        let restore = Action::Restore { owner: owner.clone(), node };
        if !self.store(node).pods.values().any(|pod| pod.record.uses(owner)) {
            return vec![restore];
        }
        let users = self.users(via, owner);
        let stop = |app: &AppVersion| Action::Submit(AppVersion { stopped: true, ..app.clone() });
        let stops: Vec<Action> = users.iter().map(stop).collect();
        [stops, vec![restore], users.into_iter().map(Action::Submit).collect()].concat()
    }
}
