//! What a node knows of the flock's volumes, for commands and for its own memberships.

use client::types::{FilesOf, NamedVolume, ReplicaMember, Replication, VolumeUser};
use compact::BTreeSet;
use replication::{Layout, Peer};
use sched::spec::schedule;
use sched::volume::replicated::{CAN_HANG, DAMAGED, INCOMPLETE, ReplicaNodes};
use sched::volume::{VolumeRecord, volume_key};
use sched::{Owner, Sched, Spec};

/// A node's knowledge of the flock.
pub trait View {
    fn sched(&self) -> &Sched;
    /// Milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    fn is_live(&self, node: &str) -> bool;
    /// Whether it has heard from the flock since its agent started.
    fn has_joined(&self) -> bool;
    fn is_stopped(&self, app: &Spec) -> bool;
    /// Whether a pod on any node mounts a replicated volume.
    fn has_pods(&self, owner: &Owner) -> bool;
    /// The revision of a record in the map.
    fn revision(&self, key: &str) -> Option<u64>;
}

/// What a membership needs from the flock.
#[derive(Debug, Default)]
pub struct FlockView {
    pub record: Option<VolumeRecord>,
    /// The revision of that record.
    pub revision: u64,
    pub peers: Vec<Peer>,
    /// Empty unless this node is the primary.
    pub nodes: ReplicaNodes,
}

/// The view of a membership that knows this layout.
pub fn flock(view: &impl View, owner: &Owner, set: u64, layout: &Layout) -> FlockView {
    let (sched, me, wall_ms) = (view.sched(), view.sched().node(), view.wall_ms());
    let secondary = layout.secondary.as_ref().map(|copy| &copy.member);
    let members = [Some(&layout.primary.member), secondary, layout.witness.as_ref()];
    let layout = members.map(|member| member.map_or("", |it| it.node.as_str()));
    let nodes = (layout[0] == me).then(|| sched.replica_nodes(owner, layout, wall_ms));
    let nodes = nodes.unwrap_or_default();
    let mut names: BTreeSet<&str> = sched.replica_reports(set).map(|(name, _)| name).collect();
    // Before this node has heard of the flock, no voter may pass for forgotten.
    names.extend(
        layout.into_iter().filter(|it| sched.record_of(it).is_some() || !view.has_joined()),
    );
    let peer = |name: &str| Peer {
        node: name.to_owned(),
        is_live: view.is_live(name),
        replace_after_ms: sched.record_of(name).and_then(|record| record.replace_after_ms()),
        is_away: sched.record_of(name).is_some_and(|record| record.is_away(wall_ms)),
        report: sched.record_of(name).and_then(|record| record.replicas.get(&set).cloned()),
    };
    let peers = names.into_iter().filter(|name| *name != me).map(peer).collect();
    let revision = view.revision(&volume_key(owner)).unwrap_or(0);
    FlockView { record: sched.volume_record(owner).cloned(), revision, peers, nodes }
}

/// The nodes that have a copy of volumes, including dead ones.
pub fn files_of(view: &impl View, owner: &Owner) -> FilesOf {
    let sched = view.sched();
    let Owner { namespace, app, slot } = owner.clone();
    let nodes = sched.holders(owner).map(|(node, files)| (node.to_owned(), files.epoch)).collect();
    let (newest, next_epoch) = (sched.newest_files(owner), sched.next_epoch(owner));
    let creators = sched.creators(owner).map(str::to_owned).collect();
    let lost_on = sched.losses_of(owner).into_iter().map(|loss| loss.node).collect();
    FilesOf { namespace, app, slot, newest, next_epoch, nodes, creators, lost_on }
}

/// A named volume with the apps of all namespaces, and without its place on network storage.
pub fn named_volume(view: &impl View, owner: &Owner, record: &VolumeRecord) -> NamedVolume {
    let sched = view.sched();
    let user = |spec: &Spec| VolumeUser {
        namespace: spec.namespace.clone(),
        app: spec.app.clone(),
        read_only: !spec.named_volumes().any(|(own, entry)| own == *owner && spec.writes(entry)),
        stopped: view.is_stopped(spec),
    };
    let primary = sched.newest_report(owner).map(|report| report.primary.as_str());
    NamedVolume {
        namespace: owner.namespace.clone(),
        name: owner.app.clone(),
        size_bytes: record.size_bytes,
        class: record.class.clone(),
        retain_ms: record.retain_ms,
        created_ms: record.created_ms,
        shared_with: record.shared_with.clone(),
        node: primary.or(sched.holder(owner)).map(str::to_owned),
        nodes: files_of(view, owner).nodes,
        apps: sched.volume_users(owner).map(user).collect(),
        replication: replication(view, owner),
        ..NamedVolume::default()
    }
}

