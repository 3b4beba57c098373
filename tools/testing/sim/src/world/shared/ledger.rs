//! What pods have written, and the checks against the disks.
//!
//! A volume holds a counter, which each write raises. A creation or a restore begins a *history*,
//! which moves and conversions keep; it is identified by its start time. An operator's restore,
//! override, abandonment or deletion gives up all histories that began before it.

use std::io;
use std::path::PathBuf;

use compact::BTreeMap;
use sched::spec::Spec;
use sched::{Owner, PodObservation};
use storage::volumes::mark::model::Model;
use storage::volumes::mark::{self, Mark, State};

use super::apps;
use crate::kernel::Mount;
use crate::marks::{DUPLICATE_VOLUME, LOST_WRITE, TWO_WRITERS};
use crate::volumes::mover::Flock as _;
use crate::volumes::{self, name, places};
use crate::world::World;

/// The truth about one volume.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By history: the last acknowledged value of the counter.
    acknowledged: BTreeMap<u64, u64>,
    /// The time and epoch of each restore, abandonment or deletion.
    pub(super) choices: Vec<(u64, u64)>,
    /// The highest signed epoch that two nodes have known.
    pub(super) signed_epoch: u64,
    /// A disk with a copy was destroyed.
    pub(super) lost_a_disk: bool,
    /// Only for local volumes, which no vote protects: a replica starts anew once its node's disk
    /// is destroyed, or once the named volume that held it there is given up.
    pub(super) may_start_anew: bool,
}

impl Ledger {
    fn is_given_up(&self, history: u64) -> bool {
        self.may_start_anew || self.choices.last().is_some_and(|(at_ms, _)| history < *at_ms)
    }
}

/// Writes alternate between two files, so that a torn one leaves the value before it.
pub(super) fn counter_file(owner: &Owner, value: u64) -> PathBuf {
    let volume = if owner.is_named() { &owner.app } else { "own" };
    PathBuf::from(volume).join((value % 2).to_string())
}

fn counter_path(owner: &Owner, value: u64) -> PathBuf {
    places(owner).home().join(counter_file(owner, value))
}

pub(super) fn counter(disk: &Model, owner: &Owner) -> u64 {
    let read = |file| volumes::text(disk, &counter_path(owner, file))?.parse().ok();
    read(0).max(read(1)).unwrap_or(0)
}

fn writes(spec: &Spec, owner: &Owner) -> bool {
    !owner.is_named()
        || spec.named_volumes().any(|(own, entry)| own == *owner && spec.writes(entry))
}

impl World {
    pub(super) fn ledger(&mut self, owner: &Owner) -> &mut Ledger {
        self.shared.ledgers.entry(owner.clone()).or_default()
    }

    pub(super) fn breach(&mut self, kind: &'static str, text: &str) {
        self.marks.hit(kind);
        self.violate(format!("{kind}: {text}"));
    }

    /// Records that an operator gives up all copies that a named volume has had so far.
    pub(super) fn give_up(&mut self, owner: &Owner, epoch: u64) {
        let now_ms = self.now_ms();
        self.ledger(owner).choices.push((now_ms, epoch));
        // The mark that told the rest of its group to follow may go with the old copy.
        self.shared.handovers.retain(|(_, plan)| plan.owners.iter().all(|(own, _)| own != owner));
        if *owner == apps::volume(0) {
            apps::replicas().for_each(|replica| self.ledger(&replica).may_start_anew = true);
        }
    }

    /// Destroys a machine's volumes.
    pub(in crate::world) fn wipe_volumes(&mut self, node: usize) {
        for owner in self.owners() {
            let store = self.store(node);
            let is_arriving = mark::read(&store.disk, &places(&owner).arriving());
            if store.mark(&owner).is_some() || is_arriving.is_ok_and(|mark| mark.is_some()) {
                let ledger = self.ledger(&owner);
                ledger.lost_a_disk = true;
                ledger.may_start_anew |= !owner.is_named();
            }
        }
        self.store_mut(node).disk = Model::default();
        self.shared.sets.values_mut().for_each(|set| set.wipe(node));
    }

