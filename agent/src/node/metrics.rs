//! The state that metrics and monitoring read from the core thread, and the records of alerts.

use std::path::PathBuf;

use compact::{BTreeMap, Sort as _};
use records::{Key, MonitorSettings};
use storage::volumes::Owner;
use telemetry::alerts::{self, Notification};
use telemetry::exposition::Exposition;
use telemetry::forwarder::Source;

use super::volumes::Volumes;
use super::{Cluster, Images, Limits, LocalPods, Network, Outbox, Services};

/// A pod of this node.
pub(crate) struct PodState {
    pub(crate) claim: String,
    pub(crate) namespace: String,
    pub(crate) app: String,
    pub(crate) name: String,
    pub(crate) is_ready: bool,
    pub(crate) restarts: u64,
    pub(crate) cgroup: Option<PathBuf>,
}

impl PodState {
    /// CPU microseconds and memory bytes. It reads files, so it is not for the core thread.
    pub(crate) fn cpu_and_memory(&self) -> (Option<u64>, Option<u64>) {
        self.cgroup.as_deref().map(containers::cgroup::cpu_and_memory).unwrap_or_default()
    }
}

/// One pod per name: during an update, the ready one.
pub(crate) fn pods(cluster: &Cluster, pods: &LocalPods) -> Vec<PodState> {
    let pods = pods.iter().map(|(claim, local)| {
        let known = cluster.sched.claim(claim);
        let record = known.as_deref().unwrap_or(local.record());
        PodState {
            claim: claim.clone(),
            namespace: record.namespace.clone(),
            app: record.app.clone(),
            name: record.pod_name(),
            is_ready: record.ready,
            restarts: record.restarts.into(),
            cgroup: pods.host.pod_cgroup(claim),
        }
    });
    let mut pods: Vec<PodState> = pods.collect();
    pods.stable_sort_by(|a, b| {
        (&a.name, &a.namespace, b.is_ready).cmp(&(&b.name, &b.namespace, a.is_ready))
    });
    pods.dedup_by(|a, b| (&a.name, &a.namespace) == (&b.name, &b.namespace));
    pods
}

pub(crate) fn log_sources(cluster: &Cluster, pods: &LocalPods) -> Vec<Source> {
    let sources = pods.iter().flat_map(|(claim, local)| {
        local.checkpoint.containers.iter().map(move |container| Source {
            node: cluster.config.name.clone(),
            namespace: local.record().namespace.clone(),
            pod: local.record().pod_name(),
            claim: claim.clone(),
            container: container.clone(),
            dir: pods.pod_dir(claim).join("logs"),
        })
    });
    sources.collect()
}

pub(crate) fn settings(cluster: &Cluster) -> MonitorSettings {
    let record = cluster.gossip().record(&Key::Monitor.to_string());
    record
        .and_then(|record| MonitorSettings::decode(record.body.as_deref()?).ok())
        .unwrap_or_default()
}

/// The name and state of each member, including this node.
pub(crate) fn members(cluster: &Cluster) -> impl Iterator<Item = (&str, gossip::State)> {
    let gossip = cluster.gossip();
    let others = gossip.members().filter(|member| member.name != gossip.me().name);
    others.chain([gossip.me()]).map(|member| (&*member.name, member.state))
}

/// Lasting failures that only this node observes.
pub(crate) struct Failures {
    pub(crate) conditions: Vec<String>,
    /// Volumes whose scheduled copies fail or are overdue, and the reasons.
    pub(crate) copies: Vec<(Owner, String)>,
}

pub(crate) fn failures(
    cluster: &Cluster,
    pods: &LocalPods,
    volumes: &Volumes,
    out: &Outbox,
) -> Failures {
    let mut copies = volumes.missed_copies(cluster, pods);
    copies.retain(|(owner, _)| copying_node(cluster, owner) == Some(cluster.name()));
    Failures { conditions: out.failures().cloned().collect(), copies }
}

/// The node, live or not, that should make scheduled copies of volumes. `None` if none are wanted.
pub(crate) fn copying_node<'a>(cluster: &'a Cluster, owner: &Owner) -> Option<&'a str> {
    let sched = &cluster.sched;
    let spec = match owner.is_named() {
        true => sched.copy_schedule(owner)?.0,
        false => sched.spec_of(&owner.namespace, &owner.app)?,
    };
    let status = sched.status(&spec.namespace, &spec.app)?;
    let is_wanted =
        owner.is_named() || spec.kind == sched::spec::Kind::Daemon || owner.slot < status.desired;
    let is_copied = sched.volumes_of(owner)?.iter().any(|volume| volume.copy.is_some());
    if status.stopped || !is_wanted || !is_copied {
        return None;
    }
    if sched.kind_of(owner).is_mounted() {
        return cluster.reader_of(owner);
    }
    let holders = sched.holders(owner);
    let current = holders.filter(|(_, files)| !files.old_copy);
    current.max_by_key(|(_, files)| files.epoch).map(|(node, _)| node)
}

