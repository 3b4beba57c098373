//! The state of a project or of one change. It is read from the flock alone, so any copy of the
//! service can follow any release.

use ops_deploy::project;
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use client::types::Releases;
use client::{Error, ErrorCode, routes};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::Call;
use super::route::Answer;
use crate::problem::{Problem, bad_request};
use ops_context::failure::Code;
use ops_deploy::app::stack::{self};
pub(super) use ops_deploy::project::status::{Generations, Subject};
use ops_deploy::release::revisions::Revisions;
pub(super) use ops_deploy::release::verdict::State;

const WAIT_S_MAX: u64 = 3600;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Another copy of the service may have made a revision that this one's node lacks for a moment.
const GOSSIP_TIME: Duration = Duration::from_secs(5);

/// How long a wait lets a program crash, as `quelea run` does by default. Its database may be late.
const CRASH_TIME: Duration = Duration::from_secs(120);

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

/// The state of a project, or of a change to it.
#[derive(Serialize, JsonSchema)]
pub(super) struct Status {
    project: String,
    /// The revision that is followed, or else the project's newest; 0 before its first.
    revision: u64,
    pub(super) state: State,
    /// Why it has not succeeded, or not yet.
    pub(super) reason: String,
    /// What you can do about it; empty if nothing is needed.
    pub(super) next_step: String,
    apps: Vec<AppStatus>,
    /// Warnings, and what was done.
    pub(super) notes: Vec<String>,
}

/// The state of one app.
#[derive(Debug, Serialize, JsonSchema)]
struct AppStatus {
    name: String,
    state: State,
    /// Why it has not succeeded, or not yet.
    reason: String,
    is_stopped: bool,
    generation: u64,
    /// Replicas that are ready in the newest version.
    ready: u32,
    desired: u32,
}

impl Status {
    fn new(
        call: &Call,
        project::status::Status { revision, verdict, apps }: project::status::Status,
    ) -> Self {
        let apps = apps.into_iter().zip(verdict.apps).map(|(app, verdict)| AppStatus {
            state: verdict.state,
            reason: verdict.cause,
            is_stopped: app.member.submission.stopped,
            generation: app.member.submission.generation,
            ready: app.status.as_ref().map_or(0, |it| it.ready),
            desired: app.status.as_ref().map_or(0, |it| it.desired),
            name: app.member.submission.app,
        });
        Self {
            project: call.project().into(),
            revision,
            state: verdict.state,
            reason: verdict.cause,
            next_step: verdict.next_step,
            apps: apps.collect(),
            notes: call.notes(),
        }
    }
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

/// The id of the project's newest release.
pub(super) async fn last_release(call: &Call) -> Result<u64> {
    match call.context.endpoint.get::<Releases>(&routes::releases(call.project())).await {
        Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(0),
        all => Ok(all?.releases.iter().map(|it| it.id).max().unwrap_or(0)),
    }
}

pub(super) async fn current_revision(call: &Call) -> Result<u64> {
    let members = stack::members(&call.context, [call.project()].into()).await?;
    Ok(Revisions::read(&call.context, [call.project()].into()).await?.current(&members))
}

/// Returns once the verdict is final, or after the time.
pub(super) async fn wait_for(call: &Call, subject: &Subject, wait: Wait) -> Result<Status> {
    let (began, time) = (Instant::now(), wait.check()?);
    let mut trials = Default::default();
    loop {
        // The node may die meanwhile.
        let read = async {
            project::status::read(
                &call.caller.context().await?,
                call.project(),
                subject,
                &mut trials,
            )
            .await
        };
        let result = Box::pin(read).await;
        let patience = match &result {
            Ok(status) if status.verdict.is_final => Duration::ZERO,
            Ok(status) if status.verdict.state == State::Failed => time.min(CRASH_TIME),
            Ok(_) => time,
            Err(error) if Code::of(error) == Code::Missing => time.min(GOSSIP_TIME),
            Err(error) if Code::of(error) == Code::Forbidden => Duration::ZERO,
            Err(_) => time,
        };
        if began.elapsed() >= patience {
            return result.map(|status| Status::new(call, status));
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
