//! The rule of spreads: no move of volumes breaks a hard one, and those of apps without volumes
//! repair themselves. With `auto_rebalance`, all do.

use sched::Owner;
use storage::volumes::mark::State;

use super::workload::App;
use super::{RACKS, Scenario, rack_of};
use crate::marks::SPREAD;
use crate::volumes::mover::Flock as _;
use crate::volumes::{index, name};
use crate::world::World;

fn by_rack(nodes: impl Iterator<Item = usize>) -> [u32; RACKS] {
    let mut counts = [0; RACKS];
    nodes.for_each(|node| counts[rack_of(node)] += 1);
    counts
}

impl World {
    /// The node that owns a replica's volume by the newest mark on any disk.
    pub(super) fn home_of(&self, owner: &Owner) -> Option<usize> {
        let homes = (0..self.machines.len()).filter_map(|node| {
            let mark = self.store(node).mark(owner)?;
            match mark.state {
                State::Live => Some((mark.epoch, node)),
                State::MovedOn { to, epoch } => Some((epoch, index(&to))),
                _ => None,
            }
        });
        homes.max().map(|(_, node)| node)
    }

    pub(super) fn volumes_by_rack(&self, app: &App) -> [u32; RACKS] {
        by_rack(app.owners().filter_map(|owner| self.home_of(&owner)))
    }

    /// Checks a move whose handover is on the source's disk.
    pub(in crate::world) fn check_move(&mut self, owner: &Owner, from: usize, to: usize) {
        let app = self.shared.racks.apps.iter().find(|app| app.name == owner.app);
        let Some((app, max_skew)) = app.and_then(|app| Some((app, app.max_skew?))) else { return };
        let counts = self.volumes_by_rack(app);
        // The third rack may be lost, and then does not count.
        if counts[rack_of(to)] > counts[rack_of(from)] + max_skew {
            let (from, to) = (name(from), name(to));
            let text =
                format!("the move of {owner} from {from} to {to} gives the racks {counts:?}");
            return self.breach(SPREAD, &text);
        }
        self.marks.hit("move within a hard spread");
    }

    pub(super) fn spreads_hold(&self) -> Result<(), String> {
        let Scenario { apps, auto_rebalance, .. } = &self.shared.racks;
        for app in apps.iter().filter(|app| !app.has_volume || *auto_rebalance) {
            let counts = by_rack(self.machines.iter().enumerate().flat_map(|(node, m)| {
                m.kernel
                    .pods
                    .values()
                    .filter(|pod| pod.claim.spec.app == app.name)
                    .map(move |_| node)
            }));
            let skew = counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0);
            // During a move, the old and the new pod both count.
            let is_moving = counts.iter().sum::<u32>() != app.replicas;
            if app.max_skew.is_some_and(|max_skew| skew > max_skew || is_moving) {
                return Err(format!("the racks have {counts:?} replicas of {}", app.name));
            }
        }
        Ok(())
    }
}
