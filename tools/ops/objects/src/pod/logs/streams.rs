//! Keeps the log streams of many readers in one process from using up a node's connections, which
//! its deployments need too.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use client::Endpoint;
use compact::BTreeMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use ops_context::context::Context;

/// A node takes 128 connections from one address, and relays 64.
const NODE_STREAMS_MAX: usize = 96;
const RELAYED_STREAMS_MAX: usize = 48;
/// A node that has not answered at its own address is reached through a relay for this long.
const DETOUR_TIME: Duration = Duration::from_secs(60);

/// Counts as an open stream until it is dropped.
pub(super) type Permit = Vec<OwnedSemaphorePermit>;

#[derive(Debug, Default)]
pub struct Streams {
    /// By the endpoint of the first hop, and whether that relays them.
    open: Mutex<BTreeMap<(String, bool), Arc<Semaphore>>>,
    /// By node, when it has not answered.
    unreachable: Mutex<BTreeMap<String, Instant>>,
}

impl Streams {
    /// Like [`Context::reach`], but without a relay where that is possible.
    pub(super) async fn reach(&self, context: &Context, node: &str) -> Result<Endpoint> {
        let usual = context.reach(node).await?;
        let unreachable = || self.unreachable.lock().unwrap_or_else(PoisonError::into_inner);
        if unreachable().get(node).is_some_and(|at| at.elapsed() < DETOUR_TIME) {
            return Ok(usual);
        }
        let endpoint = context.without_relay(usual).await?;
        if matches!(endpoint.transport(), Endpoint::Via { .. }) {
            unreachable().insert(node.to_owned(), Instant::now());
        }
        Ok(endpoint)
    }

    /// `None` while the way to that endpoint has no room.
    pub(super) fn admit(&self, endpoint: &Endpoint) -> Option<Permit> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let mut take = |hop: &Endpoint, is_relayed, max| {
            let free = open.entry((hop.to_string(), is_relayed));
            free.or_insert_with(|| Arc::new(Semaphore::new(max))).clone().try_acquire_owned().ok()
        };
        Some(match endpoint.transport() {
            Endpoint::Via { through, .. } => vec![
                take(through, true, RELAYED_STREAMS_MAX)?,
                take(through, false, NODE_STREAMS_MAX)?,
            ],
            direct => vec![take(direct, false, NODE_STREAMS_MAX)?],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_leave_connections_to_other_requests() {
        let streams = Streams::default();
        let fill = |path: &str| {
            Vec::from_iter((0..1000).map_while(|_| streams.admit(&Endpoint::Unix(path.into()))))
        };
        let held = fill("a");
        assert_eq!((held.len(), fill("a").len(), fill("b").len()), (96, 0, 96));
        drop(held);
        assert_eq!(fill("a").len(), 96);
    }
}
