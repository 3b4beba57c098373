//! The history of an app: its changes and the result of each.

use std::time::Duration;

use anyhow::{Result, bail};
use client::routes;
use client::types::{App, AppPhase, Nodes, Records};
use gossip::{Record, Trust as _};
use records::{Key, Keyring, Submission};
use serde::Serialize;
use tokio::time::timeout;

use super::changes::{Change, changes, exact_changes, summary};
use super::conflict::differs_only_in_whitespace;
use super::deleters;
use super::deployment::{current, is_ready, is_same_version, rolled_back, serves};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;

const NODES_ASKED_MAX: usize = 3;
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns an earlier generation. It is verified, because signing it again makes it run.
pub async fn load_generation(
    context: &Context,
    namespace: &str,
    app: &str,
    generation: u64,
    unverified: bool,
) -> Result<(String, Submission)> {
    let versions = versions(context, namespace, app).await?;
    let mut known = versions.iter().rev().filter_map(|record| Some((record, read(record)?)));
    let Some((record, submission)) = known.find(|(_, s)| s.generation == generation) else {
        return Err(missing(format!(
            "{} has no generation {generation} of {namespace}/{app}: see `quelea app history {namespace}/{app}`, or try another node with --node",
            context.endpoint
        )));
    };
    if !unverified && !is_authentic(&context.trust().await?, record) {
        bail!(
            "cannot verify generation {generation} of {namespace}/{app}: its signer {} is no longer an operator, or has a new key. --unverified prints it anyway; review it before you run it",
            record.writer
        );
    }
    Ok((record.writer.to_string(), submission))
}

/// Whether a current or a retired key has signed a version, so that a rollback may use it.
#[must_use]
pub fn is_authentic(trust: &Keyring, version: &Record) -> bool {
    trust.admits(version) || trust.retired_signer(version).is_some()
}

fn read(record: &Record) -> Option<Submission> {
    Submission::from_body(record.body.as_deref()?).ok()
}

/// Returns the versions in the connected node's history, oldest first.
pub async fn versions(context: &Context, namespace: &str, app: &str) -> Result<Vec<Record>> {
    let path = routes::app_history(namespace, app);
    context.decode(&context.endpoint.get::<Records>(&path).await?)
}

/// As [`versions`], with those of some other nodes: one that is new or was down has missed some.
pub async fn versions_of_all(context: &Context, namespace: &str, app: &str) -> Result<Vec<Record>> {
    let mut all = versions(context, namespace, app).await?;
    let Nodes { nodes, answered_by, .. } = context.endpoint.get(&routes::nodes()).await?;
    let others = nodes.iter().filter(|node| node.state == "alive" && node.name != answered_by);
    for node in others.take(NODES_ASKED_MAX) {
        let Ok(endpoint) = context.way_to(&answered_by, &node.name) else { continue };
        let other = context.at(endpoint);
        if let Ok(Ok(more)) = timeout(NODE_TIMEOUT, versions(&other, namespace, app)).await {
            all.extend(more);
        }
    }
    let key = Key::App(namespace, app).to_string();
    all.retain(|record| *record.key == *key);
    all.sort_by_key(|record| record.rev);
    all.dedup_by_key(|record| record.rev);
    releases::drop_repetitions(&mut all);
    Ok(all)
}

/// One line of `quelea app history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Version {
    pub generation: u64,
    pub at_ms: u64,
    pub operator: String,
    /// The person or job that the operator acted for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// The kinds of change, such as `spec, images`.
    pub change: String,
    /// Whether a current operator signed it; `None` without a bundle to verify it with.
    pub verified: Option<bool>,
    /// Whether a retired key signed it. A rollback can still use it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub key_retired: bool,
    pub signed_by: String,
    pub signed_ms: u64,
    /// The result: `served`, `unserved` (replaced before all replicas were ready), `undone`,
    /// `paused`, `stopped`, `completed`, `failed`, `scheduled` or `deleted`. The newest version may
    /// show its current phase instead. Empty if unknown.
    pub ended: String,
    /// The reason for a failure.
    pub fault: String,
    /// The spec keys that changed.
    pub changes: Vec<Change>,
    /// The summary that tables show instead of `change`.
    #[serde(skip)]
    pub description: String,
}

