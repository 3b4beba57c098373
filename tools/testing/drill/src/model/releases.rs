//! Rule 4 for the project as a whole: its plans, releases, rollbacks, route and secret.

use std::collections::BTreeSet;

use super::{Verdict, effects, require};
use crate::project::{MIGRATION, Project};
use crate::step::Action;
use crate::view::{End, Occasion, Turn, View};

#[derive(Default)]
pub(super) struct History {
    /// Every state of the files that was submitted, oldest first.
    files: Vec<Project>,
    /// The apps and stamps that ran after two commands at once, which may be of no single file.
    mixtures: Vec<Vec<(String, String)>>,
    /// How many of the last files were deployed in a row, each with a visible change.
    streak: usize,
    /// Apps that a command other than `run` has taken out of line with the files.
    exceptions: BTreeSet<String>,
    /// The apps that ran when the project was stopped.
    stopped: BTreeSet<String>,
    /// The value of `secret set`, of which the flock has the only copy.
    rotated: Option<u32>,
}

impl History {
    pub(super) fn check_secret(&self, turns: &[Turn], before: &View, now: &View) -> Verdict {
        if before.secret.is_none() || now.secret == before.secret {
            return Ok(());
        }
        let is_rotated = self.rotated == before.secret;
        let is_meant = turns.iter().any(|turn| match &turn.action {
            Action::SetSecret(value) => now.secret == Some(*value),
            Action::Run { .. } | Action::Rollback(_) | Action::RemoveFile(_) => {
                !is_rotated || turn.consents_to("secrets")
            }
            _ => false,
        });
        let kind = if now.secret.is_some() { "secret-reverted" } else { "secret-deleted" };
        require(is_meant, 1, kind, "the value of shop/pw is gone, and nobody has consented")
    }

