//! The watch stream: changes of apps as they happen.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use client::ErrorCode;
use client::types::{News, Only};
use hyper::body::Bytes;
use records::Grants;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::body::streamed;
use crate::boxed;
use crate::error::ApiError;
use crate::node::command::Watch;
use crate::node::{Cluster, views};
use crate::state::ServerState;

/// Changes within this time are sent as one batch.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The interval of a line without changes, by which both ends detect a dead connection.
const KEEPALIVE: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
pub(super) struct Since {
    since: Option<String>,
}

type Lines = mpsc::Sender<std::io::Result<Bytes>>;

pub(super) async fn watch(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
    Query(Since { since }): Query<Since>,
) -> Result<Body, ApiError> {
    let (agent, mut changes) = shared.core.command(Watch {}).await?;
    let (sender, receiver) = mpsc::channel(2);
    // A cursor of another node or of an earlier agent is ignored.
    let own = since.as_deref().and_then(|cursor| cursor.strip_prefix(agent.as_str()));
    let mut cursor = own.and_then(|cursor| cursor.strip_prefix('.')?.parse().ok());
    boxed::spawn(async move {
        loop {
            let sent = send_changes(&shared, (&only, &grants), cursor, &sender).await;
            let Ok(now) = sent else { return };
            if send(&sender, &News::Now { cursor: format!("{agent}.{now}") }).await.is_err() {
                return;
            }
            cursor = Some(now);
            let waited =
                tokio::time::timeout(KEEPALIVE, changes.wait_for(|next| *next > now)).await;
            let ended = matches!(waited, Ok(Err(_)));
            drop(waited);
            if ended {
                return;
            }
            tokio::time::sleep(BATCH_DELAY).await;
        }
    });
    Ok(streamed(receiver))
}

/// Sends the changes after `since`, and returns the new cursor.
async fn send_changes(
    shared: &ServerState,
    (only, grants): (&Only, &Grants),
    since: Option<u64>,
    sender: &Lines,
) -> Result<u64, ApiError> {
    let core = shared.core.patient();
    let (now, changed) =
        core.read(move |cluster: &Cluster| views::changed_apps(cluster, since)).await?;
    let apps = match changed {
        Some(apps) => apps,
        None => {
            send(sender, &News::Resync).await?;
            let only = only.clone();
            let all =
                core.list(move |cluster, after| views::apps_page(cluster, &only, after)).await?;
            let left = core.list(views::leftovers_page).await?;
            all.into_iter().map(|app| (app.namespace, app.app)).chain(left).collect()
        }
    };
    let wanted = |(namespace, app): &(String, String)| {
        only.means(namespace, app) && grants.reads(Some(namespace))
    };
    for (namespace, app) in apps.into_iter().filter(wanted) {
        let one = Only { namespace: Some(namespace.clone()), app: Some(app.clone()) };
        let (of_app, of_pods) = (one.clone(), one);
        let summary = core
            .read(move |cluster: &Cluster| views::apps_page(cluster, &of_app, None).items.pop());
        let summary = summary.await?.map(Box::new);
        let pods =
            core.list(move |cluster, after| views::pods_page(cluster, &of_pods, after)).await?;
        send(sender, &News::App { namespace, app, summary, pods }).await?;
    }
    Ok(now)
}

async fn send(sender: &Lines, change: &News) -> Result<(), ApiError> {
    let mut line =
        serde_json::to_vec(change).map_err(|error| ApiError::new(ErrorCode::Internal, error))?;
    line.push(b'\n');
    let gone = |_| ApiError(ErrorCode::Unavailable, "the client has disconnected".into());
    sender.send(Ok(line.into())).await.map_err(gone)
}
