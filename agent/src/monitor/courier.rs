//! Delivers alerts and heartbeats, through another node if this one cannot.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::{Endpoint, routes};
use quelea_http::{Client, Url};
use records::MonitorSettings;
use rustls::ClientConfig;
use serde_json::Value;
use tasks::Error;

use crate::calls::Core;
use crate::node::{Cluster, duty, metrics};
use crate::state::ServerState;

/// The peers that are asked for one delivery. The next delivery continues behind them.
const PEERS_MAX: usize = 2;
/// Covers the connection to a peer, and its own request.
const PEER_TIMEOUT: Duration = Duration::from_secs(16);

/// Why a receiver will never accept a body; `None` if it has accepted it.
pub(crate) type Rejection = Option<String>;

pub(crate) fn http_client(cluster: &Cluster) -> Client {
    Client::new(cluster.config.registry.proxy(), false, String::new())
}

/// Posts an alert to the webhook from this node. Without one it sends the heartbeat.
pub(crate) async fn send(
    http: &Client,
    settings: &MonitorSettings,
    alert: Option<&Value>,
) -> Result<Rejection, Error> {
    let url = Url::parse(if alert.is_some() { &settings.webhook } else { &settings.heartbeat })?;
    let sent = match alert {
        Some(body) => telemetry::sink::post(http, &url, body).await,
        None => telemetry::sink::get(http, &url).await,
    };
    match sent {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => Ok(Some(error.to_string())),
        Err(error) => Err(error.into()),
    }
}

pub(super) struct Courier {
    core: Core,
    http: Arc<Client>,
    tls: Arc<ClientConfig>,
    /// Counts the peers that could not help.
    failures: u32,
}

impl Courier {
    pub(super) fn new(shared: &ServerState, http: Arc<Client>, tls: Arc<ClientConfig>) -> Self {
        Self { core: shared.core.clone(), http, tls, failures: 0 }
    }

    /// As [`send`]. `own_error` keeps this node's failure for the rest of a batch, so that not each
    /// delivery waits for the same timeout.
    pub(super) async fn deliver(
        &mut self,
        alert: Option<&Value>,
        own_error: &mut Option<Error>,
    ) -> Result<Rejection, Error> {
        let settings = self.core.read(metrics::settings).await?;
        let error = match own_error.take() {
            Some(error) => error,
            None => match send(&self.http, &settings, alert).await {
                Ok(rejection) => return Ok(rejection),
                Err(error) => error,
            },
        };
        let (failures, path) = (self.failures, routes::notify());
        for (node, addr) in self.core.read(move |it: &Cluster| peers(it, failures)).await? {
            let peer = Endpoint::Https { addr, node, tls: self.tls.clone() };
            let answer = tokio::time::timeout(PEER_TIMEOUT, peer.post(&path, &alert)).await;
            if let Ok(Ok(rejection)) = answer {
                tracing::warn!(%error, %peer, "sent an alert or heartbeat through another node");
                *own_error = Some(error);
                return Ok(rejection);
            }
            self.failures = self.failures.wrapping_add(1);
        }
        Err(error)
    }
}

fn peers(cluster: &Cluster, failures: u32) -> Vec<(String, SocketAddr)> {
    let peers = duty::peers(cluster, &|node| !duty::is_legacy(cluster, node));
    let peers = peers.after_failures(failures).first(PEERS_MAX);
    let with_address = |node: &&str| Some(((*node).to_owned(), cluster.api_of(node).ok()?));
    peers.nodes().iter().filter_map(with_address).collect()
}
