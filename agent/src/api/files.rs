//! The receiving side of volume moves and copies.

use std::io;
use std::sync::RwLock;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use identity::tls::Caller;
use sched::volume::NAMED;
use serde::Deserialize;
use setup::host;
use storage::reserve;
use storage::volumes::mark::{self, Mark, Places, Real};
use storage::volumes::retention::{CopySource, History};
use storage::volumes::{self, Owner, receive};

use crate::body::{consume, linger, small_body};
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::moves::quota_mode;
use crate::node::command::ExpectFiles;
use crate::node::{Cluster, Error, Volumes};
use crate::retained;
use crate::state::ServerState;

/// The most copies of one slot that another node may keep here.
const KEEP_MAX: u32 = 100;
/// A transfer is abandoned if this node receives nothing at two checks in a row.
const ABANDONED_CHECK: Duration = Duration::from_secs(600);

/// Each pass holds it for reading. The volumes of a group wait for each other's passes.
static PASSES: RwLock<()> = RwLock::new(());

#[derive(Deserialize)]
pub(super) struct Transfer {
    epoch: u64,
    #[serde(default)]
    bytes: Option<u64>,
    /// A copy: the sender stays the owner.
    #[serde(default)]
    copy: bool,
    /// How many copies to keep.
    #[serde(default)]
    keep: Option<u32>,
    /// The only volume that was copied, empty for all.
    #[serde(default)]
    volume: Option<String>,
    /// An operator asked for the copy.
    #[serde(default)]
    by_hand: bool,
}

pub(super) type Slot = Path<(String, String, String)>;

/// The slot segment of a path: a replica's number, or `named`.
pub(super) fn parse_slot(text: &str) -> Option<u32> {
    if text == "named" { Some(NAMED) } else { text.parse().ok() }
}

/// The replica or named volume that a path names.
pub(super) fn owner(Path((namespace, app, slot)): Slot) -> Result<Owner, ApiError> {
    let slot = parse_slot(&slot).ok_or_else(|| {
        let message = format!("invalid replica {slot:?}: expected a number, or `named`");
        ApiError(ErrorCode::InvalidRequest, message)
    })?;
    if slot == NAMED {
        return named(namespace, app);
    }
    volumes::checked_owner(namespace, app, slot)
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))
}

/// The named volume that a request names.
pub(super) fn named(namespace: String, name: String) -> Result<Owner, ApiError> {
    let invalid = [&namespace, &name].into_iter().find(|n| !identity::name_is_valid(n)).cloned();
    match invalid {
        Some(name) => Err(Error::InvalidVolumeName { name }.into()),
        None => Ok(Owner { namespace, app: name, slot: NAMED }),
    }
}

fn node(caller: Caller) -> Result<String, ApiError> {
    match caller {
        Caller::Node(peer) => Ok(peer.name),
        _ => Err(ApiError(
            ErrorCode::Forbidden,
            "only nodes may send volume data; use `quelea volume move` or `copy`".into(),
        )),
    }
}

/// The owner announces a transfer. The body holds the volumes' history; earlier builds send none.
pub(super) async fn expect(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
    body: Body,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let history = match small_body(body).await?.as_ref() {
        [] => History::default(),
        json => serde_json::from_slice(json)
            .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?,
    };
    let Transfer { epoch, copy, .. } = transfer;
    let history = if copy { history } else { history.arrive(host::wall_ms()) };
    let expected = ExpectFiles { owner: owner.clone(), from: from.clone(), epoch, copy };
    let answer = shared.core.command(expected).await?;
    let wanted = answer.map_err(|error| ApiError::new(ErrorCode::Conflict, error))?;
    let (state, store, own) = (shared.state.clone(), shared.store.clone(), owner.clone());
    let places = Places::of(&state, &owner);
    if copy {
        let scheduled = wanted.iter().filter_map(|volume| Some(volume.copy.as_ref()?.keep));
        let keep = scheduled.reduce(u32::saturating_add).unwrap_or(mark::COPIES);
        retained::check_copy(&shared.core, &owner, places.clone(), keep).await?;
    }
    let made = boxed::spawn_blocking(move || {
        std::fs::create_dir_all(&state)?;
        reserve::check(places.base(), transfer.bytes.unwrap_or(0)).map_err(io::Error::other)?;
        let bounding = quota_mode(&store, &state, &own);
        volumes::expect(&state, &places, (transfer.epoch, &from, history), &wanted, &bounding)
            .map_err(io::Error::other)?;
        if let Some(mark) = mark::incomplete(&Real, &places) {
            boxed::spawn(cancel_when_abandoned(places, mark));
        }
        io::Result::Ok(())
    });
    let made = made.await.map_err(ApiError::interrupted)?;
    made.map(Json).map_err(|reason| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot accept {}: {reason}", shared.name, owner.subject()),
        )
    })
}

