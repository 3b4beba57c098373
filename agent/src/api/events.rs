//! The events of this node, with long polling.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Json;
use records::Grants;
use serde::Deserialize;

use crate::error::Answer;
use crate::node::Outbox;
use crate::state::ServerState;

#[derive(Deserialize)]
pub(super) struct Since {
    #[serde(default)]
    since: u64,
    /// Wait for an event if there is none.
    #[serde(default)]
    wait: bool,
}

/// The longest wait of a long poll.
const EVENT_WAIT: Duration = Duration::from_secs(15);

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(query): Query<Since>,
) -> Answer<Vec<client::types::Event>> {
    let until = tokio::time::Instant::now() + EVENT_WAIT;
    loop {
        let grants = grants.clone();
        let read = move |out: &Outbox| {
            let cursor = out.events().subscribe();
            // Existing events that the caller may not read must not end the wait.
            let seen = query.since.max(*cursor.borrow());
            (out.events().since(query.since, &grants), seen, cursor)
        };
        let (events, seen, mut cursor) = shared.core.read(read).await?;
        if !events.is_empty() || !query.wait {
            return Ok(Json(events));
        }
        let more = cursor.wait_for(|next| *next > seen);
        if !matches!(tokio::time::timeout_at(until, more).await, Ok(Ok(_))) {
            // After the timeout the response is empty.
            return Ok(Json(events));
        }
    }
}
