//! Files of volumes that come from another node.

use std::io::{self, Read};

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Json;
use axum::routing::{post, put};
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use identity::tls::Caller;
use serde::Deserialize;
use setup::host;
use storage::volumes::mark::{self, Real};
use storage::volumes::retention::{CopySource, History};
use storage::volumes::{self, Owner, receive};
use storage::{disk, reserve};
use tokio::sync::mpsc;

use super::server::{Answer, Refused, ServerState, small_body};
use crate::node::command::{ExpectFiles, TakeFiles};
use crate::node::{Cluster, Volumes};

/// Pieces on their way between the network and the thread that writes.
const PIECES_MAX: usize = 8;
/// Copies of one slot that another node may leave here.
const KEEP_MAX: u32 = 100;

pub(super) fn routes() -> axum::Router<ServerState> {
    axum::Router::new()
        .route("/v1/files/{namespace}/{app}/{slot}/expect", post(expect))
        .route("/v1/files/{namespace}/{app}/{slot}/pass", put(pass))
        .route("/v1/files/{namespace}/{app}/{slot}/last", put(last))
        .route("/v1/files/{namespace}/{app}/{slot}/take", post(take))
        .route("/v1/files/{namespace}/{app}/{slot}/keep", post(keep))
}

#[derive(Deserialize)]
struct Sent {
    epoch: u64,
    #[serde(default)]
    bytes: Option<u64>,
    /// They stay the other node's.
    #[serde(default)]
    copy: bool,
    /// Copies that stay here.
    #[serde(default)]
    keep: Option<u32>,
    /// The only volume that was copied, empty for all.
    #[serde(default)]
    volume: Option<String>,
    /// An operator asked for the copy.
    #[serde(default)]
    by_hand: bool,
}

pub(super) type Slot = Path<(String, String, u32)>;

/// Whose files a path names.
pub(super) fn owner(Path((namespace, app, slot)): Slot) -> Result<Owner, Refused> {
    Owner::named(namespace, app, slot).map_err(|reason| Refused(400, reason))
}

fn node(caller: Caller) -> Result<String, Refused> {
    match caller {
        Caller::Node(peer) => Ok(peer.name),
        _ => Err(Refused(403, "files of volumes come from nodes: see `quelea volume`".into())),
    }
}

fn failed(error: impl std::fmt::Display) -> Refused {
    Refused(500, error.to_string())
}

/// A node that has the files of a slot wants to hand them over. Their history comes along; earlier builds send none.
async fn expect(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(sent): Query<Sent>,
    body: Body,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let history = match small_body(body).await?.as_ref() {
        [] => History::default(),
        json => serde_json::from_slice(json).map_err(|error| Refused(400, error.to_string()))?,
    };
    let Sent { epoch, copy, .. } = sent;
    let history = if copy { history } else { history.arrive(host::wall_ms()) };
    let expected = ExpectFiles { owner: owner.clone(), from: from.clone(), epoch, copy };
    let told = shared.core.command(expected).await?;
    let (places, spec) = told.map_err(|reason| Refused(409, reason))?;
    let state = shared.state.clone();
    let upper = shared.store.upper_dir("x").with_file_name("");
    let made = tokio::task::spawn_blocking(move || {
        std::fs::create_dir_all(&state).map_err(|error| error.to_string())?;
        reserve::check(&state, sent.bytes.unwrap_or(0)).map_err(|lacks| lacks.to_string())?;
        let bounding = disk::bounding(&upper);
        volumes::expect(&state, &places, (sent.epoch, &from, history), &spec, &bounding)
    });
    let made = made.await.map_err(failed)?;
    made.map(Json).map_err(|reason| {
        Refused(507, format!("{} cannot take the files of {owner}: {reason}", shared.name))
    })
}

async fn pass(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    sent: Query<Sent>,
    body: Body,
) -> Answer<()> {
    take_in(shared, caller, slot, sent, body, false).await
}

/// After it all files are here, and on the disk.
async fn last(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    sent: Query<Sent>,
    body: Body,
) -> Answer<()> {
    take_in(shared, caller, slot, sent, body, true).await
}

async fn take_in(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(sent): Query<Sent>,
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
    let places = places.filter(|(_, epoch)| *epoch == sent.epoch).map(|(places, _)| places);
    let places = places.ok_or_else(|| {
        Refused(409, format!("{} expects no files of {owner} from {from}", shared.name))
    })?;
    let (give, pieces) = mpsc::channel::<io::Result<Bytes>>(PIECES_MAX);
    let written = tokio::task::spawn_blocking(move || {
        let (dir, pieces) = (places.arriving(), Pieces { from: pieces, piece: Bytes::new() });
        if last {
            receive::receive_last(&dir, pieces)?;
            return mark::arrived(&Real, &places, sent.epoch, &from, host::wall_ms());
        }
        receive::receive(&dir, pieces)?;
        // Little is left to be written back when the pod stands still.
        mark::Disk::sync_all(&Real, &dir)
    });
    while let Some(frame) = body.frame().await {
        let piece = match frame.map(|frame| frame.into_data()) {
            Ok(Ok(piece)) => Ok(piece),
            Ok(Err(_)) => continue,
            Err(error) => Err(io::Error::other(error)),
        };
        if give.send(piece).await.is_err() {
            break;
        }
    }
    drop(give);
    let written = written.await.map_err(failed)?;
    written.map(Json).map_err(|error| {
        Refused(507, format!("{} cannot keep the files of {owner}: {error}", shared.name))
    })
}

/// What comes through a channel, as a file.
struct Pieces {
    from: mpsc::Receiver<io::Result<Bytes>>,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.from.blocking_recv() {
                Some(piece) => self.piece = piece?,
                None => return Ok(0),
            }
        }
        let len = self.piece.len().min(to.len());
        to[..len].copy_from_slice(&self.piece.split_to(len));
        Ok(len)
    }
}

/// The files that came are this node's own from here on.
async fn take(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(sent): Query<Sent>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let state = shared.state.clone();
    let places = owner.places(&state);
    let taken = tokio::task::spawn_blocking(move || {
        mark::take(&Real, &places, sent.epoch, &from, host::wall_ms())
    });
    let taken = taken.await.map_err(failed)?;
    let mark = taken.map_err(|error| {
        let none = error.kind() == io::ErrorKind::NotFound;
        let reason = format!("{} cannot take the files of {owner}: {error}", shared.name);
        Refused(if none { 404 } else { 409 }, reason)
    })?;
    failpoint::hit("files-taken");
    shared.core.patient().command(TakeFiles { owner, mark }).await?;
    Ok(Json(()))
}

/// The files that came are kept as a copy.
async fn keep(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(sent): Query<Sent>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let state = shared.state.clone();
    let places = owner.places(&state);
    let kept = tokio::task::spawn_blocking(move || {
        let keep = sent.keep.unwrap_or(mark::COPIES).clamp(1, KEEP_MAX) as usize;
        let Sent { volume, by_hand, bytes, .. } = sent;
        let taken = CopySource { volume, by_hand, bytes };
        mark::keep_copy(&Real, &places, sent.epoch, &from, host::wall_ms(), (taken, keep))?;
        volumes::sweep(&state)
    });
    let kept = kept.await.map_err(failed)?;
    kept.map(Json).map_err(|error| {
        Refused(409, format!("{} cannot keep a copy of {owner}: {error}", shared.name))
    })
}
