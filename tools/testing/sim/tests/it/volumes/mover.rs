//! Connects the simulator's mover to this flock, and makes its scheduled copies.

use std::io;
use std::rc::Rc;

use sched::{Owner, PodObservation};
use sim::volumes::mover;
use sim::volumes::tasks::{Executor, Task};
use sim::volumes::{self, NodeView, Store, index, name};
use storage::volumes::mark::{self, Mark};
use storage::volumes::retention::History;
use storage::volumes::slots::{Copy, MovePlan, Slots};

use super::InjectedBug;
use super::flock::{Ev, Flock, WALL_MS};

impl mover::Flock for Flock {
    fn store(&self, node: usize) -> &Store {
        &self.machines[node].store
    }

    fn store_mut(&mut self, node: usize) -> &mut Store {
        &mut self.machines[node].store
    }

    fn owners(&self) -> Vec<Owner> {
        vec![self.owner.clone()]
    }

    fn now_ms(&self) -> u64 {
        WALL_MS + self.now / 1000
    }

    fn decide<R>(
        &mut self,
        node: usize,
        act: impl FnOnce(&mut Slots<'_>, &NodeView<'_>) -> R,
    ) -> io::Result<R> {
        let up: Vec<bool> = self.machines.iter().map(|machine| machine.up).collect();
        if !up[node] {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let time = (self.now, self.now_ms());
        let machine = &mut self.machines[node];
        Ok(machine.store.decide(&machine.sched, &|other| up[index(other)], time, act))
    }

    fn publish(&mut self, node: usize) {
        let machine = &self.machines[node];
        let mut record = sched::NodeRecord {
            boot: machine.store.life,
            cpu_milli: 4_000,
            memory_bytes: 4 << 30,
            pods: 64,
            features: sched::spec::built_in_features().into(),
            availability: if machine.drains { sched::record::DRAIN } else { "" }.into(),
            ..sched::NodeRecord::default()
        };
        machine.store.describe(&mut record);
        self.step(node, sched::Input::SelfRecord(record));
    }

    fn executor(&mut self) -> Rc<Executor<Self>> {
        self.executor.get_or_insert_with(|| Executor::new(Self::new(0, None, false))).clone()
    }

    fn schedule(&mut self, after_us: u64, task: Task) {
        self.later(after_us, 0, Ev::Task(task));
    }

    fn has_power(&mut self, node: usize) -> bool {
        if self.machines[node].up && self.store(node).disk.dead() {
            self.power_cut(node);
        }
        self.machines[node].up
    }

    fn delivers(&mut self, _: usize, _: usize) -> bool {
        true
    }

    fn ask_to_move(&mut self, node: usize, group: &[Owner]) {
        self.step(node, sched::Input::AskToMove { group });
    }

    fn leave(&mut self, node: usize, claim: &str) {
        self.step(node, sched::Input::Leave { claim });
    }

    fn release(&mut self, node: usize, claim: &str) {
        self.step(node, sched::Input::Pod { claim, observed: PodObservation::Gone });
    }

    /// Dumps the database, and copies the dump to another node.
    fn copy(&mut self, node: usize, owner: &Owner, copy: &Copy) -> io::Result<()> {
        let rows = self.read(node, "data/db").ok_or(io::ErrorKind::NotFound)?;
        volumes::write(&self.store(node).disk, &self.places.home().join("dump/all"), &rows)?;
        let (epoch, mut source) = mover::send_copy(self, node, owner, copy)?;
        if self.broken == Some(InjectedBug::Retention) {
            source.bytes = None;
            let (there, arriving) = (&self.store(index(&copy.to)).disk, self.places.arriving());
            let new = mark::read(there, &arriving)?.unwrap_or_default();
            mark::write(there, &arriving, &Mark { history: History::default(), ..new })?;
        }
        mover::keep_copy(self, node, (owner, copy), (epoch, source))?;
        self.report.copies += 1;
        Ok(())
    }

    fn received(&mut self, node: usize, owner: &Owner, mark: Mark) {
        let history = match self.broken {
            Some(InjectedBug::Schedule) => History::default(),
            _ => mark.history,
        };
        let mark = Mark { history, ..mark };
        if self.decide(node, |slots, _| slots.taken(owner, mark)).is_ok_and(|is_new| is_new) {
            self.publish(node);
        }
    }

    fn handed_over(&mut self, _: usize, _: &MovePlan, _: usize) {
        self.report.moves += 1;
    }

    fn log(&self, node: usize, text: impl FnOnce() -> String) {
        self.trace(|| format!("{}: {}", name(node), text()));
    }
}
