//! The details and logs of this node's pods.

use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::{PodDetail, TerminatedPod};
use containers::log::Tail;
use hyper::body::Bytes;
use pods::ended;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::body::streamed;
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::command::RefreshPod;
use crate::node::{Cluster, LocalPods};
use crate::state::ServerState;

/// The interval at which a followed log is polled.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);
/// The approximate size of one chunk of a log.
const LOG_CHUNK_BYTES: usize = 64 * 1024;
/// If a shim does not answer by then, its last known state is shown.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type PodPath = Path<(String, String)>;

pub(super) async fn detail(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
) -> Answer<PodDetail> {
    let look = RefreshPod { namespace: namespace.clone(), pod: pod.clone() };
    let asked = shared.core.command(look).await?;
    if let Some(answer) = asked.map_err(|error| ApiError::new(ErrorCode::NotFound, error))? {
        // If the shim has exited or hangs, the last known state is used.
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, answer).await;
    }
    let found = shared.core.read(move |pods: &LocalPods| pods.detail(&namespace, &pod)).await?;
    found.map(Json).map_err(|error| ApiError::new(ErrorCode::NotFound, error))
}

#[derive(Deserialize)]
pub(super) struct LogQuery {
    container: Option<String>,
    tail: Option<usize>,
    /// Skips earlier lines. RFC 3339 in UTC, like the lines' timestamps.
    since: Option<String>,
    #[serde(default)]
    follow: bool,
    /// Selects one of the replicas that had this name, even an ended one.
    claim: Option<String>,
}

/// The ended replicas of this name or app whose logs this node has, newest first.
pub(super) async fn ended(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
) -> Answer<Vec<TerminatedPod>> {
    let name = format!("{namespace}/{pod}");
    let is_meant = |own: &str| {
        own.strip_prefix(&name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let all = ended_here(&shared).await?.into_iter().filter(|ended| is_meant(&ended.name));
    let view = |e: ended::TerminatedPod| TerminatedPod {
        name: e.name.rsplit('/').next().unwrap_or_default().to_owned(),
        claim: e.claim,
        ended_ms: e.ended_ms,
        containers: e.containers,
    };
    Ok(Json(all.map(view).collect()))
}

async fn ended_here(shared: &ServerState) -> Result<Vec<ended::TerminatedPod>, ApiError> {
    let run = shared.core.read(|cluster: &Cluster| cluster.config.run.clone()).await?;
    Ok(ended::list(&run, &pods::logs::dir(&shared.state)))
}

/// The logs of an ended replica: of that claim, or else of the newest one with the name.
async fn ended_logs(
    shared: &ServerState,
    name: &str,
    claim: Option<&str>,
) -> Result<Option<(std::path::PathBuf, Vec<String>)>, ApiError> {
    let mut all = ended_here(shared).await?.into_iter();
    let found = all.find(|e| e.name == name && claim.is_none_or(|claim| claim == e.claim));
    Ok(found.map(|e| (e.logs, e.containers)))
}

pub(super) async fn logs(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
    Query(query): Query<LogQuery>,
) -> Result<Response, ApiError> {
    let (asked, claim) = (pod.clone(), query.claim.clone());
    let name = format!("{namespace}/{pod}");
    let found = shared
        .core
        .read(move |pods: &LocalPods| pods.logs_of(&namespace, &asked, claim.as_deref()))
        .await?;
    let (dir, containers) = match found {
        Ok(found) => found,
        Err(message) => {
            let left = ended_logs(&shared, &name, query.claim.as_deref()).await?;
            left.ok_or_else(|| ApiError::new(ErrorCode::NotFound, message))?
        }
    };
    let container = match query.container {
        Some(name) if containers.contains(&name) => name,
        Some(name) => {
            let known = containers.join(", ");
            return Err(ApiError(
                ErrorCode::NotFound,
                format!("pod {pod} has no container {name}; its containers are: {known}"),
            ));
        }
        None => containers.into_iter().next().unwrap_or_default(),
    };
    let opened = match query.tail {
        Some(lines) => Tail::last(&dir, &container, lines),
        None => Tail::oldest(&dir, &container),
    };
    let mut tail = opened.map_err(|e| {
        ApiError(ErrorCode::Internal, format!("cannot open the log of pod {pod}: {e}"))
    })?;
    let (sender, receiver) = mpsc::channel(2);
    boxed::spawn(async move {
        let mut since = query.since;
        loop {
            let mut bytes = Vec::new();
            // Checked before the read, so that the last lines before a removal are still sent.
            let there = dir.exists();
            let item = match tail.read(LOG_CHUNK_BYTES, &mut bytes) {
                Ok(true) => Ok(Bytes::from(newer(bytes, &mut since))),
                // The directory is removed with the pod.
                Ok(false) if !query.follow || sender.is_closed() || !there => return,
                Ok(false) => {
                    tokio::time::sleep(FOLLOW_EVERY).await;
                    continue;
                }
                Err(error) => Err(std::io::Error::other(error.to_string())),
            };
            let failed = item.is_err();
            if sender.send(item).await.is_err() || failed {
                return;
            }
        }
    });
    Ok(([(header::CONTENT_TYPE, "text/plain")], streamed(receiver)).into_response())
}

/// Drops leading lines that are older than `since`. Timestamps have one width and zone, so they
/// compare as text. Lines are in order of writing, so the first newer one ends the search.
fn newer(bytes: Vec<u8>, since: &mut Option<String>) -> Vec<u8> {
    let Some(from) = since else { return bytes };
    let mut at = 0;
    for line in bytes.split_inclusive(|b| *b == b'\n') {
        let time = line.split(|b| *b == b' ').next().unwrap_or_default();
        if time >= from.trim_end_matches('Z').as_bytes() {
            *since = None;
            return bytes.get(at..).unwrap_or_default().to_vec();
        }
        at += line.len();
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_before_a_time_are_left_out_once() {
        let log = b"2026-01-01T00:00:00.000000001Z stdout F a\n2026-01-01T00:00:02.000000000Z stdout F b\n2026-01-01T00:00:01.000000000Z stdout F c\n";
        let mut since = Some("2026-01-01T00:00:01Z".to_owned());
        let kept = newer(log.to_vec(), &mut since);
        assert_eq!(kept, log[42..].to_vec());
        assert_eq!(since, None, "a clock that was set back hides nothing later");
        let mut since = Some("2027".to_owned());
        assert!(newer(log.to_vec(), &mut since).is_empty() && since.is_some());
        assert_eq!(newer(log.to_vec(), &mut None), log.to_vec());
    }
}
