//! The preview of a deployment.

use anyhow::Result;
use axum::Json;
use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::call::{Call, Places};
use super::changes::Force;
use super::route::Answer;
use super::status::current_revision;
use super::task::Task;
use super::transcript::Transcript;
use super::upload::{self, RawUpload};
use crate::problem::Hazard;
use ops_context::context::Context;
use ops_context::failure;
use ops_deploy::app::changes::changes;
use ops_deploy::deploy::plan::{self, View};
use ops_deploy::specs::Input;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanQuery {
    #[serde(default)]
    force: Force,
    /// Delete the apps that came from the same files and are no longer in them.
    #[serde(default)]
    remove_orphans: bool,
}

/// What a deployment would do.
#[derive(Serialize, JsonSchema)]
pub(super) struct Plan {
    /// The revision that the plan is based on. Send it as `If-Match` with the deployment.
    revision: u64,
    apps: Vec<AppPlan>,
    /// The deployment is refused unless `force` names these.
    hazards: Vec<Hazard>,
    /// Why it would not succeed even then, such as replicas without a place.
    problems: Vec<String>,
    /// What else would happen: to volumes, secrets, configs and other apps.
    notes: Vec<String>,
}

/// What would happen to one app.
#[derive(Serialize, JsonSchema)]
struct AppPlan {
    name: String,
    is_new: bool,
    changes: Vec<KeyChange>,
    pods_stay: u32,
    pods_start: u32,
    pods_end: u32,
    /// Each mount with its kind.
    mounts: Vec<String>,
}

/// A key of the spec that would change. Values are in TOML syntax, without passwords.
#[derive(Serialize, JsonSchema)]
struct KeyChange {
    key: String,
    before: Option<String>,
    after: Option<String>,
}

impl From<&View> for AppPlan {
    fn from(view: &View) -> Self {
        let all = view.is_new.then(|| changes("", &view.document)).flatten();
        let all =
            all.unwrap_or_else(|| view.changes.clone()).into_iter().filter(|it| !it.key.is_empty());
        Self {
            name: view.app.clone(),
            is_new: view.is_new,
            changes: all
                .map(|it| KeyChange { key: it.key, before: it.before, after: it.after })
                .collect(),
            pods_stay: view.plan.stay,
            pods_start: view.plan.start.values().sum(),
            pods_end: view.plan.end,
            mounts: view.mounts.iter().map(ToString::to_string).collect(),
        }
    }
}

/// A [`Plan`] as JSON. It counts against its client's share until the client has read it.
pub(super) struct EncodedPlan {
    json: String,
    _places: Places,
}

impl AsRef<[u8]> for EncodedPlan {
    fn as_ref(&self) -> &[u8] {
        self.json.as_bytes()
    }
}

impl Answer for EncodedPlan {
    fn responses(generator: &mut SchemaGenerator) -> serde_json::Value {
        Json::<Plan>::responses(generator)
    }

    fn respond(self) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], Bytes::from_owner(self)).into_response()
    }
}

pub(super) async fn plan(call: &Call, query: PlanQuery, upload: RawUpload) -> Result<EncodedPlan> {
    let (context, revision) = (call.context.description()?, current_revision(call).await?);
    let json = call.run(&Task::Plan { context, query, revision }, &upload).await?;
    Ok(EncodedPlan { json, _places: call.leave_queues() })
}

/// Plans as if each hazard were accepted, so that one answer has the changes and all hazards.
pub(super) async fn preview(
    context: &Context,
    mut input: Input,
    query: PlanQuery,
    revision: u64,
    transcript: &Transcript,
) -> Result<Plan> {
    (input.remove_orphans, input.compose.force) = (query.remove_orphans, query.force.words());
    let mut hazards = Vec::new();
    let preview = loop {
        let planned = Box::pin(plan::plan(context, &input)).await;
        let error = match planned.and_then(|it| it.volumes.check().map(|()| it)) {
            Ok(preview) => break preview,
            Err(error) => error,
        };
        let force = &mut input.compose.force;
        let is_new = |it: &&failure::Hazard| force.iter().all(|word| word != it.word);
        let new = Vec::from_iter(failure::hazards(&error).iter().filter(is_new));
        if new.is_empty() {
            return Err(upload::refusal(error));
        }
        force.extend(new.iter().map(|it| it.word.to_owned()));
        let hazard =
            |it: &failure::Hazard| Hazard { message: transcript.plain(&it.text), ..it.into() };
        hazards.extend(new.into_iter().map(hazard));
    };
    let problems =
        plan::check(&preview).err().map(|error| format!("{error:#}")).unwrap_or_default();
    let mut notes = transcript.notes();
    notes.extend(
        preview.lines().map(|line| transcript.plain(&ops_context::redact::passwords(&line))),
    );
    Ok(Plan {
        revision,
        apps: preview.apps.iter().map(AppPlan::from).collect(),
        hazards,
        problems: problems.lines().map(str::to_owned).collect(),
        notes,
    })
}
