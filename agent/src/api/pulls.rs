//! Blobs that this node pulls from a registry on behalf of other nodes; see [`fetch::pull`].

use std::time::Duration;

use axum::extract::{Extension, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::BlobProgress;
use fetch::pull::{Failure, Progress};
use identity::tls::Caller;
use imagefs::BlobRef;
use records::Grants;

use super::images::{Next, blob_ref, check_blob, hand_on};
use crate::error::ApiError;
use crate::node::command::RelayImage;
use crate::state::ServerState;

/// After this long the caller gets a progress report and repeats its request.
const PROGRESS_AFTER: Duration = Duration::from_secs(2);

/// Sends a blob once it is here. Status 202: still arriving, retry. 404: no signed spec or name
/// known here has it. 424: the registry refuses. 502: this node cannot get it, but another may.
pub(super) async fn pull(
    State(shared): State<ServerState>,
    Path((manifest, kind, digest)): Path<(String, String, String)>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    Query(next): Query<Next>,
) -> Result<Response, ApiError> {
    let wanted = blob_ref(&kind, &digest, 0)?;
    check_blob(&shared, &wanted, &caller, grants).await?;
    let record = shared.core.command(RelayImage { digest: manifest.clone() }).await?;
    let unknown = || {
        ApiError(
            ErrorCode::NotFound,
            format!(
                "cannot pull blob {digest} from the registry: no app that this node knows uses \
                 image {manifest} with that blob; if the app is new, try again"
            ),
        )
    };
    let (record, known) = record.ok_or_else(unknown)?;
    let same = |blob: &BlobRef| (blob.kind, blob.digest) == (wanted.kind, wanted.digest);
    let blob = record.blobs().into_iter().find(same).ok_or_else(unknown)?;
    if !shared.store.has(&blob) {
        let mut progress = shared.puller.start(&record, blob, &known);
        let over = async {
            // A blob is forwarded as soon as it starts to arrive.
            let over = progress.wait_for(|progress| !matches!(progress, Progress::Coming(0)));
            over.await.map(|state| state.clone())
        };
        let state = match tokio::time::timeout(PROGRESS_AFTER, over).await {
            Ok(Ok(state)) => state,
            Ok(Err(_)) => {
                Progress::Failed(Failure::Here("the image pull thread exited unexpectedly".into()))
            }
            Err(_) => progress.borrow().clone(),
        };
        match state {
            Progress::Here => {}
            Progress::Coming(1..) if shared.store.arriving(&blob.digest).is_some() => {}
            Progress::Coming(come_bytes) => {
                return Ok((StatusCode::ACCEPTED, Json(BlobProgress { come_bytes, ask: None }))
                    .into_response());
            }
            Progress::Failed(Failure::Refused(reason)) => {
                return Err(ApiError(ErrorCode::RegistryRefused, reason));
            }
            Progress::Failed(Failure::Here(reason)) => {
                return Err(ApiError(ErrorCode::UpstreamFailed, reason));
            }
        }
    }
    hand_on(&shared, &blob, &caller, &next).await
}
