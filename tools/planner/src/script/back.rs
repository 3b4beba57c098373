//! Plans the undoing of a release: a rollback to the state before it, with a rollback's hazards.

use compact::{BTreeMap, BTreeSet};
use records::Submission;
use releases::{Condition, Stage};
use sched::spec::Kind;

use super::versions::Versions;
use super::{Change, OnFailure, Part, Request};
use crate::{App, Cause, DesiredState, Removal, has_left, is_same_version, restored};

/// The reasons not to go back.
#[derive(Default)]
pub(super) struct Obstacles {
    general: Option<String>,
    /// By app. They do not count if that app is the one that fails.
    upgrades: BTreeMap<String, String>,
    /// Otherwise an operator could not repair a project one app at a time.
    unhealthy: Option<String>,
}

impl Obstacles {
    /// For the failure of an app; empty if there is none.
    pub(super) fn of(&self, failed: &str, rolls_back_alone: bool) -> String {
        let upgrade = self.upgrades.iter().find(|(app, _)| *app != failed).map(|(_, text)| text);
        let unhealthy = self.unhealthy.as_ref().filter(|_| !rolls_back_alone);
        self.general.as_ref().or(upgrade).or(unhealthy).cloned().unwrap_or_default()
    }

    /// For a failure that is no app's.
    pub(super) fn any(&self) -> String {
        self.of("", true)
    }
}

pub(super) fn plan(
    request: &Request<'_>,
    touched: &BTreeSet<String>,
    versions: &mut Versions,
) -> (Vec<Part>, Obstacles) {
    let (deployed, after) = (versions.in_effect(), versions.newest());
    let mut wanted = earlier_state(request, touched, &after);
    let plan = crate::plan(&deployed, &wanted);
    let hazard = plan.hazards.iter().find(|it| it.is_refused(&[])).map(|it| it.effect.clone());
    let general = match request.on_failure {
        OnFailure::Ignore => Some("it has no way back".to_owned()),
        OnFailure::Pause(reason) => Some(reason.clone()),
        OnFailure::Undo => withdrawn_grant(request).or(hazard),
    };
    if general.is_some() {
        return (Vec::new(), Obstacles { general, ..Obstacles::default() });
    }

    let upgraded = deployed.iter().filter(|app| app.may_upgrade_data());
    wanted.upgraded =
        upgraded.map(|app| app.name.clone()).filter(|it| touched.contains(it)).collect();
    let hazards = crate::plan(&deployed, &wanted).hazards.into_iter();
    let upgrades =
        hazards.filter(|it| it.is_refused(&[])).map(|it| (it.object, it.effect)).collect();
    let mut before = touched.iter().filter_map(|name| request.deployed.get(name));
    let unhealthy = before.find(|app| !app.is_healthy);
    let unhealthy =
        unhealthy.map(|app| format!("{} was not healthy before it either", app.version.name));

    let mut parts = versions.take(&plan.steps, Stage::StopForUndo, Stage::Undo);
    for part in &mut parts {
        let Part::Apps(changes, _) = part else { continue };
        changes.retain(|change| touched.contains(&change.name));
        for change in changes {
            change.condition = condition(change, &after, &plan.removals);
        }
    }
    (parts, Obstacles { general: None, upgrades, unhealthy })
}

fn condition(
    change: &Change,
    after: &BTreeMap<String, Submission>,
    removals: &BTreeMap<String, Removal>,
) -> Condition {
    let pair = change.version.as_ref().zip(after.get(&change.name));
    let Some((old, new)) = pair.filter(|_| !removals.contains_key(&change.name)) else {
        return Condition::IfChanged;
    };
    let falls_back = new.fallback().ok().flatten().is_some_and(|it| is_same_version(&it, old));
    match falls_back && !old.stopped && old.restarted_ms == new.restarted_ms {
        true => Condition::UnlessRolledBack,
        false => Condition::UnlessCompleted,
    }
}

fn withdrawn_grant(request: &Request<'_>) -> Option<String> {
    request.wanted.apps.iter().find_map(|app| {
        let old = request.deployed.get(&app.name)?.version.spec.as_ref()?;
        let mut lacking = app.spec.iter().flat_map(sched::Spec::lacking_host_access);
        let word = lacking.find(|word| old.has_host_access(word))?;
        Some(format!("the old version of {} needs the withdrawn grant `{word}`", app.name))
    })
}

/// The apps of the release as they were, and without those that it has added.
fn earlier_state(
    request: &Request<'_>,
    touched: &BTreeSet<String>,
    after: &BTreeMap<String, Submission>,
) -> DesiredState {
    let all = Vec::from_iter(request.deployed.values().map(|app| app.version.clone()));
    let is_wanted = |name: &str| request.wanted.apps.iter().any(|app| app.name == name);
    let removed = touched.iter().filter(|name| !is_wanted(name));
    let mut wanted = DesiredState { cause: Cause::Revision, ..DesiredState::default() };
    for name in request.wanted.apps.iter().map(|app| &app.name).chain(removed) {
        let before = request.deployed.get(name).map(|app| &app.version);
        let Some(App { submission: old, spec, .. }) = before.filter(|it| !has_left(it, &all))
        else {
            wanted.removals.insert(name.clone(), Removal::Retire);
            continue;
        };
        let version = match after.get(name) {
            None => Submission { origin: 0, ..old.clone() },
            Some(_) if !touched.contains(name) => {
                wanted.unchanged.insert(name.clone());
                old.clone()
            }
            Some(now) => {
                // The command has asked for its apps to run, also those that were stopped.
                let stopped = old.stopped && !is_wanted(name);
                let mut version =
                    Submission { stopped, retired: false, ..restored(old.clone(), now) };
                if request.readers.contains(name)
                    && spec.as_ref().is_some_and(|it| it.kind != Kind::Job)
                {
                    version.restarted_ms = request.stamp.now_ms.max(now.restarted_ms + 1);
                }
                version
            }
        };
        wanted.apps.push(App::wanted(version));
    }
    wanted
}
