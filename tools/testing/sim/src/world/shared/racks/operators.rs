//! Which maintenance operators choose, during the outages and in the healed flock.

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::super::commands::Action;
use super::maintenance::{Command, HEALTHY_US, Verb};
use super::voters::REPLACE_AFTER_S;
use super::{RACKS, rack_of};
use crate::volumes::mover::{self, Flock as _};
use crate::volumes::name;
use crate::world::{S, World};

#[derive(Clone, Copy, Debug)]
enum Task {
    Nodes { verb: Verb, is_planned: bool },
    MoveVolume,
    SwitchOver,
    Update,
}

const TASKS: [Task; 8] = [
    Task::Nodes { verb: Verb::Drain, is_planned: false },
    Task::Nodes { verb: Verb::Drain, is_planned: true },
    Task::Nodes { verb: Verb::Reboot, is_planned: false },
    Task::Nodes { verb: Verb::Poweroff, is_planned: false },
    Task::Nodes { verb: Verb::Poweroff, is_planned: true },
    Task::MoveVolume,
    Task::SwitchOver,
    Task::Update,
];

/// The operators of a seed.
#[derive(Default)]
pub(super) struct Operators {
    count: usize,
    tasks: Vec<Task>,
}

impl Operators {
    pub(super) fn draw(rng: &mut Xoshiro256PlusPlus) -> Self {
        let count = if rng.random_ratio(1, 3) { 1 } else { 2 };
        Self { count, tasks: TASKS.into_iter().filter(|_| rng.random()).collect() }
    }
}

impl World {
    /// Gives a task to each operator who is idle. Two often begin in the same moment.
    pub(in crate::world) fn operate_racks(&mut self) {
        for operator in 0..self.shared.racks.operators.count {
            let task = self.shared.racks.operators.tasks.choose(&mut self.rng).copied();
            let node = self.rng.random_range(0..self.machines.len());
            if self.is_busy(operator) || self.rng.random_ratio(1, 4) {
                continue;
            }
            match task {
                Some(Task::Nodes { verb, is_planned }) => {
                    let command = Command {
                        operator,
                        verb,
                        // Some absences expire before their machines return.
                        away_s: is_planned.then(|| self.rng.random_range(15..=120)),
                        timeout_us: self.rng.random_range(5 * S..60 * S),
                        work_us: self.rng.random_range(S..2 * REPLACE_AFTER_S * S),
                        is_forced: verb != Verb::Drain && self.rng.random_ratio(1, 12),
                    };
                    let is_rack = self.rng.random();
                    let nodes = if is_rack { self.nodes_of(rack_of(node)) } else { vec![node] };
                    self.begin_maintenance(command, &nodes);
                }
                Some(Task::MoveVolume) => self.move_volume(node),
                Some(Task::SwitchOver) => _ = self.begin_command(node, 0, vec![Action::SwitchOver]),
                Some(Task::Update) => self.update_app(node),
                None => {}
            }
        }
    }

    fn move_volume(&mut self, to: usize) {
        let owner = self.shared.racks.owners().choose(&mut self.rng).expect("a database");
        let to = self.rng.random::<bool>().then(|| name(to));
        if let Some(from) = self.home_of(&owner).filter(|from| self.agent(*from).is_some()) {
            // The node may refuse; the operator leaves it at that.
            let _ = mover::order_move(self, from, &owner, to.as_deref());
        }
    }

    fn update_app(&mut self, via: usize) {
        let apps = &mut self.shared.racks.apps;
        let app = apps.iter_mut().choose(&mut self.rng).expect("there are apps");
        app.image += 1;
        let version = app.version();
        self.marks.hit("operator update");
        self.submit_app(via, version);
    }

    /// Begins maintenance for which the budgets and spreads leave room, and which must so end.
    pub(super) fn begin_healthy_maintenance(&mut self) {
        let node = self.rng.random_range(0..self.machines.len());
        let (rack, other) = (rack_of(node), (rack_of(node) + 1) % RACKS);
        let work_us = (REPLACE_AFTER_S + 10) * S;
        let reboot = Command {
            operator: 0,
            verb: Verb::Reboot,
            away_s: None,
            timeout_us: HEALTHY_US,
            work_us,
            is_forced: false,
        };
        let fits = |app| self.volumes_by_rack(app)[rack] <= app.budget();
        let voters = self.shared.racks.voters.nodes.iter().filter(|it| rack_of(**it) == rack);
        let can_leave = self.shared.racks.apps.iter().all(fits) && voters.count() <= 1;
        let nodes = if can_leave { self.nodes_of(rack) } else { vec![node] };
        let planned = |verb| Command { verb, away_s: Some(2 * HEALTHY_US / S), ..reboot };
        self.log(node, || "the flock is healthy".into());
        match self.rng.random_range(0..6) {
            0 => self.begin_maintenance(reboot, &self.nodes_of(rack)),
            1 | 2 => {
                self.begin_maintenance(reboot, &self.nodes_of(rack));
                self.begin_maintenance(Command { operator: 1, ..reboot }, &self.nodes_of(other));
            }
            3 => self.begin_maintenance(planned(Verb::Poweroff), &nodes),
            4 => self.begin_maintenance(Command { work_us: S, ..planned(Verb::Drain) }, &nodes),
            _ => {
                self.begin_maintenance(Command { verb: Verb::Drain, work_us: S, ..reboot }, &[node])
            }
        }
    }
}
