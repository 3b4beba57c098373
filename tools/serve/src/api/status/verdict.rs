//! Judges apps and releases from one look at them. It does no IO.

use client::types::{App, AppPhase, Pod};
use releases::{Phase, Report, Stage};
use sched::spec::Kind;
use schemars::JsonSchema;
use serde::Serialize;

use ops_deploy::app::stack::Member;

/// A first version fails when a pod is down after this many restarts. Fewer may be due to a
/// dependency that was late.
const RESTARTS_MAX: u32 = 3;

/// `succeeded`: everything is as requested, which may be stopped. `undone`: the change has failed,
/// and the former versions run. `paused`: it has failed, and waits for you. `superseded`: another
/// change has replaced it before it had a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(in crate::api) enum State {
    Progressing,
    Succeeded,
    Failed,
    Undone,
    Paused,
    Superseded,
}

impl State {
    pub(in crate::api) fn outcome(self) -> &'static str {
        match self {
            Self::Progressing => "is under way",
            Self::Succeeded => "has succeeded",
            Self::Failed => "has failed",
            Self::Undone => "has failed, and is undone",
            Self::Paused => "is paused",
            Self::Superseded => "was replaced by another one",
        }
    }

    /// From a revision's result in the history.
    pub(in crate::api) fn of_history(ended: &str) -> Self {
        match ended {
            "served" => Self::Succeeded,
            "undone" => Self::Undone,
            "paused" => Self::Paused,
            "failed" | "partial" | "interrupted" => Self::Failed,
            _ => Self::Superseded,
        }
    }
}

/// The state of one app.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::api) struct AppStatus {
    name: String,
    state: State,
    /// Why it has not succeeded, or not yet.
    reason: String,
    is_stopped: bool,
    generation: u64,
    /// Replicas that are ready in the newest version.
    ready: u32,
    desired: u32,
}

impl AppStatus {
    pub(super) fn of(member: &Member, apps: &[App], pods: &[Pod], now_ms: u64) -> Self {
        let submission = &member.submission;
        let is_own =
            |namespace: &str, app: &str| namespace == submission.namespace && app == submission.app;
        let app = apps.iter().find(|it| is_own(&it.namespace, &it.app));
        let pods = Vec::from_iter(
            pods.iter().filter(|it| it.node_alive && is_own(&it.namespace, &it.app)),
        );
        let (state, reason) = match app.filter(|app| app.rev == member.record.rev) {
            Some(app) => judge(member, app, &pods, now_ms),
            None => (State::Progressing, "the node is taking up its spec".into()),
        };
        Self {
            name: submission.app.clone(),
            state,
            reason,
            is_stopped: submission.stopped,
            generation: submission.generation,
            ready: app.map_or(0, |app| app.ready),
            desired: app.map_or(0, |app| app.desired),
        }
    }
}

fn judge(member: &Member, app: &App, pods: &[&Pod], now_ms: u64) -> (State, String) {
    let Member { submission, spec, .. } = member;
    let (kind, live) = (spec.as_ref().map(|it| it.kind), || pods.iter().filter(|pod| !pod.over));
    let done = (State::Succeeded, String::new());
    let has_none = spec.as_ref().is_some_and(|it| it.kind == Kind::Service && it.replicas == 0);
    if submission.stopped || has_none && app.desired == 0 {
        let left = live().count();
        return if left == 0 {
            done
        } else {
            (State::Progressing, format!("{left} pods are ending"))
        };
    }
    if !member.has_pods() || kind == Some(Kind::Cron) {
        return done;
    }
    let is_ready = app.ready >= app.desired && app.desired > 0;
    match app.phase {
        _ if app.undone && is_ready => return (State::Undone, app.fault.clone()),
        _ if app.undone => return (State::Progressing, format!("rolling back: {}", app.fault)),
        _ if !app.fault.is_empty() => return (State::Paused, app.fault.clone()),
        AppPhase::Paused => return (State::Paused, "its rollout is paused".into()),
        AppPhase::Completed => return done,
        _ => {}
    }
    let own = || pods.iter().filter(|pod| pod.generation == app.generation);
    if let Some(pod) = own().find(|pod| pod.over && pod.state == "failed") {
        return (State::Failed, format!("{} has failed: {}", pod.name, pod.reason));
    }
    // The flock judges an update and a job itself.
    let is_unwatched = !app.on_trial && kind != Some(Kind::Job);
    let is_crashing = |pod: &&&Pod| is_unwatched && !pod.ready && pod.restarts >= RESTARTS_MAX;
    if let Some(pod) = live().find(is_crashing) {
        return (State::Failed, format!("{} keeps crashing: {}", pod.name, pod.reason));
    }
    if app.phase == AppPhase::Failed {
        return (State::Failed, "its pods have failed".into());
    }
    if kind == Some(Kind::Job) {
        return (State::Progressing, "the job has not completed yet".into());
    }
    if !is_ready {
        let cause = live().find(|pod| !pod.ready && !pod.reason.is_empty());
        let cause = cause.map(|pod| format!("; {}: {}", pod.name, pod.reason)).unwrap_or_default();
        return (
            State::Progressing,
            format!("{} of {} replicas are ready{cause}", app.ready, app.desired),
        );
    }
    if live().count() > app.desired as usize {
        return (State::Progressing, "old pods are ending".into());
    }
    // No node watches a first version, and a program may crash just after its start.
    let watch_ms =
        spec.as_ref().filter(|_| submission.fallback.is_empty()).map_or(0, |it| it.update.watch_ms);
    if app.on_trial || live().any(|pod| now_ms < pod.started_ms.saturating_add(watch_ms)) {
        return (State::Progressing, "all replicas are ready, and are being watched".into());
    }
    done
}

