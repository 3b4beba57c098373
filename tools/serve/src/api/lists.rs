//! What the API shows of sessions, nodes, apps and revisions.

use anyhow::Result;
use axum::Json;
use client::types;
use ops_deploy::deploy::sources::files::{self, ProjectFiles};
use records::Grants;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::Call;
use super::route::NoQuery;
use crate::auth::{Access, Member};
use crate::problem::bad_request;
use ops_context::failure::missing;
use ops_deploy::app::deployment::no_app;
use ops_deploy::app::summary;
use ops_deploy::list::{self, labels};
use ops_deploy::project::Project;

type Labels = std::collections::BTreeMap<String, String>;

/// Who has sent the request.
#[derive(Serialize, JsonSchema)]
pub(super) struct Session {
    /// The name in the history and the audit log.
    person: String,
    role: String,
    /// Further roles of a person, who gets one by opening `/login?role=ROLE`.
    other_roles: Vec<String>,
    /// The role's rights, such as `deploy, secret in shop`.
    rights: String,
    /// When the token expires, in milliseconds since 1970.
    expires_ms: u64,
}

/// A machine of the flock.
#[derive(Serialize, JsonSchema)]
pub(super) struct Node {
    name: String,
    /// `alive`, `suspect`, `dead` or `left`.
    state: String,
    address: String,
    labels: Labels,
    pods: u32,
    version: String,
}

/// An app as it is listed.
#[derive(Serialize, JsonSchema)]
pub(super) struct App {
    project: String,
    name: String,
    /// `service`, `daemon`, `job` or `cron`.
    kind: String,
    /// As in `quelea app ls`, such as `steady`, `rolling` or `stopped`.
    phase: String,
    generation: u64,
    /// Replicas that are ready in any version.
    ready: u32,
    desired: u32,
    labels: Labels,
}

/// An app with all that belongs to it.
#[derive(Serialize, JsonSchema)]
pub(super) struct AppDetail {
    app: App,
    /// Its spec, in TOML.
    spec: String,
    /// By name, the digest of each image.
    images: Labels,
    /// Its published addresses: URLs, and ports such as `5432/tcp`.
    addresses: Vec<String>,
    /// Its named volumes as `PROJECT/NAME`, and the names of its local ones.
    volumes: Vec<String>,
    pods: Vec<Pod>,
}

/// One replica.
#[derive(Serialize, JsonSchema)]
struct Pod {
    name: String,
    node: String,
    /// Such as `pulling`, `running` or `exited`; `lost` if its node is down.
    state: String,
    is_ready: bool,
    restarts: u32,
    generation: u64,
    /// About its last exit or failure.
    reason: String,
}

