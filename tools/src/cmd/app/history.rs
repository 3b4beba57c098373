//! `quelea history`: what operators did to an app, and how that ended.

use anyhow::{Result, bail};
use client::types::{App, Records};
use gossip::{Record, Trust};
use records::Submission;
use serde::Serialize;

use super::changes::{Change, changes, words};
use crate::cli::Format;
use crate::cmd::deploy::conflict::is_same_but_blanks;
use crate::cmd::deploy::submit::{current, serves};
use crate::context::{Context, split_namespace};
use crate::exit::missing;
use crate::output::{self, Column, column, wide};

/// A version that the map does not hold any more. Signing it anew makes it run: it has to be what an operator signed.
pub(crate) async fn older(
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
            "{} has no generation {generation} of {namespace}/{app}: see `quelea history {namespace}/{app}`, or ask another node by --node",
            context.endpoint
        )));
    };
    if !unverified && !context.trust().await?.admits(record) {
        bail!(
            "nobody vouches for generation {generation} of {namespace}/{app}: {}, who is said to have signed it, is no operator any more, or has another key. --unverified prints it; read it before you run it",
            record.writer
        );
    }
    Ok((record.writer.to_string(), submission))
}

fn read(record: &Record) -> Option<Submission> {
    Submission::from_body(record.body.as_deref()?).ok()
}

/// The versions that the node asked remembers, the oldest first.
async fn versions(context: &Context, namespace: &str, app: &str) -> Result<Vec<Record>> {
    let path = format!("/v1/apps/{namespace}/{app}/history");
    context.decode(&context.endpoint.get::<Records>(&path).await?)
}

/// One line of `quelea history`.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Version {
    generation: u64,
    at_ms: u64,
    operator: String,
    /// In words: `spec, images`.
    change: String,
    /// Whether its signature is that of a present operator; nothing where there was no bundle to check it with.
    verified: Option<bool>,
    signed_by: String,
    signed_ms: u64,
    /// `served`; `unserved`: it was replaced before it had served in all replicas; `undone`, `paused`, `stopped`, `completed`, `failed`,
    /// `scheduled`, `deleted`. Of the newest version what it does now: also a phase. Empty where it is not known.
    ended: String,
    /// What of it failed.
    fault: String,
    /// Keys of the spec that have another value than before.
    changes: Vec<Change>,
    /// For people, in place of `change`.
    #[serde(skip)]
    words: String,
}

const COLUMNS: &[Column<Version>] = &[
    column("GENERATION", |v| output::generation(v.generation)),
    column("TIME", |v| output::time(v.at_ms)),
    column("BY", |v| match v.verified {
        Some(false) => format!("{} (no operator now)", v.operator),
        _ => v.operator.clone(),
    }),
    column("ENDED", |v| if v.ended.is_empty() { "-".into() } else { v.ended.clone() }),
    column("WHAT CHANGED", |v| v.words.clone()),
    wide("AGE", |v| output::age(v.at_ms)),
    wide("WHAT FAILED", |v| v.fault.clone()),
];

/// `quelea history`.
pub(crate) async fn history(context: &Context, format: Format, app: &str) -> Result<()> {
    let (namespace, app) = split_namespace(app);
    let versions = versions(context, namespace, app).await?;
    if versions.is_empty() {
        return Err(missing(format!(
            "{} remembers nothing of {namespace}/{app}; see `quelea ps`, or ask another node by --node",
            context.endpoint
        )));
    }
    let trust = if context.has_bundle() { Some(context.trust().await?) } else { None };
    let mut lines = lines(&versions, trust.as_ref().map(|trust| trust as &dyn Trust));
    let state = current(&mut context.endpoint.kept(), namespace, app).await?;
    if let (Some(newest), Some(record), Some(state)) = (lines.last_mut(), versions.last(), state)
        && state.rev == record.rev
        && let Some(submission) = read(record)
    {
        newest.ended = ended(&submission, &state);
        newest.fault = state.fault;
    }
    output::list(format, &lines, COLUMNS, |v| v.generation.to_string())
}

/// What the newest version does, in a word.
fn ended(version: &Submission, app: &App) -> String {
    let whole = app.ready >= app.desired && app.desired > 0;
    // An update that the flock has watched to its end has served, whatever became of its replicas since.
    let is_settled = !app.on_trial && (whole || !version.fallback.is_empty());
    let word = match app.phase.as_str() {
        _ if app.undone => "undone",
        _ if version.paused || !app.fault.is_empty() => "paused",
        _ if version.stopped => "stopped",
        phase @ ("completed" | "failed" | "scheduled") => phase,
        _ if is_settled => "served",
        // An update that is watched, too.
        "steady" => "starting",
        phase => phase,
    };
    word.to_owned()
}

