//! Replica sets on the model of DRBD, and the pods that mount them. The model checks the writes
//! within a set, and the [`ledger`](super::ledger) those before and after it.

mod member;

use std::rc::Rc;

use rand::RngExt;
use replication::{Layout, Member};
use sched::PodObservation;
use sim_replication::{Files, Violation, Volume};
use volume_steps::node::member::{Envelope, MemberFile, Membership};

use super::apps;
use crate::kernel::Mount;
use crate::marks::{LOST_WRITE, TWO_WRITERS};
use crate::volumes::name;
use crate::volumes::tasks::{Failure, Result};
use crate::world::{Ev, S, World};

/// The model's step.
pub(super) const TICK_US: u64 = S / 10;
/// How long a mount waits for its device.
pub(super) const PROMOTION_US: u64 = 22 * S;

pub(super) struct ReplicaSet {
    /// Write 0 is the file system, and the other writes stand for the ledger's counter.
    pub(super) drbd: Volume,
    history: u64,
    /// By node.
    members: Vec<MemberState>,
    /// A member's disk was destroyed, or its retention has ended.
    pub(super) has_lost_member: bool,
}

#[derive(Default)]
struct MemberState {
    /// What is on the disk.
    file: Option<MemberFile>,
    /// The agent's life, its state, and the time of its next turn.
    thread: Option<(u64, Membership, u64)>,
    /// The arrival and the sender of each message.
    mail: Vec<(u64, usize, Envelope)>,
    /// Each clone is a request that mounts the volume.
    mounts: Rc<()>,
    /// The boot of the machine that the model knows.
    boots: u64,
}

impl ReplicaSet {
    fn value(&self) -> u64 {
        self.drbd.acknowledged.len().saturating_sub(1) as u64
    }

    fn mount(&self) -> Mount {
        // The model does the writing.
        Mount { owner: apps::replicable(), history: self.history, is_writable: false }
    }

    pub(super) fn wipe(&mut self, node: usize) {
        self.has_lost_member |= std::mem::take(&mut self.members[node]).file.is_some();
        self.drbd.machines[node] = sim_replication::Machine::default();
    }
}

impl World {
    fn set(&mut self, set: u64) -> &mut ReplicaSet {
        self.shared.sets.get_mut(&set).expect("a set is added before a node hears of it")
    }

    /// Adds a set without members.
    pub(super) fn add_set(&mut self, set: u64, history: u64) {
        let drbd = Volume::new(self.rng.random(), self.machines.len());
        let members = self.machines.iter().map(|_| MemberState::default()).collect();
        self.shared.sets.insert(set, ReplicaSet { drbd, history, members, has_lost_member: false });
    }

    fn new_member(&mut self, node: usize) -> Member {
        Member { node: name(node), token: self.rng.random(), port: 0 }
    }

    /// Makes the first copy of a volume with this history and counter, and returns its set.
    pub(super) fn create_set(
        &mut self,
        node: usize,
        (epoch, bytes): (u64, u64),
        (history, value): (u64, u64),
    ) -> u64 {
        let (set, me) = (self.rng.random_range(1..u64::MAX), self.new_member(node));
        self.add_set(set, history);
        let layout = Layout::first(me.clone(), 1, bytes);
        let ReplicaSet { drbd, members, .. } = self.set(set);
        members[node].file =
            Some(MemberFile::new((&apps::replicable(), epoch), Vec::new(), me, layout));
        drbd.acknowledged = (0..=value).collect();
        drbd.machines[node].files = Some(Files::first(bytes, drbd.acknowledged.clone()));
        set
    }

    /// The set that a node's record of the volume names.
    pub(super) fn current_set(&self, node: usize) -> Result<u64> {
        let agent = self.machines[node].node.as_ref();
        let record = agent.and_then(|agent| agent.sched.volume_record(&apps::replicable()));
        let set = record.filter(|record| record.is_replicated()).map(|record| record.replica_set);
        set.ok_or_else(|| Failure::other("the volume is not replicated"))
    }

    /// Asks for the device until the result is dropped.
    pub(super) fn request_mount(&mut self, node: usize, set: u64) -> Rc<()> {
        let ReplicaSet { drbd, members, .. } = self.set(set);
        // Only the first mount reads the superblock.
        drbd.machines[node].pod_runs &= Rc::strong_count(&members[node].mounts) > 1;
        members[node].mounts.clone()
    }

    /// The history and the counter of a mounted copy.
    pub(super) fn read_copy(&mut self, node: usize, set: u64) -> Result<(u64, u64)> {
        let ReplicaSet { drbd, history, .. } = self.set(set);
        let machine = &drbd.machines[node];
        let reads = machine.pod_runs && machine.device().resource.is_some_and(|it| !it.is_frozen);
        let files = machine.files.as_ref().filter(|_| reads);
        let files = files.ok_or_else(|| Failure::other("the device is not available"))?;
        Ok((*history, files.writes.intersection(&drbd.acknowledged).skip(1).count() as u64))
    }

