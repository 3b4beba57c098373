//! The state of a release, with its cause and the next step. [`judge`] alone decides it, without
//! IO; the command line, the HTTP API, `sync` and the history print what it returns.

use std::time::Duration;

use client::types::{App, Pod};
use compact::BTreeMap;
use releases::{Phase, Report, Stage};

use super::revisions::{Entry, Progress};
use crate::app::history::Version;
use crate::app::stack::Member;
pub use crate::app::verdict::State;
use crate::app::verdict::{self, AppVerdict, Trial};

/// The results of an app's version that say nothing against its revision.
const SUCCESSES: [&str; 6] = ["served", "completed", "scheduled", "stopped", "deleted", ""];
/// The results that make a revision a failed one.
const FAILURES: [&str; 6] = ["undone", "partial", "interrupted", "paused", "failed", "unserved"];

/// What a waiting command has seen of first versions, by `NAMESPACE/APP` and record.
pub type Trials = BTreeMap<(String, u64), Trial>;

/// An app as it is now.
#[derive(Clone)]
pub struct AppFacts {
    pub member: Member,
    pub status: Option<App>,
    pub pods: Vec<Pod>,
}

/// All that is known about a change. Names are `NAMESPACE/APP`.
#[derive(Default)]
pub struct Facts<'a> {
    pub project: &'a str,
    /// The revision that it has made; 0 for none.
    pub revision: u64,
    /// The project's newest revision.
    pub newest: u64,
    pub entry: Option<&'a Entry>,
    /// The entry of the next revision.
    pub successor: Option<&'a Entry>,
    /// The flock's report, until that is deleted.
    pub release: Option<&'a Report>,
    /// Its apps.
    pub apps: &'a [AppFacts],
    /// What the apps' histories say about the versions that it has made. Without them, a version
    /// that another command has replaced goes unnoticed.
    pub versions: Option<&'a BTreeMap<String, Version>>,
    pub now_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Verdict {
    pub state: State,
    /// Why it has not succeeded, or not yet.
    pub cause: String,
    /// What the operator can do; empty if there is nothing to do.
    pub next_step: String,
    /// See [`AppVerdict::is_final`].
    pub is_final: bool,
    /// The history's word for it.
    pub ended: String,
    /// In the order of [`Facts::apps`].
    pub apps: Vec<AppVerdict>,
}

impl Verdict {
    /// The message about a change with this name.
    #[must_use]
    pub fn summary(&self, subject: &str) -> String {
        let mut text = format!("{subject} {}", self.state.phrase());
        for (separator, part) in [(": ", &self.cause), ("\n", &self.next_step)] {
            text.extend((!part.is_empty()).then(|| format!("{separator}{part}")));
        }
        text
    }
}

/// Whether a revision with this word in the history is one to go back to.
#[must_use]
pub fn has_worked(ended: &str) -> bool {
    !FAILURES.contains(&ended) && ended != "undoing"
}

pub fn judge(facts: &Facts<'_>, trials: &mut Trials) -> Verdict {
    let app = |AppFacts { member, status, pods }: &AppFacts| {
        let trial = trials.entry((member.name(), member.record.rev));
        let trial = trial.or_insert_with(|| Trial::resumed(&member.record, pods));
        verdict::judge(member, status.as_ref(), pods, (trial, Duration::from_millis(facts.now_ms)))
    };
    let (apps, ended) = (Vec::from_iter(facts.apps.iter().map(app)), facts.ended());
    let is_past = (1..facts.newest).contains(&facts.revision);
    let AppVerdict { state, cause, is_final, .. } =
        if is_past { facts.past(ended) } else { facts.present(&apps) };
    let ended = match state {
        State::Progressing if ended == "undone" => "undoing",
        State::Failed if ended == "undone" => "partial",
        State::Failed
            if ended == "served"
                && facts.is_rollback()
                && facts.entry.is_some_and(|it| it.progress == Progress::Waiting) =>
        {
            "failed"
        }
        State::Succeeded if ended == "failed" && facts.is_rollback() => "served",
        _ => ended,
    };
    let next_step = match state {
        State::Undone if !is_past => "run corrected files".into(),
        // The last good revision is what has failed now.
        State::Failed | State::Paused if !is_past && facts.has_gone_back() => {
            "run corrected files".into()
        }
        State::Failed | State::Paused if !is_past => {
            let last_good = facts.entry.map(|it| it.last_good);
            let last_good = last_good.or(facts.release.map(|it| it.last_good));
            releases::next_step(facts.project, facts.newest, last_good.unwrap_or(0))
        }
        _ => String::new(),
    };
    Verdict { state, cause, next_step, is_final, ended: ended.into(), apps }
}

