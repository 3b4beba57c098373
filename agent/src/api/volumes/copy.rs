//! Orders a copy of volumes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::types;
use storage::volumes::{mark, slots};

use crate::api::files::{Slot, owner};
use crate::body::json_body;
use crate::error::Answer;
use crate::node::Volumes;
use crate::node::command::CopyFiles;
use crate::state::ServerState;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(serde::Deserialize)]
pub(in crate::api) struct Options {
    #[serde(default)]
    wait: bool,
}

/// Cancels a copy when its request is dropped, as it is when the client goes away.
struct CancelOnDrop(Weak<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.upgrade().inspect(|flag| flag.store(true, Ordering::Relaxed));
    }
}

pub(in crate::api) async fn start(
    State(shared): State<ServerState>,
    slot: Slot,
    Query(Options { wait }): Query<Options>,
    body: Body,
) -> Answer<()> {
    let (types::CopyFiles { to, volume, whole }, owner) = (json_body(body).await?, owner(slot)?);
    let copy =
        slots::Copy { to, volume, run: Vec::new(), whole, keep: mark::COPIES, by_hand: true };
    shared.core.command(CopyFiles { owner: owner.clone(), copy }).await?.map_err(super::refusal)?;
    if wait {
        let flag = move |it: &Volumes| it.moves.cancellation(&owner).as_ref().map(Arc::downgrade);
        let guard = CancelOnDrop(shared.core.patient().read(flag).await?.unwrap_or_default());
        // The flag is freed when the copy has ended.
        while guard.0.strong_count() > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(Json(()))
}
