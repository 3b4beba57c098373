//! The state of a project or of one change. It is read from the flock alone, so any copy of the
//! service can follow any release.

mod verdict;

use std::time::{Duration, Instant};

use anyhow::Result;
use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use client::types::{App, Pod, Releases};
use client::{Error, ErrorCode, routes};
use releases::Report;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) use self::verdict::{AppStatus, State};
use super::call::Call;
use super::route::Answer;
use crate::problem::{Problem, bad_request};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::{Code, missing};
use ops_deploy::app::history;
use ops_deploy::app::stack::{self, Member};
use ops_deploy::project::Project;
use ops_deploy::project::history::Revision;
use ops_deploy::release::revisions::{Progress, Revisions};

const WAIT_S_MAX: u64 = 3600;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Another copy of the service may have made a revision that this one's node lacks for a moment.
const GOSSIP_TIME: Duration = Duration::from_secs(5);

/// Wait at most this many seconds for the result.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct Wait(#[schemars(range(max = WAIT_S_MAX))] pub(super) u64);

impl Wait {
    pub(super) fn check(self) -> Result<Duration, Problem> {
        let time = (self.0 <= WAIT_S_MAX).then(|| Duration::from_secs(self.0));
        time.ok_or_else(|| bad_request(format!("a request can wait at most {WAIT_S_MAX} s")))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WaitQuery {
    #[serde(default)]
    wait: Wait,
}

/// What a status is about. The default is the whole project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Subject {
    pub(super) revision: Option<u64>,
    pub(super) app: Option<String>,
    /// Releases up to this id had been made before, and their failures do not count.
    pub(super) after: u64,
    /// The apps of a change, each with the generation that it has submitted, or else 0.
    pub(super) generations: Generations,
}

pub(super) type Generations = std::collections::BTreeMap<String, u64>;

/// The state of a project, or of a change to it.
#[derive(Serialize, JsonSchema)]
pub(super) struct Status {
    project: String,
    /// The revision that is followed, or else the project's newest; 0 before its first.
    revision: u64,
    pub(super) state: State,
    /// Why it has not succeeded, or not yet.
    pub(super) reason: String,
    apps: Vec<AppStatus>,
    /// Warnings, and what was done.
    pub(super) notes: Vec<String>,
}

impl Answer for Status {
    fn responses(generator: &mut SchemaGenerator) -> Value {
        let mut responses = Json::<Self>::responses(generator);
        let tag = json!({ "description": "The revision.", "schema": { "type": "string" } });
        responses["200"]["headers"] = json!({ "ETag": tag });
        responses
    }