/// The state of a volume; `None` unless it is replicated.
pub fn replication(view: &impl View, owner: &Owner) -> Option<Replication> {
    let sched = view.sched();
    let set = sched.volume_record(owner).filter(|record| record.is_replicated())?.replica_set;
    let (newest, serving) =
        (sched.newest_report(owner).cloned().unwrap_or_default(), sched.serving_nodes(owner));
    let voters = [&newest.primary, &newest.secondary, &newest.witness].map(String::as_str);
    let racks = sched.shared_racks(set, voters);
    let member = |(role, node): (&str, &str)| {
        let away = sched.record_of(node).filter(|record| record.is_away(view.wall_ms()));
        let rack = voters.iter().position(|voter| *voter == node).and_then(|at| racks[at]);
        let report = sched.record_of(node).and_then(|record| record.replicas.get(&set));
        let own = report.cloned().unwrap_or_default();
        let is_named = role == "primary" || newest.is_redundant;
        let has_failed =
            report.is_none() || own.is_broken || !["", CAN_HANG].contains(&&*own.error);
        let state = match role {
            _ if !view.is_live(node) => "unreachable",
            "witness" if report.is_some() => "voting",
            "replaced" => "outdated",
            _ if !own.is_attached && has_failed => "failed",
            _ if own.is_current && is_named => "current",
            _ if own.synced_percent.is_some() && !own.is_consistent => "syncing",
            _ if is_named => "unverified",
            _ => "outdated",
        };
        ReplicaMember {
            node: node.into(),
            role: role.into(),
            state: state.into(),
            synced_percent: own.synced_percent.filter(|_| state == "syncing"),
            can_serve: serving.contains(node),
            is_consistent: own.is_consistent && state != "unreachable",
            size_bytes: own.size_bytes,
            error: own.error,
            away_until_ms: away.map_or(0, |record| record.away_until_ms),
            shared_rack: rack.map(str::to_owned),
        }
    };
    let roles = [("primary", voters[0]), ("secondary", voters[1]), ("witness", voters[2])];
    // Such a copy matters only when no other can serve.
    let replaced = sched.replica_reports(set).filter(|(node, report)| {
        serving.is_empty() && report.is_consistent && roles.iter().all(|(_, own)| own != node)
    });
    let members: Vec<_> = roles
        .into_iter()
        .chain(replaced.map(|(node, _)| ("replaced", node)))
        .filter(|(_, node)| !node.is_empty())
        .map(member)
        .chain(sched.refused_override(owner).map(|node| ReplicaMember {
            node: node.into(),
            role: "primary".into(),
            state: "failed".into(),
            error: INCOMPLETE.into(),
            ..ReplicaMember::default()
        }))
        .collect();
    let (state, reason) = health(&members, serving.is_empty().then(|| sched.replica_wait(owner)));
    let times =
        roles[..2].iter().filter_map(|(_, node)| sched.record_of(node)?.compared_ms.get(&set));
    let compared_ms = times.max().copied().unwrap_or(0);
    Some(Replication { state: state.into(), reason, epoch: newest.epoch, members, compared_ms })
}

/// A volume's state and its reason. `wait` is why no copy can serve.
fn health(members: &[ReplicaMember], wait: Option<String>) -> (&'static str, String) {
    let is_working = |own: &&ReplicaMember| ["current", "voting"].contains(&&*own.state);
    let damage = members.iter().find(|it| it.error.starts_with(DAMAGED));
    let state = match members.iter().filter(is_working).count() {
        _ if wait.is_some() => "unavailable",
        3 if damage.is_none() => "healthy",
        _ => "degraded",
    };
    let is_healthy = state == "healthy";
    let mut reasons = Vec::new();
    // First, because the text of an alert is cut short.
    for own in members.iter().filter(|own| own.away_until_ms > 0 && own.state == "unreachable") {
        let until = schedule::text(schedule::minute(own.away_until_ms));
        reasons.push(format!("the absence of {} is planned until {until}", own.node));
    }
    reasons.extend(wait.or(damage.map(|it| it.error.clone())));
    let risky = members.iter().find(|it| is_healthy && it.error == CAN_HANG);
    reasons.extend(risky.map(|it| format!("on {}, {CAN_HANG}", it.node)));
    if let Some(rack) = members.iter().filter_map(|own| own.shared_rack.as_ref()).max() {
        let nodes = members.iter().filter(|own| own.shared_rack.as_ref() == Some(rack));
        let nodes = Vec::from_iter(nodes.map(|own| own.node.as_str())).join(" and ");
        reasons.push(match rack.is_empty() {
            true => format!("the label `rack` is missing on {nodes}"),
            false => format!("{nodes} share rack {rack}, whose loss would stop the volume"),
        });
    }
    let but = if is_healthy && !reasons.is_empty() { "but " } else { "" };
    (state, format!("{but}{}", reasons.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> [ReplicaMember; 3] {
        [("n1", "current"), ("n2", "current"), ("n3", "voting")].map(|(node, state)| {
            ReplicaMember { node: node.into(), state: state.into(), ..ReplicaMember::default() }
        })
    }

    #[test]
    fn a_planned_absence_is_named_with_its_end() {
        let mut members = members();
        members[1].away_until_ms = 1_800_000_000_000;
        assert_eq!(health(&members, None), ("healthy", String::new()));
        members[1].state = "unreachable".into();
        let reason = "the absence of n2 is planned until 2027-01-15 08:00 UTC";
        assert_eq!(health(&members, None), ("degraded", reason.into()));
    }

    #[test]
    fn a_volume_with_a_shared_rack_is_healthy_and_says_so() {
        let mut members = members();
        members[1].shared_rack = Some(String::new());
        assert_eq!(health(&members, None).1, "but the label `rack` is missing on n2");
        [0, 2].into_iter().for_each(|at| members[at].shared_rack = Some("r1".into()));
        let reason = "but n1 and n3 share rack r1, whose loss would stop the volume";
        assert_eq!(health(&members, None), ("healthy", reason.into()));
    }
}