    /// Mounts a pod's replicated volume, if it has one. Returns false if the pod fails, or waits
    /// and is tried again.
    pub(in crate::world) fn mount_device(
        &mut self,
        node: usize,
        claim: &str,
        fail: Option<bool>,
    ) -> bool {
        let Some(pod) = self.machines[node].kernel.pods.get(claim) else { return false };
        let spec = &pod.claim.spec;
        if spec.app != apps::STORE || spec.is_pinned() || !pod.mounts.is_empty() || pod.stopping {
            return true;
        }
        let mut pod = pod.clone();
        if let (None, Ok(set)) = (&pod.device, self.current_set(node)) {
            pod.device = Some((set, self.now + PROMOTION_US, self.request_mount(node, set)));
        }
        let Some((set, ..)) = pod.device.clone().filter(|(_, until_us, _)| self.now < *until_us)
        else {
            self.kill_pod(node, claim.to_owned());
            return false;
        };
        let is_mounted = self.set(set).drbd.machines[node].pod_runs;
        if is_mounted {
            let (mount, value) = (self.set(set).mount(), self.set(set).value());
            self.check_value(node, apps::STORE, &mount, value);
            if self.machines[node].kernel.pods.values().any(|other| other.mounts.contains(&mount)) {
                self.breach(
                    TWO_WRITERS,
                    &format!("two pods on {} mount {}", name(node), mount.owner),
                );
            }
            pod.mounts.push(mount);
        } else {
            let (boot, claim, start) = (self.machines[node].boots, claim.to_owned(), pod.start);
            self.queue.push(self.now + TICK_US, Ev::PodUp { node, boot, claim, start, fail });
        }
        self.machines[node].kernel.pods.insert(claim.to_owned(), pod);
        is_mounted
    }

    fn kill_pod(&mut self, node: usize, claim: String) {
        self.machines[node].kernel.pods.remove(&claim);
        self.shared.without_device.insert(claim.clone());
        let reason = "its replicated volume is not available".to_owned();
        self.tell(node, claim, PodObservation::Failed { reason, retryable: true });
    }

    /// Runs the kernels and the members of all sets.
    pub(super) fn tick_replicas(&mut self) {
        let nodes = self.machines.len();
        for set in Vec::from_iter(self.shared.sets.keys().copied()) {
            self.apply_faults(set);
            let first = self.rng.random_range(0..nodes);
            for node in (first..nodes).chain(0..first) {
                if !self.machines[node].paused {
                    self.run_copy(node, set);
                    self.run_member(node, set);
                }
            }
        }
    }

    /// Tells the model about the time, the machines and the network.
    fn apply_faults(&mut self, set: u64) {
        let Some(ReplicaSet { drbd, members, .. }) = self.shared.sets.get_mut(&set) else { return };
        drbd.now_us = self.now;
        for (node, machine) in self.machines.iter().enumerate() {
            let (model, member) = (&mut drbd.machines[node], &mut members[node]);
            if std::mem::replace(&mut member.boots, machine.boots) != machine.boots {
                model.cut_power();
            }
            if model.files.is_none() {
                continue;
            }
            model.is_off = machine.paused;
            model.has_pod = Rc::strong_count(&member.mounts) > 1;
            model.is_read_only = !machine.kernel.pods.values().any(|it| it.running && it.uses(set));
            for (to, until_us) in drbd.cuts[node].iter_mut().enumerate() {
                let is_open = self.net.reaches(node, to) && !self.net.clogged[node];
                *until_us = if is_open { 0 } else { u64::MAX };
            }
        }
    }

    fn run_copy(&mut self, node: usize, set: u64) {
        let own = self.set(set);
        if own.drbd.machines[node].files.is_none() {
            return;
        }
        let (before, (writer, written_us)) = (own.value(), own.drbd.last_write);
        own.drbd.run(node);
        let (after, mount) = (own.value(), own.mount());
        if let Some(violation) = own.drbd.violation {
            let kind = if violation == Violation::TwoWriters { TWO_WRITERS } else { LOST_WRITE };
            self.breach(kind, &format!("the copy of {} on {} is behind", mount.owner, name(node)));
        } else if after > before {
            self.check_value(node, apps::STORE, &mount, before);
            self.acknowledge_write(&mount, after);
            self.marks.hit("replicated write acknowledged");
            if writer != node && written_us > 0 {
                let is_planned = self.connects(node, writer);
                self.marks.hit(if is_planned { "switchover" } else { "failover" });
            }
        }
    }
}
