//! An app as it is deployed now: its newest submission, and the version that really runs.

use std::time::Duration;

use anyhow::Result;
use client::types::{App, AppPhase, Pod};
use client::{PersistentClient, only, routes};
pub use planner::{is_same_version, original, restored};
use records::{Key, Submission};
use sched::spec::Kind;

use ops_context::context::Context;
use ops_context::failure::missing;

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);

/// A deployed app.
pub struct Deployment {
    pub newest: Submission,
    /// Its status, once the connected node reports one for this generation.
    pub status: Option<App>,
}

impl Deployment {
    /// `None` if the app is deleted or never existed.
    pub async fn find(context: &Context, namespace: &str, app: &str) -> Result<Option<Self>> {
        let Some(newest) = newest(context, namespace, app).await? else { return Ok(None) };
        let status = current(&mut context.endpoint.kept(), namespace, app).await?;
        let status = status.filter(|status| status.generation == newest.generation);
        Ok(Some(Self { newest, status }))
    }

    /// Like [`Deployment::find`], but a missing app is an error.
    pub async fn get(context: &Context, namespace: &str, app: &str) -> Result<Self> {
        Self::find(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))
    }

    /// The app's phase; empty until the connected node reports it.
    pub fn phase(&self) -> AppPhase {
        self.status.as_ref().map(|status| status.phase.clone()).unwrap_or_default()
    }

    /// Whether the flock has rolled the newest version back. Builds up to 5157855 stop such an app
    /// in its failed version.
    pub fn is_rolled_back(&self) -> bool {
        match self.newest.stopped {
            true => self.newest.ended == "undone",
            false => self.status.as_ref().is_some_and(|status| status.undone),
        }
    }

    /// The version to submit again with a change. The newest would retry an update that failed.
    pub fn in_effect(&self) -> Result<Submission> {
        match self.is_rolled_back() {
            true => rolled_back(&self.newest),
            false => Ok(self.newest.clone()),
        }
    }

    /// Whether the newest submission only replaces the pods of a healthy version, and has not
    /// settled.
    pub fn has_unfinished_restart(&self) -> Result<bool> {
        let is_unsettled =
            self.status.as_ref().is_some_and(|it| it.on_trial || !it.fault.is_empty());
        let restarts = |old: Submission| {
            is_same_version(&old, &self.newest) && old.restarted_ms < self.newest.restarted_ms
        };
        Ok(is_unsettled && self.newest.fallback()?.is_some_and(restarts))
    }

    /// The version that starts an app which is stopped or has ended.
    pub async fn started(&self, context: &Context) -> Result<Submission> {
        let Submission { namespace, app, stopped, .. } = &self.newest;
        let mut submission = Submission { stopped: false, ..self.in_effect()? };
        let pods = only(&routes::pods(), namespace, app);
        // A node that has not seen the stop yet would keep its completed pods.
        if !stopped || context.endpoint.get::<Vec<Pod>>(&pods).await?.iter().any(|pod| pod.over) {
            (submission.restarted_ms, submission.paused) = (self.restart_ms(), false);
        }
        Ok(submission)
    }

    /// A value of `restarted_ms` that replaces all pods, even if another operator's clock is ahead.
    pub fn restart_ms(&self) -> u64 {
        setup::host::wall_ms().max(self.newest.restarted_ms + 1)
    }
}

/// Returns the rollback target of a failed submission, to be submitted in its place.
pub fn rolled_back(failed: &Submission) -> Result<Submission> {
    Ok(failed.fallback()?.map_or_else(|| failed.clone(), |before| restored(before, failed)))
}

/// Returns an app's status as the node reports it.
pub async fn current(
    node: &mut PersistentClient,
    namespace: &str,
    app: &str,
) -> Result<Option<App>> {
    let apps: Vec<App> = node.get(&only(&routes::apps(), namespace, app)).await?;
    Ok(apps.into_iter().find(|a| a.namespace == namespace && a.app == app))
}

/// Asks the coordinator about an update that seems to be in its watch period. Other nodes learn a
/// moment later that it has passed.
pub async fn verified(context: &Context, status: Option<App>) -> Option<App> {
    let status = status?;
    if !status.on_trial || status.ready < status.desired {
        return Some(status);
    }
    let ask = async {
        let node = context.reach(&status.coordinator).await.ok()?;
        current(&mut node.kept(), &status.namespace, &status.app).await.ok()?
    };
    let theirs = tokio::time::timeout(COORDINATOR_TIMEOUT, ask).await.ok().flatten();
    Some(
        theirs
            .filter(|it| it.rev >= status.rev && it.generation == status.generation)
            .unwrap_or(status),
    )
}

