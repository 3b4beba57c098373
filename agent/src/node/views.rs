//! Nodes, apps, pods and the node's status as the API shows them.

mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use client::types::{
    App, AppDetail, Node as NodeView, NodeCondition, Only, Pod, PodUsage, Status, Why,
};
use compact::{BTreeMap, BTreeSet, Sort as _};
use events::{Condition, Entry as _};
use records::Grants;
use sched::spec::{Schedule, schedule};
use sched::{AppStatus, ClaimRecord, NodeRecord, Sched};
use storage::volumes::Owner;

pub(crate) use self::volumes::{files_of, files_only_on, named_volumes_page, unused_files_only_on};
use super::pods::LocalPod;
use super::services::unpublished;
use super::{Cluster, LocalPods, Network, Outbox, Page, Services};

/// The names of all members, including this node, sorted.
pub(crate) fn member_names(cluster: &Cluster) -> Vec<String> {
    let gossip = cluster.gossip();
    let members = std::iter::once(gossip.me()).chain(gossip.members());
    let mut names: Vec<String> = members.map(|member| member.name.to_string()).collect();
    names.stable_sort();
    names
}

/// A page of these members. Those forgotten in the meantime are left out.
pub(crate) fn nodes_page(
    cluster: &Cluster,
    names: &[String],
    grants: &Grants,
    after: Option<&str>,
) -> Page<NodeView> {
    let from = after.map_or(0, |after| names.partition_point(|name| name.as_str() <= after));
    let rest = names.get(from..).unwrap_or_default();
    Page::take(rest.iter().map(|name| (name, node(cluster, name, grants))), String::clone)
}

/// A node, without conditions that name apps which the caller may not read.
pub(crate) fn node(cluster: &Cluster, name: &str, grants: &Grants) -> Option<NodeView> {
    let member = cluster.gossip().member(name)?;
    let blank = NodeRecord::default();
    let record = cluster.nodes.get(name).map_or(&blank, Arc::as_ref);
    let (cpu, memory, pods) = cluster.sched.used(name);
    // Nodes of older builds publish no reasons.
    let reasons = record.condition_reasons.iter().cloned().chain(std::iter::repeat(String::new()));
    let conditions = visible(cluster, reasons.zip(record.conditions.iter().cloned()), grants);
    Some(NodeView {
        name: member.name.to_string(),
        state: member.state.to_string(),
        address: member.addr.to_string(),
        labels: record.labels.clone(),
        cpu_milli: record.cpu_milli,
        cpu_free_milli: record.cpu_milli.saturating_sub(cpu),
        memory_bytes: record.memory_bytes,
        memory_free_bytes: record.memory_bytes.saturating_sub(memory),
        pods,
        rtt_us: u64::from(member.rtt_us),
        api: record.api.clone(),
        other_addresses: record.reach.local.clone(),
        nat_addresses: record.reach.translated.clone(),
        behind_nat: record.reach.neighbours.is_some(),
        prefix: record.v4_prefix.clone(),
        version: record.version.clone(),
        commit: record.commit.clone(),
        draining: record.drain,
        conditions: messages(&conditions),
        condition_details: conditions,
        wish: record.availability.clone(),
        away_until_ms: u64::from(record.is_away(cluster.clock.wall_ms())) * record.away_until_ms,
        has_gate: record.has_gate,
        cleared: record.is_cleared && member.state.is_live(),
        // It may name an app of any namespace.
        waits_for: if grants.reads(None) && member.state.is_live() {
            record.waits_for.clone()
        } else {
            String::new()
        },
        boot: record.boot,
        label_from: BTreeMap::clone(&record.label_from),
        uuid: record.uuid.clone(),
        kernel: record.kernel.clone(),
        boot_state: record.state.clone(),
        booted_ms: record.booted_ms,
        phase: record.phase.clone(),
        image: record.image.clone(),
        kept: record.kernel_confirmed,
        build: record.build.clone(),
        installed: record.installed,
        slot: record.slot.clone(),
        on_trial: record.on_trial,
        boots_peers: record.boots_peers,
        dhcp_server: record.dhcp_server.clone(),
        bios: record.bios,
        switches: record.switches.clone(),
        behind: false,
        devices: record.devices.clone(),
        devices_used: cluster.sched.devices_used(name),
        tiebreaker: record.tiebreaker,
        built_without: sched::spec::BuildFeature::ALL
            .iter()
            .filter(|it| !it.is_in(&record.features))
            .map(ToString::to_string)
            .collect(),
        floating: record
            .floating
            .iter()
            .map(|(ip, it)| (ip.to_string(), it.role.name().into()))
            .collect(),
        interfaces: ::pods::grants::interfaces(&record.features),
    })
}

