//! Plays the steps of a plan through, and so finds each version that they submit.

use compact::BTreeMap;
use records::Submission;
use releases::{Condition, Gate, Stage};

use super::{Change, Part, Request, Stamp};
use crate::{App, Fate, Step, is_same_version, successor};

struct Current {
    in_effect: Submission,
    newest: Submission,
    fate: Fate,
    signed_ms: u64,
}

/// The apps after the steps so far.
pub(super) struct Versions {
    apps: BTreeMap<String, Current>,
    stamp: Stamp,
}

impl Versions {
    pub(super) fn new(request: &Request<'_>) -> Self {
        let apps = request.deployed.iter().map(|(name, app)| {
            let (in_effect, signed_ms) = (app.version.submission.clone(), app.version.signed_ms);
            let (newest, fate) = (app.newest.clone(), app.fate.clone());
            (name.clone(), Current { in_effect, newest, fate, signed_ms })
        });
        Self { apps: apps.collect(), stamp: request.stamp }
    }

    pub(super) fn newest(&self) -> BTreeMap<String, Submission> {
        self.apps.iter().map(|(name, app)| (name.clone(), app.newest.clone())).collect()
    }

    pub(super) fn in_effect(&self) -> Vec<App> {
        self.apps.values().map(|app| App::deployed(app.in_effect.clone(), app.signed_ms)).collect()
    }

    /// Stops get the stage `stop`, because the same app may get another version afterwards.
    pub(super) fn take(&mut self, steps: &[Step], stop: Stage, stage: Stage) -> Vec<Part> {
        let parts = steps.iter().filter_map(|step| {
            let (changes, gate) = match step {
                Step::PrepareVolumes => return None,
                Step::StoreValues => return Some(Part::Values),
                Step::Stop(names) => {
                    (names.iter().filter_map(|it| self.stop(it, stop)).collect(), Gate::PodsGone)
                }
                Step::Delete(names) => {
                    let known = names.iter().filter(|name| self.apps.remove(*name).is_some());
                    (known.map(|name| change(name, stage, None)).collect(), Gate::PodsGone)
                }
                Step::Submit(updates) => {
                    let all = updates.iter().map(|it| {
                        self.submit(
                            self.stamped(it.submission.clone(), stage),
                            stage,
                            it.may_fall_back,
                        )
                    });
                    (all.collect(), Gate::Open)
                }
                Step::Retire(names) => {
                    (names.iter().filter_map(|it| self.retire(it, stage)).collect(), Gate::Open)
                }
            };
            Some(Part::Apps(changes, gate))
        });
        parts.collect()
    }

    /// Repeats an app that the plan leaves as it is.
    pub(super) fn keep(&mut self, name: &str, request: &Request<'_>) -> Change {
        let condition = match request.inherited.contains(name) {
            true => Condition::Always,
            false => Condition::IfContested,
        };
        let Some(app) = request.deployed.get(name) else {
            return Change { condition, ..change(name, Stage::Forward, None) };
        };
        let version = app.version.submission.clone();
        // Its newest version has failed, and would be tried again.
        if app.fate.ended == "undone" || !is_same_version(&version, &app.newest) {
            return Change { condition, ..self.submit(version, Stage::Forward, true) };
        }
        // Any other stage would put a settled update on trial again.
        let stage = if app.is_on_trial { Stage::Forward } else { Stage::Confirm };
        Change { condition, ..change(name, stage, Some(version)) }
    }

    fn stamped(&self, submission: Submission, stage: Stage) -> Submission {
        match self.stamp {
            Stamp { revision: revision @ 1.., restores, now_ms } if stage == Stage::Forward => {
                Submission { revision, revision_ms: now_ms, restores, ..submission }
            }
            _ => submission,
        }
    }

    fn stop(&mut self, name: &str, stage: Stage) -> Option<Change> {
        let app =
            self.apps.get(name).filter(|it| !it.newest.stopped || it.newest.stopped_for_restore)?;
        let stopped = Submission {
            stopped: true,
            stopped_for_restore: false,
            run: 0,
            ..app.in_effect.clone()
        };
        Some(self.submit(stopped, stage, true))
    }

    fn retire(&mut self, name: &str, stage: Stage) -> Option<Change> {
        let retired =
            Submission { stopped: true, retired: true, ..self.apps.get(name)?.in_effect.clone() };
        Some(self.submit(self.stamped(retired, stage), stage, true))
    }

    fn submit(&mut self, version: Submission, stage: Stage, may_fall_back: bool) -> Change {
        let name = format!("{}/{}", version.namespace, version.app);
        let (before, mut fate) = self.apps.remove(&name).map(|it| (it.newest, it.fate)).unzip();
        // In a stopped record, that word would say that its own version has failed.
        if let Some(fate) =
            fate.as_mut().filter(|it| it.ended == "unserved" && stage == Stage::Undo)
            && !version.stopped
        {
            fate.ended = "undone".into();
        }
        let newest = successor(version, before.as_ref(), fate.unwrap_or_default(), may_fall_back);

        let ended = if newest.stopped { "stopped" } else { "unserved" }.to_owned();
        let (fate, in_effect) = (Fate { ended, ..Fate::default() }, newest.clone());
        let change = change(&name, stage, Some(newest.clone()));
        self.apps.insert(name, Current { in_effect, newest, fate, signed_ms: self.stamp.now_ms });
        change
    }
}

fn change(name: &str, stage: Stage, version: Option<Submission>) -> Change {
    Change { name: name.to_owned(), stage, version, condition: Condition::Always }
}
