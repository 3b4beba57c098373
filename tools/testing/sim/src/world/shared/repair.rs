//! The state that the flock must reach after the heal, and the help that an operator may give.
//!
//! The operator only does what the documentation asks for, and only where there is a cause: it
//! replaces a volume after a destroyed disk or after conflicting or interrupted commands, and moves
//! volumes together that deployments have put on different nodes. All else must heal by itself.

use std::fmt;

use client::types::Replication;
use compact::BTreeSet;
use sched::spec::Spec;
use sched::{Owner, Sched};
use storage::volumes::mark::State;

use super::apps;
use super::commands::Action;
use crate::check;
use crate::volumes::mover::{self, Flock as _};
use crate::volumes::{index, name};
use crate::world::World;

/// What keeps the flock from being whole.
pub(super) enum Deviation {
    /// No operator's command applies.
    Unsettled(String),
    /// A volume does not have exactly one copy in use that can move.
    Volume { owner: Owner, problem: &'static str },
    /// An app needs this volume on another node.
    Split { owner: Owner, from: usize, to: usize },
    /// The replicated volume is not healthy.
    Replicas(Replication),
    /// It has so many copies, but an interrupted deployment has not changed its app.
    Conversion(u8),
}

impl fmt::Display for Deviation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsettled(text) => f.write_str(text),
            Self::Volume { owner, problem } => write!(f, "{owner} {problem}"),
            Self::Replicas(state) => write!(f, "{state:?}"),
            Self::Conversion(replicas) => write!(f, "the app lacks replicas = {replicas}"),
            Self::Split { owner, from, to } => {
                write!(f, "{owner} is on {}, and its group on {}", name(*from), name(*to))
            }
        }
    }
}

impl World {
    /// The first machine that is not lost for good.
    pub(super) fn survivor(&self) -> usize {
        self.machines.iter().position(|m| !m.gone).unwrap_or(0)
    }

    /// The node to which an owner's group was handed over from `node` without it.
    pub(super) fn must_follow(&self, node: usize, owner: &Owner) -> Option<usize> {
        let store = self.store(node);
        let own = store.mark(owner).filter(|mark| mark.state == State::Live)?;
        let mut handovers = self.shared.handovers.iter().filter(|(from, _)| *from == node);
        let (_, plan) = handovers.find(|(_, plan)| {
            let has_left = |(other, epoch): &(Owner, u64)| {
                let moved = State::MovedOn { to: plan.to.clone(), epoch: *epoch };
                store.mark(other).is_some_and(|mark| mark.state == moved)
            };
            plan.owners.contains(&(owner.clone(), own.epoch + 1))
                && plan.owners.iter().any(has_left)
        })?;
        Some(index(&plan.to))
    }

    pub(super) fn inspect(&self) -> Result<(), Deviation> {
        if !self.shared.commands.is_empty() {
            return Err(Deviation::Unsettled("a command is running".into()));
        }
        let flock = self.snapshots().map_err(Deviation::Unsettled)?;
        check::agreement(&flock).map_err(Deviation::Unsettled)?;
        let sched = &flock[0].node.sched;
        for (owner, _) in sched.named_volumes().filter(|(_, record)| !record.is_replicated()) {
            self.home(sched, owner)?;
        }
        self.inspect_replicated(flock[0].node)?;
        let statuses = sched.apps().filter(|status| !status.stopped);
        let mut specs: Vec<_> = statuses.filter_map(|status| status.spec).collect();
        let exists = |owner: Owner| sched.named_volumes().any(|(own, _)| *own == owner);
        specs.retain(|spec| spec.named_volumes().all(|(owner, _)| exists(owner)));
        specs.iter().try_for_each(|spec| self.inspect_group(sched, spec))?;
        specs.iter().try_for_each(|spec| self.inspect_pods(sched, spec))
    }

    /// The node whose disk has the current copy.
    fn home(&self, sched: &Sched, owner: &Owner) -> Result<usize, Deviation> {
        let deviation = |problem| Deviation::Volume { owner: owner.clone(), problem };
        let mut copies = self.live_copies(owner);
        copies.retain(|(_, mark)| mark.epoch >= sched.signed_epoch(owner));
        let (node, mark) = match copies.as_slice() {
            [] => return Err(deviation("has no valid copy")),
            [copy] => copy,
            _ => return Err(deviation("has several valid copies")),
        };
        if sched.holder(owner) != Some(&name(*node))
            || sched.files_from(&name(*node), owner).is_err()
        {
            return Err(deviation("has a copy that the nodes do not accept"));
        }
        let pods = self.machines.iter().flat_map(|m| m.kernel.pods.values());
        let mut mounts = pods.flat_map(|pod| &pod.mounts).filter(|mount| mount.owner == *owner);
        if mounts.any(|mount| mount.history != mark.history.began_ms) {
            return Err(deviation("has a pod on a copy that was given up"));
        }
        if sched.volume_record(owner).is_some_and(|record| record.size_bytes != mark.bytes) {
            return Err(Deviation::Unsettled(format!("{owner} is not resized")));
        }
        Ok(*node)
    }

