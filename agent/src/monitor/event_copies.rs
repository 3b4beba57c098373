//! Sends this node's events to one other node, so that its last ones can be read after its death.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use client::{Endpoint, PersistentClient, routes};
use records::Grants;
use rustls::ClientConfig;
use storage::journal::NodeEvent;
use tokio::time::{sleep, timeout};

use super::TICK;
use crate::error::ApiError;
use crate::node::{Cluster, Outbox, metrics};
use crate::state::ServerState;

/// Events that follow the first within this time share its request.
const BATCH: Duration = Duration::from_millis(100);
/// The pause between two requests.
const PAUSE: Duration = Duration::from_secs(1);
/// Of more events than fit into this many bytes, the latest are sent.
const REQUEST_BYTES_MAX: usize = 24 << 10;

/// The node that keeps the copies. Rendezvous hashing spreads them over nodes and racks.
fn peer(cluster: &Cluster) -> Option<&str> {
    let own = cluster.name();
    let others = metrics::members(cluster).filter(|(name, state)| *name != own && state.is_live());
    let rank = |name: &&str| sched::hash::stable(&[own.as_bytes(), name.as_bytes()]);
    others.map(|(name, _)| name).max_by_key(rank)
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

pub(super) async fn run(shared: &ServerState, tls: Arc<ClientConfig>) -> Result<(), ApiError> {
    let mut next = shared.core.read(|out: &Outbox| out.events().subscribe()).await?;
    // The peer, and the cursor up to which it has the events.
    let (mut receiver, mut cursor) = (String::new(), 0);
    let mut connection: Option<PersistentClient> = None;
    loop {
        // A change of membership is an event too, so a new peer is noticed.
        while *next.borrow_and_update() <= cursor {
            match timeout(TICK, next.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Ok(()),
                Err(_) => connection = None,
            }
        }
        sleep(BATCH).await;
        let (last, since) = (receiver.clone(), cursor);
        let read = move |cluster: &Cluster, out: &Outbox| {
            let peer = peer(cluster).and_then(|it| Some((it.to_owned(), cluster.api_of(it).ok()?)));
            let since =
                if peer.as_ref().is_some_and(|(node, _)| *node != last) { 0 } else { since };
            let everything = Grants::default();
            let events = out.events().stored(since, &everything);
            let own = Vec::from_iter(events.filter(|it| !it.event.is_observation()));
            (peer, own, *out.events().subscribe().borrow())
        };
        let (peer, events, end) = shared.core.read(read).await?;
        let Some(((node, addr), body)) = peer.zip(body(&events)) else {
            cursor = end;
            continue;
        };
        drop(events);
        let open = || Endpoint::Https { addr, node: node.clone(), tls: tls.clone() }.kept();
        let mut client = connection.take().filter(|_| node == receiver).unwrap_or_else(open);
        let path = routes::event_copies();
        match timeout(TICK, client.json::<()>(Method::POST, &path, body.into())).await {
            // A node that refuses them, such as an older one, would do so again.
            Ok(Ok(()) | Err(client::Error::Refused { .. })) => {
                (receiver, cursor, connection) = (node, end, Some(client));
                sleep(PAUSE).await;
            }
            _ => sleep(3 * PAUSE).await,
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
