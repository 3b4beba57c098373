//! The invariant checks.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use records::chunks;
use records::{Key, Writer};
use sched::spec::Kind;
use sched::{ClaimRecord, ClaimState, NodeRecord, Spec};

use crate::kernel::Kernel;
use crate::node::Node;

/// Checks that a machine's pods fit its capacity, respect `unique = "host"` and share no device.
///
/// # Errors
/// The violation.
pub fn machine(name: &str, record: &NodeRecord, kernel: &Kernel) -> Result<(), String> {
    let (cpu, memory, pods) = kernel.used();
    if cpu > record.cpu_milli || memory > record.memory_bytes || pods > record.pods as usize {
        return Err(format!("{name} runs more than it has: {cpu}m, {memory} B, {pods} pods"));
    }
    let mut devices = BTreeSet::new();
    let mut assigned = kernel.pods.values().flat_map(|pod| &pod.claim.record.devices);
    if let Some(device) = assigned.find(|device| !devices.insert(*device)) {
        return Err(format!("{name} has given {device} twice"));
    }
    let mut seen = BTreeSet::new();
    for pod in kernel.pods.values().filter(|p| p.claim.record.unique_host) {
        if !seen.insert((&pod.claim.spec.namespace, &pod.claim.spec.app)) {
            return Err(format!("{name} runs two of {}, which is unique", pod.claim.spec.app));
        }
    }
    Ok(())
}

/// Checks that a node's scheduler wrote only its own keys.
///
/// # Errors
/// The violation.
pub fn writer(name: &str, key: &str, delete: bool) -> Result<(), String> {
    match Key::parse(key).map(|key| key.writer()) {
        Some(Writer::Node(owner)) if owner == name => Ok(()),
        _ => Err(format!("{name} wrote {key} (delete: {delete})")),
    }
}

/// One machine as the final check sees it.
pub struct NodeSnapshot<'a> {
    pub name: &'a str,
    pub node: &'a Node,
    pub kernel: &'a Kernel,
}

