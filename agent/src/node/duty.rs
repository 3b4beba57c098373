//! The flock's nodes as candidates for the jobs of [`tasks::duty`].

use events::ConditionReason;
use tasks::duty::{Candidate, Duty, FEATURE};

use super::{Cluster, Outbox, metrics};

/// Whether a node's build stands in for no other node, or its record is still unknown.
pub(crate) fn is_legacy(cluster: &Cluster, node: &str) -> bool {
    node != cluster.name()
        && cluster.nodes.get(node).is_none_or(|record| !record.features.contains_key(FEATURE))
}

/// The messages of a node's conditions that have one of these reasons.
pub(crate) fn conditions<'a>(
    cluster: &'a Cluster,
    node: &str,
    reasons: &[ConditionReason],
) -> Vec<&'a str> {
    let Some(record) = cluster.nodes.get(node) else { return Vec::new() };
    let all = record.condition_reasons.iter().zip(&record.conditions);
    let wanted = all.filter(|(code, _)| reasons.iter().any(|it| it.as_str() == code.as_str()));
    wanted.map(|(_, message)| message.as_str()).collect()
}

pub(crate) fn in_maintenance(cluster: &Cluster, node: &str) -> bool {
    cluster.nodes.get(node).is_some_and(|record| record.in_maintenance())
}

/// Whether ages can be trusted enough to delete by them.
pub(crate) fn do_clocks_agree(cluster: &Cluster, out: &Outbox) -> bool {
    let has_skew = |node| !conditions(cluster, node, &[ConditionReason::ClockSkew]).is_empty();
    out.has_compared_clocks && !candidates(cluster).any(|it| has_skew(it.name))
}

/// The live nodes. They all have the same order, so their names rank them.
pub(crate) fn candidates(cluster: &Cluster) -> impl Iterator<Item = Candidate<'_>> {
    let live = metrics::members(cluster).filter(|(_, state)| state.is_live());
    live.map(move |(name, _)| Candidate {
        name,
        order: 0,
        is_impaired: in_maintenance(cluster, name)
            || !conditions(cluster, name, &[ConditionReason::TaskStuck]).is_empty(),
        is_legacy: is_legacy(cluster, name),
    })
}

/// The nodes that send the flock's alerts and its heartbeat.
pub(crate) fn notifiers(cluster: &Cluster) -> Duty<'_> {
    Duty::rank(&mut candidates(cluster)).first(telemetry::alerts::NOTIFIERS)
}

/// The other nodes that can do a job at this one's request, which takes no agreement among builds.
/// Rendezvous hashing spreads such jobs over nodes and racks.
pub(crate) fn peers<'a>(cluster: &'a Cluster, is_able: &dyn Fn(&str) -> bool) -> Duty<'a> {
    let own = cluster.name();
    let others = candidates(cluster).filter(|it| it.name != own && is_able(it.name));
    Duty::rank(&mut others.map(|it| Candidate {
        order: !sched::hash::stable(&[own.as_bytes(), it.name.as_bytes()]),
        is_legacy: false,
        ..it
    }))
}
