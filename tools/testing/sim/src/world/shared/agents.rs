//! Connects the agents' work on volumes to the world's machines, network and pods.

use std::io;
use std::rc::Rc;

use rand::RngExt;
use rand::seq::IteratorRandom;
use sched::{Input, Owner, PodObservation};
use storage::volumes::mark::Mark;
use storage::volumes::slots::{Copy, MovePlan, Slots};
use volume_steps::node::views::View as _;

use super::{Event, Work, apps};
use crate::node::{Effect, InjectedBug, Node};
use crate::volumes::mover::{self, Flock};
use crate::volumes::tasks::{Executor, Task};
use crate::volumes::{AgentPod, NodeView, Store, index, name};
use crate::world::{Ev, S, WALL_MS, World};

/// The interval at which a paused agent's work is retried.
const POLL_US: u64 = 50_000;
/// A planned power cut comes within this many file operations.
const OPERATIONS_MAX: usize = 30;

impl Flock for World {
    fn store(&self, node: usize) -> &Store {
        &self.machines[node].store
    }

    fn store_mut(&mut self, node: usize) -> &mut Store {
        &mut self.machines[node].store
    }

    fn owners(&self) -> Vec<Owner> {
        if self.options.racks {
            return self.shared.racks.owners().chain([apps::replicable()]).collect();
        }
        (0..apps::VOLUMES)
            .map(apps::volume)
            .chain([apps::replicable()])
            .chain(apps::replicas())
            .collect()
    }

    fn now_ms(&self) -> u64 {
        WALL_MS + self.now / 1000
    }

    fn decide<R>(
        &mut self,
        node: usize,
        act: impl FnOnce(&mut Slots<'_>, &NodeView<'_>) -> R,
    ) -> io::Result<R> {
        let time = (self.local_us(node), self.wall_ms(node));
        let m = &mut self.machines[node];
        let agent = m.node.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        Ok(m.store.decide(&agent.sched, &|other| agent.is_live(other), time, act))
    }

    fn publish(&mut self, node: usize) {
        let mut volumes = sched::NodeRecord::default();
        self.store(node).describe(&mut volumes);
        self.drive(node, |agent, now, wall, out| agent.announce(now, wall, volumes, out));
    }

    fn executor(&mut self) -> Rc<Executor<Self>> {
        let new = || Executor::new(Self::new(self.options.clone()));
        self.shared.executor.get_or_insert_with(new).clone()
    }

    fn schedule(&mut self, after_us: u64, task: Task) {
        self.later(after_us, Event::Task(task));
    }

    fn vary(&mut self, us: u64) -> u64 {
        self.rng.random_range(us / 4..=us * 2)
    }

    fn is_paused(&self, node: usize) -> bool {
        self.machines[node].paused
    }

    fn has_power(&mut self, node: usize) -> bool {
        if self.store(node).disk.dead() {
            self.log(node, || "loses power at a file operation".into());
            self.marks.hit("power cut at a file operation");
            self.power_cut(node, false);
            let after_us = self.rng.random_range(S / 3..20 * S);
            self.queue.push(self.now + after_us, Ev::Boot { node });
        }
        self.machines[node].node.is_some()
    }

    fn delivers(&mut self, from: usize, to: usize) -> bool {
        // TCP repeats what is lost, so connections break far less often than datagrams vanish.
        let breaks = !self.calm && self.rng.random_range(0..10_000) < self.net.loss;
        !breaks && self.connects(from, to)
    }

    fn ask_to_move(&mut self, node: usize, group: &[Owner]) {
        self.feed(node, Input::AskToMove { group });
    }

    fn leave(&mut self, node: usize, claim: &str) {
        self.feed(node, Input::Leave { claim });
    }

    fn release(&mut self, node: usize, claim: &str) {
        self.tell(node, claim.to_owned(), PodObservation::Gone);
    }

    fn copy(&mut self, node: usize, owner: &Owner, copy: &Copy) -> io::Result<()> {
        let sent = mover::send_copy(self, node, owner, copy)?;
        mover::keep_copy(self, node, (owner, copy), sent)
    }

