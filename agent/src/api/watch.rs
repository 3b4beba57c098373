//! Changes of apps as they happen: `GET /v1/watch`.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use client::types::{News, Only};
use hyper::body::Bytes;
use records::Grants;
use serde::Deserialize;
use tokio::sync::mpsc;

use super::images::streamed;
use super::server::{Refused, ServerState};
use crate::node::command::Watch;
use crate::node::{Cluster, views};

/// Changes of one moment are told together.
const TOGETHER: Duration = Duration::from_millis(20);
/// So often a line is sent although nothing has changed: who watches learns that the node lives, and the node that he does.
const ALIVE: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
pub(super) struct Since {
    since: Option<String>,
}

type Sent = mpsc::Sender<std::io::Result<Bytes>>;

pub(super) async fn watch(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
    Query(Since { since }): Query<Since>,
) -> Result<Body, Refused> {
    let (agent, mut news) = shared.core.command(Watch {}).await?;
    let (sender, receiver) = mpsc::channel(2);
    // A cursor of another node, or of an agent before this one, means nothing here.
    let own = since.as_deref().and_then(|cursor| cursor.strip_prefix(agent.as_str()));
    let mut cursor = own.and_then(|cursor| cursor.strip_prefix('.')?.parse().ok());
    tokio::spawn(async move {
        loop {
            let told = tell(&shared, (&only, &grants), cursor, &sender).await;
            let Ok(now) = told else { return };
            if send(&sender, &News::Now { cursor: format!("{agent}.{now}") }).await.is_err() {
                return;
            }
            cursor = Some(now);
            let waited = tokio::time::timeout(ALIVE, news.wait_for(|next| *next > now)).await;
            let ended = matches!(waited, Ok(Err(_)));
            drop(waited);
            if ended {
                return;
            }
            tokio::time::sleep(TOGETHER).await;
        }
    });
    Ok(streamed(receiver))
}

/// Tells what has changed since then; up to where that is.
async fn tell(
    shared: &ServerState,
    (only, grants): (&Only, &Grants),
    since: Option<u64>,
    sender: &Sent,
) -> Result<u64, Refused> {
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
    let meant = |(namespace, app): &(String, String)| {
        only.means(namespace, app) && grants.reads(Some(namespace))
    };
    for (namespace, app) in apps.into_iter().filter(meant) {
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

async fn send(sender: &Sent, change: &News) -> Result<(), Refused> {
    let mut line = serde_json::to_vec(change).map_err(|error| Refused(500, error.to_string()))?;
    line.push(b'\n');
    let gone = |_| Refused(499, "who watched is gone".into());
    sender.send(Ok(line.into())).await.map_err(gone)
}