/// Checks that all nodes have one view of the members, and one map.
///
/// # Errors
/// The first difference.
pub fn agreement(flock: &[NodeSnapshot<'_>]) -> Result<(), String> {
    let Some(first) = flock.first() else { return Ok(()) };
    let (view, root) = (first.node.gossip.view(), first.node.gossip.root());
    for seen in flock {
        for other in flock.iter().filter(|o| o.name != seen.name) {
            let live = seen.node.gossip.member(other.name).is_some_and(|m| m.state.is_live());
            if !live {
                return Err(format!("{} does not take {} for alive", seen.name, other.name));
            }
        }
        if seen.node.gossip.view() != view {
            return Err(format!("{} and {} see different members", first.name, seen.name));
        }
        if seen.node.gossip.root() != root {
            let differing = differing(&first.node.gossip, &seen.node.gossip);
            return Err(format!(
                "{} and {} hold different maps: {differing}",
                first.name, seen.name
            ));
        }
    }
    Ok(())
}

/// Checks that the flock has converged.
///
/// # Errors
/// The first deviation.
pub fn whole(flock: &[NodeSnapshot<'_>], acked: &BTreeMap<String, u64>) -> Result<(), String> {
    agreement(flock)?;
    let Some(first) = flock.first() else { return Ok(()) };
    let mut wanted: Vec<(&str, &str, u64, Option<Arc<Spec>>)> = Vec::new();
    let specs: Vec<gossip::Record> = first.node.gossip.versions("s/").collect();
    for record in &specs {
        let Some(Key::App(namespace, name)) = Key::parse(&record.key) else { continue };
        let whole = chunks::whole(record, |key| first.node.gossip.record(key));
        let whole = whole.ok_or_else(|| format!("{} lacks a chunk", record.key))?;
        let app = whole.body.as_deref().map(|body| wiring::read(namespace, name, body));
        let app = app
            .transpose()
            .map_err(|error| error.to_string())?
            .filter(|app| !app.submission.stopped);
        // The version that a failed update was rolled back to.
        let undone = |seen: &NodeSnapshot<'_>| {
            seen.node.sched.status(namespace, name).is_some_and(|status| status.undone)
        };
        if flock.iter().any(|seen| undone(seen) != undone(first)) {
            let whom = flock.iter().filter(|seen| undone(seen)).map(|seen| seen.name);
            let whom = whom.collect::<Vec<_>>().join(", ");
            return Err(format!("{name} is undone for {whom} alone"));
        }
        let spec = app.and_then(|app| match undone(first) {
            true => app.fallback.map(|(spec, _)| spec),
            false => Some(app.spec),
        });
        wanted.push((namespace, name, record.rev, spec));
    }
    for (key, generation) in acked {
        let found = wanted
            .iter()
            .find(|(namespace, app, ..)| sched::record::spec_key(namespace, app) == *key);
        if found.is_none_or(|(.., held, _)| held < generation) {
            return Err(format!("{key} generation {generation} was on most nodes and is lost"));
        }
    }
    for (_, app, _, spec) in &wanted {
        pods(flock, app, spec.as_deref())?;
    }
    addresses(flock)?;
    forgotten(flock)?;
    claims(flock)
}

/// Nothing is left in the map of nodes that are gone.
fn forgotten(flock: &[NodeSnapshot<'_>]) -> Result<(), String> {
    let Some(first) = flock.first() else { return Ok(()) };
    for record in first.node.gossip.range("") {
        if let Some(Writer::Node(owner)) = Key::parse(&record.key).map(|key| key.writer())
            && !flock.iter().any(|seen| seen.name == owner)
        {
            return Err(format!("{} is left of a node that is gone", record.key));
        }
    }
    Ok(())
}

/// No two pods of the flock have one address.
fn addresses(flock: &[NodeSnapshot<'_>]) -> Result<(), String> {
    let mut taken = BTreeMap::new();
    for seen in flock {
        for pod in seen.kernel.pods.values() {
            let name = format!("{} on {}", pod.claim.pod_name(), seen.name);
            if let Some(other) = taken.insert(pod.addr.ip4, name.clone()) {
                return Err(format!("{other} and {name} have the address {}", pod.addr.ip4));
            }
        }
    }
    Ok(())
}

/// Every slot of an app has exactly one ready pod of its template, and nothing else of it runs.
pub(crate) fn pods(
    flock: &[NodeSnapshot<'_>],
    app: &str,
    spec: Option<&Spec>,
) -> Result<(), String> {
    let mut want: BTreeSet<String> = BTreeSet::new();
    let mut template = 0;
    if let Some(spec) = spec {
        template = spec.template();
        match spec.kind {
            // The parts of a simulated job never finish.
            Kind::Service | Kind::Job => {
                want.extend((0..spec.replicas).map(|n| format!("{app}.{n}")))
            }
            Kind::Daemon => want.extend(flock.iter().map(|s| format!("{app}.{}", s.name))),
            // The simulator submits none; `agent/wiring/tests/flock/work.rs` covers them.
            Kind::Cron => return Err(format!("{app} is a cron job")),
        }
    }
    for seen in flock {
        for pod in seen.kernel.pods.values().filter(|p| p.claim.spec.app == app) {
            let name = pod.claim.pod_name();
            if !want.remove(&name) {
                return Err(format!("{name} on {} is one too many", seen.name));
            }
            if !pod.running || pod.stopping || pod.claim.spec.template() != template {
                return Err(format!("{name} on {} is not running the newest template", seen.name));
            }
        }
    }
    match want.first() {
        // Any further pod would violate a placement constraint, so pending is correct.
        Some(_) if spec.is_some_and(|spec| want.len() == without_place(flock, spec)) => Ok(()),
        Some(missing) => {
            let why = flock.first().map(|s| s.node.sched.why("sim", app).to_string());
            Err(format!("{missing} runs nowhere: {}", why.unwrap_or_default().replace('\n', " | ")))
        }
        None => Ok(()),
    }
}

/// The replicas that a hard spread with one pod per node cannot place. After nodes are forgotten,
/// racks differ in size, and none may exceed the smallest one's capacity by more than `max_skew`.
fn without_place(flock: &[NodeSnapshot<'_>], spec: &Spec) -> usize {
    let Some(spread) = spec.place.spread.iter().find(|spread| spread.hard) else { return 0 };
    if !spec.place.unique_host {
        return 0;
    }
    let mut domains: BTreeMap<String, u32> = BTreeMap::new();
    for seen in flock {
        let key = Key::Node(seen.name).to_string();
        let body = seen.node.gossip.get(&key).and_then(|record| record.body);
        let record = body.and_then(|body| NodeRecord::decode(&body).ok()).unwrap_or_default();
        *domains.entry(record.labels.get(&spread.by).cloned().unwrap_or_default()).or_default() +=
            1;
    }
    let most = domains.values().min().copied().unwrap_or(0) + spread.max_skew;
    let places: u32 = domains.values().map(|nodes| (*nodes).min(most)).sum();
    spec.replicas.saturating_sub(places) as usize
}

/// The map holds one claim for each pod and no other.
fn claims(flock: &[NodeSnapshot<'_>]) -> Result<(), String> {
    let Some(first) = flock.first() else { return Ok(()) };
    let mut claims: BTreeMap<(String, String), ClaimRecord> = BTreeMap::new();
    for record in first.node.gossip.range("a/") {
        let Some(body) = &record.body else { continue };
        let decoded = ClaimRecord::decode(body).map_err(|e| format!("{}: {e}", record.key))?;
        let place = (decoded.node.clone(), decoded.id.clone());
        if let Some(twin) = claims.insert(place, decoded) {
            return Err(format!("claim {} of {} has two seats", twin.id, twin.node));
        }
    }
    for seen in flock {
        for id in seen.kernel.pods.keys() {
            match claims.remove(&(seen.name.to_owned(), id.clone())) {
                Some(c) if c.ready && c.state == ClaimState::Running => {}
                Some(c) => {
                    return Err(format!("claim {id} of {} says {:?}", c.pod_name(), c.state));
                }
                None => return Err(format!("pod {id} on {} has no claim", seen.name)),
            }
        }
    }
    match claims.first_key_value() {
        Some(((node, id), c)) => {
            Err(format!("claim {id} of {} on {node} has no pod ({:?})", c.pod_name(), c.state))
        }
        None => Ok(()),
    }
}

/// Whether the maps differ, but only in tombstones that some of them lack.
#[must_use]
pub fn differ_in_tombstones_only(flock: &[NodeSnapshot<'_>]) -> bool {
    let values = |seen: &NodeSnapshot<'_>| {
        let live = seen.node.gossip.records().filter(|record| !record.is_tombstone());
        BTreeMap::from_iter(live.map(|record| (record.key, record.hash)))
    };
    flock.windows(2).any(|pair| pair[0].node.gossip.root() != pair[1].node.gossip.root())
        && flock.windows(2).all(|pair| values(&pair[0]) == values(&pair[1]))
}

/// The first keys of which two maps hold different versions.
fn differing(ours: &gossip::Gossip, theirs: &gossip::Gossip) -> String {
    let versions = |gossip: &gossip::Gossip| -> BTreeMap<String, (u64, u64, bool)> {
        let version = |r: &gossip::Record| (r.rev, r.hash, r.is_tombstone());
        gossip.records().map(|r| (r.key.to_string(), version(&r))).collect()
    };
    let (ours, theirs) = (versions(ours), versions(theirs));
    let keys: compact::BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    let differ = keys.into_iter().filter(|key| ours.get(*key) != theirs.get(*key));
    let said = differ.take(4).map(|key| format!("{key} {:?} {:?}", ours.get(key), theirs.get(key)));
    said.collect::<Vec<_>>().join("; ")
}
