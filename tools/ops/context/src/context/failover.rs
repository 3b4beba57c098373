//! Moves a command to another node when its own stops answering.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{Node, Nodes};
use client::{CONNECT_TIMEOUT, Endpoint, routes};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::{Context, LOCAL_SOCKET, https};
use crate::dev_flocks;
use crate::failure::{Code, failure};

/// This many other nodes are tried, all at once.
const CANDIDATES_MAX: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Shared by the concurrent waits of a command.
#[derive(Default)]
pub(super) struct Failover {
    candidates: OnceCell<Vec<Endpoint>>,
    /// The node that answered last, and when.
    found: Mutex<Option<(Endpoint, Instant)>>,
    /// Held during a search, so that one serves all waits.
    search: tokio::sync::Mutex<()>,
}

impl Failover {
    fn found(&self) -> Option<(Endpoint, Instant)> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Context {
    /// Learns the addresses of other nodes, while this one can still tell them.
    pub async fn prepare_failover(&self) {
        self.failover.candidates.get_or_init(|| self.candidates(&[])).await;
    }

    /// The same operator, connected to a node that is not among those about to go down. `None` if
    /// no other answers, or if this command runs on one of their machines.
    pub async fn away_from(&self, leaving: &[Node]) -> Option<Self> {
        let connected = ask(&self.endpoint).await?.answered_by;
        if leaving.iter().all(|node| node.name != connected) {
            return Some(self.at(self.endpoint.clone()));
        }
        if matches!(self.endpoint.transport(), Endpoint::Unix(it) if it == Path::new(LOCAL_SOCKET))
        {
            return None;
        }
        Some(self.at(first_answer(self.candidates(leaving).await.into_iter()).await?))
    }

    async fn candidates(&self, except: &[Node]) -> Vec<Endpoint> {
        let is_wanted = |name: &String| except.iter().all(|node| node.name != *name);
        if let Endpoint::Unix(path) = self.endpoint.transport()
            && path != Path::new(LOCAL_SOCKET)
        {
            // The addresses of a dev flock exist only in its own namespaces.
            let nodes = dev_flocks::read().map(|dev| dev.nodes).unwrap_or_default();
            let count =
                if nodes.iter().any(|it| it.socket() == *path) { CANDIDATES_MAX } else { 0 };
            let nodes = nodes.iter().filter(|node| is_wanted(&node.name));
            return nodes.take(count).map(|node| Endpoint::Unix(node.socket())).collect();
        }
        let Some(Nodes { mut nodes, answered_by, .. }) = ask(&self.endpoint).await else {
            return Vec::new();
        };
        nodes.retain(|it| it.state == "alive" && it.name != answered_by && is_wanted(&it.name));
        // Neighbours in the list tend to share a rack.
        let spread = nodes.iter().step_by(nodes.len().div_ceil(CANDIDATES_MAX).max(1));
        let bundle = self.bundle.as_deref();
        let all = spread.flat_map(|it| it.api_addresses().into_iter().map(move |addr| (it, addr)));
        all.filter_map(|(it, addr)| https(&it.name, addr, bundle).ok()).collect()
    }

    /// The same operator, connected to the node that [`Self::fail_over`] has found last.
    #[must_use]
    pub fn after_failover(&self) -> Self {
        let endpoint = self.failover.found().map_or_else(|| self.endpoint.clone(), |it| it.0);
        Self { is_restoring: self.is_restoring, ..self.at(endpoint) }
    }

    /// Whether this context's node answers.
    pub async fn answers(&self) -> bool {
        ask(&self.endpoint).await.is_some()
    }

    /// Looks for a node that answers, which may be the same one again.
    ///
    /// # Errors
    /// None has answered by the deadline.
    pub async fn fail_over(&self, deadline: Instant) -> Result<()> {
        let began = Instant::now();
        let _search = self.failover.search.lock().await;
        if self.failover.found().is_some_and(|(_, at)| at > began) {
            return Ok(());
        }
        let lost = self.after_failover().endpoint;
        if Instant::now() < deadline {
            self.note(format!("lost the connection to {lost}; looking for a node that answers"));
        }
        while Instant::now() < deadline {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let others = self.failover.candidates.get().into_iter().flatten();
            if let Some(endpoint) = first_answer(others.chain([&self.endpoint]).cloned()).await {
                self.note(format!("watching through {endpoint}"));
                let found = Some((endpoint, Instant::now()));
                *self.failover.found.lock().unwrap_or_else(PoisonError::into_inner) = found;
                return Ok(());
            }
        }
        let advice = "the change was submitted, and `quelea ps` shows how far it has got";
        Err(failure(Code::Unreachable, format!("lost the connection to {lost}; {advice}")))
    }
}

async fn ask(endpoint: &Endpoint) -> Option<Nodes> {
    tokio::time::timeout(2 * CONNECT_TIMEOUT, endpoint.get(&routes::nodes())).await.ok()?.ok()
}

async fn first_answer(endpoints: impl Iterator<Item = Endpoint>) -> Option<Endpoint> {
    let mut tries = JoinSet::from_iter(endpoints.map(async |it| ask(&it).await.map(|_| it)));
    loop {
        if let Ok(Some(endpoint)) = tries.join_next().await? {
            return Some(endpoint);
        }
    }
}
