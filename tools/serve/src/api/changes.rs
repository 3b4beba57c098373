//! Changes of apps. Each is submitted as by `--detach`, so the flock finishes it without the
//! service; waiting only reads.

use ops_deploy::project::undo;
use ops_deploy::release::verdict::Verdict;
use std::time::Duration;

use anyhow::Result;
use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use records::Key;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::call::Call;
use super::requests;
use super::route::{Answer, NoQuery};
use super::status::{self, Generations, State, Status, Subject, Wait};
use super::task::Task;
use super::upload::{self, RawUpload};
use crate::problem::{Problem, Reason};
use ops_context::context::Context;
use ops_context::failure::{Code, missing};
use ops_deploy::app::outcome::Outcome;
use ops_deploy::app::wait::WaitOptions;
use ops_deploy::app::{stack, stop};
use ops_deploy::deploy::remove::{self, Selection};
use ops_deploy::deploy::together;
use ops_deploy::project::{Project, lifecycle, scale};
use ops_deploy::release::revisions::check_expected;
use ops_deploy::specs::Input;

/// The time that a change gives old pods to end, and other releases to take their steps.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The hazards that you accept: their names, separated by commas.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, example = &"writers,routes")]
pub(super) struct Force(String);

impl Force {
    pub(super) fn words(&self) -> Vec<String> {
        self.0.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeployQuery {
    #[serde(default)]
    wait: Wait,
    #[serde(default)]
    force: Force,
    /// Delete the apps that came from the same files and are no longer in them.
    #[serde(default)]
    remove_orphans: bool,
    /// Describes the revision in the history.
    #[serde(default)]
    message: String,
    /// When to resolve image tags at their registry.
    #[serde(default)]
    pull: Pull,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Pull {
    #[default]
    Missing,
    Always,
    Never,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangeQuery {
    #[serde(default)]
    wait: Wait,
    #[serde(default)]
    force: Force,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RollbackQuery {
    #[serde(default)]
    wait: Wait,
    #[serde(default)]
    force: Force,
    /// A project's revision, or an app's generation. The default is the last good one.
    to: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteQuery {
    /// Delete the project's secrets too. A volume's data may be useless without them.
    #[serde(default)]
    secrets: bool,
}

/// The new size of an app.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Scale {
    replicas: u32,
}

/// What was deleted, each as `PROJECT/NAME`.
#[derive(Serialize, JsonSchema)]
pub(super) struct Deletion {
    apps: Vec<String>,
    secrets: Vec<String>,
    /// They stay until `quelea volume rm`.
    kept_volumes: Vec<String>,
}

/// The state of a change that has not failed.
pub(super) struct Progress(Status);

impl Answer for Progress {
    fn responses(generator: &mut SchemaGenerator) -> Value {
        let mut responses = Status::responses(generator);
        responses["202"] = responses["200"].clone();
        responses["200"]["description"] = "The change has succeeded.".into();
        responses["202"]["description"] = "The change is submitted, and still under way.".into();
        responses
    }

    fn respond(self) -> Response {
        let is_open = self.0.state == State::Progressing;
        let mut response = self.0.respond();
        if is_open {
            *response.status_mut() = StatusCode::ACCEPTED;
        }
        response
    }
}

fn options() -> WaitOptions {
    WaitOptions { detach: true, timeout: STEP_TIMEOUT, progress: Box::new(|_, _| {}) }
}

/// Fails if the project is not at the revision of `If-Match`.
async fn check_revision(call: &Call) -> Result<()> {
    let Some(expected) = call.head.revision else { return Ok(()) };
    check_expected(expected, status::current_revision(call).await?)
}

/// The outcomes of an operation, and the revision that it has made.
type Outcomes = (Vec<Outcome>, Option<u64>);

/// What a change has given the flock to roll out.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Rollouts {
    revision: Option<u64>,
    generations: Generations,
}

impl Rollouts {
    pub(super) fn of(context: &Context, result: Result<Outcomes>) -> Result<Self> {
        let (outcomes, revision) = match result {
            // The release has begun, and the flock goes on with it.
            Err(error) if Code::of(&error) == Code::Undecided => {
                context.note(format!("{error:#}"));
                return Ok(Self::default());
            }
            result => result?,
        };
        if let Some(failed) = outcomes.iter().find(|it| !it.is_success()) {
            let message = format!("{}: {}", failed.name(), failed.reason);
            return Err(Problem::new(Reason::ReleaseFailed, message).into());
        }
        let generations = outcomes.into_iter().map(|it| (it.app, it.generation)).collect();
        Ok(Self { revision, generations })
    }
}

async fn change(
    call: &Call,
    wait: Wait,
    submit: impl AsyncFnOnce() -> Result<Outcomes>,
) -> Result<Progress> {
    submit_and_wait(call, wait, async || Rollouts::of(&call.context, submit().await)).await
}

/// Submits a change once, and waits for it.
async fn submit_and_wait(
    call: &Call,
    wait: Wait,
    submit: impl AsyncFnOnce() -> Result<Rollouts>,
) -> Result<Progress> {
    wait.check()?;
    let first = async {
        check_revision(call).await?;
        let after = status::last_release(call).await?;
        let app = call.name("app").map(str::to_owned);
        let Rollouts { revision, generations } = submit().await?;
        Ok(Subject { revision, app, after, generations })
    };
    let subject = requests::once(call, Box::pin(first)).await?;
    call.leave_queues();
    let status = status::wait_for(call, &subject, wait).await?;
    if matches!(status.state, State::Progressing | State::Succeeded) {
        return Ok(Progress(status));
    }
    let Status { state, reason: cause, next_step, mut notes, .. } = status;
    let mut verdict = Verdict { state, cause, next_step, ..Verdict::default() };
    if let Some(revision) = subject.revision.filter(|_| state == State::Failed) {
        let options = WaitOptions { detach: false, ..options() };
        let back = Box::pin(undo::edits(&call.context, call.project(), revision, &options)).await?;
        if back.is_some_and(|outcomes| outcomes.iter().all(Outcome::is_success)) {
            verdict.next_step = format!("revision {} has restored the former files", revision + 1);
        }
        notes.extend(call.notes());
    }
    let message = verdict.summary(&format!("the change of {}", call.project()));
    Err(Problem { notes, ..Problem::new(Reason::ReleaseFailed, message) }.into())
}

async fn project(call: &Call) -> Result<Project> {
    let found = Project::find(&call.context, &format!("{}/", call.project())).await?;
    found.ok_or_else(|| missing(format!("no project {}", call.project())))
}

pub(super) async fn deploy(call: &Call, query: DeployQuery, upload: RawUpload) -> Result<Progress> {
    let (wait, if_revision) = (query.wait, call.head.revision);
    let task = Task::Deploy { context: call.context.description()?, query, if_revision };
    // The body is dropped with the closure, before the wait begins.
    let submit = async move || {
        let upload = upload;
        Ok(serde_json::from_str(&call.run(&task, &upload).await?)?)
    };
    submit_and_wait(call, wait, submit).await
}

/// The part of a deployment that runs in the upload's process.
pub(super) async fn submit_files(
    context: &Context,
    mut input: Input,
    query: DeployQuery,
    if_revision: Option<u64>,
) -> Result<Outcomes> {
    use ops_objects::image::resolve::Pull as Policy;

    (input.remove_orphans, input.message) = (query.remove_orphans, query.message);
    (input.compose.force, input.if_revision) = (query.force.words(), if_revision);
    input.pull = match query.pull {
        Pull::Missing => Policy::Missing,
        Pull::Always => Policy::Always,
        Pull::Never => Policy::Never,
    };
    let rollouts = Box::pin(together::run(context, &input, &options())).await;
    let rollouts = rollouts.map_err(upload::refusal)?;
    Ok((rollouts.outcomes, rollouts.revision))
}

pub(super) async fn scale(
    call: &Call,
    query: ChangeQuery,
    Json(to): Json<Scale>,
) -> Result<Progress> {
    let (app, force) = (call.qualified("app").unwrap_or_default(), query.force.words());
    let submit = async || {
        Ok((vec![scale::scale(&call.context, &app, to.replicas, &force, &options()).await?], None))
    };
    change(call, query.wait, submit).await
}

pub(super) async fn stop(call: &Call, query: ChangeQuery, (): ()) -> Result<Progress> {
    let submit = async || match call.qualified("app") {
        Some(app) => Ok((vec![stop::stop(&call.context, &app, None).await?], None)),
        // With a timeout, each app stops after those that depend on it.
        None => Ok((project(call).await?.stop(&call.context, Some(STEP_TIMEOUT)).await?, None)),
    };
    change(call, query.wait, submit).await
}

pub(super) async fn start(call: &Call, query: ChangeQuery, (): ()) -> Result<Progress> {
    let (context, force) = (&call.context, query.force.words());
    let submit = async || match call.qualified("app") {
        Some(app) => Ok((vec![lifecycle::start(context, &app, &force, &options()).await?], None)),
        None => Ok((project(call).await?.start(context, &force, &options()).await?, None)),
    };
    change(call, query.wait, submit).await
}

pub(super) async fn restart(call: &Call, query: ChangeQuery, (): ()) -> Result<Progress> {
    let submit = async || match call.qualified("app") {
        Some(app) => Ok((vec![lifecycle::restart(&call.context, &app, &options()).await?], None)),
        None => Ok((project(call).await?.restart(&call.context, &options()).await?, None)),
    };
    change(call, query.wait, submit).await
}

pub(super) async fn rollback(call: &Call, query: RollbackQuery, (): ()) -> Result<Progress> {
    let (context, force, options) = (&call.context, query.force.words(), options());
    let submit = async || match call.qualified("app") {
        Some(app) => {
            Ok((vec![lifecycle::rollback(context, &app, query.to, &force, &options).await?], None))
        }
        None => {
            let outcomes =
                project(call).await?.rollback(context, query.to, &force, &options).await?;
            Ok((outcomes, Some(status::current_revision(call).await?)))
        }
    };
    change(call, query.wait, submit).await
}

async fn delete(call: &Call, selection: &Selection) -> Result<Json<Deletion>> {
    check_revision(call).await?;
    let removed = Box::pin(remove::remove(&call.context, selection, Some(STEP_TIMEOUT))).await?;
    let kept_volumes = removed.kept_volumes.into_iter().collect();
    Ok(Json(Deletion { apps: removed.apps, secrets: removed.sealed, kept_volumes }))
}

pub(super) async fn delete_app(call: &Call, _: NoQuery, (): ()) -> Result<Json<Deletion>> {
    let app = call.qualified("app").unwrap_or_default();
    delete(call, &Selection::app(&call.context, &app).await?).await
}

pub(super) async fn delete_project(
    call: &Call,
    query: DeleteQuery,
    (): (),
) -> Result<Json<Deletion>> {
    let (context, name) = (&call.context, call.project());
    if query.secrets {
        return delete(call, &Selection::namespace(context, name).await?).await;
    }
    let apps = stack::members(context, [name].into()).await?;
    if apps.is_empty() {
        return Err(missing(format!("no project {name}")));
    }
    let mut selection = Selection::with_values(context, apps, Default::default(), &[]).await?;
    selection.keep_values(|key| matches!(key, Key::Sealed(..)));
    delete(call, &selection).await
}