/// One deployment or rollback of a project.
#[derive(Serialize, JsonSchema)]
pub(super) struct Revision {
    revision: u64,
    at_ms: u64,
    /// The operator or role that has signed it.
    key: String,
    /// The person or job behind a role; otherwise empty.
    person: String,
    /// As in `quelea app history`, such as `served`, `undone` or `paused`.
    result: String,
    state: super::status::State,
    /// Why it has not succeeded, or not yet.
    reason: String,
    message: String,
    /// For a rollback, the revision that it has restored.
    restores: Option<u64>,
    /// The apps that it has changed.
    apps: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AppQuery {
    /// Only the apps of this project.
    project: Option<String>,
    /// Only the apps with these labels, such as `tier=front,env!=test`.
    selector: Option<String>,
}

impl From<types::App> for App {
    fn from(app: types::App) -> Self {
        let ready = app.serving();
        let types::App { namespace: project, app: name, kind, generation, desired, .. } = app;
        let (phase, labels) = (app.phase.into(), app.labels.into_iter().collect());
        Self { project, name, kind, phase, generation, ready, desired, labels }
    }
}

impl From<types::Pod> for Pod {
    fn from(pod: types::Pod) -> Self {
        let types::Pod { name, node, restarts, generation, reason, .. } = pod;
        let state = if pod.node_alive { pod.state } else { "lost".into() };
        Self {
            name,
            node,
            state,
            is_ready: pod.ready && pod.node_alive,
            restarts,
            generation,
            reason,
        }
    }
}

pub(super) async fn session(call: &Call, _: NoQuery, (): ()) -> Result<Json<Session>> {
    let rights = call.context.limits().await?.map_or_else(Grants::default, |(_, it)| it).words();
    let Member { person, role, other_roles, expires_ms, .. } =
        call.caller.member.clone().unwrap_or_default();
    Ok(Json(Session { person, role, other_roles, rights, expires_ms }))
}

pub(super) async fn sign_out(call: &Call, query: NoQuery, (): ()) -> Result<Json<Session>> {
    let is_ended = match &call.server.access {
        Access::Team(team) => team.sign_outs.add(&call.caller.token, &team.roles),
        Access::Links(_) => false,
    };
    anyhow::ensure!(is_ended, "this token is no session; revoke it with `quelea serve token rm`");
    let Json(ended) = session(call, query, ()).await?;
    Ok(Json(Session { expires_ms: setup::host::wall_ms(), ..ended }))
}

pub(super) async fn nodes(call: &Call, _: NoQuery, (): ()) -> Result<Json<Vec<Node>>> {
    let node = |node: types::Node| {
        let types::Node { name, state, address, labels, pods, version, .. } = node;
        Node { name, state, address, labels: labels.into_iter().collect(), pods, version }
    };
    Ok(Json(list::nodes(&call.context).await?.nodes.into_iter().map(node).collect()))
}

pub(super) async fn apps(call: &Call, query: AppQuery, (): ()) -> Result<Json<Vec<App>>> {
    let selector = query.selector.as_deref().map(ops_context::text::selector).transpose();
    let selector = selector.map_err(|error| bad_request(format!("invalid selector: {error:#}")))?;
    let mut apps: Vec<types::App> = call.context.endpoint.get(&client::routes::apps()).await?;
    apps.retain(|app| query.project.as_ref().is_none_or(|only| *only == app.namespace));
    let selected = labels::filter(list::AppList { apps, pods: Vec::new() }, selector.as_ref())?;
    Ok(Json(selected.apps.into_iter().map(App::from).collect()))
}

pub(super) async fn app(call: &Call, _: NoQuery, (): ()) -> Result<Json<AppDetail>> {
    let name = call.qualified("app").unwrap_or_default();
    let about = summary::read(&call.context, &name).await?;
    let list::AppList { mut apps, pods } = list::apps(&call.context, Some(&name)).await?;
    let app = apps.pop().ok_or_else(|| no_app(call.project(), call.name("app").unwrap_or("")))?;
    Ok(Json(AppDetail {
        app: app.into(),
        spec: about.document,
        images: about.images.into_iter().collect(),
        addresses: about.addresses,
        volumes: about.volumes,
        pods: pods.into_iter().map(Pod::from).collect(),
    }))
}

pub(super) async fn revisions(call: &Call, _: NoQuery, (): ()) -> Result<Json<Vec<Revision>>> {
    let project = Project::find(&call.context, &format!("{}/", call.project())).await?;
    let history = project.ok_or_else(|| missing("no such project"))?.history(&call.context).await?;
    let short = |app: &String| ops_context::context::split_namespace(app).1.to_owned();
    let revisions = history.into_iter().map(|it| Revision {
        revision: it.revision,
        at_ms: it.at_ms,
        apps: it.apps.keys().map(short).collect(),
        key: it.operator,
        person: it.person,
        result: it.ended,
        state: it.state,
        reason: it.cause,
        message: it.message,
        restores: it.restores,
    });
    Ok(Json(revisions.collect()))
}

pub(super) async fn files(call: &Call, _: NoQuery, (): ()) -> Result<Json<ProjectFiles>> {
    let none = || missing(format!("no files of project {} are stored", call.project()));
    files::read(&call.context, call.project()).await?.map(Json).ok_or_else(none)
}