/// The conditions, given as reason and message, that these grants show.
fn visible(
    cluster: &Cluster,
    conditions: impl Iterator<Item = (String, String)>,
    grants: &Grants,
) -> Vec<NodeCondition> {
    let shown = conditions.filter(|(_, message)| !names_hidden_app(cluster, message, grants));
    shown.map(|(reason, message)| NodeCondition { reason, message }).collect()
}

fn messages(conditions: &[NodeCondition]) -> Vec<String> {
    conditions.iter().map(|condition| condition.message.clone()).collect()
}

/// Whether a text contains the `NAMESPACE/APP` of an app that these grants do not show.
fn names_hidden_app(cluster: &Cluster, text: &str, grants: &Grants) -> bool {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-./".contains(c));
    let namespaces = words.filter_map(|word| Some(word.split_once('/')?.0));
    let exists = |namespace: &str| {
        let first = (namespace.to_owned(), String::new());
        cluster.apps.range(first..).next().is_some_and(|((found, _), _)| found == namespace)
    };
    !grants.reads(None)
        && namespaces.into_iter().any(|name| !grants.reads(Some(name)) && exists(name))
}

/// Pods by app and claim id, including those on lost nodes until they are replaced.
pub(crate) fn pods_page(cluster: &Cluster, only: &Only, after: Option<&str>) -> Page<Pod> {
    claims_page(&cluster.sched, only, after, |node| cluster.is_live(node))
}

/// The current change counter, and the apps changed after `since`; `None` if all must be listed.
pub(crate) fn changed_apps(
    cluster: &Cluster,
    since: Option<u64>,
) -> (u64, Option<Vec<(String, String)>>) {
    (cluster.sched.changes(), since.and_then(|since| cluster.sched.changed(since)))
}

/// Apps with a spec, by namespace and name.
pub(crate) fn apps_page(cluster: &Cluster, only: &Only, after: Option<&str>) -> Page<App> {
    if let (Some(namespace), Some(app)) = (&only.namespace, &only.app) {
        let status = cluster.sched.status(namespace, app);
        let items = status.and_then(|status| summary(cluster, status)).into_iter().collect();
        return Page { items, next: None };
    }
    let apps = cluster.sched.apps_after(after.and_then(|after| after.split_once('/')));
    let entries = apps.map(|status| {
        let place = (status.namespace.clone(), status.app.clone());
        (place, summary(cluster, status).filter(|app| only.means(&app.namespace, &app.app)))
    });
    Page::take(entries, |(namespace, app)| format!("{namespace}/{app}"))
}

/// Deleted apps that still have pods.
pub(crate) fn leftovers_page(cluster: &Cluster, after: Option<&str>) -> Page<(String, String)> {
    let left = cluster.sched.leftovers_after(after.and_then(|after| after.split_once('/')));
    let entries = left
        .map(|(namespace, app)| ((namespace, app), Some((namespace.to_owned(), app.to_owned()))));
    Page::take(entries, |(namespace, app)| format!("{namespace}/{app}"))
}

