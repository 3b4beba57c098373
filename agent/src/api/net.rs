//! This node's network: overlay peers, tracked connections, policy traces and the ingress.

use std::net::Ipv4Addr;

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{Flow, IngressRoute, NetPeer, Trace};
use compact::BTreeMap;
use netshim::names::Directory;
use netshim::service::{self, ConnectionEntry, Place};
use records::Grants;
use sched::paths::Port;
use serde::Deserialize;

use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::{Cluster, Network, Services, Sites, ingress_authority, port_name, tenancy};
use crate::state::ServerState;

pub(super) async fn peers(State(shared): State<ServerState>) -> Answer<Vec<NetPeer>> {
    let list = |network: &Network, cluster: &Cluster| {
        let narrow = BTreeMap::from_iter(network.overlay().narrow_paths());
        let view = |(peer, session): (netshim::overlay::Peer, bool)| {
            let is_broken =
                |port: &Port| cluster.sched.is_path_broken(cluster.name(), &peer.name, *port);
            let broken = [Port::Gossip, Port::Overlay, Port::Api].into_iter().filter(is_broken);
            NetPeer {
                mtu: narrow.get(&peer.name).map(|mtu| mtu.unwrap_or_default()),
                address: peer.endpoint.to_string(),
                pods: peer.prefix4.map(|prefix| prefix.to_string()).unwrap_or_default(),
                session: session && !is_broken(&Port::Overlay),
                unreachable: broken.map(|port| port_name(&peer.name, port, cluster)).collect(),
                node: peer.name,
            }
        };
        network.overlay().peers().into_iter().map(view).collect()
    };
    shared.core.read(list).await.map(Json)
}

pub(super) async fn sites(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Sites> {
    let list = move |sites: &Sites, cluster: &Cluster, network: &Network| {
        sites.list(&grants, cluster, network)
    };
    Ok(Json(shared.core.read(list).await?))
}

/// The flock's host names, with this node's state of each.
pub(super) async fn host_owner(
    State(shared): State<ServerState>,
    Path(host): Path<String>,
) -> Answer<Option<String>> {
    let owner = move |cluster: &Cluster| tenancy::hosts(cluster).owner(&host).map(str::to_owned);
    shared.core.read(owner).await.map(Json)
}

pub(super) async fn ingress(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<IngressRoute>> {
    Ok(Json(
        shared
            .core
            .read(move |services: &Services, cluster: &Cluster| {
                services.ingress_routes(&grants, cluster)
            })
            .await?,
    ))
}

/// The CA that browsers must trust for hosts with `tls = "internal"`.
pub(super) async fn authority(State(shared): State<ServerState>) -> Answer<String> {
    let certificate = shared.core.read(ingress_authority).await?;
    Ok(Json(certificate.map_err(|error| ApiError::new(ErrorCode::Internal, error))?))
}

pub(super) async fn flows(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<Flow>> {
    let asked = |cluster: &Cluster, services: &Services| {
        (cluster.config.run.join("flows"), services.directory())
    };
    let (path, directory) = shared.core.read(asked).await?;
    // A large machine's table has millions of entries.
    Ok(Json(boxed::blocking(move || list_flows(&path, &directory, &grants)).await??))
}

fn list_flows(
    path: &std::path::Path,
    directory: &Directory,
    grants: &Grants,
) -> Result<Vec<Flow>, ApiError> {
    let names = names(directory, grants);
    let named = |(ip, port): Place| match names.get(&ip) {
        Some(name) => format!("{name}:{port}"),
        None => format!("{ip}:{port}"),
    };
    let read = std::fs::read(path);
    let read = read.map_err(|error| {
        ApiError(
            ErrorCode::Internal,
            format!("cannot read the connection table {}: {error}", path.display()),
        )
    })?;
    let view = |flow: ConnectionEntry| Flow {
        protocol: if flow.tcp { "tcp" } else { "udp" }.into(),
        client: named(flow.client),
        asked: flow.asked.map(named).unwrap_or_default(),
        replica: named(flow.replica),
        state: match flow {
            ConnectionEntry { ending: true, .. } => "ending",
            ConnectionEntry { answered: true, .. } => "open",
            _ => "asking",
        }
        .into(),
    };
    // A connection is visible to readers of an app at either end.
    let is_visible = |flow: &ConnectionEntry| {
        let mut ends = [flow.client, flow.replica].into_iter().chain(flow.asked);
        grants.reads(None) || ends.any(|(ip, _)| names.contains_key(&ip))
    };
    Ok(service::kept(&read).filter(is_visible).map(view).collect())
}

/// The addresses of the apps and replicas that the caller may read, with their names.
fn names(directory: &Directory, grants: &Grants) -> BTreeMap<Ipv4Addr, String> {
    let mut names = BTreeMap::new();
    let shown = directory.apps.iter().filter(|((namespace, _), _)| grants.reads(Some(namespace)));
    for ((namespace, app), entry) in shown {
        let service = entry.address.map(|ip| (ip, format!("{namespace}/{app}")));
        let pods = entry.pods.iter().filter(|_| !entry.borrowed);
        let pods = pods.map(|pod| (pod.ip, format!("{namespace}/{app}.{}", pod.slot)));
        for (ip, name) in service.into_iter().chain(pods) {
            names.entry(ip).or_insert(name);
        }
    }
    names
}

#[derive(Deserialize)]
pub(super) struct TraceQuery {
    from: String,
    to: String,
}

pub(super) async fn trace(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(TraceQuery { from, to }): Query<TraceQuery>,
) -> Answer<Trace> {
    let traced = shared
        .core
        .read(move |services: &Services, cluster: &Cluster, network: &Network| {
            services.trace(&from, &to, &grants, cluster, network)
        })
        .await?;
    Ok(Json(traced.map_err(|error| ApiError::new(ErrorCode::NotFound, error))?))
}
