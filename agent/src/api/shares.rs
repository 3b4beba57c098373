//! Sharing the keys of secrets with nodes that joined after they were sealed.

use axum::extract::{Extension, Path, State};
use identity::tls::Caller;

use super::server::{ApiError, ServerState};
use crate::node::Cluster;

/// The key of a secret, wrapped for the calling node.
pub(super) async fn share(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Vec<u8>, ApiError> {
    let Caller::Node(peer) = caller else {
        return Err(ApiError(403, "keys of secrets are handed on to nodes".into()));
    };
    let key = records::Key::Sealed(&namespace, &name).to_string();
    let found = shared
        .core
        .read(move |cluster: &Cluster| {
            let record = cluster.signed_record(&key).filter(|record| record.body.is_some());
            record.and_then(|record| Some((cluster.assemble(&record)?, cluster.key_pages(&key))))
        })
        .await?;
    let (record, pages) = found
        .ok_or_else(|| ApiError(404, format!("no secret {namespace}/{name} is known here")))?;
    let keys = shared.opener.share(&record, &pages, &peer.name);
    keys.map(|keys| keys.encode()).map_err(|reason| ApiError(403, reason))
}
