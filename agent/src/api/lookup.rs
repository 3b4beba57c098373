//! A DNS lookup from inside a pod.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;

use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::Lookup;
use netshim::names::lookup::{query, source};
use serde::Deserialize;

use super::pods::PodPath;
use crate::error::{Answer, ApiError};
use crate::node::{Cluster, LocalPods, Services};
use crate::state::ServerState;

#[derive(Deserialize)]
pub(super) struct Name {
    name: String,
}

pub(super) async fn lookup(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
    Query(Name { name }): Query<Name>,
) -> Answer<Lookup> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let not_running = format!("pod {pod} has no running container on node {}", shared.name);
    let find = move |cluster: &Cluster, pods: &LocalPods, services: &Services| {
        let record = cluster.sched.claim(&pods.find(&namespace, &pod).ok()?)?;
        let hosts = cluster.sched.spec_of(&namespace, &record.app)?.hosts.clone();
        Some((
            pods.host.pod_cgroup(&record.id)?,
            record.ip.parse::<Ipv4Addr>().ok()?,
            hosts,
            services.directory(),
        ))
    };
    let (cgroup, ip, hosts, directory) =
        shared.core.read(find).await?.ok_or(ApiError(ErrorCode::NotFound, not_running.clone()))?;
    if let Some((_, address)) = hosts.iter().find(|(host, _)| host.eq_ignore_ascii_case(&name)) {
        return Ok(Json(Lookup {
            status: "NOERROR".into(),
            addresses: vec![address.to_string()],
            source: "`hosts` in the app's spec".into(),
        }));
    }
    let netns =
        super::usage::any_process(&cgroup, |pid| File::open(format!("/proc/{pid}/ns/net")).ok())
            .ok_or(ApiError(ErrorCode::NotFound, not_running))?;
    let (source, (sender, receiver)) =
        (source(&directory, ip, &name).into(), tokio::sync::oneshot::channel());
    std::thread::spawn(move || sender.send(query(netns.as_fd(), ip, &name)));
    let answer = receiver.await.map_err(std::io::Error::other).flatten();
    let (status, addresses) = answer.map_err(|error| {
        ApiError(ErrorCode::InvalidRequest, format!("DNS lookup failed: {error}"))
    })?;
    Ok(Json(Lookup {
        status: status.into(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        source,
    }))
}
