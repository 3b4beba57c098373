//! Replicated volumes on the core thread: this node's reports, and what the flock's reports say.
//! The work is in [`crate::replicas`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;

use client::types::{ReplicaMember, Replication};
use events::{Condition, ConditionReason, Event};
use records::Grants;
use replication::Peer;
use sched::spec::Demand;
use sched::volume::replicated::{CopyObstacle, ReplicaNodes};
use sched::volume::{ReplicaReport, VolumeRecord};
use sched::{NodeRecord, Owner};

use super::{Cluster, Outbox};

/// The TCP ports of copies, which are also their DRBD minors. Former memberships keep theirs.
pub(crate) const PORTS: Range<u16> = 7500..7756;

pub(crate) struct Replicas {
    obstacle: Option<CopyObstacle>,
    /// By replica set.
    reports: BTreeMap<u64, ReplicaReport>,
}

/// What the thread of a membership needs from the flock.
#[derive(Debug, Default)]
pub(crate) struct FlockView {
    pub(crate) record: Option<VolumeRecord>,
    pub(crate) peers: Vec<Peer>,
    /// The API addresses of this node, the peers and the candidates.
    pub(crate) addresses: BTreeMap<String, SocketAddr>,
    /// Empty unless this node is the primary.
    pub(crate) nodes: ReplicaNodes,
}

impl Replicas {
    pub(super) fn new(has_cgroups: bool) -> Self {
        let obstacle = drbd::check_host("/".as_ref(), PORTS).err();
        let obstacle = obstacle.or((!has_cgroups).then_some(CopyObstacle::NoCgroups));
        Self { obstacle, reports: BTreeMap::new() }
    }

    /// Needs the record's `state` and `features`. An obstacle is a condition only in a flock that
    /// has replicated volumes.
    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord, out: &mut Outbox) {
        record.replicas.clone_from(&self.reports);
        let obstacle = self.obstacle.or((record.state == "memory").then_some(CopyObstacle::NoDisk));
        let Some(obstacle) = obstacle else {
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

/// The sizes of this node's copies. Their files are sparse, and may grow to that.
pub(super) fn promised_bytes(cluster: &Cluster) -> u64 {
    let record = cluster.nodes.get(cluster.name());
    record.iter().flat_map(|own| own.replicas.values()).map(|report| report.size_bytes).sum()
}

/// `layout` names the primary, the secondary and the witness that the membership knows.
pub(crate) fn view(cluster: &Cluster, owner: &Owner, set: u64, layout: [&str; 3]) -> FlockView {
    let (sched, me) = (&cluster.sched, cluster.name());
    let nodes =
        if layout[0] == me { sched.replica_nodes(owner, layout) } else { ReplicaNodes::default() };
    let mut names: BTreeSet<&str> = sched.replica_reports(set).map(|(name, _)| name).collect();
    // Before this node has heard of the flock, no voter may pass for forgotten.
    names.extend(
        layout
            .into_iter()
            .filter(|name| cluster.nodes.contains_key(*name) || !cluster.has_joined()),
    );
    let peer = |name: &&str| Peer {
        node: (*name).to_owned(),
        is_live: cluster.is_live(name),
        report: sched.record_of(name).and_then(|record| record.replicas.get(&set).cloned()),
    };
    let peers = names.iter().filter(|name| **name != me).map(peer).collect();
    names.extend(nodes.copies.iter().chain(&nodes.witnesses).map(String::as_str).chain([me]));
    let addresses =
        names.iter().filter_map(|name| Some(((*name).to_owned(), cluster.api_of(name).ok()?)));
    let addresses = addresses.collect();
    FlockView { record: sched.volume_record(owner).cloned(), peers, addresses, nodes }
}

/// The state of a volume; `None` unless it is replicated.
pub(crate) fn replication(cluster: &Cluster, owner: &Owner) -> Option<Replication> {
    let sched = &cluster.sched;
    let set = sched.volume_record(owner).filter(|record| record.is_replicated())?.replica_set;
    let (newest, serving) =
        (sched.newest_report(owner).cloned().unwrap_or_default(), sched.serving_nodes(owner));
    let member = |(role, node): (&str, &String)| {
        let report = sched.record_of(node).and_then(|record| record.replicas.get(&set));
        let own = report.cloned().unwrap_or_default();
        let is_named = role == "primary" || newest.is_redundant;
        let state = match role {
            _ if !cluster.is_live(node) => "unreachable",
            "witness" if report.is_some() => "voting",
            _ if !own.is_attached => "failed",
            _ if own.is_current && is_named => "current",
            _ if own.synced_percent.is_some() && !own.is_consistent => "syncing",
            _ if is_named => "unverified",
            _ => "outdated",
        };
        ReplicaMember {
            node: node.clone(),
            role: role.into(),
            state: state.into(),
            synced_percent: own.synced_percent.filter(|_| state == "syncing"),
            can_serve: serving.contains(node.as_str()),
            is_consistent: own.is_consistent && state != "unreachable",
            size_bytes: own.size_bytes,
            error: own.error,
        }
    };
    let roles = [
        ("primary", &newest.primary),
        ("secondary", &newest.secondary),
        ("witness", &newest.witness),
    ];
    let members: Vec<_> =
        roles.into_iter().filter(|(_, node)| !node.is_empty()).map(member).collect();
    let working = members.iter().filter(|own| ["current", "voting"].contains(&&*own.state)).count();
    let (state, reason) = match working {
        _ if serving.is_empty() => ("unavailable", sched.replica_wait(owner)),
        3 => ("healthy", String::new()),
        _ => ("degraded", String::new()),
    };
    Some(Replication { state: state.into(), reason, epoch: newest.epoch, members })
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