fn summary(cluster: &Cluster, status: AppStatus) -> Option<App> {
    let spec = status.spec.as_ref()?;
    let key = (status.namespace, status.app);
    let stored = cluster.apps.get(&key);
    let stopped = status.stopped && status.running == 0;
    Some(App {
        kind: spec.kind.as_str().into(),
        labels: spec.selectable_labels(),
        next_run: spec.schedule.as_deref().filter(|_| !status.stopped).and_then(next_run),
        desired: if status.stopped { 0 } else { status.desired },
        ready: status.ready,
        available: status.available,
        generation: stored.map_or(0, |s| s.envelope.generation),
        rev: stored.map_or(0, |s| s.rev),
        stopped: status.stopped,
        on_trial: status.on_trial,
        fault: status.fault,
        undone: status.undone,
        phase: client::types::AppPhase::from(match status.rollout {
            _ if stopped => "stopped".into(),
            Some(rollout) => rollout.phase,
            None => String::new(),
        }),
        coordinator: status.coordinator,
        operator: stored.map(|s| s.operator.to_string()).unwrap_or_default(),
        address: stored
            .and_then(|s| s.envelope.address)
            .map(|ip| ip.to_string())
            .unwrap_or_default(),
        namespace: key.0,
        app: key.1,
    })
}

/// One app with its spec.
pub(crate) fn app(cluster: &Cluster, namespace: &str, app: &str) -> Option<AppDetail> {
    let summary = summary(cluster, cluster.sched.status(namespace, app)?)?;
    let stored = cluster.apps.get(&(namespace.to_owned(), app.to_owned()))?;
    let submission = stored.whole();
    let images = submission.image_records().unwrap_or_default().into_iter();
    let images = images.map(|(name, image)| (name, image.manifest_digest.to_string())).collect();
    Some(AppDetail { summary, document: submission.document, images })
}

/// Explains why an app is not in its desired state.
pub(crate) fn why(
    cluster: &Cluster,
    services: &Services,
    namespace: &str,
    app: &str,
) -> Option<Why> {
    let mut why = cluster.sched.why(namespace, app);
    // Users count submissions, not revisions of the map.
    if let Some(stored) = cluster.apps.get(&(namespace.to_owned(), app.to_owned())) {
        why.generation = stored.envelope.generation;
    }
    let mut text = why.to_string();
    let access = cluster.sched.spec_of(namespace, app).and_then(|spec| spec.host_access_advice());
    for line in services.explain(namespace, app, cluster).into_iter().chain(access) {
        text.push_str(&format!("\n{line}"));
    }
    let pod = |slot| Owner { namespace: namespace.into(), app: app.into(), slot }.to_string();
    let awaiting = why.slots.iter().filter(|slot| slot.awaits_volumes).map(|slot| pod(slot.slot));
    let named = why.slots.iter().filter_map(|slot| slot.awaits_named_volume.clone());
    let awaiting = awaiting.chain(named.collect::<BTreeSet<_>>());
    why.known.then(|| Why {
        coordinator: why.coordinator.clone(),
        text,
        unpublished: Some(unpublished(namespace, app, cluster).into_iter().collect()),
        awaiting_volumes: Some(awaiting.collect()),
    })
}

/// The number of local pods that a drain moves without moving a volume.
pub(crate) fn movable_pods(cluster: &Cluster, pods: &LocalPods) -> u32 {
    let is_movable = |record: &&ClaimRecord| {
        let spec = cluster.sched.spec_of(&record.namespace, &record.app);
        let is_bound = !record.volumes.is_empty() || spec.is_some_and(|it| it.is_bound_to_node());
        !record.daemon && !record.state.is_over() && !is_bound
    };
    pods.iter().map(|(_, pod)| pod.record()).filter(is_movable).count() as u32
}

/// The local pods with their limits, and the cgroups from which their usage is read.
pub(crate) fn usage_sources(
    cluster: &Cluster,
    pods: &LocalPods,
) -> Vec<(PodUsage, Option<PathBuf>)> {
    let source = |(claim, local): (&String, &LocalPod)| {
        let record = local.record();
        let spec = cluster.sched.spec_of(&record.namespace, &record.app);
        let limited = spec.is_none_or(|s| s.containers.iter().all(|c| c.memory_bytes.is_some()));
        let known = PodUsage {
            namespace: record.namespace.clone(),
            app: record.app.clone(),
            name: record.pod_name(),
            claim: claim.clone(),
            cpu_milli: record.cpu_milli,
            memory_limit_bytes: if limited { record.memory_bytes } else { 0 },
            ..PodUsage::default()
        };
        (known, pods.host.pod_cgroup(claim))
    };
    pods.iter().map(source).collect()
}

