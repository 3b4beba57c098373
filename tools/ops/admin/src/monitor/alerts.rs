//! The flock's current alerts, and silences.

use anyhow::{Context as _, Result, ensure};
use client::types::Alert;
use client::{ErrorCode, routes};
use records::Silence;
use serde::Serialize;
use telemetry::alerts::NAMES;

use super::{settings, update};
use crate::sync;
use ops_context::context::Context;
use ops_context::failure::missing;
use ops_context::gather;
use ops_deploy::list;

/// Stands for every alert.
pub const ALL: &str = "all";
/// With these limits the silences fit one record.
const SILENCES_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 160;

/// The current alerts.
#[derive(Debug, Default, Serialize)]
pub struct Alerts {
    pub alerts: Vec<Alert>,
    /// Live nodes whose own alerts are missing.
    pub notes: Vec<String>,
}

/// Returns what the connected node sees of the flock, and what each other node sees of itself.
pub async fn list(context: &Context) -> Result<Alerts> {
    let mut alerts: Vec<Alert> = match context.endpoint.get(&routes::alerts()).await {
        Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => {
            return Err(error).context("this node is too old to list alerts; upgrade it");
        }
        result => result?,
    };
    let mut nodes = list::nodes(context).await?;
    nodes.nodes.retain(|it| it.name != nodes.answered_by && it.state == "alive");
    let own = |endpoint: client::Endpoint, _: &str| async move {
        endpoint.get::<Vec<Alert>>(&format!("{}?own=true", routes::alerts())).await
    };
    let responses = gather::from_each(context, &nodes, own).await?;
    alerts.extend(responses.answers.into_iter().flat_map(|(_, alerts)| alerts));
    alerts.sort_by(|a, b| (&a.alert, &a.subject).cmp(&(&b.alert, &b.subject)));
    alerts.dedup_by(|a, b| (&a.alert, &a.subject) == (&b.alert, &b.subject));
    sync::health::explain(context, &mut alerts).await;
    let notes = gather::describe(&responses.absent, "alerts about its disk and health are missing");
    Ok(Alerts { alerts, notes })
}

/// Returns the silences that have not ended.
pub async fn silences(context: &Context) -> Result<Vec<Silence>> {
    let mut silences = settings(context).await?.silences;
    silences.retain(|it| it.until_ms > setup::host::wall_ms());
    Ok(silences)
}

/// An alert's name as a silence has it.
fn name(typed: &str) -> Result<String> {
    let name = NAMES.into_iter().find(|name| name.eq_ignore_ascii_case(typed));
    let name = name.or((typed == ALL).then_some(""));
    name.map(str::to_owned).with_context(|| {
        format!("no alert is named {typed}; use `{ALL}` or one of {}", NAMES.join(", "))
    })
}

/// Adds a silence, or replaces the one with the same alert and subject.
pub async fn silence(
    context: &Context,
    (alert, subject): (&str, &str),
    seconds: u64,
    comment: &str,
) -> Result<Silence> {
    ensure!(seconds > 0, "--for must be above 0; `quelea alert unsilence` ends a silence");
    ensure!(
        subject.len().max(comment.len()) <= TEXT_BYTES_MAX,
        "the subject and the comment of a silence may have {TEXT_BYTES_MAX} bytes each"
    );
    let now_ms = setup::host::wall_ms();
    let new = Silence {
        alert: name(alert)?,
        subject: subject.to_owned(),
        until_ms: now_ms.saturating_add(seconds.saturating_mul(1000)),
        by: context.operator()?.name().to_owned(),
        comment: comment.to_owned(),
    };
    let add = |settings: &mut records::MonitorSettings| {
        let is_other = |it: &Silence| (&it.alert, &it.subject) != (&new.alert, &new.subject);
        settings.silences.retain(|it| it.until_ms > now_ms && is_other(it));
        ensure!(
            settings.silences.len() < SILENCES_MAX,
            "the flock has {SILENCES_MAX} silences already; end some with `quelea alert unsilence`"
        );
        settings.silences.push(new.clone());
        Ok(())
    };
    update(context, add).await?;
    Ok(new)
}

/// Ends a silence.
pub async fn unsilence(context: &Context, (alert, subject): (&str, &str)) -> Result<Silence> {
    let (name, mut ended) = (name(alert)?, None);
    let remove = |settings: &mut records::MonitorSettings| {
        let at = settings.silences.iter().position(|it| it.alert == name && it.subject == subject);
        ended = at.map(|at| settings.silences.remove(at));
        Ok(())
    };
    update(context, remove).await?;
    let typed = format!("{alert} {subject}");
    ended.ok_or_else(|| {
        missing(format!("there is no silence `{}`; see `quelea alert silences`", typed.trim_end()))
    })
}