/// The state of some apps together. `release` is the newest that concerns them.
pub(super) fn of(
    release: Option<&Report>,
    members: &[Member],
    apps: &[AppStatus],
) -> (State, String) {
    let first = |state| {
        let app = apps.iter().find(|app| app.state == state)?;
        Some((state, format!("{}: {}", app.name, app.reason)))
    };
    // The way back leaves apps that look well. Whatever was submitted later speaks for itself.
    let is_last =
        |it: &Report| members.iter().all(|member| member.record.rev <= Stage::Undo.rev(it.id));
    let progressing =
        |it: &Report| first(State::Progressing).unwrap_or((State::Progressing, it.reason.clone()));
    match release.map(|it| (it.phase, it)) {
        Some((Phase::Applying | Phase::Undoing, it)) => {
            return (State::Progressing, it.reason.clone());
        }
        Some((Phase::Watching, it)) => {
            return first(State::Failed).unwrap_or_else(|| progressing(it));
        }
        Some((Phase::Paused, it)) => return (State::Paused, it.reason.clone()),
        Some((Phase::Undone, it)) if is_last(it) => return (State::Undone, it.reason.clone()),
        _ => {}
    }
    let order = [State::Failed, State::Paused, State::Undone, State::Progressing];
    order.into_iter().find_map(first).unwrap_or((State::Succeeded, String::new()))
}

#[cfg(test)]
mod tests {
    use records::Submission;

    use super::*;

    const WATCH_MS: u64 = 10_000;

    fn member(more: &str) -> Member {
        let document = format!("app = 'web'\n{more}\n[[container]]\nname = 'c'\nimage = 'i'");
        let spec = sched::Spec::parse(&document, "web").ok();
        let submission = Submission {
            namespace: "default".into(),
            app: "web".into(),
            document,
            ..Submission::default()
        };
        let record = gossip::Record::new("s/default/web", 5, 0, "ann".into(), 0, None);
        Member { record, submission, spec }
    }

    fn state(member: &Member, edit: impl FnOnce(&mut App, &mut Pod), now_ms: u64) -> State {
        let (namespace, name) = (String::from("default"), String::from("web"));
        let mut pod = Pod {
            namespace: namespace.clone(),
            app: name.clone(),
            node_alive: true,
            ready: true,
            ..Pod::default()
        };
        let mut app = App { namespace, app: name, rev: 5, ready: 1, desired: 1, ..App::default() };
        edit(&mut app, &mut pod);
        AppStatus::of(member, &[app], &[pod], now_ms).state
    }

    #[test]
    fn ready_replicas_alone_are_no_success() {
        let (web, job) = (member(""), member("kind = 'job'"));
        assert_eq!(state(&web, |_, _| {}, WATCH_MS), State::Succeeded);
        assert_eq!(state(&web, |_, _| {}, WATCH_MS - 1), State::Progressing, "just started");
        assert_eq!(state(&web, |app, _| app.rev = 4, WATCH_MS), State::Progressing, "old status");
        assert_eq!(state(&web, |app, _| app.on_trial = true, WATCH_MS), State::Progressing);
        assert_eq!(state(&web, |app, _| app.undone = true, WATCH_MS), State::Undone);
        assert_eq!(state(&web, |app, _| app.fault = "crash".into(), WATCH_MS), State::Paused);
        assert_eq!(state(&job, |_, _| {}, WATCH_MS), State::Progressing);
        assert_eq!(state(&job, |app, _| app.phase = AppPhase::Completed, 0), State::Succeeded);
    }

    #[test]
    fn crashes_fail_a_service_but_not_a_job_with_retries() {
        let crash =
            |app: &mut App, pod: &mut Pod| (app.ready, pod.ready, pod.restarts) = (0, false, 3);
        assert_eq!(state(&member(""), crash, 0), State::Failed);
        assert_eq!(state(&member("kind = 'job'"), crash, 0), State::Progressing);
    }

    #[test]
    fn an_undone_release_counts_until_an_app_changes() {
        let mut members = [member("")];
        let undone = Report { id: 100, phase: Phase::Undone, ..Report::default() };
        assert_eq!(of(Some(&undone), &members, &[]).0, State::Undone);
        members[0].record.rev = Stage::Undo.rev(100) + 1;
        assert_eq!(of(Some(&undone), &members, &[]).0, State::Succeeded);
    }
}
