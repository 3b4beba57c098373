//! Processors that the machines share, as guests of one hypervisor do. While there is a [`Host`],
//! an agent handles its input only when it gets a processor, and is charged for its work.

use std::collections::VecDeque;

use gossip::Persist;

use super::machine::DeferredInput;
use super::{Ev, World};
use crate::keys;
use crate::node::Effect;

/// A task keeps its processor for this long while others wait.
const SLICE_US: u64 = 3_000;

/// The CPU time of a real agent's work in microseconds, from profiles of `cargo xtask bench flock`.
mod cost {
    /// Being woken, polling, and running timers.
    pub(super) const TURN: u64 = 45;
    pub(super) const RECEIVE: u64 = 45;
    pub(super) const SEND: u64 = 30;
    pub(super) const SIGN: u64 = 40;
    pub(super) const VERIFY: u64 = 90;
    /// Storing and logging a record, and updating the scheduler and the tables of services.
    pub(super) const RECORD: u64 = 150;
    /// Logging a member's change, and updating the tables; more for each member of the flock.
    pub(super) const MEMBER: u64 = 150;
    pub(super) const MEMBER_EACH: u64 = 2;
    /// Fetching an image, building a pod and starting its processes.
    pub(super) const START: u64 = 30_000;
}

pub(crate) enum Task {
    Agent(usize),
    BusyLoop,
    /// The start of a pod, with the event of its end.
    Start {
        left_us: u64,
        done: Box<Ev>,
    },
}

/// Processors with one round-robin queue.
#[derive(Default)]
pub(crate) struct Host {
    idle_cores: usize,
    /// How many busy loops should run, and how many do.
    busy_loops: (usize, usize),
    waiting: VecDeque<Task>,
    /// By machine: its agent is in `waiting` or on a processor.
    is_scheduled: Vec<bool>,
    /// The agent that is handling its input.
    current: Option<usize>,
    /// What that one has used of its slice.
    charged_us: u64,
    /// The CPU time of all agents so far.
    pub(super) agents_us: u64,
    /// Tells this host's events from those of an earlier one.
    number: u64,
}

impl World {
    /// Moves all machines onto this many processors.
    pub(crate) fn share_processors(&mut self, cores: usize) {
        let (is_scheduled, number) = (vec![false; self.machines.len()], self.faults);
        self.host = Some(Host { idle_cores: cores, is_scheduled, number, ..Host::default() });
    }

    pub(crate) fn set_busy_loops(&mut self, count: usize) {
        let Some(host) = &mut self.host else { return };
        let new = count.saturating_sub(host.busy_loops.1);
        host.waiting.extend((0..new).map(|_| Task::BusyLoop));
        host.busy_loops = (count, host.busy_loops.1 + new);
        self.fill_idle_cores();
    }

    /// Makes computing free again.
    pub(super) fn leave_host(&mut self) {
        let Some(host) = self.host.take() else { return };
        host.waiting.into_iter().for_each(|task| self.finish_at_once(task));
        for node in 0..self.machines.len() {
            if !self.machines[node].paused {
                self.catch_up(node);
            }
        }
    }

    fn finish_at_once(&mut self, task: Task) {
        if let Task::Start { done, .. } = task {
            self.queue.push(self.now, *done);
        }
    }

    /// Returns true if an agent has to wait for a processor; it is then queued for one.
    pub(super) fn awaits_processor(&mut self, node: usize) -> bool {
        let host = self.host.as_mut().filter(|host| host.current != Some(node));
        let Some(host) = host else { return false };
        if !std::mem::replace(&mut host.is_scheduled[node], true) {
            host.waiting.push_back(Task::Agent(node));
            self.fill_idle_cores();
        }
        true
    }

    /// Schedules the event of a pod that has started, at `at` or when its work is done.
    pub(super) fn plan_start(&mut self, at: u64, done: Ev) {
        match &self.host {
            None => self.queue.push(at, done),
            Some(host) => {
                let task = Task::Start { left_us: cost::START, done: Box::new(done) };
                self.queue.push(at, Ev::Runnable { host: host.number, task, has_core: false });
            }
        }
    }