    fn respond(self) -> Response {
        ([(header::ETAG, format!("\"{}\"", self.revision))], Json(self)).into_response()
    }
}

async fn reports(context: &Context, project: &str) -> Result<Vec<Report>> {
    match context.endpoint.get::<Releases>(&routes::releases(project)).await {
        Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(Vec::new()),
        all => Ok(all?.releases),
    }
}

/// The id of the project's newest release.
pub(super) async fn last_release(call: &Call) -> Result<u64> {
    Ok(reports(&call.context, call.project()).await?.iter().map(|it| it.id).max().unwrap_or(0))
}

pub(super) async fn current_revision(call: &Call) -> Result<u64> {
    let members = stack::members(&call.context, [call.project()].into()).await?;
    Ok(Revisions::read(&call.context, [call.project()].into()).await?.current(&members))
}

/// What the history says about a revision. Unlike the apps' state, that outlasts later changes.
async fn recorded(context: &Context, project: &str, number: u64) -> Result<Revision> {
    let project = Project::find(context, &format!("{project}/")).await?;
    let history = project.ok_or_else(|| missing("no such project"))?.history(context).await?;
    let found = history.into_iter().find(|it| it.revision == number);
    found.ok_or_else(|| missing(format!("revision {number} is no longer known")))
}

/// Apps that look well may run what somebody has asked for since: a rollback, a stop, fewer
/// replicas. Returns the state of the change then, unless its version had served before.
async fn unless_served(
    context: &Context,
    member: &Member,
    generation: u64,
    revision: Option<u64>,
) -> Result<Option<(State, String)>> {
    let (now, name) =
        (&member.submission, (&*member.submission.namespace, &*member.submission.app));
    if now.generation < generation {
        return Ok(Some((State::Progressing, format!("{}: waiting for the new spec", now.app))));
    }
    // A scale or a restart has taken the revision over, and proved it.
    let has_pods = !now.stopped && member.spec.as_ref().is_some_and(|it| it.replicas > 0);
    let goes_on = revision == Some(now.revision) && now.origin == 0 && has_pods;
    if generation == 0 || now.generation == generation || goes_on {
        return Ok(None);
    }
    let versions = history::versions_of_all(context, name.0, name.1).await?;
    let lines = history::describe(context, name, &versions).await?;
    let own = lines.iter().rfind(|line| line.generation == generation);
    Ok(match own.map_or("", |line| &line.ended) {
        "served" | "completed" | "scheduled" | "stopped" => None,
        ended => {
            let reason = format!("{}: generation {} has followed", now.app, now.generation);
            Some((State::of_history(ended), reason))
        }
    })
}

async fn read(context: &Context, project: &str, subject: &Subject) -> Result<Status> {
    // The records come after the releases, and the apps last. So each is at least as new.
    let mut releases = reports(context, project).await?;
    let revisions = Revisions::read(context, [project].into()).await?;
    let mut members = stack::members(context, [project].into()).await?;
    let only = |path: String| format!("{path}?namespace={project}");
    let apps: Vec<App> = context.endpoint.get(&only(routes::apps())).await?;
    let pods: Vec<Pod> = context.endpoint.get(&only(routes::pods())).await?;

    let current = revisions.current(&members);
    let revision = subject.revision.unwrap_or(current);
    if members.is_empty() || revision > current {
        let what =
            if members.is_empty() { String::new() } else { format!("revision {revision} of ") };
        return Err(missing(format!("there is no {what}project {project}")));
    }
    let entry = subject.revision.and_then(|number| revisions.entries.get(&number));
    members.retain(|Member { submission, spec, .. }| {
        let is_of = |files: &compact::BTreeSet<String>| {
            submission.has_project() && files.contains(&submission.project)
        };
        match (&subject.app, subject.revision) {
            (Some(app), _) => submission.app == *app,
            _ if spec.as_ref().is_some_and(|spec| spec.runs_as().is_some()) => false,
            _ if !subject.generations.is_empty() => {
                subject.generations.contains_key(&submission.app)
            }
            (_, None) => true,
            _ => submission.revision == revision || entry.is_some_and(|it| is_of(&it.projects)),
        }
    });
    releases.retain(|it| match subject.revision {
        Some(revision) => it.revision == revision,
        None => it.id > subject.after || it.phase.is_busy(),
    });
    let now_ms = setup::host::wall_ms();
    let apps = Vec::from_iter(members.iter().map(|it| AppStatus::of(it, &apps, &pods, now_ms)));
    let release = releases.iter().max_by_key(|it| it.id);
    let (mut state, mut reason) = verdict::of(release, &members, &apps);

    if entry.is_some_and(|it| it.progress == Progress::Begun) && release.is_none() {
        (state, reason) = (State::Progressing, "its command has not taken all steps".into());
    }
    let mut generations = subject.generations.clone();
    if subject.revision.is_some() && (revision < current || state == State::Succeeded) {
        let Revision { ended, apps, .. } = recorded(context, project, revision).await?;
        let mut faults = apps.iter().filter(|(_, version)| !version.fault.is_empty());
        let fault = faults.next().map(|(app, version)| format!("{app}: {}", version.fault));
        match State::of_history(&ended) {
            State::Superseded if revision == current => {}
            State::Superseded => {
                (state, reason) = (State::Superseded, format!("revision {current} has followed"));
            }
            recorded => (state, reason) = (recorded, fault.unwrap_or_default()),
        }
        let made = apps.iter().map(|(app, it)| (split_namespace(app).1.to_owned(), it.generation));
        generations.extend(made);
    }
    for member in members.iter().filter(|it| it.has_pods() && revision == current) {
        let generation = generations.get(&member.submission.app).copied().unwrap_or(0);
        if state == State::Succeeded {
            let other = unless_served(context, member, generation, subject.revision).await?;
            (state, reason) = other.unwrap_or((state, reason));
        }
    }
    Ok(Status { project: project.into(), revision, state, reason, apps, notes: Vec::new() })
}

/// Returns once the subject is no longer progressing, or after the time.
pub(super) async fn wait_for(call: &Call, subject: &Subject, wait: Wait) -> Result<Status> {
    let (began, time) = (Instant::now(), wait.check()?);
    loop {
        // The node may die meanwhile.
        let read = async { read(&call.caller.context().await?, call.project(), subject).await };
        let result = Box::pin(read).await;
        let patience = match &result {
            Ok(status) if status.state == State::Progressing => time,
            Ok(_) => Duration::ZERO,
            Err(error) if Code::of(error) == Code::Missing => time.min(GOSSIP_TIME),
            Err(error) if Code::of(error) == Code::Forbidden => Duration::ZERO,
            Err(_) => time,
        };
        if began.elapsed() >= patience {
            return result.map(|status| Status { notes: call.notes(), ..status });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn project(call: &Call, query: WaitQuery, (): ()) -> Result<Status> {
    wait_for(call, &Subject::default(), query.wait).await
}

pub(super) async fn revision(call: &Call, query: WaitQuery, (): ()) -> Result<Status> {
    let revision = call.name("revision").and_then(|number| number.parse().ok());
    wait_for(call, &Subject { revision, ..Subject::default() }, query.wait).await
}
