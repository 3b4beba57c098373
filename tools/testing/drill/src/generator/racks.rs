//! The steps for a flock in three racks: outages and maintenance, also at the same time.

use super::{Generator, Theme};
use crate::project::Project;
use crate::step::{Action, Fault, RACK_NODES, RACKS, RackVerb, Step, VolumeVerb};

const THEMES: [Theme; 6] = [
    Generator::rack_power,
    Generator::rack_switch,
    Generator::planned_work,
    Generator::two_operators,
    Generator::drain_of_a_rack,
    Generator::node_work,
];

/// Returns the first `count` steps of a seed.
pub fn steps_on_racks(seed: u64, count: usize) -> Vec<Step> {
    let mut generator = Generator::new(seed, Project::on_racks(), RACK_NODES);
    let project = generator.project.clone();
    generator.steps.push(Step::Do(Action::Run { project, remove_orphans: false }));
    while generator.steps.len() < count {
        generator.pick(&THEMES)(&mut generator);
    }
    generator.steps.truncate(count);
    generator.steps
}

impl Generator {
    fn two_racks(&mut self) -> [u32; 2] {
        let (first, step) = (self.below(RACKS as usize) as u32, 1 + self.below(2) as u32);
        [first + 1, (first + step) % RACKS + 1]
    }

    fn any_drain(&mut self, rack: u32) -> Action {
        Action::Rack(rack, self.pick(&[RackVerb::Drain, RackVerb::PlannedDrain]))
    }

    fn uncordon_rack(&mut self, rack: u32) {
        self.steps.push(Step::Do(Action::Rack(rack, RackVerb::Uncordon)));
    }

    /// An operator may want another rack meanwhile, and has to wait.
    fn rack_power(&mut self) {
        let ([lost, other], is_maintained) = (self.two_racks(), self.one_in(2));
        self.steps.push(Step::Fault(Fault::RackPower(lost)));
        if is_maintained {
            let drain = self.any_drain(other);
            self.steps.push(Step::Do(drain));
            self.uncordon_rack(other);
        }
        self.steps.push(Step::Fault(Fault::PowerOn));
    }

    fn rack_switch(&mut self) {
        let ([rack, _], seconds) = (self.two_racks(), self.pick(&[2, 8, 30]));
        self.steps.push(Step::Fault(Fault::RackSwitch { rack, seconds }));
    }

    /// The nodes of a dev flock have no machines of their own, so a power cut stands in for
    /// `node poweroff`.
    fn planned_work(&mut self) {
        let [rack, _] = self.two_racks();
        let drain = Action::Rack(rack, RackVerb::PlannedDrain);
        self.steps.push(Step::Do(drain));
        if !self.one_in(3) {
            self.steps.extend([Fault::RackPower(rack), Fault::PowerOn].map(Step::Fault));
        }
        self.uncordon_rack(rack);
    }

    fn two_operators(&mut self) {
        let racks = self.two_racks();
        let [first, second] =
            [Action::Rack(racks[0], RackVerb::PlannedDrain), self.any_drain(racks[1])];
        self.steps.push(Step::Race(first, second));
        racks.into_iter().for_each(|rack| self.uncordon_rack(rack));
    }

    fn drain_of_a_rack(&mut self) {
        let [rack, _] = self.two_racks();
        let drain = self.any_drain(rack);
        self.steps.push(Step::Do(drain));
        self.uncordon_rack(rack);
    }

    /// A drain and a move each take a replica of the database.
    fn node_work(&mut self) {
        let (node, volume) = (self.node(), format!("db.{}", self.below(RACKS as usize)));
        let movement = Action::Volume(volume, VolumeVerb::Move(self.node()));
        self.steps.push(Step::Race(Action::Drain(node.clone()), movement));
        self.steps.push(Step::Do(Action::Uncordon(node)));
    }
}
