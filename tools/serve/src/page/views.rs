//! What the page reads: the results of the operations behind the commands, as JSON.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, ensure};
use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use client::history::{Range, Series};
use client::routes;
use client::types::{Status, Usage};
use records::{Grants, Verb};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Reply, ServerState, failed};
use crate::auth::Caller;
use crate::problem::Problem;
use ops_admin::monitor::timeline::{Filter, Reader};
use ops_admin::monitor::{alerts, usage};
use ops_admin::sync;
use ops_context::context::{Context, split_namespace};
use ops_context::text::actor;
use ops_deploy::app::history::{self, Version};
use ops_deploy::app::{changes, spec, stack, summary};
use ops_deploy::backup::schedule;
use ops_deploy::list;
use ops_deploy::project::Project;
use ops_deploy::volumes::{self, from_backup, target};
use ops_objects::image;
use ops_objects::pod::logs;
use ops_objects::values;

/// The page gets this many of the latest events or log lines.
const ROWS_MAX: usize = 500;
const LINE_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum View {
    Session,
    Alerts,
    Events,
    Usage,
    Machine,
    Why,
    History,
    Revisions,
    Project,
    About,
    Volumes,
    Hosts,
    Images,
    Values,
    // These are for the operator's link only.
    Spec,
    Diff,
    Logs,
    Snapshots,
}

/// The parameters of all views; empty values are absent ones.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Parameters {
    /// An app or volume as `NAMESPACE/NAME`, or a project as `NAMESPACE/`.
    name: String,
    node: String,
    since_s: u64,
    step_s: u64,
    reason: String,
    warnings: bool,
    grep: String,
    generation: Option<u64>,
    /// The generation that a diff begins with.
    from: Option<u64>,
}

fn present(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|it| !it.is_empty())
}

pub(super) async fn serve(
    State(server): ServerState,
    Extension(caller): Extension<Caller>,
    Path(view): Path<View>,
    Query(parameters): Query<Parameters>,
) -> Reply<Json<Value>> {
    if matches!(view, View::Spec | View::Diff | View::Logs | View::Snapshots) {
        caller.require_operator().map_err(Problem::into_text)?;
    }
    let own = caller.clone();
    let work = async move |context: &Context| read(context, &own, view, parameters).await;
    server.read(&caller, work).await.map(Json).map_err(failed)
}

async fn read(context: &Context, caller: &Caller, view: View, of: Parameters) -> Result<Value> {
    let name = of.name.as_str();
    // They become parts of a node's paths, and a project could also be a local file.
    let (namespace, rest) = split_namespace(name);
    let parts = [namespace, &of.node].into_iter().chain(rest.split('.'));
    let is_valid = parts.filter(|it| !it.is_empty()).all(identity::name_is_valid);
    ensure!(is_valid && !namespace.is_empty(), "{name} {} is not a valid name", of.node);
    let project = async || {
        let found = Project::find(context, &format!("{namespace}/")).await?;
        found.with_context(|| format!("no project {namespace}"))
    };
    Ok(match view {
        View::Session => session(context, caller).await?,
        View::Alerts => {
            let alerts::Alerts { alerts, notes } = alerts::list(context).await?;
            // An operator of one namespace cannot read them.
            let silences = alerts::silences(context).await.unwrap_or_default();
            json!({ "alerts": alerts, "notes": notes, "silences": silences })
        }
        View::Events => events(context, &of).await?,
        View::Usage => {
            let prefix = if name.is_empty() { "@machine".into() } else { format!("{name}.") };
            let range = Range { since: of.since_s, until: None, step: of.step_s, prefix };
            let nodes = Vec::from_iter(present(&of.node));
            let (series, silent) = usage::gather::<Series>(context, &nodes, &range.path()).await?;
            json!({ "series": series, "silent": silent })
        }
        View::Machine => {
            let node = context.reach(&of.node).await?;
            json!(node.get::<Usage>(&routes::usage()).await?.machine)
        }
        View::Why => json!(list::why(context, name).await?),
        View::History => {
            history::history(context, name).await?.iter().map(|it| version(it, caller)).collect()
        }
        View::Revisions => {
            let revisions = project().await?.history(context).await?.into_iter().map(|it| {
                let apps = it.apps.iter().map(|(app, it)| (app.clone(), version(it, caller)));
                json!({
                    "revision": it.revision, "at_ms": it.at_ms, "operator": actor(&it.operator, &it.person),
                    "state": it.state, "message": it.message,
                    "ended": it.ended, "restores": it.restores, "apps": Value::from_iter(apps),
                })
            });
            revisions.collect()
        }
        View::Project => {
            let mut stacks = [stack::Stack { name: namespace.into(), ..Default::default() }];
            stack::add_contents(context, &mut stacks).await?;
            json!(stacks[0])
        }
        View::About => {
            let git = sync::status::Status::load(context, namespace).await?.map(|it| {
                let source = ops_context::redact::passwords(&it.origin.to_string());
                json!({ "source": source, "commit": it.deployed_short(), "state": it.state })
            });
            json!({ "app": summary::read(context, name).await?, "git": git })
        }
        View::Volumes => {
            let (rows, silent) = volumes::list::rows(context).await?;
            // An older node has no backups.
            let backups = schedule::overview(context).await.unwrap_or_default();
            let named = volumes::named::list(context).await?;
            json!({ "copies": rows, "named": named, "backups": backups, "silent": silent })
        }
        View::Hosts => json!(ops_deploy::list::ingress::all(context).await?),
        View::Images => json!(image::list(context).await?),
        View::Values => {
            let (secrets, configs) =
                (values::secrets(context).await?, values::configs(context).await?);
            json!({ "secrets": secrets, "configs": configs })
        }
        View::Spec => json!(spec::spec(context, name, of.generation, false).await?),
        View::Diff => {
            let before = spec::spec(context, name, of.from, true).await?;
            let after = spec::spec(context, name, of.generation, true).await?;
            let changes = changes::changes(&before.document, &after.document).unwrap_or_default();
            json!({ "changes": changes, "images": [before.images, after.images] })
        }
        View::Logs if rest.is_empty() => log_lines(context, project().await?.apps(), &of).await?,
        View::Logs => log_lines(context, vec![name.to_owned()], &of).await?,
        View::Snapshots => {
            json!(from_backup::snapshots(context, Some(&target::parse(name)?)).await?)
        }
    })
}

