//! Sends this node's events to one other node, so that its last ones can be read after its death.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Method;
use client::{Endpoint, PersistentClient, routes};
use journal::NodeEvent;
use records::Grants;
use rustls::ClientConfig;
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};
use tokio::time::timeout;

use super::TICK;
use crate::calls::Core;
use crate::node::{Cluster, Outbox, duty};
use crate::state::ServerState;

/// Events that follow the first within this time share its request.
const BATCH: Duration = Duration::from_millis(100);
/// The pause between two requests.
const PAUSE: Duration = Duration::from_secs(1);
/// Of more events than fit into this many bytes, the latest are sent.
const REQUEST_BYTES_MAX: usize = 24 << 10;

/// The node that keeps the copies, and its address.
fn peer(cluster: &Cluster, failures: u32) -> Option<(String, SocketAddr)> {
    let node = *duty::peers(cluster, &|_| true).after_failures(failures).nodes().first()?;
    Some((node.to_owned(), cluster.api_of(node).ok()?))
}

/// A JSON list of the latest events that fit a request; `None` for an empty one.
fn body(events: &[NodeEvent]) -> Option<String> {
    let mut bytes = 0;
    let encoded = events.iter().rev().filter_map(|event| serde_json::to_string(event).ok());
    let fitting = encoded.filter(|text| text.len() < REQUEST_BYTES_MAX).take_while(|text| {
        bytes += text.len() + 1;
        bytes <= REQUEST_BYTES_MAX
    });
    let mut fitting = Vec::from_iter(fitting);
    fitting.reverse();
    (!fitting.is_empty()).then(|| format!("[{}]", fitting.join(",")))
}

pub(super) struct EventCopier {
    core: Core,
    tls: Arc<ClientConfig>,
    /// A change of membership is an event too, so a new peer is noticed.
    events: WakeUp,
    /// The peer, and the cursor up to which it has the events.
    receiver: String,
    cursor: u64,
    /// The connection to it, and its last use.
    connection: Option<(PersistentClient, Instant)>,
    /// Counts the peers that could not be reached.
    failures: u32,
}

impl Task for EventCopier {
    fn schedule(&self) -> Schedule {
        let schedule = Schedule::every("event-copies", 3 * PAUSE).woken_by(&self.events);
        Schedule { debounce: BATCH, backoff_max: TICK, ..schedule }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.copy())
    }
}

impl EventCopier {
    pub(super) fn new(shared: &ServerState, tls: Arc<ClientConfig>, events: WakeUp) -> Self {
        let (receiver, cursor, connection, failures) = Default::default();
        Self { core: shared.core.clone(), tls, events, receiver, cursor, connection, failures }
    }

    async fn copy(&mut self) -> Result<Next, Error> {
        self.connection.take_if(|(_, used)| used.elapsed() >= TICK);
        if let Some((_, used)) = &self.connection {
            tokio::time::sleep(PAUSE.saturating_sub(used.elapsed())).await;
        }
        let (last, since, failures) = (self.receiver.clone(), self.cursor, self.failures);
        let read = move |cluster: &Cluster, out: &Outbox| {
            let everything = Grants::default();
            let own = |since| {
                out.events().stored(since, &everything).filter(|it| !it.event.is_observation())
            };
            // Ranking all nodes is the cost of a run.
            let is_needed = own(since).next().is_some() || !cluster.is_live(&last);
            let peer = is_needed.then(|| peer(cluster, failures)).flatten();
            let since =
                if peer.as_ref().is_some_and(|(node, _)| *node != last) { 0 } else { since };
            let is_large = cluster.nodes.len() > sched::SMALL_FLOCK;
            (peer, Vec::from_iter(own(since)), *out.events().subscribe().borrow(), is_large)
        };
        let (peer, events, end, is_large) = self.core.read(read).await?;
        if let Some(((node, addr), body)) = peer.zip(body(&events)) {
            drop(events);
            let sent = self.send(node, addr, body).await;
            sent.inspect_err(|_| self.failures = failures.wrapping_add(1))?;
        }
        self.cursor = end;
        if is_large && self.connection.is_none() {
            // When a rack fails, events about other nodes come by the dozen.
            tokio::time::sleep(PAUSE).await;
        }
        // One more run closes the connection.
        Ok(if self.connection.is_some() { Next::After(TICK) } else { Next::WakeUp })
    }

    async fn send(&mut self, node: String, addr: SocketAddr, body: String) -> Result<(), Error> {
        let mut client = match self.connection.take() {
            Some((client, _)) if node == self.receiver => client,
            _ => Endpoint::Https { addr, node: node.clone(), tls: self.tls.clone() }.kept(),
        };
        let path = routes::event_copies();
        let answer = timeout(TICK, client.json::<()>(Method::POST, &path, body.into())).await;
        match answer.map_err(|_| io::Error::other(format!("node {node} does not answer")))? {
            // A node that refuses them, such as an older one, would do so again.
            Ok(()) | Err(client::Error::Refused { .. }) => {
                (self.receiver, self.connection) = (node, Some((client, Instant::now())));
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use client::types::Event;

    use super::*;

    #[test]
    fn a_request_has_the_latest_events_in_order() {
        let event = |cursor, bytes| NodeEvent {
            event: Event { cursor, message: "x".repeat(bytes), ..Event::default() },
            namespace: None,
        };
        let mut events = Vec::from_iter((0..10).map(|n| event(n, REQUEST_BYTES_MAX / 4)));
        events.push(event(10, REQUEST_BYTES_MAX));
        let sent: Vec<NodeEvent> = serde_json::from_str(&body(&events).unwrap()).unwrap();
        assert_eq!(Vec::from_iter(sent.iter().map(|it| it.event.cursor)), [7, 8, 9]);
        assert_eq!(body(&[]), None);
    }
}
