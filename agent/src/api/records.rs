//! Signed records: the only way in for operators' decisions, and reading them back as signed.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::{Change, Records};
use identity::tls::Caller;
use journal::{audit, history};
use records::registry::LOGIN;
use records::{Grants, Key, SUBMISSION_BYTES_MAX, Submission, Verb, chunks};
use serde::Deserialize;

use super::access::{check_grant, check_signer, check_signer_expiry};
use crate::body::small_body;
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::events;
use crate::node::Cluster;
use crate::node::command::{Plan, Submit};
use crate::state::ServerState;

/// A record that is not on disk by then is not acknowledged.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Records in one answer.
const RECORDS_MAX: usize = 1024;
/// Their total size, not counting the last one.
const RECORDS_BYTES_MAX: usize = 1 << 20;

/// Reports what a submission would change.
pub(super) async fn plan(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    body: Body,
) -> Answer<sched::Plan> {
    let body = axum::body::to_bytes(body, SUBMISSION_BYTES_MAX).await;
    let body = body
        .map_err(|error| {
            ApiError(ErrorCode::TooLarge, format!("cannot read the submitted app spec: {error}"))
        })?
        .to_vec();
    let submission = Submission::from_body(&body);
    let namespace =
        submission.map_err(|error| ApiError::new(ErrorCode::InvalidSpec, error))?.namespace;
    if let Caller::Operator(peer) = caller {
        check_grant(&grants, &peer.name, Verb::Deploy, Some(&namespace))?;
    }
    let plan = shared.core.command(Plan { body }).await?;
    plan.map(Json).map_err(|error| ApiError::new(ErrorCode::InvalidSpec, error))
}

#[derive(Deserialize)]
pub(super) struct Origin {
    /// The record comes from a backup. Only an administrator's word counts for that.
    #[serde(default)]
    restore: bool,
}

/// Stores a signed record.
pub(super) async fn submit(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Extension(caller): Extension<identity::tls::Caller>,
    Query(Origin { restore }): Query<Origin>,
    body: Body,
) -> Result<Response, ApiError> {
    let bytes = small_body(body).await?;
    let record = gossip::Record::decode(&bytes).ok_or_else(|| {
        ApiError(
            ErrorCode::InvalidRequest,
            "invalid request body: expected a signed record, the binary form of a change that \
             the `quelea` CLI creates and signs; make the change with `quelea`"
                .into(),
        )
    })?;
    check_signer(&shared.trust, &record)?;
    let is_restored = restore && grants.allow(Verb::Node, None) && grants.allow(Verb::Deploy, None);
    if !is_restored {
        check_signer_expiry(&shared.trust, &record)?;
    }
    let from = super::access::address_of(&caller, &record.writer);
    let (action, taken) = shared.core.command(Submit { record, is_restored, from }).await?;
    let (accepted, durable) = taken?;
    match tokio::time::timeout(DURABLE_TIMEOUT, durable).await {
        Ok(Ok(())) => {
            let mut response = Json(accepted).into_response();
            // The retry of a record that is stored already is not audited.
            if let Some(action) = action {
                response.extensions_mut().insert(action);
            }
            Ok(response)
        }
        _ => Err(ApiError(
            ErrorCode::Unavailable,
            format!(
                "node {} accepted the change but did not write it to disk within {DURABLE_TIMEOUT:?}; check whether it took effect before submitting it again",
                accepted.node
            ),
        )),
    }
}

#[derive(Deserialize)]
pub(super) struct Prefix {
    prefix: String,
    /// The last key of the answer before this one.
    #[serde(default)]
    after: String,
}