/// Returns an app's newest submission; `None` if it is deleted or never existed.
pub async fn newest(context: &Context, namespace: &str, app: &str) -> Result<Option<Submission>> {
    let record = context.record(&Key::App(namespace, app).to_string()).await?;
    let body = record.and_then(|record| record.body);
    Ok(body.map(|body| Submission::from_body(&body)).transpose()?)
}

/// Whether all replicas of this submission have passed `watch`, which makes it the rollback target.
pub fn serves(app: &App, submission: &Submission) -> bool {
    let is_sound = app.fault.is_empty() && !app.stopped && app.generation == submission.generation;
    // An update that has passed stays passed, whatever happens to its replicas later.
    let has_passed = || is_sound && !app.undone && is_watched(submission);
    !app.on_trial && (is_ready(app, submission) || has_passed())
}

/// Whether the flock puts a submission on trial, because it replaces the pods of a service.
fn is_watched(submission: &Submission) -> bool {
    let pods = |it: &Submission| {
        let spec = it.spec().ok().filter(|spec| spec.kind == Kind::Service && !spec.runs_once())?;
        Some((spec.template(), it.restarted_ms))
    };
    let Ok(Some(old)) = submission.fallback() else { return false };
    let both = pods(submission).zip(pods(&old));
    both.is_some_and(|(new, before)| new != before || submission.digests() != old.digests())
}

/// Whether all its replicas are ready now, also during `watch`.
pub fn is_ready(app: &App, submission: &Submission) -> bool {
    let whole = app.ready >= app.desired && app.desired > 0;
    whole && app.fault.is_empty() && !app.stopped && app.generation == submission.generation
}

/// Returns the "not found" error for an app.
pub fn no_app(namespace: &str, app: &str) -> anyhow::Error {
    missing(format!("no app {namespace}/{app} in this flock; see `quelea ps`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_update() -> Submission {
        let files = compact::BTreeMap::from([(0, (1, "n1".to_owned()))]);
        let good =
            Submission { generation: 4, document: "good".into(), files, ..Default::default() };
        Submission { generation: 5, document: "bad".into(), ..Default::default() }
            .or_else(Some(good))
    }

    #[test]
    fn the_version_in_effect_after_a_rollback_is_the_previous_one() {
        let in_effect = |newest, undone| {
            Deployment { newest, status: Some(App { undone, ..App::default() }) }
                .in_effect()
                .unwrap()
        };
        assert_eq!(in_effect(failed_update(), false), failed_update());
        let good = in_effect(failed_update(), true);
        assert_eq!((good.document.as_str(), good.origin, good.files.len()), ("good", 4, 0));
        let stopped =
            |ended: &str| Submission { stopped: true, ended: ended.into(), ..failed_update() };
        let good = in_effect(stopped("undone"), false);
        assert_eq!((good.document.as_str(), good.stopped), ("good", true));
        assert!(
            in_effect(Submission { stopped_for_restore: true, ..stopped("undone") }, false)
                .stopped_for_restore
        );
        assert_eq!(in_effect(stopped("served"), false).document, "bad");
    }

    #[test]
    fn an_update_that_has_passed_stays_the_rollback_target_while_a_replica_is_unready() {
        let version = |keys: &str, image: &str| {
            let document =
                format!("app = 'a'\n{keys}\ncontainer = [{{ name = 'c', image = '{image}' }}]");
            Submission { document, ..Submission::default() }
        };
        let update = |keys, image| version(keys, image).or_else(Some(version("", "v1")));
        let sick = App { ready: 2, desired: 3, ..App::default() };
        assert!(serves(&sick, &update("", "v2")));
        for status in [
            App { on_trial: true, ..sick.clone() },
            App { undone: true, ..sick.clone() },
            App { stopped: true, ..sick.clone() },
        ] {
            assert!(!serves(&status, &update("", "v2")));
        }
        // No node has watched these.
        for other in
            [version("", "v2"), update("replicas = 3", "v1"), update("kind = 'daemon'", "v2")]
        {
            assert!(!serves(&sick, &other), "{}", other.document);
        }
    }

    #[test]
    fn a_restart_takes_effect_after_one_from_a_clock_that_is_ahead() {
        let restarted_ms = setup::host::wall_ms() + 3_600_000;
        let newest = Submission { restarted_ms, ..Submission::default() };
        assert!(Deployment { newest, status: None }.restart_ms() > restarted_ms);
    }
}
