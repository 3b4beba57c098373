//! The deployed apps, as the planner needs them.

use anyhow::Result;
use client::types::AppPhase;
use client::{routes, types};
use compact::{BTreeMap, BTreeSet};
use planner::App;
use records::{Key, Submission};

use crate::app::deployment::{Deployment, current};
use crate::app::stack::{self, Member};
use ops_context::context::Context;

/// A deployed app.
#[derive(Clone)]
pub struct AppState {
    /// Its newest record.
    pub member: Member,
    /// The version in effect, which is an older one after an automatic rollback.
    pub version: App,
    /// `None` until the connected node reports on that record.
    pub status: Option<types::App>,
}

impl AppState {
    /// Its status, if its rollout has ended well.
    #[must_use]
    pub fn settled(&self) -> Option<&types::App> {
        self.status.as_ref().filter(|status| status.phase.is_settled() && !status.on_trial)
    }

    #[must_use]
    pub fn has_completed(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.phase == AppPhase::Completed)
    }

    /// Whether it does what its version in effect asks for.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let serves = |status: &types::App| status.serving() >= status.desired;
        self.version.submission.stopped
            || !self.version.has_pods()
            || self.status.as_ref().is_some_and(|status| {
                matches!(status.phase, AppPhase::Completed | AppPhase::Scheduled) || serves(status)
            })
    }

    /// Whether submitting this would change nothing: pipelines deploy the same files repeatedly. A
    /// failed update is tried again.
    #[must_use]
    pub fn has(&self, submission: &Submission) -> bool {
        is_same(&self.member.submission, submission)
            && self.status.as_ref().is_some_and(|status| status.fault.is_empty())
    }
}

/// Some of the flock's apps.
#[derive(Clone, Default)]
pub struct State {
    /// By `NAMESPACE/APP`.
    pub apps: BTreeMap<String, AppState>,
}

impl State {
    /// Reads all apps of these namespaces.
    pub async fn read(context: &Context, namespaces: BTreeSet<&str>) -> Result<Self> {
        let members = stack::members(context, namespaces).await?;
        Self::new(members, context.endpoint.get(&routes::apps()).await?)
    }

    /// Reads an app, and its neighbours if it can share a volume with them.
    pub async fn around(context: &Context, wanted: &App) -> Result<Self> {
        let Submission { namespace, app, .. } = &wanted.submission;
        if wanted.spec.as_ref().is_some_and(sched::Spec::has_named_volumes) {
            return Self::read(context, [namespace.as_str()].into()).await;
        }
        let record = context.record(&Key::App(namespace, app).to_string()).await?;
        let Some(member) = record.and_then(Member::of) else { return Ok(Self::default()) };
        let status = current(&mut context.endpoint.kept(), namespace, app).await?;
        Self::new(vec![member], Vec::from_iter(status))
    }

    /// Joins apps with their statuses.
    pub fn new(members: Vec<Member>, statuses: Vec<types::App>) -> Result<Self> {
        let by_name = statuses.into_iter().map(|it| (format!("{}/{}", it.namespace, it.app), it));
        let (mut statuses, mut apps) = (BTreeMap::from_iter(by_name), BTreeMap::new());
        for member in members {
            let status = statuses.remove(&member.name()).filter(|it| it.rev == member.record.rev);
            let deployment = Deployment { newest: member.submission.clone(), status };
            let version = App::deployed(deployment.in_effect()?, member.record.at_ms);
            apps.insert(member.name(), AppState { member, version, status: deployment.status });
        }
        Ok(Self { apps })
    }

    /// The versions in effect.
    #[must_use]
    pub fn versions(&self) -> Vec<App> {
        self.apps.values().map(|app| app.version.clone()).collect()
    }

    /// The apps once these versions are submitted.
    pub(super) fn with(&self, versions: &BTreeMap<String, Submission>, now_ms: u64) -> Vec<App> {
        let app = |(name, version): (&String, &Submission)| {
            let same = self.apps.get(name).filter(|app| app.member.submission == *version);
            App::deployed(version.clone(), same.map_or(now_ms, |app| app.member.record.at_ms))
        };
        versions.iter().map(app).collect()
    }

    /// The newest records.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.apps.values().map(|app| app.member.clone()).collect()
    }

    /// The stopped apps that are no longer part of their projects.
    #[must_use]
    pub fn left(&self) -> BTreeSet<String> {
        let all = self.versions();
        all.iter().filter(|app| planner::has_left(app, &all)).map(|app| app.name.clone()).collect()
    }
}

/// Whether both are equal, apart from the fields that are carried over between versions.
fn is_same(last: &Submission, submission: &Submission) -> bool {
    let again = Submission {
        generation: last.generation,
        address: last.address.clone(),
        since_ms: last.since_ms,
        host_owners: last.host_owners.clone(),
        files: last.files.clone(),
        fallback: last.fallback.clone(),
        restarted_ms: last.restarted_ms.max(submission.restarted_ms),
        origin: last.origin,
        run: last.run,
        ended: last.ended.clone(),
        fault: last.fault.clone(),
        revision: last.revision,
        revision_ms: last.revision_ms,
        restores: last.restores,
        release: last.release,
        person: last.person.clone(),
        co_writers: last.co_writers.clone(),
        writing_pods: last.writing_pods,
        ..submission.clone()
    };
    again == *last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_spec_again_is_no_change() {
        let submission = Submission { document: "app = \"web\"".into(), ..Submission::default() };
        let signed = Submission {
            generation: 7,
            address: "10.0.0.1".into(),
            since_ms: 5,
            restarted_ms: 9,
            ended: "served".into(),
            co_writers: Some(Vec::new()),
            ..submission.clone()
        };
        assert!(is_same(&signed, &submission));
        let stopped = Submission { stopped: true, ..signed.clone() };
        assert!(!is_same(&stopped, &submission), "it is to run again");
        let other = Submission { document: "app = \"web\" # 2".into(), ..submission };
        assert!(!is_same(&signed, &other));
    }
}