    /// Whether the record of every volume would survive the loss of these disks. A flock that has
    /// neither the record nor the data cannot know that the volume ever existed.
    pub(in crate::world) fn can_lose_volumes(&self, lost: &[usize]) -> bool {
        let mut written = self.shared.ledgers.iter();
        written.all(|(owner, ledger)| {
            let key = sched::volume::volume_key(owner);
            let revisions = self.machines.iter().map(|m| m.disk.spec(&key));
            let others = revisions.clone().enumerate().filter(|(node, _)| !lost.contains(node));
            ledger.acknowledged.is_empty()
                || others.map(|(_, revision)| revision).max() == revisions.max()
        })
    }

    pub(super) fn note_signatures(&mut self) {
        for (owner, ledger) in &mut self.shared.ledgers {
            if ledger.choices.iter().any(|(_, epoch)| *epoch > ledger.signed_epoch) {
                let nodes = self.machines.iter().filter_map(|m| m.node.as_ref());
                let mut epochs: Vec<u64> = nodes.map(|n| n.sched.signed_epoch(owner)).collect();
                epochs.sort_unstable();
                let second = epochs.iter().rev().nth(1).copied().unwrap_or(0);
                ledger.signed_epoch = ledger.signed_epoch.max(second);
            }
        }
    }

    /// The live copies on all disks, also on those of machines that are off.
    pub(super) fn live_copies(&self, owner: &Owner) -> Vec<(usize, Mark)> {
        let marks = self.machines.iter().map(|m| m.store.mark(owner)).enumerate();
        marks
            .filter_map(|(node, mark)| Some((node, mark.filter(|m| m.state == State::Live)?)))
            .collect()
    }

    /// Checks that an owner has at most one usable copy.
    pub(super) fn check_copies(&mut self, owner: &Owner) {
        // Interrupted conversions leave directories behind. What counts is that no pod gets one.
        if *owner == apps::replicable() {
            return;
        }
        let copies = self.live_copies(owner);
        let ledger = self.ledger(owner);
        let clash = copies.iter().enumerate().find_map(|(at, first)| {
            let second = copies[at + 1..].iter().find(|second| {
                let histories = [first, second].map(|(_, mark)| mark.history.began_ms);
                histories[0] == histories[1] || !histories.iter().any(|h| ledger.is_given_up(*h))
            })?;
            Some([first, second].map(|(node, m)| format!("{} (epoch {})", name(*node), m.epoch)))
        });
        if let Some([first, second]) = clash {
            self.breach(DUPLICATE_VOLUME, &format!("{owner} is on {first} and on {second}"));
        }
    }

    /// Checks that the files that a pod has mounted hold every acknowledged write.
    fn check_content(&mut self, node: usize, pod: &str, mount: &Mount) {
        self.check_value(node, pod, mount, counter(&self.store(node).disk, &mount.owner));
    }

    pub(super) fn acknowledge_write(&mut self, mount: &Mount, value: u64) {
        self.ledger(&mount.owner).acknowledged.insert(mount.history, value);
    }

    pub(super) fn check_value(&mut self, node: usize, pod: &str, mount: &Mount, value: u64) {
        let Mount { owner, history, .. } = mount;
        let ledger = self.ledger(owner);
        let missing = ledger.acknowledged.iter().find(|(other, last)| match *other == history {
            true => value < **last,
            false => !ledger.is_given_up(*history) && !ledger.is_given_up(**other),
        });
        if let Some((_, last)) = missing {
            let on = name(node);
            let text = format!("{pod} on {on} finds {value} writes in {owner}, which had {last}");
            self.breach(LOST_WRITE, &text);
        }
    }

