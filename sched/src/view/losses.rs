//! Recognises the two expected kinds of mass failure: the loss of one rack, and a restart of all
//! machines after a power cut.

use super::{Node, View};
use crate::api::MemberState;
use crate::app::App;
use crate::place::fits;
use crate::spec::{Kind, Spec};

/// After a restart of all machines, slow ones are awaited for this long.
const COLD_START_US: u64 = 120_000_000;
/// A restarted node's new record has arrived this long after the node itself.
const RECORD_US: u64 = 3_000_000;

impl View {
    /// Whether all nodes that have died after this time were in the same rack.
    pub(crate) fn has_lost_one_rack(&self, since_us: u64) -> bool {
        let is_lost =
            |node: &&Node| node.state == Some(MemberState::Dead) && node.died_us > since_us;
        let mut racks = self.nodes.values().filter(is_lost).map(|node| node.label("rack"));
        racks.next().is_some_and(|first| !first.is_empty() && racks.all(|rack| rack == first))
    }

    /// Notes what the flock was like when this node last ran.
    pub(crate) fn end_replay(&mut self) {
        self.replayed_us = self.now_us;
        for node in self.nodes.values_mut() {
            node.replayed_boot = node.record.as_ref().map_or(0, |record| record.boot);
        }
    }

    /// The most replicas that an app may have while the flock starts after a power cut: the share
    /// of the nodes that are back. `None` if there is no such limit.
    pub(crate) fn cold_start_share(&self, app: &App, spec: &Spec) -> Option<u32> {
        let is_early = self.now_us < self.replayed_us + COLD_START_US;
        let is_old_app = app.received_us <= self.replayed_us;
        if !is_early || !is_old_app || spec.kind != Kind::Service || spec.is_bound_to_node() {
            return None;
        }
        let (mut back, mut late) = (0, 0);
        for (name, node) in &self.nodes {
            let Some(record) = &node.record else { continue };
            let is_same_agent = *name != self.me && record.boot == node.replayed_boot;
            if is_same_agent && node.live() && self.now_us >= node.since_us + RECORD_US {
                // It has run all along, so there was no power cut.
                return None;
            }
            if node.state != Some(MemberState::Forgotten) && fits(spec, record).is_ok() {
                back += u64::from(node.live());
                late += u64::from(is_same_agent && !node.live() && node.died_us == 0);
            }
        }
        let share = (app.slots().len() as u64 * back).div_ceil((back + late).max(1));
        u32::try_from(share).ok().filter(|_| late > 0)
    }
}