/// Lists records that operators signed, and key records.
pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(Prefix { prefix, after }): Query<Prefix>,
) -> Answer<Records> {
    if !records::OPERATOR_KINDS.iter().any(|kind| prefix.starts_with(kind)) {
        let kinds = records::OPERATOR_KINDS.join(", ");
        return Err(ApiError(
            ErrorCode::InvalidRequest,
            format!("invalid record key prefix {prefix:?}: it must start with one of {kinds}"),
        ));
    }
    let read = move |cluster: &Cluster| {
        let shown = |record: &gossip::Record| shows(&grants, &record.key);
        // With a release's script, a key that may only read could publish its records.
        let is_script =
            |key: &str| releases::commit::parse(key).is_some() && chunks::parse(key).is_some();
        let found = cluster
            .gossip()
            .versions(&prefix)
            .filter(|record| !is_script(&record.key) && !is_closed(&grants, &record.key));
        let (mut found, hidden): (Vec<_>, Vec<_>) =
            found.filter(|record| *record.key > *after).partition(shown);
        let (all, mut bytes) = (found.len(), 0);
        let room = |record: &gossip::Record| {
            let fits = bytes < RECORDS_BYTES_MAX;
            bytes += record.size_bytes();
            fits
        };
        let found = found.drain(..).take(RECORDS_MAX).take_while(room);
        let found: Vec<gossip::Record> = found.collect();
        let cut = found.len() < all;
        (found, cut, !hidden.is_empty())
    };
    let (found, cut, partial) = shared.core.read(read).await?;
    let records = found.iter().map(|r| identity::hex::encode(&r.encode())).collect();
    Ok(Json(Records { records, cut, partial }))
}

fn is_closed(grants: &Grants, key: &str) -> bool {
    let Some((namespace, name)) = key.strip_prefix("c/").and_then(|it| it.split_once('/')) else {
        return false;
    };
    name.starts_with(records::Internal::EDITS) && !grants.allow(Verb::Deploy, Some(namespace))
}

/// Whether these grants show a record. The logins of the namespace `default` are for all.
fn shows(grants: &Grants, key: &str) -> bool {
    match Key::parse(chunks::parse(key).map_or(key, |(of, ..)| of)) {
        Some(Key::Sealed("default", name)) if name.starts_with(LOGIN) => true,
        Some(
            Key::App(namespace, _)
            | Key::Config(namespace, _)
            | Key::Sealed(namespace, _)
            | Key::Volume(namespace, _)
            | Key::Quota(namespace),
        ) => grants.reads(Some(namespace)),
        Some(
            Key::NodeKey(_)
            | Key::OperatorKey(_)
            | Key::ImageName(_)
            | Key::Registry(_)
            | Key::StorageClass(_)
            | Key::Labels(_),
        ) => true,
        _ => grants.reads(None),
    }
}

/// The versions of an app that this node has seen and still has, the oldest first.
pub(super) async fn history(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<Records> {
    let key = Key::App(&namespace, &app).to_string();
    let newest =
        move |cluster: &Cluster| cluster.signed_record(&key).and_then(|r| cluster.assemble(&r));
    let newest = shared.core.read(newest).await?;
    let dir = shared.journal.history();
    let mut read = from_disk(move || history::versions(&dir, &namespace, &app)).await?;
    // The newest may not be on the disk yet.
    let newer = newest.filter(|newest| read.last().is_none_or(|last| last.rev < newest.rev));
    read.extend(newer);
    releases::drop_repetitions(&mut read);
    let records = read.iter().map(|r| identity::hex::encode(&r.encode())).collect();
    Ok(Json(Records { records, ..Records::default() }))
}

#[derive(Deserialize)]
pub(super) struct After {
    #[serde(default)]
    after: u64,
}

/// This node's audit log.
pub(super) async fn audit(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(After { after }): Query<After>,
) -> Answer<Vec<Change>> {
    let dir = shared.journal.audit();
    let mut changes = from_disk(move || audit::read(&dir, after, audit::LINES_MAX)).await?;
    changes.retain(|change| grants.reads(events::namespace(&change.what)));
    // A command line may have a password.
    if !grants.allow(Verb::Node, None) {
        changes.iter_mut().for_each(|change| change.detail.clear());
    }
    Ok(Json(changes))
}

async fn from_disk<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    read: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, ApiError> {
    let read = boxed::spawn_blocking(read).await;
    let read = read.map_err(ApiError::interrupted)?;
    read.map_err(|error| ApiError::new(ErrorCode::Internal, error))
}
