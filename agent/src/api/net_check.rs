//! Tries the ports between a new node and its peers, so that a join reports no false success.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::types::NetCheck;
use client::{Endpoint, ErrorCode, routes};
use compact::Sort as _;
use records::{Grants, Verb};
use sched::paths::Port;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::body::json_body;
use crate::error::{Answer, ApiError};
use crate::node::command::ContactSeeds;
use crate::node::{Cluster, Network, port_name};
use crate::state::ServerState;

/// The peers that are tried until one works.
const PEERS_MAX: usize = 3;
const PATIENCE: Duration = Duration::from_secs(3);
const PING_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub(super) struct Only {
    node: Option<String>,
}

pub(super) async fn check(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(Only { node }): Query<Only>,
) -> Answer<NetCheck> {
    if !grants.allow(Verb::Node, None) {
        let message = "permission denied: trying the ports needs a key with the verb `node`";
        return Err(ApiError::new(ErrorCode::Forbidden, message));
    }
    if let Some(node) = node {
        return Ok(Json(NetCheck { problems: outbound(&shared, &node).await? }));
    }
    let (peers, mut problems) = shared.core.read(candidates).await?;
    for peer in peers {
        let mut found = outbound(&shared, &peer).await?;
        if found.is_empty() {
            found = inbound(&shared, &peer).await?;
        }
        if found.is_empty() {
            return Ok(Json(NetCheck::default()));
        }
        problems.extend(found);
    }
    Ok(Json(NetCheck { problems }))
}

/// The nearest peers that gossip reaches directly, or else what is wrong.
fn candidates(cluster: &Cluster) -> (Vec<String>, Vec<String>) {
    let mut peers = Vec::from_iter(cluster.gossip().members().filter(|it| it.state.is_live()));
    let known = Vec::from_iter(peers.iter().take(PEERS_MAX).map(|it| it.addr));
    peers.retain(|it| it.rtt_us > 0);
    if peers.is_empty() {
        let all = known.iter().chain(&cluster.config.join).map(ToString::to_string);
        let all = Vec::from_iter(all).join(", ");
        let (node, port) = (cluster.name(), cluster.config.ports.gossip);
        let problem = format!("UDP {port} from {node} to the other nodes ({all}) gets no answer");
        return (Vec::new(), Vec::from_iter((!all.is_empty()).then_some(problem)));
    }
    peers.stable_sort_by_key(|it| it.rtt_us);
    (peers.iter().take(PEERS_MAX).map(|it| it.name.to_string()).collect(), Vec::new())
}

/// What fails from this node to a peer.
async fn outbound(shared: &ServerState, peer: &str) -> Result<Vec<String>, ApiError> {
    let name = peer.to_owned();
    let path = shared.core.read(move |cluster: &Cluster, network: &Network| {
        let api = cluster.api_of(&name).ok()?;
        // Earlier builds and nodes in maintenance answer no pings.
        let answers = |name: &str| cluster.nodes.get(name).is_some_and(|it| it.probes.is_some());
        let overlay =
            (answers(&name) && answers(cluster.name())).then(|| network.overlay().clone());
        Some((api, overlay, [Port::Overlay, Port::Api].map(|it| port_name(&name, it, cluster))))
    });
    let Some((api, overlay, [overlay_port, api_port])) = path.await? else {
        return Ok(vec![format!("{} has no record of {peer} yet", shared.name)]);
    };
    let closed = |port| vec![format!("{port} from {} to {peer} gets no answer", shared.name)];
    if let Some(overlay) = overlay {
        overlay.take_answer(peer);
        let ping = async {
            while !overlay.take_answer(peer) {
                overlay.ping(peer);
                sleep(PING_INTERVAL).await;
            }
        };
        if timeout(PATIENCE, ping).await.is_err() {
            return Ok(closed(overlay_port));
        }
    }
    let is_open = matches!(timeout(PATIENCE, TcpStream::connect(api)).await, Ok(Ok(_)));
    Ok(if is_open { Vec::new() } else { closed(api_port) })
}

/// What fails from a peer to this node.
async fn inbound(shared: &ServerState, peer: &str) -> Result<Vec<String>, ApiError> {
    let name = peer.to_owned();
    let own = shared.core.read(move |it: &Cluster| (it.api_of(&name), it.credentials.dir.clone()));
    let (addr, credentials) = own.await?;
    let tls = identity::tls::peer(&credentials, shared.trust.clone());
    let tls = tls.map_err(|error| ApiError::new(ErrorCode::Internal, error))?;
    let endpoint = Endpoint::Https { addr: addr?, node: peer.to_owned(), tls };
    let path = format!("{}?node={}", routes::net_check(), shared.name);
    Ok(match endpoint.post::<NetCheck>(&path, &()).await {
        Ok(check) => check.problems,
        Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => Vec::new(),
        Err(error) => vec![format!("{peer} cannot try the ports of {}: {error}", shared.name)],
    })
}

pub(super) async fn contact(State(shared): State<ServerState>, body: Body) -> Answer<()> {
    let seeds: Vec<SocketAddr> = json_body(body).await?;
    shared.core.command(ContactSeeds { seeds }).await.map(Json)
}