/// Returns an app's versions, oldest first.
pub async fn history(context: &Context, app: &str) -> Result<Vec<Version>> {
    let (namespace, app) = split_namespace(app);
    let versions = versions(context, namespace, app).await?;
    if versions.is_empty() {
        return Err(missing(format!(
            "{} has no history of {namespace}/{app}; see `quelea ps`, or try another node with --node",
            context.endpoint
        )));
    }
    describe(context, (namespace, app), &versions).await
}

/// Returns one line for each of an app's records.
pub async fn describe(
    context: &Context,
    (namespace, app): (&str, &str),
    versions: &[Record],
) -> Result<Vec<Version>> {
    let trust = if context.has_bundle() { Some(context.trust().await?) } else { None };
    let mut lines = lines(versions, trust.as_ref());
    if trust.is_some() && versions.iter().any(Record::is_tombstone) {
        let persons = deleters::read(context, namespace).await?;
        for (line, _) in lines.iter_mut().zip(versions).filter(|(_, it)| it.is_tombstone()) {
            let person = persons.get(&(line.operator.clone(), line.at_ms));
            line.person = person.cloned().unwrap_or_default();
        }
    }
    let state = current(&mut context.endpoint.kept(), namespace, app).await?;
    if let (Some(newest), Some(record), Some(state)) = (lines.last_mut(), versions.last(), state)
        && let Some(submission) = read(record)
        && state.generation == submission.generation
    {
        newest.ended = ended(&submission, &state);
        newest.fault = state.fault;
    }
    Ok(lines)
}

/// Returns the current state of the newest version.
fn ended(version: &Submission, app: &App) -> String {
    let whole = app.ready >= app.desired && app.desired > 0;
    // An update that passed its watch period has served, whatever happened to its replicas later.
    let is_settled = !app.on_trial && (whole || !version.fallback.is_empty());
    let word = match &app.phase {
        _ if app.undone => "undone",
        _ if version.paused || !app.fault.is_empty() => "paused",
        _ if version.stopped => "stopped",
        phase @ (AppPhase::Completed | AppPhase::Failed | AppPhase::Scheduled) => phase.as_str(),
        _ if is_settled => "served",
        // This includes an update that is still in its watch period.
        AppPhase::Steady => "starting",
        phase => phase.as_str(),
    };
    word.to_owned()
}

/// Returns the result to record for a version that is being replaced.
pub fn replaced(version: &Submission, app: &App) -> String {
    match ended(version, app).as_str() {
        word @ ("undone" | "paused" | "stopped" | "completed" | "failed" | "scheduled") => word,
        _ if is_ready(app, version) || serves(app, version) => "served",
        _ => "unserved",
    }
    .to_owned()
}

fn lines(versions: &[Record], trust: Option<&Keyring>) -> Vec<Version> {
    let mut before: Option<Submission> = None;
    let mut lines: Vec<Version> = Vec::new();
    for record in versions {
        let now = read(record);
        let (change, changes, description) = match (&before, &now) {
            (_, None) if record.is_tombstone() => entry("deleted"),
            (_, None) => entry("not readable by this version of quelea"),
            (None, Some(now)) if lines.is_empty() && now.generation > 1 => {
                entry("the oldest that is remembered")
            }
            (None, Some(_)) => entry("made"),
            // The version that failed was no longer in effect.
            (Some(before), Some(now)) if now.ended == "undone" && !now.stopped => {
                let running = rolled_back(before).ok().filter(|it| !is_same_version(it, now));
                difference(running.as_ref().unwrap_or(before), now)
            }
            (Some(before), Some(now)) => difference(before, now),
        };
        match (lines.last_mut(), &now, &before) {
            (Some(last), Some(now), Some(before)) => {
                last.ended = ended_before(before, now).to_owned();
                last.fault.clone_from(&now.fault);
            }
            (Some(last), None, Some(_)) if record.is_tombstone() => last.ended = "deleted".into(),
            _ => {}
        }
        lines.push(Version {
            generation: now.as_ref().map_or(0, |now| now.generation),
            at_ms: record.at_ms,
            operator: record.writer.to_string(),
            person: now.as_ref().map_or("", |now| now.person_of(&record.writer)).to_owned(),
            change,
            verified: trust.map(|trust| trust.admits(record)),
            key_retired: trust.is_some_and(|it| !it.admits(record) && is_authentic(it, record)),
            signed_by: record.writer.to_string(),
            signed_ms: record.at_ms,
            changes,
            description,
            ..Version::default()
        });
        before = now;
    }
    lines
}