    fn received(&mut self, node: usize, owner: &Owner, mark: Mark) {
        self.check_copies(owner);
        let epoch = mark.epoch;
        if self.decide(node, |slots, _| slots.taken(owner, mark)).is_ok_and(|is_new| is_new) {
            self.log(node, || format!("has {owner} with epoch {epoch}"));
            self.publish(node);
        }
    }

    fn handed_over(&mut self, node: usize, plan: &MovePlan, position: usize) {
        if self.options.racks {
            self.check_move(&plan.owners[position].0, node, index(&plan.to));
        }
        if position + 1 == plan.owners.len() {
            self.marks.hit(if position == 0 { "move of one volume" } else { "move of a group" });
        } else if position == 0 {
            self.shared.handovers.push((node, plan.clone()));
            if !self.calm && self.rng.random_ratio(1, 4) {
                let operation = self.rng.random_range(1..4 * plan.owners.len());
                self.store(node).disk.cut_at(operation);
            }
        }
    }

    fn hit(&mut self, mark: &'static str) {
        self.marks.hit(mark);
    }

    fn bug(&self) -> Option<InjectedBug> {
        self.options.broken
    }

    fn log(&self, node: usize, text: impl FnOnce() -> String) {
        if self.options.verbose {
            println!("{:>8} {}: {}", self.now / 1000, name(node), text());
        }
    }
}

impl World {
    /// The agent of a node, unless it is down or paused.
    pub(super) fn agent(&self, node: usize) -> Option<&Node> {
        self.machines[node].node.as_ref().filter(|_| !self.machines[node].paused)
    }

    pub(super) fn running(&self, node: usize) -> io::Result<&Node> {
        Ok(self.agent(node).ok_or(io::ErrorKind::NotConnected)?)
    }

    /// Whether a TCP connection from one machine to the agent of another works.
    pub(super) fn connects(&self, from: usize, to: usize) -> bool {
        let is_clogged = self.net.clogged[from] || self.net.clogged[to];
        let is_linked = self.net.reaches(from, to) && self.net.reaches(to, from) && !is_clogged;
        self.agent(to).is_some() && (from == to || is_linked)
    }

    /// Gives a node's agent an input, if it runs, and applies the effects.
    pub(super) fn drive(
        &mut self,
        node: usize,
        input: impl FnOnce(&mut Node, u64, u64, &mut Vec<Effect>),
    ) {
        let (now, wall, mut effects) = (self.local_us(node), self.wall_ms(node), Vec::new());
        if let Some(agent) = &mut self.machines[node].node {
            input(agent, now, wall, &mut effects);
            self.apply(node, effects);
        }
    }

    pub(super) fn feed(&mut self, node: usize, input: Input<'_>) {
        self.drive(node, |agent, now, wall, effects| agent.feed(now, wall, input, effects));
    }

    pub(in crate::world) fn plan_work(&mut self, node: usize, after_us: u64, work: Work) {
        let life = self.store(node).life;
        self.later(after_us, Event::Agent { node, life, work });
    }

    /// Has the power of a machine fail at one of its next file operations, now and then.
    pub(super) fn threaten(&mut self, node: usize) {
        if !self.calm && self.rng.random_ratio(1, 8) {
            let operation = self.rng.random_range(1..OPERATIONS_MAX);
            self.store(node).disk.cut_at(operation);
        }
    }

    pub(super) fn work(&mut self, node: usize, life: u64, work: Work) {
        if self.store(node).life != life || !self.has_power(node) {
            return;
        }
        if self.machines[node].paused {
            return self.plan_work(node, POLL_US, work);
        }
        match work {
            Work::Publish => self.publish(node),
            Work::SyncLog(ticket) => {
                let wall = self.wall_ms(node);
                self.machines[node].disk.sync(wall);
                self.drive(node, |agent, now, wall, out| agent.log_synced(now, wall, ticket, out));
            }
            Work::Report { claim, observed } => self.tell(node, claim, observed),
        }
    }