/// This node's status, without anything about apps that the caller may not read.
pub(crate) fn status(
    cluster: &Cluster,
    network: &Network,
    pods: &LocalPods,
    services: &Services,
    out: &Outbox,
    grants: &Grants,
) -> Status {
    let gossip = cluster.gossip();
    let live = gossip.members().filter(|m| m.state.is_live() && m.name != gossip.me().name);
    let stats = network.overlay().stats();
    let drops = stats.drops.iter().map(|(why, n)| (format!("drop_{}", why.name()), *n));
    let counts = stats.counts.iter().map(|(what, n)| (what.name().to_owned(), *n));
    let nowhere = cluster.apps.iter().filter(|(_, stored)| !stored.envelope.stopped);
    let nowhere = nowhere.flat_map(|((namespace, app), _)| {
        let ports = unpublished(namespace, app, cluster).into_iter();
        ports.map(move |(_, error)| Condition::PortUnpublished {
            app: format!("{namespace}/{app}"),
            error,
        })
    });
    let nowhere = nowhere.map(|condition| (condition.code().to_owned(), condition.to_string()));
    let conditions = visible(cluster, out.conditions().chain(nowhere), grants);
    let mut published = services.published(network);
    published.retain(|port| grants.reads(port.app.split_once('/').map(|(namespace, _)| namespace)));
    Status {
        name: cluster.config.name.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        flock: cluster.credentials.info.name.clone(),
        boot: gossip.me().generation,
        joined: cluster.has_joined(),
        network_ready: network.addresses.is_some(),
        alive: u32::try_from(live.count()).unwrap_or(u32::MAX).saturating_add(1),
        records: u64::try_from(gossip.stats().records).unwrap_or(u64::MAX),
        map_root: format!("{:016x}", gossip.root()),
        // The API thread fills these in: the core thread reads no files.
        rss_bytes: 0,
        own_bytes: 0,
        tasks: Vec::new(),
        longest_turn_us: out.longest_turn_us(),
        uptime_ms: cluster.clock.now_us() / 1000,
        layers: pods.host.layering.clone(),
        conditions: messages(&conditions),
        condition_details: conditions,
        overlay: counts.chain(drops).filter(|(_, n)| *n > 0).collect(),
        published,
    }
}

fn next_run(schedule: &Schedule) -> Option<String> {
    let next = schedule.times().ok()?.next(schedule::minute(setup::host::wall_ms()))?;
    Some(schedule::text(next))
}