/// A sender that dies, or fails with another volume of the group, does not say so.
async fn cancel_when_abandoned(places: Places, mark: Mark) {
    let mut idle_checks = 0;
    while idle_checks < 2 {
        tokio::time::sleep(ABANDONED_CHECK).await;
        idle_checks = if PASSES.try_write().is_ok() { idle_checks + 1 } else { 0 };
    }
    let _ = boxed::spawn_blocking(move || volumes::cancel_transfer(&places, &mark)).await;
}

pub(super) async fn pass(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    transfer: Query<Transfer>,
    body: Body,
) -> Answer<()> {
    receive_pass(shared, caller, slot, transfer, body, false).await
}

/// The final pass: afterwards all files are on disk here.
pub(super) async fn last(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    transfer: Query<Transfer>,
    body: Body,
) -> Answer<()> {
    receive_pass(shared, caller, slot, transfer, body, true).await
}

async fn receive_pass(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
    mut body: Body,
    last: bool,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let (who, whom) = (owner.clone(), from.clone());
    let places = shared
        .core
        .read(move |volumes: &Volumes, cluster: &Cluster| {
            volumes.arriving_from(&who, &whom, cluster)
        })
        .await?;
    let places = places.filter(|(_, epoch)| *epoch == transfer.epoch).map(|(places, _)| places);
    let places = places.ok_or_else(|| {
        ApiError(
            ErrorCode::Conflict,
            format!(
                "node {} refused {} from {from}: no such move or copy is in \
                 progress there; start it again",
                shared.name,
                owner.subject()
            ),
        )
    })?;
    // The sender may look for changes for a long time.
    let written = consume(&mut body, Duration::MAX, move |pieces| {
        let _pass = PASSES.read();
        let (dir, begun) = (places.arriving(), mark::incomplete(&Real, &places));
        let received = match last {
            true => receive::receive_last(&dir, pieces).and_then(|_| {
                mark::arrived(&Real, &places, transfer.epoch, &from, host::wall_ms())
            }),
            // Syncing now leaves little to write back while the pod is stopped.
            false => {
                receive::receive_early(&dir, pieces).and_then(|_| mark::Disk::sync_all(&Real, &dir))
            }
        };
        received.inspect_err(|_| begun.iter().for_each(|it| volumes::cancel_transfer(&places, it)))
    });
    let written = written.await;
    // A sender that is cut off would not read the cause.
    linger(body);
    written?.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot store {}: {error}", shared.name, owner.subject()),
        )
    })
}

/// Makes this node the owner of the received volumes.
pub(super) async fn take(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    volume_steps::node::files::take(&shared, &owner, from, transfer.epoch).await.map(Json)
}

/// Keeps the received volumes as a copy.
pub(super) async fn keep(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let state = shared.state.clone();
    let places = Places::of(&state, &owner);
    let kept = boxed::spawn_blocking(move || {
        let keep = transfer.keep.unwrap_or(mark::COPIES).clamp(1, KEEP_MAX) as usize;
        let Transfer { volume, by_hand, bytes, .. } = transfer;
        let taken = CopySource { volume, by_hand, bytes };
        mark::keep_copy(&Real, &places, transfer.epoch, &from, host::wall_ms(), (taken, keep))?;
        volumes::sweep(&state)
    });
    let kept = kept.await.map_err(ApiError::interrupted)?;
    retained::measure(&shared.core).await;
    kept.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::Conflict,
            format!("node {} cannot store a copy of {}: {error}", shared.name, owner.subject()),
        )
    })
}