    pub(super) fn check(&self, turn: &Turn, before: &View, now: &View) -> Verdict {
        if turn.occasion == Occasion::Disturbance {
            return Ok(());
        }
        check_plan(turn, before, now)?;
        match &turn.action {
            _ if turn.end != End::Success => Ok(()),
            Action::Run { project, remove_orphans } => {
                let is_set = [Some(project.secret), self.rotated].contains(&now.secret);
                let detail = "`run` exited with 0, but shop/pw is not the file's";
                require(is_set || !project.has_secret(), 4, "stale-secret", detail)?;
                let is_wanted =
                    project.has_route() && (before.has_route || project.defect.is_none());
                let holds = now.has_route || !is_wanted || turn.consents_to("routes");
                require(holds, 4, "route-lost", "`run` exited with 0, and the site is offline")?;
                check_orphans(turn, project, *remove_orphans, now)
            }
            Action::Start(None) => {
                let idle = Vec::from_iter(self.stopped.iter().filter(|app| !now.is_up(app)));
                let detail = format_args!("`start shop` exited with 0, but not with {idle:?}");
                require(idle.is_empty(), 4, "no-effect-of-start", detail)
            }
            Action::Rollback(None) => {
                let targets = match &self.files[..] {
                    [.., previous, _] if self.streak >= 2 => std::slice::from_ref(previous),
                    all => all,
                };
                let holds = targets.iter().any(|project| {
                    project.services.iter().all(|(app, service)| {
                        self.exceptions.contains(app) || now.runs(app, &project.stamp(service))
                    })
                });
                let runs = |(app, stamp): &(String, String)| {
                    self.exceptions.contains(app) || now.runs(app, stamp)
                };
                let holds =
                    holds || self.streak < 2 && self.mixtures.iter().any(|it| it.iter().all(runs));
                let detail = "`rollback shop` exited with 0, but the earlier release does not run";
                require(holds, 4, "rollback-incomplete", detail)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn commit(&mut self, turns: &[Turn], before: &View, now: &View) {
        for turn in turns.iter().filter(|turn| turn.may_have_acted()) {
            let is_clean = turn.end == End::Success && turn.occasion == Occasion::Plain;
            let streak = std::mem::take(&mut self.streak);
            self.stopped.clear();
            match &turn.action {
                Action::Run { project, .. } => {
                    if is_clean && !effects::has_happened(turn, before, before) {
                        self.streak = streak + 1;
                    }
                    self.files.push(project.clone());
                }
                Action::SetSecret(value) if now.secret == Some(*value) => self.rotated = now.secret,
                Action::Stop(None) => {
                    let latest = self.files.last().filter(|_| is_clean && streak > 0);
                    self.stopped.extend(latest.iter().flat_map(|it| it.services.keys().cloned()));
                    self.exceptions.extend(before.apps.keys().cloned());
                }
                Action::Stop(Some(app)) | Action::Remove(app) | Action::Rollback(Some(app)) => {
                    self.exceptions.insert(app.clone());
                }
                Action::Rollback(None) | Action::RemoveFile(_) | Action::Other(_) => {}
                Action::Start(_) | Action::Scale(..) | Action::Restart(_) => {
                    self.streak = streak.min(1);
                }
                _ => self.streak = streak,
            }
        }
        if turns.len() > 1 && !now.pods.is_empty() {
            self.mixtures
                .push(now.pods.iter().map(|it| (it.app.clone(), it.stamp.clone())).collect());
        }
        // An app that a rollback leaves alone may be down for reasons of its own.
        let waiting = now.apps.iter().filter(|(_, app)| !app.is_at_rest);
        self.exceptions.extend(waiting.map(|(name, _)| name.clone()));
    }
}

fn check_plan(turn: &Turn, before: &View, now: &View) -> Verdict {
    let Some(plan) = turn.plan.as_ref().filter(|_| before.is_calm()) else { return Ok(()) };
    if turn.end == End::Refusal {
        return require(!plan.is_accepted, 4, "plan-accepts", "`run` refuses what `plan` accepts");
    }
    if turn.end != End::Success {
        return Ok(());
    }
    require(plan.is_accepted, 4, "plan-refuses", "`run` does what `plan` refuses")?;
    for pod in &before.pods {
        let app = &pod.app;
        let is_named = plan.output.contains(&format!("shop/{app}"))
            || plan.output.contains(&format!("\"{app}\""));
        // A node that only seems dead on a busy machine loses its pods without a volume.
        let stays = now.pods.contains(pod) || pod.volume.is_none() && now.runs(app, &pod.stamp);
        let detail = format_args!("`run` has ended a pod of {app}, and `plan` did not say so");
        require(stays || is_named && !plan.unchanged.contains(app), 4, "plan-omits", detail)?;
    }
    Ok(())
}

fn check_orphans(turn: &Turn, project: &Project, are_removed: bool, now: &View) -> Verdict {
    let apps = now.pods.iter().map(|pod| &pod.app);
    for app in apps.filter(|app| !project.services.contains_key(*app) && *app != MIGRATION) {
        let is_named = turn.output.contains(&format!("shop/{app}"));
        let flag = if are_removed { " --remove-orphans" } else { "" };
        let detail = format_args!("{app} has left the file and runs on; `run{flag}` is silent");
        require(is_named, 4, "silent-orphan", detail)?;
    }
    Ok(())
}

/// Of two releases that both report success, one runs as a whole.
pub(super) fn check_race(turns: &[Turn], now: &View) -> Verdict {
    let is_release = |it: &Turn| it.end == End::Success && matches!(it.action, Action::Run { .. });
    let holds = turns.len() < 2
        || !turns.iter().all(is_release)
        || turns.iter().any(|turn| effects::has_happened(turn, now, now));
    require(holds, 4, "mixed-releases", "two `run` exited with 0, and neither's files run")
}

/// However its client ends, a release leaves the project all new, all old, or with an alert.
pub(super) fn check_whole(turns: &[Turn], before: &View, now: &View) -> Verdict {
    let is_release = |turn: &Turn| matches!(turn.action, Action::Run { .. });
    if turns.is_empty() || !turns.iter().all(is_release) || !before.is_calm() || !now.off.is_empty()
    {
        return Ok(());
    }
    let is_new = turns.iter().any(|turn| effects::has_happened(turn, now, now));
    // Apps that were stopped stay started, in their old versions.
    let is_old = before.pods.iter().all(|pod| now.runs(&pod.app, &pod.stamp))
        && now.pods.iter().all(|pod| before.apps.contains_key(&pod.app))
        && (before.secret.is_none() || before.secret == now.secret);
    let has_alert = now.has_alert || now.apps.values().any(|app| app.has_alert);
    let detail = "the project is neither all new nor all old, and no alert fires";
    require(is_new || is_old || has_alert, 3, "half-released", detail)
}