    fn fill_idle_cores(&mut self) {
        let Some(host) = &mut self.host else { return };
        while host.idle_cores > 0
            && let Some(task) = host.waiting.pop_front()
        {
            host.idle_cores -= 1;
            self.queue.push(self.now, Ev::Slice { host: host.number, task });
        }
    }

    /// Runs a task that has got a processor.
    pub(super) fn run_slice(&mut self, number: u64, mut task: Task) {
        if self.host.as_ref().is_none_or(|host| host.number != number) {
            return self.finish_at_once(task);
        }
        let took_us = match &mut task {
            Task::Agent(node) => self.run_agent(*node),
            Task::BusyLoop => SLICE_US,
            Task::Start { left_us, .. } => {
                let took_us = SLICE_US.min(*left_us);
                *left_us -= took_us;
                took_us
            }
        };
        self.queue.push(self.now + took_us, Ev::Runnable { host: number, task, has_core: true });
    }

    /// Queues a task that is new or has ended its slice, unless it has nothing to do.
    pub(super) fn requeue(&mut self, number: u64, task: Task, has_core: bool) {
        let Some(host) = self.host.as_mut().filter(|host| host.number == number) else {
            return self.finish_at_once(task);
        };
        host.idle_cores += usize::from(has_core);
        match task {
            Task::Agent(node) => {
                let m = &self.machines[node];
                let is_due = m.wake_at.is_some_and(|at| at <= self.now);
                host.is_scheduled[node] = !m.paused && (is_due || !m.inbox.is_empty());
                host.waiting.extend(host.is_scheduled[node].then_some(task));
            }
            Task::BusyLoop if host.busy_loops.1 > host.busy_loops.0 => host.busy_loops.1 -= 1,
            Task::Start { left_us: 0, done } => self.queue.push(self.now, *done),
            task => host.waiting.push_back(task),
        }
        self.fill_idle_cores();
    }

    /// One turn of an agent's event loop: input for as long as its slice lasts, then its timers.
    fn run_agent(&mut self, node: usize) -> u64 {
        let Some(host) = self.host.as_mut().filter(|_| !self.machines[node].paused) else {
            return 0;
        };
        (host.current, host.charged_us) = (Some(node), cost::TURN);
        keys::take_operations();
        while self.charge(0) < SLICE_US
            && let Some(input) = self.machines[node].inbox.pop_front()
        {
            self.charge(cost::RECEIVE);
            self.deliver(node, input);
        }
        let (now_us, m) = (self.local_us(node), &mut self.machines[node]);
        let has_unread = m.inbox.iter().any(|input| matches!(input, DeferredInput::Datagram(..)));
        if let Some(agent) = &mut m.node {
            agent.gossip.set_unread(now_us, has_unread);
        }
        self.wake(node);
        let took_us = self.charge(0);
        if let Some(host) = &mut self.host {
            (host.current, host.agents_us) = (None, host.agents_us + took_us);
        }
        took_us
    }

    /// Charges the running agent for this and for its signatures. Returns its total in this slice.
    fn charge(&mut self, cost_us: u64) -> u64 {
        let Some(host) = self.host.as_mut().filter(|host| host.current.is_some()) else { return 0 };
        let (signed, verified) = keys::take_operations();
        host.charged_us += cost_us + signed * cost::SIGN + verified * cost::VERIFY;
        host.charged_us
    }

    pub(super) fn charge_for(&mut self, effect: &Effect) {
        self.charge(match effect {
            Effect::Send { .. } => cost::SEND,
            Effect::Persist(Persist::Record { .. }) => cost::RECORD,
            Effect::Member(_) => cost::MEMBER + cost::MEMBER_EACH * self.machines.len() as u64,
            _ => 0,
        });
    }
}
