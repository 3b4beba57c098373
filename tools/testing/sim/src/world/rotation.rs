//! An operator gives the flock a new gossip key while it runs, as `quelea flock key rotate` does.

use compact::BTreeSet;
use identity::rotation::{Ring, Rotation, Step};
use rand::RngExt;

use super::{Ev, World};
use crate::node::InjectedBug;

/// The operator's key state.
pub(super) struct Keys {
    /// The ring that a reinstalled machine gets.
    pub(super) bundle: Ring,
    pub(super) next: Option<(Ring, Rotation)>,
    /// The node that the command talks to.
    asked: usize,
}

impl Default for Keys {
    fn default() -> Self {
        Self { bundle: Ring::first([7; 32]), next: None, asked: 0 }
    }
}

impl World {
    /// Begins one, if none is under way.
    pub(crate) fn rekey(&mut self) {
        if self.keys.next.is_none() {
            self.marks.hit("operator rotates keys");
            let next = self.keys.bundle.next_with(self.rng.random(), []);
            let rotation = Rotation::new(&next).expect("it has a key");
            self.keys.next = Some((next, rotation));
            self.queue.push(self.now, Ev::Rekey);
        }
    }

    /// Sends one node the next step. The command fails if a node is missing, and is retried later.
    pub(super) fn rekey_step(&mut self) {
        let Some((next, mut rotation)) = self.keys.next.take() else { return };
        let asked = self.keys.asked;
        let wait = match self.rekey_one(asked, &mut rotation) {
            Ok(true) => {
                self.marks.hit("keys rotated");
                return;
            }
            Ok(false) => self.rng.random_range(1_000..50_000),
            Err(reason) => {
                if self.options.verbose {
                    println!("{:>8} keys are not rotated: {reason}", self.now / 1000);
                }
                // A retry starts at the first step; the steps are idempotent.
                rotation = Rotation::new(&next).expect("it has a key");
                self.keys.asked = self.rng.random_range(0..self.machines.len());
                self.rng.random_range(500_000..5_000_000)
            }
        };
        self.keys.next = Some((next, rotation));
        self.queue.push(self.now + wait, Ev::Rekey);
    }

    /// True: nothing is left to do.
    fn rekey_one(&mut self, asked: usize, rotation: &mut Rotation) -> Result<bool, String> {
        let m = &self.machines[asked];
        let node = m.node.as_ref().filter(|_| !m.paused).ok_or("the node that is asked is down")?;
        let others = node.gossip.members().filter(|member| member.state.is_live());
        let mut live: BTreeSet<String> = others.map(|member| member.name.to_string()).collect();
        live.insert(m.name.clone());
        // All that have a key, and were not forgotten.
        let nodes: BTreeSet<String> =
            self.machines.iter().filter(|m| !m.gone).map(|m| m.name.clone()).collect();
        if let Some(missing) = nodes.iter().find(|name| !live.contains(*name)) {
            return Err(format!("{missing} would be left behind"));
        }
        let Some((name, step)) = rotation.due(&nodes).into_iter().next() else { return Ok(true) };
        let at = self.machines.iter().position(|m| m.name == name).ok_or("nobody has the name")?;
        let reached = self.net.reaches(asked, at) && self.net.reaches(at, asked);
        let m = &mut self.machines[at];
        let node = m.node.as_mut().filter(|_| reached && !m.paused).ok_or("it does not answer")?;
        self.keys.bundle =
            rotation.issued(&self.keys.bundle, &nodes).map_err(|error| error.to_string())?;
        m.ring = m.ring.after(&step).map_err(|error| error.to_string())?;
        if let Step::Accept { epoch, id, .. } = step
            && self.options.broken == Some(InjectedBug::Rotation)
        {
            m.ring = m.ring.after(&Step::Use { epoch, id }).map_err(|error| error.to_string())?;
        }
        *node.gossip.keys_mut() = m.ring.key_ring().map_err(|error| error.to_string())?;
        rotation.told(&name);
        self.hear_each_other();
        Ok(false)
    }

    /// Checks that all nodes can still decrypt each other's frames.
    fn hear_each_other(&mut self) {
        let there: Vec<_> = self.machines.iter().filter(|m| !m.gone).collect();
        let deaf =
            |one: &&super::Machine| there.iter().find(|other| !one.ring.accepts(&other.ring));
        let cut = there.iter().find_map(|one| Some((one.name.clone(), deaf(one)?.name.clone())));
        if let Some((one, other)) = cut {
            self.violate(format!("{one} does not accept the key that {other} uses"));
        }
    }

    /// The rotation is over, and all have the same key.
    pub(super) fn keys_are_whole(&self) -> Result<(), String> {
        if self.keys.next.is_some() {
            return Err("a key rotation is under way".into());
        }
        let odd = self.machines.iter().find(|m| !m.gone && m.ring != self.keys.bundle);
        odd.map_or(Ok(()), |m| Err(format!("{} has other gossip keys", m.name)))
    }
}