/// The flock's name, and what the link and the key allow. The nodes enforce the latter.
async fn session(context: &Context, caller: &Caller) -> Result<Value> {
    let status: Status = context.endpoint.get(&routes::status()).await?;
    let key = match context.operator() {
        Ok(operator) => context.trust().await?.operator(operator.name()),
        Err(_) => None,
    };
    let grants = key.as_ref().map(Grants::of).unwrap_or_default();
    let namespace = key.as_ref().and_then(|key| key.namespaces.first()).map(String::as_str);
    let is_operator = !caller.is_viewer;
    let may = |verb, namespace| is_operator && grants.allow(verb, namespace);
    Ok(json!({
        "flock": status.flock,
        "member": caller.member.as_ref().map(|it| {
            json!({ "person": it.person, "role": it.role, "other_roles": it.other_roles })
        }),
        "may": {
            "deploy": may(Verb::Deploy, namespace), "exec": may(Verb::Exec, namespace),
            "node": may(Verb::Node, None), "specs": is_operator,
            "logs": is_operator && grants.reads_logs(),
        },
    }))
}

/// A line of a history. Its description quotes the spec.
fn version(it: &Version, caller: &Caller) -> Value {
    json!({
        "generation": it.generation, "at_ms": it.at_ms, "operator": actor(&it.operator, &it.person), "ended": it.ended,
        "fault": it.fault, "change": if caller.is_viewer { &it.change } else { &it.description },
    })
}

async fn events(context: &Context, of: &Parameters) -> Result<Value> {
    let project = of.name.strip_suffix('/');
    let mut reader = Reader::new(Filter {
        since_ms: of.since_s.saturating_mul(1000),
        namespace: project.map(str::to_owned),
        apps: Vec::from_iter(present(&of.name).filter(|_| project.is_none())),
        nodes: Vec::from_iter(present(&of.node)),
        reasons: Vec::from_iter(present(&of.reason)),
        warnings_only: of.warnings,
    });
    let round = reader.next(context).await?;
    let latest = Vec::from_iter(round.events.iter().rev().take(ROWS_MAX));
    Ok(json!({ "events": latest, "count": round.events.len(), "notes": round.notes }))
}

async fn log_lines(context: &Context, apps: Vec<String>, of: &Parameters) -> Result<Value> {
    let grep = present(&of.grep).map(|it| regex_lite::Regex::new(&it)).transpose();
    let (grep, mut apps) =
        (grep.context("the search is not a regular expression")?, apps.into_iter());
    let query = logs::Query {
        pod: apps.next().unwrap_or_default(),
        more: apps.collect(),
        // A search reads everything since its time.
        tail: grep.is_none().then_some(ROWS_MAX),
        since: (of.since_s > 0).then(|| ops_context::text::time(of.since_s.saturating_mul(1000))),
        grep,
        timestamps: true,
        ..logs::Query::default()
    };
    let mut lines = VecDeque::new();
    let mut keep = |line: Vec<u8>| {
        if lines.len() == ROWS_MAX {
            lines.pop_front();
        }
        let start = line.get(..LINE_BYTES_MAX).unwrap_or(&line);
        lines.push_back(String::from_utf8_lossy(start).trim_end().to_owned());
        Ok(())
    };
    logs::logs(context, &query, &mut keep).await?;
    Ok(json!(lines))
}