    /// Lets a machine's pods write, and its agent start what is due.
    pub(super) fn tick(&mut self, node: usize) {
        if self.machines[node].paused {
            return;
        }
        let mut writers = Vec::new();
        for pod in self.machines[node].kernel.pods.values() {
            let mounts = pod.mounts.iter().filter(|mount| mount.is_writable);
            if pod.running && self.rng.random_ratio(1, 3) {
                writers.extend(
                    mounts.choose(&mut self.rng).map(|m| (pod.claim.pod_name(), m.clone())),
                );
            }
        }
        writers.iter().for_each(|(pod, mount)| self.write_to(node, pod, mount));
        if self.has_power(node) {
            let drains = self.agent(node).is_some_and(|agent| match self.options.racks {
                true => agent.availability.moves_volumes(),
                false => agent.own_record().is_some_and(|record| record.drain),
            });
            mover::tick(self, node, drains).expect("the agent runs, and no copy is scheduled");
        }
    }

    /// Reads a machine's volumes and pods for an agent that is about to start.
    pub(in crate::world) fn recover_volumes(&mut self, node: usize) {
        let (owners, now_ms) = (self.owners(), self.now_ms());
        let m = &mut self.machines[node];
        m.store.recover(&owners, now_ms);
        m.store.describe(&mut m.record);
        // The worker that was building the other pods died with the last agent.
        m.kernel.pods.retain(|_, pod| !pod.mounts.is_empty());
        for (claim, pod) in &m.kernel.pods {
            let pod = AgentPod { record: pod.claim.record.clone(), is_ready: pod.running };
            m.store.pods.insert(claim.clone(), pod);
        }
        owners.iter().for_each(|owner| self.check_copies(owner));
        if owners.iter().any(|owner| self.must_follow(node, owner).is_some()) {
            self.marks.hit("group half moved");
        }
    }

    /// Checks that a new pod's volumes are here; if not, the pod fails. This runs among the effects
    /// of a scheduler's step, so the agent's own inputs come later.
    pub(in crate::world) fn claim_volumes(&mut self, node: usize, id: &str) -> bool {
        let claim = self.machines[node].kernel.pods[id].claim.clone();
        let epoch = self.decide(node, |slots, view| slots.files_for(&claim, view));
        let m = &mut self.machines[node];
        match epoch.and_then(|epoch| epoch.map_err(io::Error::other)) {
            Ok(epoch) => {
                m.kernel.pods.entry(claim.id.clone()).and_modify(|pod| pod.epoch = epoch);
                m.store.pods.insert(claim.id, AgentPod { record: claim.record, is_ready: false });
                self.plan_work(node, 0, Work::Publish);
                true
            }
            Err(error) => {
                m.kernel.pods.remove(id);
                self.log(node, || format!("{} cannot start: {error}", claim.pod_name()));
                let observed =
                    PodObservation::Failed { reason: error.to_string(), retryable: true };
                self.plan_work(node, 0, Work::Report { claim: claim.id, observed });
                false
            }
        }
    }

    /// Notes an observation of a pod. Returns true if the scheduler must not get it yet.
    pub(in crate::world) fn withholds(
        &mut self,
        node: usize,
        claim: &str,
        observed: &PodObservation,
    ) -> bool {
        use PodObservation::{Failed, Gone, Over, Running};

        if self.agent(node).is_none() {
            return false;
        }
        if let Some(pod) = self.store_mut(node).pods.get_mut(claim) {
            pod.is_ready = matches!(observed, Running { ready: true, .. });
        }
        matches!(observed, Gone | Failed { .. } | Over { .. })
            && mover::pod_ended(self, node, claim)
    }

    /// How much longer than usual a pod takes to stop. Some write on for seconds, as databases do.
    pub(in crate::world) fn linger(&mut self, node: usize, claim: &str) -> u64 {
        if self.bug() == Some(InjectedBug::EarlyGone) {
            let (claim, observed) = (claim.to_owned(), PodObservation::Gone);
            self.plan_work(node, 0, Work::Report { claim, observed });
        }
        if self.rng.random_ratio(1, 3) { self.rng.random_range(0..3 * S) } else { 0 }
    }

    pub(super) fn plan_job_end(&mut self, node: usize, claim: &str, start: u64) {
        let (boot, claim) = (self.machines[node].boots, claim.to_owned());
        let after_us = self.rng.random_range(S / 2..8 * S);
        self.later(after_us, Event::JobEnds { node, boot, claim, start });
    }

    pub(super) fn end_job(&mut self, node: usize, claim: String) {
        self.machines[node].kernel.pods.remove(&claim);
        self.marks.hit("job succeeded");
        self.tell(node, claim, PodObservation::Over { ok: true, reason: String::new() });
    }
}