/// What becomes of a version that is replaced now, in a word.
pub(crate) fn replaced(version: &Submission, app: &App) -> String {
    match ended(version, app).as_str() {
        word @ ("undone" | "paused" | "stopped" | "completed" | "failed" | "scheduled") => word,
        _ if serves(app, version) => "served",
        _ => "unserved",
    }
    .to_owned()
}

fn lines(versions: &[Record], trust: Option<&dyn Trust>) -> Vec<Version> {
    let mut before: Option<Submission> = None;
    let mut lines: Vec<Version> = Vec::new();
    for record in versions {
        let now = read(record);
        let (change, changes, words) = match (&before, &now) {
            (_, None) if record.is_tombstone() => told("deleted"),
            (_, None) => told("not readable by this version of quelea"),
            (None, Some(now)) if lines.is_empty() && now.generation > 1 => {
                told("the oldest that is remembered")
            }
            (None, Some(_)) => told("made"),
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
            change,
            verified: trust.map(|trust| trust.admits(record)),
            signed_by: record.writer.to_string(),
            signed_ms: record.at_ms,
            changes,
            words,
            ..Version::default()
        });
        before = now;
    }
    lines
}

fn told(words: &str) -> (String, Vec<Change>, String) {
    (words.to_owned(), Vec::new(), words.to_owned())
}

/// How a version ended, as the next says. One of an earlier build says which it may go back to: that is the last that served.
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
        return told(if same { "signed anew" } else { "nothing" });
    }
    let changes = changes(&before.document, &now.document).unwrap_or_default();
    let keys = match (spec, changes.as_slice()) {
        (None, _) => None,
        (_, []) if is_same_but_blanks(&before.document, &now.document) => {
            Some("blanks or line ends".to_owned())
        }
        (_, []) => Some("comments".into()),
        (_, changes) => Some(words(changes)),
    };
    // A changed name of an image says it better than its digest.
    let images = images.filter(|_| !changes.iter().any(Change::is_image));
    let rest = [stopped, paused, restarted, images].into_iter().flatten().map(str::to_owned);
    let words = rest.chain(keys).collect::<Vec<_>>().join(", ");
    (change, changes, words)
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
    fn history_says_what_changed() {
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
        let said = |versions: &[Record]| -> Vec<(u64, String, String)> {
            let lines = lines(versions, None).into_iter();
            lines.map(|line| (line.generation, line.change, line.words)).collect()
        };
        let expected = [
            (1, "made", "made"),
            (2, "spec", "a 1 → 2"),
            (3, "stopped", "stopped"),
            (4, "started", "started"),
            (4, "signed anew", "signed anew"),
            (0, "deleted", "deleted"),
            (1, "made", "made"),
            (2, "spec", "blanks or line ends"),
            (3, "spec", "comments"),
        ];
        let own = |(n, change, words): (u64, &str, &str)| (n, change.to_owned(), words.to_owned());
        assert_eq!(said(&versions), expected.map(own));
        assert_eq!(said(&versions[1..])[0].1, "the oldest that is remembered");
    }

    #[test]
    fn history_says_how_each_version_ended() {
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
        // What an operator's `quelea` saw as it replaced each.
        let told = |generation, ended: &str, fault: &str| Submission {
            ended: ended.into(),
            fault: fault.into(),
            ..submission(generation, "a", false)
        };
        let versions = [told(1, "", ""), told(2, "failed", "it fell"), told(3, "completed", "")];
        let versions = (1..).zip(versions).map(|(rev, version)| record(rev, Some(version)));
        let lines = self::lines(&versions.chain([record(4, None)]).collect::<Vec<_>>(), None);
        let ended = lines.iter().map(|line| (line.ended.as_str(), line.fault.as_str()));
        let expected = [("failed", "it fell"), ("completed", ""), ("deleted", ""), ("", "")];
        assert_eq!(ended.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_version_is_told_by_what_it_did_when_it_was_replaced() {
        let app = |phase: &str, ready, generation| App {
            phase: phase.into(),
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
        let app =
            |phase: &str, ready| App { phase: phase.into(), ready, desired: 2, ..App::default() };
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