fn settled(state: State, cause: String) -> AppVerdict {
    AppVerdict { state, cause, is_final: true, claim: None }
}

fn progressing(cause: String) -> AppVerdict {
    AppVerdict { cause, ..AppVerdict::default() }
}

impl Facts<'_> {
    fn versions(&self) -> impl Iterator<Item = (&String, &Version)> {
        self.versions.into_iter().flatten()
    }

    /// What the records alone suggest. It is `undone` only if no app runs the revision.
    fn ended(&self) -> &str {
        let results = || self.versions().map(|(_, version)| version.ended.as_str());
        let bad = || results().filter(|ended| !SUCCESSES.contains(ended));
        let has_recovered =
            self.successor.is_some_and(|it| it.previous_state == Some(State::Succeeded));
        let worst = bad().find(|ended| FAILURES.contains(ended)).or(bad().last());
        let has_remains = results().any(|ended| ended != "undone")
            || self
                .entry
                .is_some_and(|it| !it.deleted.is_empty() || !it.changed_secrets.is_empty());
        match self.entry.map(|entry| entry.progress) {
            Some(Progress::Begun) => "interrupted",
            Some(Progress::Undone) => "undone",
            Some(Progress::Partial) => "partial",
            _ if worst == Some("undone") && has_remains => "partial",
            // A deleted app has not recorded its result.
            Some(Progress::Failed) if results().any(|ended| ended == "deleted") => "failed",
            // No node watches a version whose predecessor was down, so its history says `served`.
            Some(Progress::Failed) if worst.is_none() && self.is_rollback() && !has_recovered => {
                "failed"
            }
            _ => worst.unwrap_or("served"),
        }
    }

    fn is_rollback(&self) -> bool {
        self.entry.is_some_and(|entry| entry.restores.is_some())
    }

    fn has_gone_back(&self) -> bool {
        let is_undone = self.release.is_some_and(|it| it.phase == Phase::Undone);
        self.entry.is_some_and(|it| {
            it.restores == Some(it.last_good) || is_undone && it.edited_volumes.is_empty()
        })
    }

    fn fault(&self) -> Option<String> {
        let (app, version) = self.versions().find(|(_, version)| !version.fault.is_empty())?;
        Some(format!("{app}: {}", version.fault))
    }

    /// Unlike the apps' state, the records outlast later changes.
    fn past(&self, ended: &str) -> AppVerdict {
        let state = match (ended, self.successor.and_then(|next| next.previous_state)) {
            ("undone" | "partial", Some(State::Undone)) | ("undone", None) => State::Undone,
            ("undone" | "partial" | "failed" | "interrupted", _) => State::Failed,
            ("served", _) => State::Succeeded,
            ("paused", _) => State::Paused,
            _ => {
                return settled(
                    State::Superseded,
                    format!("revision {} has followed", self.newest),
                );
            }
        };
        let unknown = || if state == State::Succeeded { "" } else { "an app has failed" }.into();
        settled(state, self.fault().unwrap_or_else(unknown))
    }

    fn present(&self, verdicts: &[AppVerdict]) -> AppVerdict {
        let named = self.apps.iter().zip(verdicts).map(|(app, verdict)| {
            let cause = format!("{}: {}", app.member.submission.app, verdict.cause);
            (&app.member, AppVerdict { cause, ..verdict.clone() })
        });
        let apps = Vec::from_iter(named);
        let first = |state| {
            let all = apps.iter().map(|(_, it)| it).filter(|it| it.state == state);
            all.min_by_key(|it| !it.is_final).cloned()
        };
        let reason = self.release.map(|it| it.reason.clone()).unwrap_or_default();
        // Whatever was submitted after the way back speaks for itself.
        let is_last = |id| apps.iter().all(|(it, _)| it.record.rev <= Stage::Undo.rev(id));
        let entry = |progress| self.entry.filter(|it| it.progress == progress);
        let undone = entry(Progress::Undone).or(entry(Progress::Partial));
        match self.release.map(|it| (it.phase, it.id)) {
            Some((Phase::Applying | Phase::Undoing, _)) => return progressing(reason),
            // The flock is about to undo or pause it after a final failure.
            Some((Phase::Watching, _)) => {
                return match first(State::Failed).or_else(|| first(State::Progressing)) {
                    Some(app) if app.is_final => progressing(app.cause),
                    app => app.unwrap_or_else(|| progressing(reason)),
                };
            }
            Some((Phase::Paused, _)) => return settled(State::Paused, reason),
            Some((Phase::Undone, id)) if is_last(id) => return self.way_back(id, reason, &apps),
            None if entry(Progress::Begun).is_some() => {
                return progressing("its command has not taken all steps".into());
            }
            None if let Some(it) = undone.filter(|it| is_last(it.release)) => {
                return self.way_back(it.release, reason, &apps);
            }
            _ => {}
        }
        let order = [State::Failed, State::Paused, State::Progressing, State::Undone];
        order.into_iter().find_map(first).or_else(|| self.replaced()).unwrap_or_else(|| {
            AppVerdict {
                is_final: verdicts.iter().all(|app| app.is_final),
                ..settled(State::Succeeded, String::new())
            }
        })
    }

    /// The flock has submitted the former versions of release `id`.
    fn way_back(&self, id: u64, reason: String, apps: &[(&Member, AppVerdict)]) -> AppVerdict {
        let own = || apps.iter().filter(|(member, _)| member.submission.release == id);
        let is_back = |(member, app): &&(&Member, AppVerdict)| match app.state {
            // In a record of the way back, it is the former version that has failed.
            State::Undone => member.record.rev != Stage::Undo.rev(id),
            state => state == State::Succeeded,
        };
        let fault = own().find_map(|(Member { submission, .. }, app)| match app.state {
            State::Undone => Some(app.cause.clone()),
            _ if submission.fault.is_empty() => None,
            _ => Some(format!("{}: {}", submission.app, submission.fault)),
        });
        let cause = fault.or_else(|| self.fault()).or(Some(reason).filter(|it| !it.is_empty()));
        let cause = cause.unwrap_or_else(|| "an app has failed".into());
        if let Some(volume) = self.entry.and_then(|entry| entry.edited_volumes.first()) {
            return settled(State::Failed, format!("{cause}, and volume {volume} has its files"));
        }
        let late = own().filter(|app| !is_back(app)).map(|(_, app)| app);
        match late.min_by_key(|app| app.state == State::Progressing) {
            None => settled(State::Undone, cause),
            Some(app) => AppVerdict {
                state: if app.state == State::Progressing { app.state } else { State::Failed },
                cause: format!("{cause}, and a former version is not ready: {}", app.cause),
                ..app.clone()
            },
        }
    }

    /// Apps that look well may run what somebody has asked for since: a rollback, a stop, fewer
    /// replicas. That is no success, unless the change had served before.
    fn replaced(&self) -> Option<AppVerdict> {
        let mut all = self.versions().filter(|(_, it)| !SUCCESSES.contains(&&*it.ended));
        let state = all.find_map(|(name, own)| {
            let now = &self.apps.iter().find(|it| it.member.name() == *name)?.member;
            let goes_on = self.revision == now.submission.revision
                && self.revision > 0
                && now.continues_trial();
            let state = match &*own.ended {
                _ if now.submission.generation == own.generation => return None,
                "undone" => State::Undone,
                "paused" => State::Paused,
                "failed" => State::Failed,
                _ if goes_on => return None,
                _ => State::Superseded,
            };
            let Member { submission, .. } = now;
            let cause =
                format!("{}: generation {} has followed", submission.app, submission.generation);
            Some(settled(state, self.fault().unwrap_or(cause)))
        });
        let has_failed = self.versions.is_some() && self.ended() == "partial";
        state.or_else(|| {
            has_failed.then(|| settled(State::Failed, self.fault().unwrap_or_default()))
        })
    }
}

#[cfg(test)]
mod tests;
