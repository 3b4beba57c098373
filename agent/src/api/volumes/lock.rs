//! Requests that need volumes for themselves. Each runs in a task of its own, so that the volumes
//! are released even if the client goes away.

use std::io;

use axum::body::Body;
use client::types::CopyFiles;
use storage::volumes::Owner;
use storage::volumes::source::Stream;
use tokio::sync::{mpsc, oneshot};
pub(in crate::api) use volume_steps::node::files::replace;

use crate::body::{PIECES_MAX, streamed};
use crate::boxed;
use crate::boxed::blocking;
use crate::error::ApiError;
use crate::moves::sink_of;
use crate::node::command::FailExport;
use crate::state::ServerState;
use crate::volume::Volume;

/// Runs `work` to its end, whether the caller waits for it or not.
pub(in crate::api) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    boxed::spawn(work).await.map_err(ApiError::interrupted)?
}

/// Streams a consistent copy of one or all volumes; if they are `whole` anyway, as they are. A body
/// has no room for its error, which the client finds as the volume's `fault`.
pub(in crate::api) async fn stream_copy(
    shared: ServerState,
    owner: Owner,
    CopyFiles { to, volume: only, whole }: CopyFiles,
    stream: Stream,
) -> Result<Body, ApiError> {
    let volume = Volume::open(&shared.core, &shared.opener, &owner).await?;
    let (respond, response) = oneshot::channel();
    boxed::spawn(async move {
        let begin = async {
            let has_writers = volume.lock_for_read(&to).await??;
            let view = match whole {
                true => volume.read_live().await,
                false => volume.read(only.as_deref(), has_writers).await,
            };
            if view.is_err() {
                volume.unlock().await;
            }
            Ok::<_, ApiError>(view?)
        };
        let view = match begin.await {
            Ok(view) => view,
            Err(refusal) => return drop(respond.send(Err(refusal))),
        };
        let (give, pieces) = mpsc::channel(PIECES_MAX);
        let _ = respond.send(Ok(streamed(pieces)));
        // The body ends only after the unlock, so that the client's next request finds them free.
        let open = give.clone();
        let written =
            blocking(move || view.source(only.as_deref()).read(stream, &mut sink_of(&give)));
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error.1)));
        volume.unlock().await;
        let Err(error) = written else { return };
        tracing::warn!(%owner, %error, "the export of a volume was aborted");
        if error.kind() != io::ErrorKind::BrokenPipe {
            let _ =
                shared.core.patient().command(FailExport { owner, cause: error.to_string() }).await;
        }
        // The client must not mistake the part that it has for the whole.
        let _ = open.send(Err(error)).await;
    });
    response.await.map_err(|_| ApiError::stopping())?
}
