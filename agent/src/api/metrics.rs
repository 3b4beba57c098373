//! Metrics for Prometheus, its list of targets, and the node's history.

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::history::{Range, Series};
use client::types::{App, Event, HttpTraffic, IngressRoute, Only, ReplicaMember};
use records::Grants;
use sched::Owner;
use serde_json::{Value, json};
use setup::host;
use telemetry::exposition::{CONTENT_TYPE, Exposition};
use telemetry::ring::Ring;

use crate::error::{Answer, ApiError};
use crate::node::metrics::{self, PodState};
use crate::node::{Cluster, LocalPods, Outbox, Services, UsedVolume, Volumes, replicas};
use crate::state::ServerState;

pub(super) async fn scrape(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Result<Response, ApiError> {
    let Json(mut coordinated) = super::apps::list(
        State(shared.clone()),
        Extension(grants.clone()),
        Query(Only::default()),
        Query::default(),
    )
    .await?;
    coordinated.retain(|app| *app.coordinator == *shared.name);
    let mut in_use = shared.core.read(Volumes::in_use).await?;
    in_use.retain(|volume| grants.reads(Some(&volume.owner.namespace)));
    let own = grants.clone();
    let volumes =
        shared.core.read(move |cluster: &Cluster| replicas::own_volumes(cluster, &own)).await?;
    let read = move |cluster: &Cluster, pods: &LocalPods, services: &Services| {
        let mut pods = metrics::pods(cluster, pods);
        pods.retain(|pod| grants.reads(Some(&pod.namespace)));
        (pods, services.ingress_routes(&grants, cluster))
    };
    let (local, routes) = shared.core.read(read).await?;
    let mut out = shared.core.read(metrics::counters).await?;
    let failures = shared.core.read(metrics::failures).await?;
    out.family("node_failures", "Number of node conditions that make the node unhealthy.")
        .sample(&[], failures.conditions.len() as u64);
    out.family(
        "node_missed_copies",
        "Replicas and named volumes whose scheduled copies fail or are overdue.",
    )
    .sample(&[], failures.copies.len() as u64);
    machine(&mut out, &shared);
    crate::machine::health::metrics(&mut out, &shared.machine);
    crate::monitor::health::metrics(&mut out, &shared.monitor.tasks);
    apps(&mut out, &coordinated);
    pods(&mut out, &local);
    volume_usage(&mut out, &in_use);
    pools(&mut out, &shared.core.read(crate::node::list_pools).await?);
    replicated_volumes(&mut out, &volumes);
    ingress(&mut out, routes);
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], out.text).into_response())
}

fn machine(out: &mut Exposition, shared: &ServerState) {
    let usage = super::usage::machine(None);
    let net = usage.net.unwrap_or_default();
    let mut add = |name: &str, value: u64, help: &str| out.family(name, help).sample(&[], value);
    add("node_cpus", usage.cpus_milli / 1000, "Number of CPUs of the node.");
    add("node_cpu_seconds_total", usage.cpu_us, "Busy time of all CPUs.");
    add("node_memory_bytes", usage.memory_total_bytes, "Total memory of the node.");
    add(
        "node_memory_used_bytes",
        usage.memory_bytes,
        "Memory in use on the node (total minus available).",
    );
    add(
        "node_received_bytes_total",
        net.received_bytes,
        "Bytes received on all network interfaces.",
    );
    add("node_sent_bytes_total", net.sent_bytes, "Bytes sent on all network interfaces.");
    add("agent_cpu_seconds_total", usage.agent_cpu_us, "CPU time of the agent.");
    add("agent_resident_bytes", usage.agent_rss_bytes, "Resident memory of the agent.");
    if let Some((size, free)) = shared.disk_space() {
        add("disk_size_bytes", size, "Size of the state disk.");
        add("disk_free_bytes", free, "Free space on the state disk, less its reserve.");
    }
    if let Some((inodes, free)) = shared.disk_inodes() {
        add("disk_inodes", inodes, "Inodes of the state disk.");
        add("disk_free_inodes", free, "Free inodes of the state disk, less its reserve.");
    }
}

