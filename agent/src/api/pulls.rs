//! Blobs that this node gets from a registry for others: it is its turn, see [`fetch::pull`].

use std::time::Duration;

use axum::extract::{Extension, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use client::types::BlobProgress;
use fetch::pull::{Failure, Progress};
use identity::tls::Caller;
use imagefs::BlobRef;
use records::Grants;

use super::images::{Next, blob_ref, check_blob, hand_on};
use super::server::{Refused, ServerState};
use crate::node::command::RelayImage;

/// A caller hears after this long how far it is, and asks again.
const TELL: Duration = Duration::from_secs(2);

/// Hands on a blob once it is here. 202: it comes, ask again. 404: no signed spec or name that this node has heard of has it. 424: the
/// registry refuses. 502: this node cannot get it, another may.
pub(super) async fn pull(
    State(shared): State<ServerState>,
    Path((manifest, kind, digest)): Path<(String, String, String)>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    Query(next): Query<Next>,
) -> Result<Response, Refused> {
    let wanted = blob_ref(&kind, &digest, 0)?;
    check_blob(&shared, &wanted, grants).await?;
    let record = shared.core.command(RelayImage { digest: manifest.clone() }).await?;
    let unknown =
        || Refused(404, format!("no signed spec names the image {manifest} with {digest}"));
    let (record, known) = record.ok_or_else(unknown)?;
    let same = |blob: &BlobRef| (blob.kind, blob.digest) == (wanted.kind, wanted.digest);
    let blob = record.blobs().into_iter().find(same).ok_or_else(unknown)?;
    if !shared.store.has(&blob) {
        let mut progress = shared.puller.start(&record, blob, &known);
        let over = async {
            // What has begun to come is handed on as it comes.
            let over = progress.wait_for(|progress| !matches!(progress, Progress::Coming(0)));
            over.await.map(|state| state.clone())
        };
        let state = match tokio::time::timeout(TELL, over).await {
            Ok(Ok(state)) => state,
            Ok(Err(_)) => Progress::Failed(Failure::Here("its thread ended".into())),
            Err(_) => progress.borrow().clone(),
        };
        match state {
            Progress::Here => {}
            Progress::Coming(1..) if shared.store.arriving(&blob.digest).is_some() => {}
            Progress::Coming(come_bytes) => {
                return Ok((StatusCode::ACCEPTED, Json(BlobProgress { come_bytes, ask: None }))
                    .into_response());
            }
            Progress::Failed(Failure::Refused(words)) => return Err(Refused(424, words)),
            Progress::Failed(Failure::Here(words)) => return Err(Refused(502, words)),
        }
    }
    hand_on(&shared, &blob, &caller, &next).await
}
