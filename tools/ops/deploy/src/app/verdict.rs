//! Judges one app from its record, its status and its pods. It does no IO.

use std::time::Duration;

use client::types::{App, AppPhase, Pod};
use sched::spec::Kind;
use serde::{Deserialize, Serialize};

use super::stack::Member;
pub use super::trial::Trial;
use super::trial::Watch;

/// A pod that is down after this many restarts keeps crashing.
const RESTARTS_MAX: u32 = 3;

/// A former version that has started again is watched for at most this time.
const RETURN_WATCH_MS: u64 = 3_000;

/// `succeeded`: everything is as requested, which may be stopped. `undone`: the change has failed,
/// and the former versions run. `paused`: it has failed, and waits for you. `superseded`: another
/// change has replaced it before it had a result.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    #[default]
    Progressing,
    Succeeded,
    Failed,
    Undone,
    Paused,
    Superseded,
}

impl State {
    /// The end of a sentence about a change.
    #[must_use]
    pub fn phrase(self) -> &'static str {
        match self {
            Self::Progressing => "is under way",
            Self::Succeeded => "has succeeded",
            Self::Failed => "has failed",
            Self::Undone => "has failed, and is undone",
            Self::Paused => "is paused",
            Self::Superseded => "was replaced by another one",
        }
    }
}

/// The state of an app's newest version.
#[derive(Clone, Debug, Default)]
pub struct AppVerdict {
    pub state: State,
    /// Why it has not succeeded, or not yet.
    pub cause: String,
    /// Waiting would not change it. A program may crash only until its database is up, and old
    /// pods may still be ending.
    pub is_final: bool,
    /// The claim of the pod that has failed.
    pub claim: Option<String>,
}

impl AppVerdict {
    fn open(state: State, cause: impl Into<String>) -> Self {
        Self { state, cause: cause.into(), ..Self::default() }
    }

    fn settled(state: State, cause: impl Into<String>) -> Self {
        Self { is_final: true, ..Self::open(state, cause) }
    }

    fn of_pod(pod: &Pod, what: &str, is_final: bool) -> Self {
        let cause = format!("{} {what}: {}", pod.name, pod.reason);
        Self { state: State::Failed, cause, is_final, claim: Some(pod.claim.clone()) }
    }
}

/// `status` is `None` until the node reports on this version. `now` is on the trial's clock.
pub fn judge(
    member: &Member,
    status: Option<&App>,
    pods: &[Pod],
    (trial, now): (&mut Trial, Duration),
) -> AppVerdict {
    let Some(app) = status else {
        return AppVerdict::open(State::Progressing, "the node is taking up its spec");
    };
    let kind = member.spec.as_ref().map(|it| it.kind);
    let live = || pods.iter().filter(|pod| pod.node_alive && !pod.over);
    let done = AppVerdict::settled(State::Succeeded, "");
    let has_none = kind == Some(Kind::Service)
        && member.spec.as_ref().is_some_and(|it| it.replicas == 0 && app.desired == 0);
    if member.submission.stopped || has_none {
        return match live().count() {
            0 => done,
            left => AppVerdict::open(State::Progressing, format!("{left} pods are ending")),
        };
    }
    if !member.has_pods() || kind == Some(Kind::Cron) {
        return done;
    }
    let is_ready = app.ready >= app.desired && app.desired > 0;
    let crashing = live().find(|pod| !pod.ready && pod.restarts >= RESTARTS_MAX);
    let is_lost =
        |pod: &&Pod| pod.over && pod.state == "failed" && pod.generation == app.generation;
    if let Some(pod) = pods.iter().find(is_lost).filter(|_| !app.undone) {
        return AppVerdict::of_pod(pod, "has failed", true);
    }
    if app.undone {
        // Pods that have started again must stay up, like those of any version.
        let has_served =
            live().all(|pod| pod.restarts == 0 && pod.started_ms < member.record.at_ms);
        let watch_ms = member.spec.as_ref().map_or(0, |it| it.update.watch_ms.min(RETURN_WATCH_MS));
        trial.watch = Duration::from_millis(if has_served { 0 } else { watch_ms });
        let former = |pod: &&Pod| pod.generation != app.generation;
        let what = "keeps crashing in the former version too";
        return match (trial.observe(now, is_ready, pods), crashing.filter(former)) {
            (Watch::Passed, _) => AppVerdict::settled(State::Undone, &app.fault),
            (Watch::CrashLoop(pod), _) if former(&pod) => AppVerdict::of_pod(pod, what, true),
            (_, Some(pod)) => AppVerdict::of_pod(pod, what, false),
            _ => AppVerdict::open(State::Progressing, format!("rolling back: {}", app.fault)),
        };
    }
    match app.phase {
        _ if !app.fault.is_empty() => return AppVerdict::settled(State::Paused, &app.fault),
        AppPhase::Paused => return AppVerdict::settled(State::Paused, "its rollout is paused"),
        AppPhase::Completed => return done,
        _ => {}
    }
    let watch = trial.observe(now, is_ready, pods);
    if let Watch::CrashLoop(pod) = watch {
        return AppVerdict::of_pod(pod, "keeps crashing", true);
    }
    // The flock judges an update and a job itself.
    if let Some(pod) = crashing.filter(|_| !app.on_trial && kind != Some(Kind::Job)) {
        return AppVerdict::of_pod(pod, "keeps crashing", false);
    }
    let cause = match () {
        () if app.phase == AppPhase::Failed => {
            return AppVerdict::settled(State::Failed, "its pods have failed");
        }
        () if kind == Some(Kind::Job) => "the job has not completed yet".into(),
        () if !is_ready => {
            let pod = live().find(|pod| !pod.ready && !pod.reason.is_empty());
            let cause = pod.map(|pod| format!("; {}: {}", pod.name, pod.reason));
            format!(
                "{} of {} replicas are ready{}",
                app.ready,
                app.desired,
                cause.unwrap_or_default()
            )
        }
        () if app.on_trial || !matches!(watch, Watch::Passed) => {
            "all replicas are ready, and are being watched".into()
        }
        () => return AppVerdict { is_final: live().count() <= app.desired as usize, ..done },
    };
    AppVerdict::open(State::Progressing, cause)
}
