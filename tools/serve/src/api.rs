//! The JSON API. One table gives the router, the rights and the OpenAPI document.

mod call;
mod changes;
mod lists;
mod openapi;
mod output;
mod plan;
mod process;
mod requests;
mod route;
mod status;
mod task;
mod transcript;
mod upload;
mod values;

use std::sync::Arc;

use axum::Router;
use axum::http::{Method, header};
use axum::routing::get;

pub use self::process::PROGRAM_NAME as UPLOAD_PROGRAM;
use self::route::Permission::{Deploy, Logs, Nothing, Plan, Read, Secret};
use self::route::Route;
pub use self::task::run as run_upload;
use super::Server;

pub(super) const PREFIX: &str = "/api/v1";

/// Each row has a method, a path, the right that it needs in the project, an operation's id, its
/// handler and its summary.
macro_rules! routes {
    ($($method:ident $path:literal, $need:expr, $id:ident = $handler:path, $summary:literal;)*) => {
        fn routes() -> Vec<Route> {
            vec![$(Route::new(Method::$method, $path, $need, (stringify!($id), $summary), $handler)),*]
        }
    };
}

routes! {
    GET "/session", Nothing, get_session = lists::session, "Show who you are, and your rights";
    DELETE "/session", Nothing, sign_out = lists::sign_out, "End a session of the provider";
    GET "/nodes", Nothing, list_nodes = lists::nodes, "List the nodes";
    GET "/apps", Nothing, list_apps = lists::apps, "List the apps of all projects";

    GET "/projects/{project}", Read, get_project = status::project,
        "Show a project's state, or wait until it has settled";
    DELETE "/projects/{project}", Deploy, delete_project = changes::delete_project,
        "Delete a project's apps; volumes are kept";
    POST "/projects/{project}/plan", Plan, plan = plan::plan,
        "Preview a deployment, with its hazards";
    POST "/projects/{project}/deploy", Deploy, deploy = changes::deploy,
        "Deploy Compose files, Kubernetes objects or specs";
    POST "/projects/{project}/stop", Deploy, stop_project = changes::stop, "Stop all apps";
    POST "/projects/{project}/start", Deploy, start_project = changes::start,
        "Start the stopped apps";
    POST "/projects/{project}/restart", Deploy, restart_project = changes::restart,
        "Replace the pods of all services";
    POST "/projects/{project}/rollback", Deploy, rollback_project = changes::rollback,
        "Return to an earlier revision";
    GET "/projects/{project}/revisions", Read, list_revisions = lists::revisions,
        "List the revisions, oldest first";
    GET "/projects/{project}/revisions/{revision}", Read, get_revision = status::revision,
        "Follow the release of a revision";
    GET "/projects/{project}/files", Read, get_files = lists::files,
        "Read the files and variables of the last deployment, without secrets";
    GET "/projects/{project}/logs", Logs, get_logs = output::logs,
        "Read or follow the merged logs";
    GET "/projects/{project}/events", Read, list_events = output::events,
        "List the latest events, oldest first";

    GET "/projects/{project}/apps/{app}", Read, get_app = lists::app,
        "Show an app with its spec and its pods";
    DELETE "/projects/{project}/apps/{app}", Deploy, delete_app = changes::delete_app,
        "Delete an app; volumes are kept";
    POST "/projects/{project}/apps/{app}/scale", Deploy, scale_app = changes::scale,
        "Set the number of replicas";
    POST "/projects/{project}/apps/{app}/stop", Deploy, stop_app = changes::stop, "Stop an app";
    POST "/projects/{project}/apps/{app}/start", Deploy, start_app = changes::start,
        "Start an app that is stopped or has ended";
    POST "/projects/{project}/apps/{app}/restart", Deploy, restart_app = changes::restart,
        "Replace an app's pods";
    POST "/projects/{project}/apps/{app}/rollback", Deploy, rollback_app = changes::rollback,
        "Return to an earlier generation";

    GET "/projects/{project}/secrets", Read, list_secrets = values::secrets,
        "List the secrets; no route returns their values";
    PUT "/projects/{project}/secrets/{name}", Secret, set_secret = values::set_secret,
        "Set a secret";
    DELETE "/projects/{project}/secrets/{name}", Secret, delete_secret = values::delete_secret,
        "Delete a secret that no app mounts";
    GET "/projects/{project}/configs", Read, list_configs = values::configs, "List the configs";
    GET "/projects/{project}/configs/{name}", Read, get_config = values::config, "Read a config";
    PUT "/projects/{project}/configs/{name}", Deploy, set_config = values::set_config,
        "Set a config";
    DELETE "/projects/{project}/configs/{name}", Deploy, delete_config = values::delete_config,
        "Delete a config that no app mounts";
}

pub(super) fn router() -> Router<Arc<Server>> {
    routes().into_iter().fold(Router::new(), |router, route| route.add_to(router))
}

/// The schemas, which need no token.
pub(super) fn documents() -> Router<Arc<Server>> {
    let json = |document: serde_json::Value| {
        let text = axum::body::Bytes::from(format!("{document:#}\n"));
        get(([(header::CONTENT_TYPE, "application/json")], text))
    };
    let router = Router::new().route("/openapi.json", json(openapi::document(&routes())));
    router.route("/spec.schema.json", json(ops_deploy::specs::schema::document()))
}