/// Only an app's coordinator exports it, so that the series do not multiply by the nodes.
fn apps(out: &mut Exposition, apps: &[App]) {
    let mut add = |name: &str, value: fn(&App) -> u64, help: &str| {
        out.family(name, help);
        for app in apps {
            out.sample(&[("namespace", &app.namespace), ("app", &app.app)], value(app));
        }
    };
    add("app_desired_replicas", |app| app.desired.into(), "Desired replicas of the app.");
    add("app_ready_replicas", |app| app.available.into(), "Replicas ready, in any version.");
    add("app_updated_replicas", |app| app.ready.into(), "Replicas ready in the newest version.");
    add("app_generation", |app| app.generation, "Number of times the app's spec was submitted.");
    add(
        "app_degraded",
        |app| app.is_degraded().into(),
        "1 if the app lacks replicas or has failed.",
    );
}

fn pods(out: &mut Exposition, pods: &[PodState]) {
    let usage: Vec<_> = pods.iter().map(PodState::cpu_and_memory).collect();
    let mut add = |name: &str, value: &dyn Fn(usize) -> Option<u64>, help: &str| {
        out.family(name, help);
        for (pod, value) in pods.iter().enumerate().filter_map(|(n, pod)| Some((pod, value(n)?))) {
            out.sample(
                &[("namespace", &pod.namespace), ("app", &pod.app), ("pod", &pod.name)],
                value,
            );
        }
    };
    add("pod_ready", &|n| Some(pods[n].is_ready.into()), "1 if the pod's probes pass.");
    add("pod_restarts_total", &|n| Some(pods[n].restarts), "Restarts of the pod's containers.");
    add("pod_cpu_seconds_total", &|n| usage[n].0, "CPU time used by the pod.");
    add("pod_memory_bytes", &|n| usage[n].1, "Memory used by the pod, including page cache.");
}

fn volume_usage(out: &mut Exposition, volumes: &[UsedVolume]) {
    let mut add = |name: &str, value: fn(&storage::disk::VolumeUsage) -> u64, help: &str| {
        out.family(name, help);
        for UsedVolume { owner, kind, name, usage } in volumes {
            let labels =
                [("namespace", &*owner.namespace), ("volume", name), ("kind", kind.name())];
            out.sample(&labels, value(usage));
        }
    };
    add("volume_used_bytes", |it| it.used_bytes, "Space used by a volume that a pod mounts.");
    add("volume_free_bytes", |it| it.free_bytes, "What can still be written to the volume.");
    add("volume_limit_bytes", |it| it.limit_bytes, "Size of the volume or its share; 0 for none.");
    add("volume_limit_inodes", |it| it.limit_inodes, "Inodes of its own; 0 for no fixed number.");
    add("volume_free_inodes", |it| it.free_inodes, "Those of them that are free.");
}

fn pools(out: &mut Exposition, pools: &[client::types::Pool]) {
    let mut add = |name: &str, value: fn(&client::types::Pool) -> u64, help: &str| {
        out.family(name, help);
        for pool in pools {
            out.sample(&[("pool", &*pool.id), ("class", &*pool.class)], value(pool));
        }
    };
    add("pool_online", |it| it.is_usable().into(), "1 if pods can start on the pool.");
    add("pool_size_bytes", |it| it.bytes, "Size of the pool's file system.");
    add("pool_free_bytes", |it| it.free_bytes, "What can still be written to the pool.");
    add("pool_inodes", |it| it.inodes, "Inodes of the pool; 0 for no fixed number.");
    add("pool_free_inodes", |it| it.free_inodes, "Those of them that are free.");
}

