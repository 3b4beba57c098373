//! Attaches the network volumes of this node's pods, and gives them up again. See
//! [`attachment`](crate::volume::attachment).

use compact::{BTreeMap, BTreeSet};

use super::{Admit, LocalPod, Phase};
use crate::api::Permit;
use crate::place::{Placement, Tally};
use crate::spec::{Kind, NetworkAccess};
use crate::turn::Turn;
use crate::view::{AppKey, View};
use crate::volume::creation::Polls;
use crate::volume::{Creation, Owner, VolumeError};

/// The interval at which a pod checks whether its volumes are attached.
pub(super) const CHECK_US: u64 = 50_000;

impl Admit {
    /// The pods that use a volume, or are about to.
    fn users(&self, volume: u64) -> impl Iterator<Item = (&String, &LocalPod)> {
        let pods = self.local_pods.iter();
        pods.filter(move |(_, pod)| pod.record.holds() && pod.record.attachments.contains(&volume))
    }

    fn stop_users(&mut self, turn: &mut Turn<'_>, volume: u64) {
        for id in self.users(volume).map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.stop(turn, &id);
        }
    }

    /// Brings the attachments in line with the pods.
    pub(crate) fn attach(&mut self, turn: &mut Turn<'_>, polls: &mut Polls) {
        if !self.recovered {
            return;
        }
        let before = self.attached.clone();
        for (volume, intent) in &before {
            let mut epochs = turn.view.nodes.keys().map(|n| turn.view.has_attached(n, *volume));
            let is_outbid = epochs.any(|epoch| epoch > Some(intent.epoch));
            if is_outbid || (self.can_hand_over(turn, *volume) && self.may_stop(turn, *volume)) {
                self.stop_users(turn, *volume);
            }
            if self.users(*volume).next().is_none() {
                self.attached.remove(volume);
            }
        }
        let waiting = self.local_pods.values().filter(|pod| {
            matches!(pod.phase, Phase::RetryAt(_)) && !pod.record.attachments.is_empty()
        });
        let wanted =
            waiting.filter_map(|pod| Some(pod.spec.as_ref()?.attachments(pod.record.slot)));
        let mut wanted: BTreeMap<Owner, NetworkAccess> = wanted.flatten().collect();
        wanted.retain(|owner, _| !self.attached.contains_key(&owner.hash()));
        for owner in std::mem::take(&mut self.attaching).iter().filter(|o| !wanted.contains_key(o))
        {
            polls.end(owner);
        }
        for (owner, access) in wanted {
            self.poll(turn, polls, &owner, access);
            self.attaching.insert(owner);
        }
        if self.attached != before {
            // In one record, so that no node sees the volume without a claimant.
            self.intents = polls.intents();
            self.write_node(turn);
        }
    }

    fn poll(
        &mut self,
        turn: &mut Turn<'_>,
        polls: &mut Polls,
        owner: &Owner,
        access: NetworkAccess,
    ) {
        let volume = owner.hash();
        let is_taken = turn.view.attached(owner, access).is_some_and(|node| node != turn.me());
        match polls.state(owner) {
            Some((Creation::Granted { .. }, intent)) => {
                self.attached.insert(volume, intent);
                polls.end(owner);
            }
            // The coordinator places the pods again, beside the volume.
            _ if is_taken => {
                polls.end(owner);
                self.stop_users(turn, volume);
            }
            Some((Creation::Pending, _)) => {}
            // The next attempt follows when a pod checks again. Each one writes the node's record,
            // whose echo would otherwise begin another without end.
            Some((Creation::Refused(error), _)) => {
                self.poll_at_us = turn.now_us + CHECK_US;
                self.explain_wait(turn, owner, error);
                polls.end(owner);
            }
            None if turn.now_us < self.poll_at_us || turn.view.is_written_by_lost_node(owner) => {}
            None => {
                let epoch = turn.view.attachment_epoch(owner, access);
                polls.begin(turn, owner, epoch, access != NetworkAccess::SingleNode);
            }
        }
    }

    fn explain_wait(&mut self, turn: &mut Turn<'_>, owner: &Owner, error: &VolumeError) {
        let cause = match error {
            VolumeError::MayExist { node, .. } | VolumeError::Contended { node, .. } => {
                format!("node {node} may have it mounted")
            }
            _ => "too few nodes confirm that it is free".to_owned(),
        };
        let reason = format!("cannot attach volume {owner}: {cause}; check `quelea node ls`");
        let unexplained = self.users(owner.hash()).filter(|(_, pod)| pod.record.reason != reason);
        for id in unexplained.map(|(id, _)| id.clone()).collect::<BTreeSet<_>>() {
            if let Some(pod) = self.local_pods.get_mut(&id) {
                pod.record.reason.clone_from(&reason);
            }
            self.publish(turn, &id);
        }
    }

    /// Asks the gate for the users of a volume, unless this node cannot serve it anyway.
    fn may_stop(&mut self, turn: &Turn<'_>, volume: u64) -> bool {
        let mut records = turn.view.volumes.records.iter();
        let set = records.find(|(owner, _)| owner.hash() == volume).map(|(_, it)| it.replica_set);
        let report = set.and_then(|set| self.record.as_ref()?.replicas.get(&set));
        if report.is_some_and(|report| !report.can_serve) {
            return true;
        }
        self.ask_for_users(turn.now_us, volume, &|pod| pod.attachments.contains(&volume));
        self.gate.permit(volume) == Permit::Granted
    }

    /// Whether the pods of a volume should stop, and all of them can start again elsewhere. The
    /// cause is a drain, or a replicated volume that the other copy is to serve.
    fn can_hand_over(&self, turn: &Turn<'_>, volume: u64) -> bool {
        let has_moved = |(_, pod): (&String, &LocalPod)| {
            let mut owners = pod.spec.iter().flat_map(|s| s.replicated_volumes(pod.record.slot));
            owners.any(|owner| turn.view.must_hand_over(&owner))
        };
        (self.drain || self.users(volume).any(has_moved))
            && !turn.is_held
            && self.users(volume).all(|(_, pod)| fits_elsewhere(turn.view, pod))
    }
}

fn fits_elsewhere(view: &View, pod: &LocalPod) -> bool {
    let Some(spec) = &pod.spec else { return true };
    let (key, slot) = (&AppKey::of(&pod.record), pod.record.slot);
    let lacks_copy = |node: &str| {
        spec.replicated_volumes(slot).any(|owner| !view.serving_nodes(&owner).contains(node))
    };
    let avoid = &|node: &str| node == view.me || lacks_copy(node);
    let is_here = |id: &str| view.claim(id).is_some_and(|claim| claim.record.node == view.me);
    let tally = &Tally::new(view, key, spec, &is_here);
    let placement = Placement { view, key, spec, slot, tally, avoid, moves: true };
    // A job would start over, and a pod with files on this disk moves with them.
    spec.kind == Kind::Service && !spec.is_pinned() && placement.pick().is_some()
}
