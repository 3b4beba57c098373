//! The settings that this node has besides `node.toml`.

use setup::settings::SYSFS;
use std::sync::PoisonError;

use axum::body::Body;
use axum::extract::State;
use axum::response::Json;
use client::ErrorCode;
use client::types::{SettingsSource, SettingsStatus};

use crate::body::json_body;
use crate::error::{Answer, ApiError};
use crate::node::settings::Inputs;
use crate::state::ServerState;
use crate::sysctl;

pub(super) async fn status(State(shared): State<ServerState>) -> Answer<SettingsStatus> {
    shared.machine.note_request();
    let sources = shared.core.read(Inputs::of).await?.sources();
    let last = shared.monitor.settings.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let is_current = last.sources == sources;
    let pending = SettingsStatus { sources, pending: true, ..SettingsStatus::default() };
    Ok(Json(if is_current { last } else { pending }))
}

pub(super) async fn check(State(shared): State<ServerState>, body: Body) -> Answer<SettingsStatus> {
    shared.machine.note_request();
    let new: SettingsSource = json_body(body).await?;
    let mut inputs = shared.core.read(Inputs::of).await?;
    if inputs.are_forbidden() {
        let text = "its node.toml has `remote_settings = false`; edit that file instead";
        return Err(ApiError::new(ErrorCode::Conflict, text));
    }
    let is_missing = |name: &str| !sysctl::expand(name).iter().all(|it| sysctl::path(it).is_file());
    let of_sysfs = new.values.keys().map(String::as_str).filter(|key| key.starts_with(SYSFS));
    let sysctls = new.values.keys().filter_map(|key| key.strip_prefix("sysctl."));
    let unknown = sysctls.chain(of_sysfs).find(|name| is_missing(name));
    let unknown = unknown.map(|name| format!("its kernel has no {}", sysctl::key(name)));
    if let Some(old) = inputs.targets.iter_mut().find(|old| old.target == new.target) {
        *old = new;
    }
    let sources = inputs.sources();
    let error = unknown.or(inputs.merge(&sources).1);
    Ok(Json(SettingsStatus { sources, error: error.unwrap_or_default(), ..Default::default() }))
}