    /// Mounts a pod's volumes, as the agent's worker does. Returns false if the pod cannot start.
    pub(in crate::world) fn mount_volumes(&mut self, node: usize, claim: &str) -> bool {
        let Some(pod) = self.machines[node].kernel.pods.get(claim) else { return false };
        if !pod.mounts.is_empty() || pod.stopping {
            return true;
        }
        let (pod_name, is_job, start) = (pod.claim.pod_name(), pod.claim.spec.ends(), pod.start);
        let mounts = self.find_mounts(node, claim);
        let mounts = match (self.has_power(node), mounts) {
            (true, Ok(mounts)) => mounts,
            (_, result) => {
                self.machines[node].kernel.pods.remove(claim);
                let reason = result.err().map(|error| error.to_string()).unwrap_or_default();
                self.tell(
                    node,
                    claim.to_owned(),
                    PodObservation::Failed { reason, retryable: true },
                );
                return false;
            }
        };
        for mount in &mounts {
            self.marks.hit(match (mount.owner.is_named(), mount.is_writable) {
                (true, true) => "mount read-write",
                (true, false) => "mount read-only",
                (false, _) => "mount local beside named",
            });
            self.check_content(node, &pod_name, mount);
            self.check_copies(&mount.owner);
            self.check_writers(node, claim, mount);
        }
        if let Some(pod) = self.machines[node].kernel.pods.get_mut(claim) {
            pod.mounts = mounts;
        }
        if is_job {
            self.plan_job_end(node, claim, start);
        }
        true
    }

    fn find_mounts(&self, node: usize, claim: &str) -> io::Result<Vec<Mount>> {
        let (pod, store) = (&self.machines[node].kernel.pods[claim], self.store(node));
        let spec = &pod.claim.spec;
        let mount = |owner: Owner| {
            if !owner.is_named() && self.machines[node].node.is_some() {
                let new = Mark { epoch: pod.epoch, ..Mark::default() };
                if let Some(to) = mark::begin(&store.disk, &places(&owner), new, self.now_ms())? {
                    return Err(io::Error::other(format!("{owner} has moved to {to}")));
                }
            }
            let history = store.mark(&owner).ok_or(io::ErrorKind::NotFound)?.history.began_ms;
            Ok(Mount { is_writable: writes(spec, &owner), owner, history })
        };
        spec.owners(pod.claim.record.slot).map(mount).collect()
    }

    /// Checks that no other pod of the same replica can write where this one does.
    fn check_writers(&mut self, node: usize, claim: &str, mount: &Mount) {
        let new = &self.machines[node].kernel.pods[claim].claim;
        if !mount.is_writable || (mount.owner.is_named() && new.spec.update.max_surge.of(1) > 0) {
            return;
        }
        let pod_name = new.pod_name();
        let mut pods = self.machines.iter().flat_map(|m| m.kernel.pods.values());
        if pods.any(|pod| pod.mounts.contains(mount) && pod.claim.pod_name() == pod_name) {
            self.breach(TWO_WRITERS, &format!("{pod_name} runs twice on {}", mount.owner));
        }
    }

    /// A pod raises a volume's counter, and acknowledges that once it is synced.
    pub(super) fn write_to(&mut self, node: usize, pod: &str, mount: &Mount) {
        let Mount { owner, history, .. } = mount;
        if self.store(node).mark(owner).is_none_or(|mark| mark.history.began_ms != *history) {
            // The pod's mount has followed its directory to where nothing reads it.
            if !self.ledger(owner).is_given_up(*history) {
                let text = format!("{owner} was replaced on {} while {pod} used it", name(node));
                self.breach(LOST_WRITE, &text);
            }
            return;
        }
        self.check_content(node, pod, mount);
        let disk = &self.store(node).disk;
        let value = counter(disk, owner) + 1;
        if volumes::write(disk, &counter_path(owner, value), &value.to_string()).is_ok() {
            self.acknowledge_write(mount, value);
            self.marks.hit("write acknowledged");
        }
    }
}