/// The notifications that nodes have published, each with its sender.
pub(crate) fn published_alerts(cluster: &Cluster) -> Vec<(String, Notification)> {
    let decode = |record: gossip::Record| {
        Some((record.writer.to_string(), Notification::decode(record.body.as_deref()?).ok()?))
    };
    cluster.gossip().range(alerts::PREFIX).filter_map(decode).collect()
}

/// Writes the records that have changed, and deletes those that are not wanted.
pub(super) fn publish_alerts(
    mut wanted: BTreeMap<String, Vec<u8>>,
    cluster: &mut Cluster,
    out: &mut Outbox,
) {
    let prefix = format!("{}{}/", alerts::PREFIX, cluster.name());
    for record in Vec::from_iter(cluster.gossip().range(&prefix)) {
        let body = wanted.remove(&*record.key);
        if body.as_deref() != record.body.as_deref() {
            cluster.write(&record.key, body, out);
        }
    }
    for (key, body) in wanted {
        cluster.write(&key, Some(body), out);
    }
}

/// The counters of gossip, overlay, DNS, limits and the core thread.
pub(crate) fn counters(
    cluster: &Cluster,
    network: &Network,
    images: &Images,
    services: &Services,
    outbox: &Outbox,
    limits: &Limits,
) -> Exposition {
    // No `..`: a new counter does not compile until it is exported.
    let gossip::Stats { accepted, refused, sent: frames, health, delay_us, records } =
        cluster.gossip().stats();
    let gossip::driver::DriverStats {
        received,
        sent,
        sent_bytes,
        unsent,
        too_long,
        slow_calls,
        slowest_us,
    } = cluster.socket_stats();
    let netshim::names::Stats { questions, outside, failed } = network.overlay().dns_stats();
    let overlay = network.overlay().stats();
    let mut out = Exposition::default();
    let mut add = |name: &str, value: u64, help: &str| out.family(name, help).sample(&[], value);
    add(
        "gossip_accepted_frames_total",
        accepted,
        "Gossip frames that were authenticated and accepted.",
    );
    add(
        "gossip_refused_datagrams_total",
        refused,
        "Gossip datagrams refused as unauthenticated or replayed.",
    );
    add("gossip_sent_frames_total", frames, "Gossip frames sent.");
    add(
        "gossip_health_score",
        health.into(),
        "Gossip health score of this node, from 0 (healthy) to 8 (its probes keep failing).",
    );
    add(
        "gossip_delay_seconds",
        delay_us,
        "How much later than usual this node's timers and its peers' answers are.",
    );
    add("gossip_records", records as u64, "Records in the cluster state, including tombstones.");
    add("gossip_received_datagrams_total", received, "Gossip datagrams received.");
    add("gossip_sent_datagrams_total", sent, "Gossip datagrams sent.");
    add("gossip_sent_bytes_total", sent_bytes, "Gossip payload bytes sent.");
    add("gossip_send_errors_total", unsent, "Gossip datagrams that the kernel refused to send.");
    add("gossip_oversized_datagrams_total", too_long, "Gossip datagrams above the MTU.");
    add("gossip_slow_calls_total", slow_calls, "Gossip processing steps that took over 100 ms.");
    add(
        "gossip_slowest_call_seconds",
        slowest_us,
        "Duration of the longest gossip processing step.",
    );
    add("dns_queries_total", questions, "DNS queries from pods.");
    add("dns_forwarded_queries_total", outside, "DNS queries sent to the node's resolvers.");
    add("dns_failed_queries_total", failed, "Forwarded DNS queries without an answer.");
    add(
        "core_longest_turn_seconds",
        outbox.longest_turn_us(),
        "CPU time of the longest event loop iteration.",
    );
    add("agent_uptime_seconds", cluster.clock.now_us(), "Time since the agent started.");
    add("images", images.count_present() as u64, "Images on this node.");
    add(
        "published_ports",
        services.published(network).len() as u64,
        "Host ports published for apps.",
    );
    add("overlay_sessions", overlay.sessions, "Overlay peers with an established session.");
    add("overlay_offload", overlay.gso.into(), "1 if UDP segmentation offload is on.");
    add("overlay_threads", overlay.threads, "Threads that carry the pods' packets.");
    let locked_us = overlay.locked_ns / 1_000;
    add("overlay_locked_seconds_total", locked_us, "Their time waiting for or holding locks.");
    for (counter, value) in &overlay.counts {
        add(
            &format!("overlay_{}_total", counter.name()),
            *value,
            &format!("Overlay: {}.", counter.name().replace('_', " ")),
        );
    }
    out.family("overlay_dropped_packets_total", "Packets dropped by the pod network.");
    for (reason, value) in &overlay.drops {
        out.sample(&[("reason", reason.name())], *value);
    }
    limits.export(&mut out);
    out.family("nodes", "Members of the flock, as this node sees them.");
    for state in
        [gossip::State::Alive, gossip::State::Suspect, gossip::State::Dead, gossip::State::Left]
    {
        out.sample(
            &[("state", &state.to_string())],
            members(cluster).filter(|member| member.1 == state).count() as u64,
        );
    }
    out.family("build_info", "The agent's version.")
        .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1);
    out
}
