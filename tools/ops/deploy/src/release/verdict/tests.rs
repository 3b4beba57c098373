use client::types::AppPhase;
use records::Submission;

use super::*;

const WATCH_MS: u64 = 10_000;
const ID: u64 = 128;

/// An app of release [`ID`] with one ready pod, which has started at time 0.
fn app(more: &str, stage: Stage, edit: impl FnOnce(&mut App, &mut Pod)) -> AppFacts {
    let document = format!("app = 'shop/web'\n{more}\n[[container]]\nname = 'c'\nimage = 'i'");
    let (namespace, app) = ("shop".to_owned(), "web".to_owned());
    let submission = Submission { namespace, app, document, release: ID, ..Submission::default() };
    let body = Some(submission.to_body().unwrap().into());
    let record = gossip::Record::new("s/shop/web", stage.rev(ID), 0, "ann".into(), 0, body);
    let mut pod = Pod { name: "web.0".into(), node_alive: true, ready: true, ..Pod::default() };
    let mut status = App { ready: 1, desired: 1, ..App::default() };
    edit(&mut status, &mut pod);
    AppFacts { member: Member::of(record).unwrap(), status: Some(status), pods: vec![pod] }
}

fn crash(app: &mut App, pod: &mut Pod) {
    (app.ready, pod.ready, pod.restarts) = (0, false, 3);
}

/// Revision 3, after which revision 2 is the last good one.
fn verdict(phase: Phase, entry: Entry, app: AppFacts, now_ms: u64) -> Verdict {
    let release =
        Report { id: ID, phase, reason: "shop/web has failed".into(), ..Report::default() };
    let (entry, apps) = (Entry { last_good: 2, ..entry }, [app]);
    let (release, entry) = (Some(&release), Some(&entry));
    let facts =
        Facts { project: "shop", revision: 3, newest: 3, release, entry, ..Facts::default() };
    judge(&Facts { apps: &apps, now_ms, ..facts }, &mut Trials::default())
}

fn entry(progress: Progress) -> Entry {
    Entry { progress, ..Entry::default() }
}

fn complete(more: &str, edit: fn(&mut App, &mut Pod), now_ms: u64) -> (State, bool) {
    let it = verdict(
        Phase::Complete,
        entry(Progress::Submitted),
        app(more, Stage::Forward, edit),
        now_ms,
    );
    (it.state, it.is_final)
}

#[test]
fn ready_replicas_alone_are_no_success() {
    let job = "kind = 'job'";
    assert_eq!(complete("", |_, _| {}, WATCH_MS), (State::Succeeded, true));
    assert_eq!(complete("", |_, _| {}, WATCH_MS - 1).0, State::Progressing, "just started");
    assert_eq!(complete("", |app, _| app.on_trial = true, WATCH_MS).0, State::Progressing);
    assert_eq!(complete("", |app, _| app.undone = true, WATCH_MS).0, State::Undone);
    assert_eq!(complete("", |app, _| app.fault = "crash".into(), WATCH_MS).0, State::Paused);
    assert_eq!(complete(job, |_, _| {}, WATCH_MS).0, State::Progressing);
    assert_eq!(complete(job, |app, _| app.phase = AppPhase::Completed, 0).0, State::Succeeded);
}

#[test]
fn a_service_that_crashes_before_it_is_ready_may_recover() {
    assert_eq!(complete("", crash, 0), (State::Failed, false));
    assert_eq!(complete("kind = 'job'", crash, 0).0, State::Progressing);
}

#[test]
fn a_release_is_undone_only_when_its_former_versions_are_ready() {
    let undone = |stage, edit: fn(&mut App, &mut Pod)| {
        let it = verdict(Phase::Undone, entry(Progress::Undone), app("", stage, edit), WATCH_MS);
        (it.state, it.ended)
    };
    assert_eq!(undone(Stage::Undo, |_, _| {}), (State::Undone, "undone".into()));
    assert_eq!(undone(Stage::Undo, |app, _| app.ready = 0), (State::Progressing, "undoing".into()));
    assert_eq!(undone(Stage::Undo, crash), (State::Failed, "partial".into()));
    assert_eq!(
        undone(Stage::Undo, |app, _| app.undone = true).0,
        State::Failed,
        "it has failed too"
    );
    assert_eq!(undone(Stage::Forward, |app, _| app.undone = true).0, State::Undone);
    let is_down = |app: &mut App, pod: &mut Pod| {
        (app.undone, app.generation) = (true, 2);
        crash(app, pod);
    };
    assert_eq!(undone(Stage::Forward, is_down).0, State::Failed);
    assert_eq!(undone(Stage::Confirm, |_, _| {}).0, State::Succeeded, "a later change counts");
}

#[test]
fn edited_files_keep_a_release_from_being_undone() {
    let entry = Entry { edited_volumes: ["shop/src".into()].into(), ..entry(Progress::Undone) };
    let it = verdict(Phase::Undone, entry, app("", Stage::Undo, |_, _| {}), WATCH_MS);
    assert_eq!(it.state, State::Failed);
    assert!(it.cause.contains("volume shop/src"), "{it:?}");
}

#[test]
fn the_next_step_names_a_revision_that_has_worked() {
    let it =
        verdict(Phase::Paused, entry(Progress::Submitted), app("", Stage::Forward, |_, _| {}), 0);
    assert_eq!(
        it.summary("revision 3"),
        "revision 3 is paused: shop/web has failed\nrun corrected files, or go back with `quelea \
         rollback shop/ --revision 2`"
    );
}

#[test]
fn an_earlier_revision_keeps_the_state_that_its_successor_has_seen() {
    for (progress, seen, state) in [
        (Progress::Undone, None, State::Undone),
        (Progress::Undone, Some(State::Failed), State::Failed),
        (Progress::Partial, Some(State::Undone), State::Undone),
        (Progress::Partial, None, State::Failed),
        (Progress::Submitted, Some(State::Failed), State::Succeeded),
    ] {
        let (own, next) = (entry(progress), Entry { previous_state: seen, ..Entry::default() });
        let (entry, successor) = (Some(&own), Some(&next));
        let facts = Facts { revision: 1, newest: 2, entry, successor, ..Facts::default() };
        assert_eq!(judge(&facts, &mut Trials::default()).state, state, "{progress:?}, {seen:?}");
    }
}