fn replicated_volumes(out: &mut Exposition, volumes: &[(Owner, bool, ReplicaMember)]) {
    let mut add = |name: &str, value: fn(bool, &ReplicaMember) -> u64, help: &str| {
        out.family(name, help);
        for (owner, is_healthy, own) in volumes {
            let labels = [("namespace", &*owner.namespace), ("volume", &*owner.app)];
            out.sample(&labels, value(*is_healthy, own));
        }
    };
    add(
        "volume_degraded",
        |is_healthy, _| (!is_healthy).into(),
        "1 if the replicated volume lacks a current copy or its witness.",
    );
    add(
        "volume_primary",
        |_, own| (own.role == "primary").into(),
        "1 if this copy is the primary.",
    );
    add(
        "volume_copy_current",
        |_, own| (own.state == "current").into(),
        "1 if this copy has all acknowledged writes.",
    );
    add(
        "volume_synced_percent",
        |_, own| own.synced_percent.map_or(100 * u64::from(own.state == "current"), u64::from),
        "Progress of this copy's resynchronisation.",
    );
}

type Labels<'a> = [(&'a str, &'a str); 2];

fn ingress(out: &mut Exposition, mut routes: Vec<IngressRoute>) {
    out.family("certificate_expiry_timestamp_seconds", "When a host's certificate expires.");
    let hosts: compact::BTreeMap<_, _> =
        routes.iter().filter_map(|route| Some((route.host.clone(), route.expires_s?))).collect();
    for (host, expires_s) in hosts {
        out.sample(&[("host", &host)], expires_s.saturating_mul(1_000_000));
    }
    routes.retain(|route| !route.traffic.latency_counts.is_empty());
    routes.dedup_by(|a, b| a.app == b.app);
    let apps: Vec<(Labels<'_>, &HttpTraffic)> = routes
        .iter()
        .filter_map(|route| {
            let (namespace, app) = route.app.split_once('/')?;
            Some(([("namespace", namespace), ("app", app)], &route.traffic))
        })
        .collect();
    out.family("ingress_requests_total", "HTTP responses of the ingress, by status class.");
    for ([namespace, app], traffic) in &apps {
        for (status, count) in
            ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(traffic.responses)
        {
            out.sample(&[*namespace, *app, ("status", status)], count);
        }
    }
    out.family("ingress_received_bytes_total", "Bytes of request bodies received by the ingress.");
    apps.iter().for_each(|(labels, traffic)| out.sample(labels, traffic.received_bytes));
    out.family("ingress_sent_bytes_total", "Bytes of response bodies sent by the ingress.");
    apps.iter().for_each(|(labels, traffic)| out.sample(labels, traffic.sent_bytes));
    out.family(
        "ingress_request_duration_seconds",
        "Time from an ingress request to its response headers.",
    );
    for (labels, traffic) in &apps {
        out.histogram(
            labels,
            &traffic.latency_bounds_ms,
            &traffic.latency_counts,
            traffic.latency_sum_us,
        );
    }
}

/// Prometheus's HTTP service discovery. Dead nodes stay, so that their `up` is 0.
pub(super) async fn targets(
    shared: State<ServerState>,
    grants: Extension<Grants>,
) -> Answer<Value> {
    let nodes = super::machine::nodes(shared, grants)
        .await?
        .0
        .nodes
        .into_iter()
        .filter(|node| !node.api.is_empty());
    let target = |node: client::types::Node| {
        let labels = json!({ "node": node.name, "rack": node.labels.get("rack").map_or("", String::as_str) });
        json!({ "targets": [node.api], "labels": labels })
    };
    Ok(Json(nodes.map(target).collect()))
}

pub(super) async fn history(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(range): Query<Range>,
) -> Answer<Vec<Series>> {
    let found =
        Ring::open(&shared.state).and_then(|ring| ring.query(host::wall_ms() / 1000, &range));
    let mut all = found.map_err(|error| {
        ApiError(
            ErrorCode::Internal,
            format!("cannot read the metrics history of node {}: {error}", shared.name),
        )
    })?;
    all.retain(|series| {
        series.name.split_once('/').is_none_or(|(namespace, _)| grants.reads(Some(namespace)))
    });
    all.iter_mut().for_each(|series| series.node = shared.name.to_string());
    Ok(Json(all))
}

pub(super) async fn events(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Path(namespace): Path<String>,
) -> Answer<Vec<Event>> {
    shared.core.read(move |out: &Outbox| out.events().within(&namespace, &grants)).await.map(Json)
}
