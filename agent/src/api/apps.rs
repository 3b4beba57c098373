//! Apps and their service addresses.

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::types::Only;
use records::Grants;

use super::server::{Answer, ApiError, ServerState};
use crate::node::{Cluster, Services, views};

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
) -> Answer<Vec<client::types::App>> {
    let mut apps =
        shared.core.list(move |cluster, after| views::apps_page(cluster, &only, after)).await?;
    apps.retain(|app| grants.reads(Some(&app.namespace)));
    Ok(Json(apps))
}

/// The addresses of all services, so that a new app gets another one.
pub(super) async fn addresses(State(shared): State<ServerState>) -> Answer<Vec<String>> {
    let taken = |cluster: &Cluster| {
        let addresses = cluster.apps.values().map(|stored| &stored.submission.address);
        addresses.filter(|address| !address.is_empty()).cloned().collect()
    };
    shared.core.read(taken).await.map(Json)
}

fn no_such_app(namespace: &str, app: &str) -> ApiError {
    ApiError(404, format!("no app {namespace}/{app} in this flock; see `quelea ps`"))
}

pub(super) async fn app(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<client::types::AppDetail> {
    let asked = (namespace.clone(), app.clone());
    let view =
        shared.core.read(move |cluster: &Cluster| views::app(cluster, &asked.0, &asked.1)).await?;
    view.map(Json).ok_or_else(|| no_such_app(&namespace, &app))
}

pub(super) async fn why(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<client::types::Why> {
    let asked = (namespace.clone(), app.clone());
    let view = shared
        .core
        .read(move |cluster: &Cluster, services: &Services| {
            views::why(cluster, services, &asked.0, &asked.1)
        })
        .await?;
    view.map(Json).ok_or_else(|| no_such_app(&namespace, &app))
}