fn entry(text: &str) -> (String, Vec<Change>, String) {
    (text.to_owned(), Vec::new(), text.to_owned())
}

/// Returns a version's result as recorded by its successor. Older builds record only the fallback,
/// which is the last version that served.
fn ended_before<'a>(before: &Submission, now: &'a Submission) -> &'a str {
    match now.fallback().ok().flatten() {
        _ if !now.ended.is_empty() => &now.ended,
        _ if before.stopped => "stopped",
        _ if before.paused => "paused",
        Some(old) if old.generation == before.generation => "served",
        Some(_) => "unserved",
        None => "",
    }
}

fn difference(before: &Submission, now: &Submission) -> (String, Vec<Change>, String) {
    let stopped = match (before.stopped, now.stopped) {
        (false, true) => Some("stopped"),
        (true, false) => Some("started"),
        _ if now.retired && !before.retired => Some("retired"),
        _ => None,
    };
    let paused = match (before.paused, now.paused) {
        (false, true) => Some("paused"),
        (true, false) => Some("resumed"),
        _ => None,
    };
    let restarted = (now.restarted_ms > before.restarted_ms).then_some("restarted");
    let spec = (before.document != now.document).then_some("spec");
    let images = (before.digests() != now.digests()).then_some("images");
    let all = [stopped, paused, restarted, spec, images];
    let change = all.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if change.is_empty() {
        let same = before.generation == now.generation;
        return entry(if same { "signed anew" } else { "nothing" });
    }
    let changes = changes(&before.document, &now.document).unwrap_or_default();
    let keys = match (spec, changes.as_slice()) {
        (None, _) => None,
        (_, []) if differs_only_in_whitespace(&before.document, &now.document) => {
            Some("whitespace".to_owned())
        }
        (_, []) => Some("comments".into()),
        (_, changes) => Some(summary(changes)),
    };
    // A changed image name is more informative than a changed digest.
    let images = images.filter(|_| !changes.iter().any(Change::is_image));
    // A deployment stops an app only to change its volumes, such as the copy of a directory.
    let is_one_release = now.release != 0 && now.release == before.release;
    let stopped = match stopped {
        Some("started") if is_one_release && now.revision > 0 && change == "started" => {
            Some("restarted with new files in a volume")
        }
        other => other,
    };
    let rest = [stopped, paused, restarted, images].into_iter().flatten().map(str::to_owned);
    let description = rest.chain(keys).collect::<Vec<_>>().join(", ");
    (change, exact_changes(&before.document, &now.document).unwrap_or_default(), description)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submission(generation: u64, document: &str, stopped: bool) -> Submission {
        Submission {
            namespace: "default".into(),
            app: "web".into(),
            generation,
            stopped,
            document: document.into(),
            ..Submission::default()
        }
    }

    fn record(rev: u64, body: Option<Submission>) -> Record {
        let body = body.map(|submission| submission.to_body().unwrap().into());
        Record::new("s/default/web", rev, rev, "alice".into(), 0, body)
    }

    #[test]
    fn history_lists_the_changes() {
        let versions = [
            record(1, Some(submission(1, "a = 1", false))),
            record(2, Some(submission(2, "a = 2", false))),
            record(3, Some(submission(3, "a = 2", true))),
            record(4, Some(submission(4, "a = 2", false))),
            record(5, Some(submission(4, "a = 2", false))),
            record(6, None),
            record(7, Some(submission(1, "a = 3", false))),
            record(8, Some(submission(2, "a = 3\r\n", false))),
            record(9, Some(submission(3, "a = 3 # three", false))),
        ];
        let rows = |versions: &[Record]| -> Vec<(u64, String, String)> {
            let lines = lines(versions, None).into_iter();
            lines.map(|line| (line.generation, line.change, line.description)).collect()
        };
        let expected = [
            (1, "made", "made"),
            (2, "spec", "a 1 → 2"),
            (3, "stopped", "stopped"),
            (4, "started", "started"),
            (4, "signed anew", "signed anew"),
            (0, "deleted", "deleted"),
            (1, "made", "made"),
            (2, "spec", "whitespace"),
            (3, "spec", "comments"),
        ];
        let own = |(n, change, description): (u64, &str, &str)| {
            (n, change.to_owned(), description.to_owned())
        };
        assert_eq!(rows(&versions), expected.map(own));
        assert_eq!(rows(&versions[1..])[0].1, "the oldest that is remembered");
    }

    #[test]
    fn history_lists_each_result() {
        let first = submission(1, "a", false);
        let second = submission(2, "b", false).or_else(Some(first.clone()));
        let third = submission(3, "c", false).or_else(Some(first.clone()));
        let fourth = submission(4, "c", true).or_else(Some(third.clone()));
        let fifth = submission(5, "c", false).or_else(Some(third.clone()));
        let versions = [(1, first), (2, second), (3, third), (4, fourth), (5, fifth)]
            .map(|(rev, submission)| record(rev, Some(submission)));
        let lines = lines(&versions, None);
        let ended: Vec<&str> = lines.iter().map(|line| line.ended.as_str()).collect();
        assert_eq!(ended, ["served", "unserved", "served", "stopped", ""]);
        // The results that `quelea` recorded when it replaced each version.
        let entry = |generation, ended: &str, fault: &str| Submission {
            ended: ended.into(),
            fault: fault.into(),
            ..submission(generation, "a", false)
        };
        let versions = [entry(1, "", ""), entry(2, "failed", "it fell"), entry(3, "completed", "")];
        let versions = (1..).zip(versions).map(|(rev, version)| record(rev, Some(version)));
        let lines = self::lines(&versions.chain([record(4, None)]).collect::<Vec<_>>(), None);
        let ended = lines.iter().map(|line| (line.ended.as_str(), line.fault.as_str()));
        let expected = [("failed", "it fell"), ("completed", ""), ("deleted", ""), ("", "")];
        assert_eq!(ended.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn replaced_version_records_its_last_state() {
        let app = |phase: &str, ready, generation| App {
            phase: phase.to_owned().into(),
            ready,
            generation,
            desired: 2,
            ..App::default()
        };
        let first = submission(1, "a", false);
        let second = submission(2, "b", false).or_else(Some(first.clone()));
        assert_eq!(replaced(&first, &app("placing", 1, 1)), "unserved");
        assert_eq!(replaced(&first, &app("completed", 2, 1)), "completed");
        let watched = App { on_trial: true, ..app("rolling", 2, 2) };
        assert_eq!(replaced(&second, &watched), "served");
        let undone = App { undone: true, fault: "it fell".into(), ..app("undone", 2, 2) };
        assert_eq!(replaced(&second, &undone), "undone");
    }

    #[test]
    fn the_newest_version_is_shown_as_it_is_now() {
        let app = |phase: &str, ready| App {
            phase: phase.to_owned().into(),
            ready,
            desired: 2,
            ..App::default()
        };
        let first = submission(1, "a", false);
        let second = submission(2, "b", false).or_else(Some(first.clone()));
        assert_eq!(ended(&first, &app("steady", 2)), "served");
        assert_eq!(ended(&first, &app("placing", 1)), "placing");
        assert_eq!(ended(&second, &app("placing", 1)), "served", "a node is lost since");
        let watched = App { on_trial: true, ..app("steady", 2) };
        assert_eq!(ended(&second, &watched), "starting");
        assert_eq!(ended(&Submission { paused: true, ..second }, &watched), "paused");
        assert_eq!(ended(&first, &app("completed", 2)), "completed");
        let undone = App { undone: true, fault: "it fell".into(), ..app("undone", 2) };
        assert_eq!(ended(&first, &undone), "undone");
    }
}