fn claims_page(
    sched: &Sched,
    only: &Only,
    after: Option<&str>,
    is_live: impl Fn(&str) -> bool,
) -> Page<Pod> {
    let spec = |record: &ClaimRecord| sched.spec_of(&record.namespace, &record.app);
    let reason = |record: &ClaimRecord| {
        let lacking = spec(record).map(|spec| spec.lacking_host_access()).unwrap_or_default();
        match (record.said(), lacking.join(", ")) {
            (said, lacking) if lacking.is_empty() || said == sched::record::UNREADY_TEXT => said,
            (said, lacking) if said.is_empty() => format!("lacks host access: {lacking}"),
            (said, lacking) => format!("{said}; lacks host access: {lacking}"),
        }
    };
    let view = |record: &ClaimRecord| Pod {
        namespace: record.namespace.clone(),
        app: record.app.clone(),
        name: record.pod_name(),
        node: record.node.clone(),
        node_alive: is_live(&record.node),
        state: record.state.as_str().to_owned(),
        over: record.state.is_over(),
        ready: sched.is_ready(record),
        primary: record.primary,
        ip: record.ip.clone(),
        restarts: record.restarts,
        reason: reason(record),
        host_access: sched
            .spec_of_pod(record)
            .or_else(|| spec(record))
            .map(|spec| spec.host_access.to_vec())
            .unwrap_or_default(),
        generation: sched.version_of(record),
        started_ms: record.started_ms,
        labels: spec(record).map(|spec| spec.selectable_labels()).unwrap_or_default(),
        claim: record.id.clone(),
        devices: record.devices.clone(),
    };
    if let (Some(namespace), Some(app)) = (&only.namespace, &only.app) {
        let claims = sched.claims_of(namespace, app, after);
        return Page::take(claims.map(|r| (r.id.clone(), Some(view(&r)))), |id| id);
    }
    let after = after.and_then(|after| {
        let (id, key) = after.split_once('\0')?;
        key.split_once('\0').map(|(namespace, app)| (namespace, app, id))
    });
    let entries = sched.claims_by_app(after).map(|record| {
        let pod = only.means(&record.namespace, &record.app).then(|| view(&record));
        (record, pod)
    });
    Page::take(entries, |r| [r.id.as_str(), &r.namespace, &r.app].join("\0"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::SeedableRng as _;
    use sched::{ClaimState, Config, Input};

    use super::*;
    use crate::event_loop::thread_cpu;

    const NODES: u32 = 1_000;
    const CLAIMS: u32 = 12_000;
    /// Of apps of ten replicas.
    const APPS: u32 = CLAIMS / 10;

    /// A scheduler that knows a large flock.
    fn large() -> Sched {
        let mut sched = Sched::new(Config::new("me"), 0);
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut out = Vec::new();
        for n in 0..CLAIMS {
            let node = format!("n{}", n % NODES);
            let record = ClaimRecord {
                namespace: "default".into(),
                app: format!("app{}", n % APPS),
                node: node.clone(),
                slot: n / APPS,
                seq: 1,
                state: ClaimState::Running,
                ready: true,
                ip: "10.1.2.3".into(),
                id: sched::record::claim_id(&node, u64::from(n)),
                seat: n / NODES,
                ..ClaimRecord::default()
            };
            let key = sched::record::claim_key(&node, n / NODES);
            let body = record.encode();
            let input = Input::Record { key: &key, body: Some(&body), writer: &node };
            sched.step(u64::from(n), 0, input, &mut rng, &mut out);
        }
        sched
    }

    /// The whole list, and the CPU time of each page.
    fn all(sched: &Sched, only: &Only) -> (Vec<Pod>, Vec<Duration>) {
        let (mut pods, mut after, mut pages) = (Vec::new(), None, Vec::new());
        loop {
            let began = thread_cpu();
            let page = claims_page(sched, only, after.as_deref(), |_| true);
            pages.push(thread_cpu() - began);
            pods.extend(page.items);
            after = page.next;
            if after.is_none() {
                return (pods, pages);
            }
        }
    }

    #[test]
    fn a_long_list_is_made_in_short_pages_and_is_complete() {
        let sched = large();
        let (pods, pages) = all(&sched, &Only::default());
        assert_eq!(pods.len(), CLAIMS as usize);
        assert!(pods.is_sorted_by(|a, b| (&a.app, &a.claim) < (&b.app, &b.claim)), "each once");
        assert!(pages.len() > 3, "{pages:?}");
    }

    #[test]
    fn one_apps_pods_are_found_without_a_full_scan() {
        let sched = large();
        let only = Only { namespace: Some("default".into()), app: Some("app7".into()) };
        let (pods, pages) = all(&sched, &only);
        assert_eq!(pods.len(), (CLAIMS / APPS) as usize);
        assert!(pods.iter().all(|pod| pod.app == "app7"));
        // CPU time, because a thread that waits for a processor makes more pages.
        let (own, whole): (Duration, Duration) =
            (pages.iter().sum(), all(&sched, &Only::default()).1.iter().sum());
        assert!(own < whole / 20, "{own:?} of {whole:?}");
    }
}
