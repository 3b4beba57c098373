//! Replicated volumes on the core thread: this node's reports, and what the flock's reports say.
//! The work is in [`crate::replicas`].

use std::ops::Range;

use client::types::{ReplicaMember, Replication};
use compact::BTreeMap;
use events::{Condition, ConditionReason, Event};
use records::Grants;
use sched::spec::Demand;
use sched::volume::ReplicaReport;
use sched::volume::replicated::CopyObstacle;
use sched::{NodeRecord, Owner};
use setup::service::probe::REPLICA_PORTS;
pub(crate) use volume_steps::node::views::replication;

use super::{Cluster, Outbox};
use crate::features::{Storage, has};

/// The TCP ports of copies, which are also their DRBD minors. Former memberships keep theirs.
pub(crate) const PORTS: Range<u16> = *REPLICA_PORTS.start()..*REPLICA_PORTS.end() + 1;

#[derive(Default)]
pub(crate) struct Replicas {
    obstacle: Option<CopyObstacle>,
    /// Only a pool can take new copies.
    state_can_hang: bool,
    /// By replica set.
    reports: BTreeMap<u64, ReplicaReport>,
    compared_ms: BTreeMap<u64, u64>,
}

impl Replicas {
    pub(super) fn new(state: &std::path::Path, has_cgroups: bool) -> Self {
        let obstacle = drbd::check_host("/".as_ref(), PORTS).err();
        let obstacle = obstacle.or((!has_cgroups).then_some(CopyObstacle::NoCgroups));
        let state_can_hang = has(Storage) && obstacle.is_none() && drbd::can_hang_in(state);
        Self { obstacle, state_can_hang, ..Self::default() }
    }

    fn obstacle(&self, cluster: &Cluster, record: &NodeRecord) -> Option<CopyObstacle> {
        let can_hang =
            self.state_can_hang && storage::pools::list(&cluster.config.state).is_empty();
        let no_disk = (record.state == "memory").then_some(CopyObstacle::NoDisk);
        self.obstacle.or(no_disk).or(can_hang.then_some(CopyObstacle::CanHang))
    }

    pub(super) fn compared(&mut self, set: u64, at_ms: u64, out: &mut Outbox) {
        self.compared_ms.retain(|set, _| self.reports.contains_key(set));
        self.compared_ms.insert(set, at_ms);
        out.republish();
    }

    /// Needs the record's `state` and `features`. An obstacle is a condition only in a flock that
    /// has replicated volumes.
    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord, out: &mut Outbox) {
        if !has(Storage) {
            return;
        }
        record.replicas.clone_from(&self.reports);
        record.compared_ms.clone_from(&self.compared_ms);
        let Some(obstacle) = self.obstacle(cluster, record) else {
            out.clear_condition(ConditionReason::ReplicationUnavailable);
            std::sync::Arc::make_mut(&mut record.features).insert(Demand::Drbd.feature(), 1);
            return;
        };
        record.no_copies = obstacle as u8;
        let mut volumes = cluster.sched.named_volumes();
        match !record.tiebreaker && volumes.any(|(_, volume)| volume.is_replicated()) {
            true => {
                _ = out.set_condition(&Condition::ReplicationUnavailable {
                    error: obstacle.to_string(),
                })
            }
            false => out.clear_condition(ConditionReason::ReplicationUnavailable),
        }
    }

    /// Takes a membership's report, and makes events of its changes.
    pub(super) fn report(
        &mut self,
        set: u64,
        owner: &Owner,
        report: Option<ReplicaReport>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        out.republish();
        let Some(new) = report else { return drop(self.reports.remove(&set)) };
        let Some(old) = self.reports.insert(set, new.clone()) else { return };
        let (volume, node) = (owner.to_string(), cluster.name().to_owned());
        let mut emit =
            |event| out.event(format!("volume/{}/{}", owner.namespace, owner.app), event);
        if !new.error.is_empty() && new.error != old.error {
            emit(Event::VolumeReplicaFailed { volume: volume.clone(), error: new.error });
        }
        if new.primary != node {
            return;
        }
        if old.primary != node {
            emit(Event::VolumePromoted {
                volume: volume.clone(),
                node: node.clone(),
                from: old.primary,
            });
        }
        match (old.is_redundant, new.is_redundant) {
            (true, false) => emit(Event::VolumeDegraded { volume, node }),
            (false, true) => {
                emit(Event::VolumeRedundant {
                    volume,
                    nodes: format!("{node} and {}", new.secondary),
                });
            }
            _ => {}
        }
    }
}

/// The volumes of which this node has a copy: whether each is healthy, and the copy's state.
pub(crate) fn own_volumes(cluster: &Cluster, grants: &Grants) -> Vec<(Owner, bool, ReplicaMember)> {
    let own = cluster.nodes.get(cluster.name());
    let volumes = cluster.sched.named_volumes().filter(|(owner, record)| {
        own.is_some_and(|own| own.replicas.contains_key(&record.replica_set))
            && grants.reads(Some(&owner.namespace))
    });
    let copy = |(owner, _): (&Owner, _)| {
        let Replication { state, members, .. } = replication(cluster, owner)?;
        let own =
            members.into_iter().find(|own| own.node == cluster.name() && own.role != "witness")?;
        Some((owner.clone(), state == "healthy", own))
    };
    volumes.filter_map(copy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_on_zfs_takes_copies_only_once_it_has_a_pool() {
        let (rig, zfs) =
            (crate::rig::Rig::new(), Replicas { state_can_hang: true, ..Replicas::default() });
        let obstacle = || zfs.obstacle(rig.cluster(), &NodeRecord::default());
        assert_eq!(obstacle(), Some(CopyObstacle::CanHang));
        storage::pools::Record::default().write(&rig.cluster().config.state, "0000000a").unwrap();
        assert_eq!(obstacle(), None);
    }
}
