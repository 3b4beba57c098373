//! Sharing the keys of secrets with nodes that joined after they were sealed.

use axum::extract::{Extension, Path, State};
use client::ErrorCode;
use identity::tls::Caller;

use crate::error::ApiError;
use crate::node::Cluster;
use crate::state::ServerState;

/// The key of a secret, wrapped for the calling node.
pub(super) async fn share(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Vec<u8>, ApiError> {
    let Caller::Node(peer) = caller else {
        return Err(ApiError(
            ErrorCode::Forbidden,
            "permission denied: only nodes may request the key of a secret".into(),
        ));
    };
    let key = records::Key::Sealed(&namespace, &name).to_string();
    let found = shared
        .core
        .read(move |cluster: &Cluster| {
            let record = cluster.signed_record(&key).filter(|record| record.body.is_some());
            record.and_then(|record| Some((cluster.assemble(&record)?, cluster.key_pages(&key))))
        })
        .await?;
    let (record, pages) = found.ok_or_else(|| {
        ApiError(ErrorCode::NotFound, format!("secret {namespace}/{name} not found on this node"))
    })?;
    let keys = shared.opener.share(&record, &pages, &peer.name);
    keys.map(|keys| keys.encode()).map_err(|error| ApiError::new(ErrorCode::Forbidden, error))
}
