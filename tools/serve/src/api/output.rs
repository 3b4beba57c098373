//! The logs and the events of a project.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc::error::TrySendError;

use super::call::Call;
use super::route::Answer;
use super::status::Wait;
use crate::problem::{Problem, Reason, bad_request};
use ops_admin::monitor::timeline::{Filter, Reader};
use ops_context::failure::{Code, missing};
use ops_deploy::app::stack::{self, Member};
use ops_objects::pod::logs;

const TAIL_DEFAULT: u32 = 100;
const EVENTS_MAX: usize = 1000;
/// A client that reads nothing for this long is cut off.
const STALL_TIME: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The end of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LogQuery {
    /// Only the logs of this app.
    app: Option<String>,
    /// Keep the response open for this many seconds, and send new lines as they are written.
    #[serde(default)]
    follow: Wait,
    /// This many lines from the end of each log. The default is 100, or all with `since_ms`.
    tail: Option<u32>,
    /// Only lines from this time on, in milliseconds since 1970.
    #[schemars(range(max = TIME_MS_MAX))]
    since_ms: Option<u64>,
    /// Put the time before each line.
    #[serde(default)]
    timestamps: bool,
    /// The logs of the pods before the present ones, such as a job that has failed.
    #[serde(default)]
    previous: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct EventQuery {
    /// Only the events of this app.
    app: Option<String>,
    /// Only events from this time on, in milliseconds since 1970.
    #[serde(default)]
    since_ms: u64,
    /// Only warnings.
    #[serde(default)]
    warnings: bool,
}

/// Something that has happened.
#[derive(Serialize, JsonSchema)]
pub(super) struct Event {
    at_ms: u64,
    /// Such as `app/shop/web`.
    about: String,
    /// A stable code, such as `UpdateFailed`.
    reason: String,
    is_warning: bool,
    message: String,
    /// The node that has recorded it.
    node: String,
}

/// Text that has gone to the client as it came.
pub(super) struct Lines;

impl Answer for Lines {
    fn responses(_: &mut SchemaGenerator) -> Value {
        let content = json!({ "text/plain": { "schema": { "type": "string" } } });
        json!({ "200": { "description": "The lines, as `quelea logs` prints them.", "content": content } })
    }

    fn respond(self) -> Response {
        ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], "").into_response()
    }
}

/// The app of a parameter, as `PROJECT/APP`.
fn only(call: &Call, app: Option<&str>) -> Result<Option<String>, Problem> {
    match app.map(ops_deploy::namespace::as_stored).as_deref() {
        Some(app) if !identity::name_is_valid(app) => {
            Err(bad_request(format!("{app:?} is not the name of an app")))
        }
        app => Ok(app.map(|app| format!("{}/{app}", call.project()))),
    }
}

/// This thread serves nothing else, so it may wait for the client.
fn send(call: &Call, line: Vec<u8>) -> io::Result<()> {
    let (sender, began) = (call.stream().ok_or(io::ErrorKind::BrokenPipe)?, Instant::now());
    loop {
        match sender.try_reserve() {
            Ok(permit) => {
                permit.send(Ok(line.into()));
                return Ok(());
            }
            Err(TrySendError::Full(())) if began.elapsed() < STALL_TIME => {
                std::thread::sleep(Duration::from_millis(2));
            }
            Err(_) => return Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

async fn query(call: &Call, of: &LogQuery) -> Result<logs::Query> {
    let app = only(call, of.app.as_deref())?;
    let members = stack::members(&call.caller.context().await?, [call.project()].into()).await?;
    let apps = members.iter().filter(|it| it.has_pods()).map(Member::name);
    let mut apps = apps.filter(|name| app.as_ref().is_none_or(|app| app == name));
    let none =
        || missing(format!("no app {}", app.clone().unwrap_or(format!("in {}", call.project()))));
    if of.since_ms > Some(TIME_MS_MAX) {
        return Err(bad_request("`since_ms` takes milliseconds since 1970").into());
    }
    Ok(logs::Query {
        pod: apps.next().ok_or_else(none)?,
        more: apps.collect(),
        follow: of.follow.0 > 0,
        tail: of.tail.or(of.since_ms.is_none().then_some(TAIL_DEFAULT)).map(|it| it as usize),
        since: of.since_ms.map(ops_context::text::time),
        timestamps: of.timestamps,
        previous: of.previous,
        streams: Some(call.server.streams.clone()),
        ..logs::Query::default()
    })
}

pub(super) async fn logs(call: &Call, of: LogQuery, (): ()) -> Result<Lines> {
    let (time, mut query) = (of.follow.check()?, query(call, &of).await?);
    let mut sink = |line| send(call, line);
    if !query.follow {
        return match logs::logs(&call.context, &query, &mut sink).await {
            // No pod runs.
            Err(error) if Code::of(&error) == Code::Missing => Ok(Lines),
            read => read.map(|()| Lines),
        };
    }
    call.stream();
    let follow = async {
        loop {
            let read = async { logs::logs(&call.caller.context().await?, &query, &mut sink).await };
            let Err(error) = read.await else { return Ok(Lines) };
            // The pods have yet to start, or the node has failed and another one takes over.
            let problem = Problem::from(error);
            if matches!(problem.code, Reason::NodeFailed | Reason::Unavailable) {
                let since_ms = setup::host::wall_ms();
                (query.since, query.tail) = (Some(ops_context::text::time(since_ms)), None);
                sink(
                    b"quelea: lost the connection to a node; lines may be missing or repeated\n"
                        .into(),
                )?;
            } else if problem.code != Reason::NotFound {
                return Err(problem.into());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::time::timeout(time, Box::pin(follow)).await.unwrap_or(Ok(Lines))
}

pub(super) async fn events(call: &Call, of: EventQuery, (): ()) -> Result<Json<Vec<Event>>> {
    let filter = Filter {
        since_ms: of.since_ms,
        namespace: Some(call.project().to_owned()),
        apps: Vec::from_iter(only(call, of.app.as_deref())?),
        warnings_only: of.warnings,
        ..Filter::default()
    };
    let all = Reader::new(filter).next(&call.context).await?.events;
    let older = all.len().saturating_sub(EVENTS_MAX);
    let event = |client::types::FlockEvent { event, node, .. }| {
        let client::types::Event { at_ms, about, reason, message, kind, .. } = event;
        Event { at_ms, about, reason, is_warning: kind == "Warning", message, node }
    };
    Ok(Json(all.into_iter().skip(older).map(event).collect()))
}