    fn inspect_group(&self, sched: &Sched, spec: &Spec) -> Result<(), Deviation> {
        let mut owners: BTreeSet<Owner> =
            (0..spec.replicas).flat_map(|slot| spec.owners(slot)).collect();
        // A replica that has no local volume yet creates one beside the others.
        owners.retain(|owner| {
            let signed = sched.signed_epoch(owner);
            owner.is_named() || sched.holders(owner).any(|(_, files)| files.epoch >= signed)
        });
        let mut group_home = None;
        for owner in owners {
            let from = self.home(sched, &owner)?;
            let to = *group_home.get_or_insert(from);
            if from != to {
                return Err(Deviation::Split { owner, from, to });
            }
        }
        Ok(())
    }

    pub(super) fn inspect_pods(&self, sched: &Sched, spec: &Spec) -> Result<(), Deviation> {
        let pods = self.machines.iter().flat_map(|m| m.kernel.pods.values());
        let pods: Vec<_> = pods.filter(|pod| pod.claim.spec.app == spec.app).collect();
        let is_whole = if spec.ends() {
            let status = sched.status(&spec.namespace, &spec.app).and_then(|status| status.rollout);
            pods.is_empty() && status.is_some_and(|rollout| rollout.phase == "completed")
        } else {
            let ready = pods.iter().filter(|pod| pod.running && !pod.stopping);
            let current = ready.filter(|pod| pod.claim.spec.template() == spec.template());
            let slots: BTreeSet<u32> = current.map(|pod| pod.claim.record.slot).collect();
            pods.len() == slots.len() && slots.into_iter().eq(0..spec.replicas)
        };
        if is_whole {
            return Ok(());
        }
        let why = sched.why(&spec.namespace, &spec.app).to_string().replace('\n', " | ");
        Err(Deviation::Unsettled(format!("{} is not ready: {why}", spec.app)))
    }

    pub(super) fn repair(&mut self, deviation: Deviation) {
        let is_busy = |node: usize| !self.store(node).moves.frozen().is_empty();
        if (0..self.machines.len()).any(|node| !self.machines[node].gone && is_busy(node)) {
            return;
        }
        match deviation {
            Deviation::Unsettled(_) => {}
            Deviation::Replicas(state) => self.repair_replicas(&state),
            Deviation::Conversion(replicas) => {
                self.begin_command(self.survivor(), 0, vec![Action::Convert(replicas)]);
            }
            Deviation::Volume { owner, .. } => self.repair_volume(&owner),
            Deviation::Split { owner, from, to } => {
                if !self.is_half_moved()
                    && mover::order_move(self, from, &owner, Some(&name(to))).is_ok()
                {
                    self.marks.hit("repair: move");
                }
            }
        }
    }

    /// Whether some volume has yet to follow its group to a node that still exists.
    fn is_half_moved(&self) -> bool {
        let nodes = || (0..self.machines.len()).filter(|node| !self.machines[*node].gone);
        let follows = |node: usize, owner: &Owner| {
            let signed = self.agent(node).map_or(0, |agent| agent.sched.signed_epoch(owner));
            // A deleted app's volumes follow once it is run again, and no other app waits for them.
            let has_app = |sched: &Sched| sched.spec_of(&owner.namespace, &owner.app).is_some();
            self.store(node).mark(owner).is_some_and(|mark| mark.epoch >= signed)
                && (owner.is_named() || self.agent(node).is_none_or(|agent| has_app(&agent.sched)))
                && self.must_follow(node, owner).is_some_and(|to| !self.machines[to].gone)
        };
        self.owners().iter().any(|owner| nodes().any(|node| follows(node, owner)))
    }

    fn repair_volume(&mut self, owner: &Owner) {
        let via = self.survivor();
        let ledger = self.ledger(owner);
        let has_cause = match ledger.choices.as_slice() {
            _ if ledger.lost_a_disk || ledger.may_start_anew => true,
            [] => false,
            [(_, epoch)] => *epoch > ledger.signed_epoch,
            _ => true,
        };
        // A deployment that raced with the deletion may have signed the record again.
        let was_deleted = !ledger.choices.is_empty() && self.live_copies(owner).is_empty();
        if !has_cause && !was_deleted {
            return;
        }
        self.marks.hit("repair: restore or abandon");
        let actions = if owner.is_named() {
            self.replacement(via, owner)
        } else {
            let epoch = self.agent(via).map_or(0, |agent| agent.sched.next_epoch(owner));
            self.shared.files.insert(owner.slot, (epoch, String::new()));
            let database = self.shared.apps.iter().filter(|app| app.name == apps::DATABASE);
            database.map(|app| Action::Submit(app.version())).collect()
        };
        self.begin_command(via, 0, actions);
    }
}
