//! Moves of volumes, on the sending and the receiving node. A move takes a whole group of volumes,
//! and is named by its first owner.

use std::net::SocketAddr;

use compact::BTreeSet;
use events::Event;
use records::{Grants, Verb};
use sched::PodObservation;
use sched::spec::Volume;
use storage::volumes::Owner;
use storage::volumes::mark::{Mark, Places};
use storage::volumes::slots::{Action, MovePlan};
use tokio::sync::oneshot;
use volume_steps::node::admission::expect_transfer;

use super::{NodeView, Volumes, about, not_found, users};
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, LocalPods, Outbox, TransferError, reply, tenancy};

#[derive(Debug)]
pub(crate) struct MoveTarget {
    pub(crate) plan: MovePlan,
    pub(crate) api: SocketAddr,
}

/// A move that waits for its pods to stop.
pub(super) struct StopWaiter {
    running: BTreeSet<String>,
    stopped: oneshot::Sender<()>,
}

/// The sending node.
impl Volumes {
    /// Checks that an operator may move volumes with all that follows them.
    pub(in crate::node) fn check_move(
        &mut self,
        owner: &Owner,
        grants: &Grants,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(), Error> {
        let group = self.slots().group(owner, &NodeView::new(cluster, pods));
        tenancy::check_move(&group, grants, &cluster.sched)?;
        // Each move leaves a copy behind for a while.
        match grants.allow(Verb::Node, None) {
            true => Ok(()),
            false => Ok(cluster.sched.check_retained_quota(owner)?),
        }
    }

    /// Queues a move for an operator or a drain, and returns the target node and the group.
    ///
    /// # Errors
    /// The volumes are not here, are moving already, or no node can take them.
    pub(in crate::node) fn order_move(
        &mut self,
        owner: &Owner,
        to: Option<&str>,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(String, Vec<Owner>), Error> {
        // A missing volume would arrive as an empty one.
        self.verify(owner, cluster, pods);
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        let to = slots.order_move(owner, to, &view)?;
        let group = slots.group(owner, &view);
        self.order(owner, Action::Move { to: to.clone() })?;
        Ok((to, group))
    }

    /// Called when a move thread takes up a move. The target may have changed since it was queued.
    pub(in crate::node) fn begin_move(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<MoveTarget, Error> {
        let api = cluster.api_of(to)?;
        let plan = self.slots().begin_move(owner, to, &NodeView::new(cluster, pods))?;
        for (member, _) in &plan.owners {
            let started = Event::VolumeMoveStarted { pod: member.to_string(), to: plan.to.clone() };
            out.event(about(member), started);
        }
        Ok(MoveTarget { plan, api })
    }

    /// Asks the disruption gate for the pods of a group. Returns why they may not stop yet.
    pub(in crate::node) fn permit_move(
        &mut self,
        owner: &Owner,
        cluster: &mut Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<Option<String>, Error> {
        cluster.step_sched(sched::Input::AskToMove { group: &self.moves.group_of(owner) }, out);
        Ok(self.slots().permit(owner, &NodeView::new(cluster, pods))?)
    }

    /// Stops every pod of the group for the final pass. The channel fires when all have stopped.
    pub(in crate::node) fn stop_for_move(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<oneshot::Receiver<()>, Error> {
        let group = self.slots().freeze(owner, &NodeView::new(cluster, pods))?;
        let (stopped, receiver) = oneshot::channel();
        let writing = group.iter().flat_map(|member| users(member, pods));
        let running: BTreeSet<String> = writing.map(|(claim, _)| claim.clone()).collect();
        for claim in &running {
            self.slots().end_pod(owner, claim);
            out.push(Effect::Leave { claim: claim.clone() });
        }
        if running.is_empty() {
            reply(stopped, ());
        } else {
            self.stop_waiters.insert(owner.hash(), StopWaiter { running, stopped });
        }
        Ok(receiver)
    }

    /// Whether a move has asked this pod to stop.
    pub(in crate::node) fn is_stopping_for_move(&self, claim: &str) -> bool {
        self.moves.pod_ended(claim).is_some()
    }

    /// Notes that a pod has ended. Returns true if it stopped for a move, which then decides when
    /// its slot is free.
    pub(in crate::node) fn pod_stopped_for_move(&mut self, claim: &str) -> bool {
        let was_last = |_: &u64, waiter: &mut StopWaiter| {
            waiter.running.remove(claim) && waiter.running.is_empty()
        };
        for (_, waiter) in self.stop_waiters.extract_if(.., was_last) {
            reply(waiter.stopped, ());
        }
        self.is_stopping_for_move(claim)
    }

    /// The mark of one owner of the plan now names the target.
    pub(in crate::node) fn handed_over(
        &mut self,
        owner: &Owner,
        plan: &MovePlan,
        out: &mut Outbox,
    ) {
        self.slots().handed_over(owner, plan);
        out.republish();
    }

    /// Frees the group after a move, whether it succeeded or not.
    pub(in crate::node) fn end_move(
        &mut self,
        owner: &Owner,
        result: Result<Vec<(Owner, Event)>, TransferError>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let failure = result.as_ref().err().map(ToString::to_string);
        if !self.end_transfer(owner, failure, cluster, pods, out) {
            return;
        }
        let events = result.unwrap_or_else(|error| {
            let (pod, error) = (owner.to_string(), error.to_string());
            vec![(owner.clone(), Event::VolumeMoveFailed { pod, error })]
        });
        for (member, event) in events {
            out.event(about(&member), event);
        }
    }

    /// Frees the volumes of a move or copy, and the slots of its pods. False if there was none.
    pub(super) fn end_transfer(
        &mut self,
        owner: &Owner,
        failure: Option<String>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> bool {
        self.stop_waiters.remove(&owner.hash());
        let now_us = cluster.clock.now_us();
        let Some(ended) = self.slots().end_move(owner, failure, now_us) else { return false };
        // A pod that is still stopping reports its own end.
        for claim in ended.claims.iter().filter(|claim| pods.get(claim).is_none()) {
            out.observe(claim, PodObservation::Gone);
        }
        out.republish();
        true
    }

    /// The target of a move reports that it does not have the volumes.
    pub(in crate::node) fn move_rejected(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        if let Some(order) = slots.handover_rejected(owner, to, &view) {
            out.republish();
            // If the queue is full, the next agent repeats the order.
            let _ = self.orders.try_send(order);
        }
    }
}

/// The receiving node.
impl Volumes {
    /// Prepares to receive volumes from another node, and returns their directories.
    ///
    /// # Errors
    /// The sender does not have the newest epoch, or the volumes are in use here.
    pub(in crate::node) fn expect(
        &mut self,
        owner: &Owner,
        (from, epoch): (&str, u64),
        copy: bool,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<Vec<Volume>, Error> {
        let view = NodeView::new(cluster, pods);
        expect_transfer(&mut self.slots(), owner, (from, epoch), copy, &view)?;
        self.disks(cluster).assign_again(owner)?;
        let sched = &cluster.sched;
        let volumes = sched.volumes_of(owner).ok_or_else(|| not_found(owner))?;
        let own = sched.spec_of(&owner.namespace, &owner.app).filter(|_| !owner.is_named());
        // The images are fetched while the volumes arrive.
        for spec in sched.volume_users(owner).chain(own).filter(|_| !copy) {
            for container in spec.containers.iter().filter(|c| c.exec.is_none()) {
                let digest = ::pods::plan::Plan::digest_of(&container.image);
                out.push(Effect::FetchImage(digest.to_owned()));
            }
        }
        Ok(volumes)
    }

    /// The directories and epoch of arriving volumes, if `from` is their expected sender.
    pub(crate) fn arriving_from(
        &self,
        owner: &Owner,
        from: &str,
        cluster: &Cluster,
    ) -> Option<(Places, u64)> {
        Some((Places::of(&cluster.config.state, owner), self.moves.arriving_from(owner, from)?))
    }

    /// Takes ownership of volumes that have arrived. Returns false if nothing changed.
    pub(in crate::node) fn received(
        &mut self,
        owner: &Owner,
        mark: Mark,
        out: &mut Outbox,
    ) -> bool {
        let event = Event::VolumeReceived { pod: owner.to_string(), node: self.node.clone() };
        self.take(owner, mark, event, out)
    }
}
