//! Requests that need volumes for themselves. Each runs in a task of its own, so that the volumes
//! are released even if the client goes away.

use std::io;
use std::path::Path;

use axum::body::Body;
use client::ErrorCode;
use hyper::body::Bytes;
use storage::volumes::mark::Places;
use storage::volumes::{Owner, Snapshot};
use tokio::sync::{mpsc, oneshot};
pub(in crate::api) use volume_steps::node::files::replace;

use crate::api::body::{PIECES_MAX, streamed};
use crate::error::ApiError;
use crate::moves::snapshot;
use crate::node::command::{BeginExport, FailExport, UnlockFiles};
use crate::state::ServerState;

/// The sending end of a response body. An error aborts the body.
pub(in crate::api) type BodySender = mpsc::Sender<io::Result<Bytes>>;

/// Runs `work` to its end, whether the caller waits for it or not.
pub(in crate::api) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::spawn(work).await.map_err(ApiError::interrupted)?
}

/// Runs disk work on a thread that may block.
pub(in crate::api) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(ApiError::interrupted)
}

/// Streams a consistent copy of volumes: from a snapshot if pods write to them, unless they are
/// `whole` anyway. `write` gets the directory that holds them, on a thread that may block.
/// A body has no room for its error, which the client finds as the volume's `fault`.
pub(in crate::api) async fn stream_copy(
    shared: ServerState,
    owner: Owner,
    to: String,
    whole: bool,
    write: impl FnOnce(&Path, &BodySender) -> io::Result<()> + Send + 'static,
) -> Result<Body, ApiError> {
    let (respond, response) = oneshot::channel();
    tokio::spawn(async move {
        let begun = shared.core.command(BeginExport { owner: owner.clone(), to }).await;
        let target = match begun.and_then(|begun| begun.map_err(ApiError::from)) {
            Ok(target) => target,
            Err(refusal) => return drop(respond.send(Err(refusal))),
        };
        let taken = match target.writers.filter(|_| !whole) {
            Some(writers) => snapshot(&shared.state, &owner, writers).await.map(Some),
            None => Ok(None),
        };
        let (core, home) = (shared.core.patient(), Places::of(&shared.state, &owner).home());
        let unlock = core.command(UnlockFiles { owner: owner.clone(), new: None });
        let snapshot = match taken {
            Ok(snapshot) => snapshot,
            Err(reason) => {
                let _ = unlock.await;
                return drop(respond.send(Err(ApiError::new(ErrorCode::Conflict, reason))));
            }
        };
        let (give, pieces) = mpsc::channel(PIECES_MAX);
        let _ = respond.send(Ok(streamed(pieces)));
        // The body ends only after the unlock, so that the client's next request finds them free.
        let open = give.clone();
        let written =
            blocking(move || write(snapshot.as_ref().map_or(&*home, Snapshot::dir), &give));
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error.1)));
        let _ = unlock.await;
        let Err(error) = written else { return };
        tracing::warn!(%owner, %error, "the export of a volume was aborted");
        if error.kind() != io::ErrorKind::BrokenPipe {
            let _ = core.command(FailExport { owner, cause: error.to_string() }).await;
        }
        // The client must not mistake the part that it has for the whole.
        let _ = open.send(Err(error)).await;
    });
    response.await.map_err(|_| ApiError::stopping())?
}
