//! Apps and their service addresses.

use std::net::Ipv4Addr;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{Offers, Only, PlannedApp};
use identity::tls::Caller;
use records::{Grants, Verb};
use sched::spec::Selector;
use serde::Deserialize;

use super::access::check_grant;
use super::volumes::named::{DEPLOYMENT_BYTES_MAX, parse_all};
use crate::body::json_within;
use crate::error::{Answer, ApiError};
use crate::node::{Cluster, Releases, Services, tenancy, views};
use crate::state::ServerState;

#[derive(Default, Deserialize)]
pub(super) struct LabelQuery {
    selector: Option<String>,
}

impl LabelQuery {
    pub(super) fn parse(self) -> Result<Option<Selector>, ApiError> {
        let selector = self.selector.as_deref().map(str::parse::<Selector>).transpose();
        selector.map_err(|error| ApiError(ErrorCode::InvalidRequest, format!("selector: {error}")))
    }
}

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
    Query(labels): Query<LabelQuery>,
) -> Answer<Vec<client::types::App>> {
    let selector = labels.parse()?;
    let mut apps =
        shared.core.list(move |cluster, after| views::apps_page(cluster, &only, after)).await?;
    apps.retain(|app| {
        grants.reads(Some(&app.namespace)) && selector.iter().all(|it| it.matches(&app.labels))
    });
    Ok(Json(apps))
}

#[derive(Deserialize)]
pub(super) struct AddressQuery {
    near: Option<Ipv4Addr>,
}

/// The addresses of services, so that a new app gets another one: all, or those of one /24.
pub(super) async fn addresses(
    State(shared): State<ServerState>,
    Query(AddressQuery { near }): Query<AddressQuery>,
) -> Answer<Vec<Ipv4Addr>> {
    let range = match near.map(|ip| ip.octets()) {
        Some([a, b, c, _]) => Ipv4Addr::new(a, b, c, 0)..=Ipv4Addr::new(a, b, c, 255),
        None => Ipv4Addr::UNSPECIFIED..=Ipv4Addr::BROADCAST,
    };
    let taken = |cluster: &Cluster| cluster.apps.addresses().taken(range).collect();
    shared.core.read(taken).await.map(Json)
}

fn no_such_app(namespace: &str, app: &str) -> ApiError {
    ApiError(
        ErrorCode::NotFound,
        format!("no app {namespace}/{app} in this flock; see `quelea ps`"),
    )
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
        .read(move |cluster: &Cluster, services: &Services, releases: &Releases| {
            let mut why = views::why(cluster, services, &asked.0, &asked.1)?;
            let name = format!("{}/{}", asked.0, asked.1);
            for change in crate::node::releases::unfinished(releases, cluster) {
                if change.namespace == asked.0 && change.apps.contains(&name) {
                    why.text += &format!("\n  {}", change.text.replace('\n', "; "));
                }
            }
            Some(why)
        })
        .await?;
    view.map(Json).ok_or_else(|| no_such_app(&namespace, &app))
}

pub(super) async fn releases(
    State(shared): State<ServerState>,
    Path(namespace): Path<String>,
) -> Answer<client::types::Releases> {
    let read = move |cluster: &Cluster, all: &Releases| {
        let own = all.reports().filter(|report| report.namespace() == namespace);
        let supported =
            cluster.nodes.values().all(|it| it.features.contains_key(releases::FEATURE));
        client::types::Releases { supported, releases: own.cloned().collect() }
    };
    shared.core.read(read).await.map(Json)
}

pub(super) async fn offers(
    State(shared): State<ServerState>,
    Path(namespace): Path<String>,
) -> Answer<Offers> {
    Ok(Json(shared.core.read(move |cluster: &Cluster| tenancy::offers(&namespace, cluster)).await?))
}

/// Refuses what admission would, before the client has stored anything for a deployment. With
/// `?namespaces=a,b`, it judges as for a key that may only deploy in those.
pub(super) async fn check(
    State(shared): State<ServerState>,
    uri: axum::http::Uri,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    body: Body,
) -> Answer<()> {
    let specs =
        parse_all(json_within::<Vec<PlannedApp>>(body, DEPLOYMENT_BYTES_MAX).await?).await?;
    if let Caller::Operator(peer) = caller {
        let mut namespaces = specs.iter().map(|spec| Some(spec.namespace.as_str()));
        namespaces.try_for_each(|it| check_grant(&grants, &peer.name, Verb::Deploy, it))?;
    }
    let limits = uri.query().and_then(|query| query.strip_prefix("namespaces="));
    let grants = limits.map_or(grants.clone(), |limits| grants.deploying_in(limits.split(',')));
    let check = move |cluster: &Cluster| tenancy::check_specs(&specs, &grants, cluster);
    Ok(Json(shared.core.read(check).await??))
}
