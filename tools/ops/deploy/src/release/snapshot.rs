//! Reads the facts for a release's [verdict](super::verdict).

use anyhow::Result;
use client::routes;
use client::types::{App, Pod};
use compact::{BTreeMap, BTreeSet};
use ops_context::context::Context;
use releases::Report;

use super::revisions::Revisions;
use super::verdict::{AppFacts, Facts};
use crate::app::stack;

/// The releases, revisions and apps of some namespaces.
pub struct Snapshot {
    project: String,
    pub releases: Vec<Report>,
    pub revisions: Revisions,
    /// The newest revision.
    pub newest: u64,
    pub apps: Vec<AppFacts>,
}

impl Snapshot {
    /// The records are read after the releases, and the pods last. So each is at least as new.
    pub async fn read(context: &Context, namespaces: BTreeSet<&str>) -> Result<Self> {
        let releases = super::commit::list(context, &namespaces).await?.releases;
        let revisions = Revisions::read(context, namespaces.clone()).await?;
        let members = stack::members(context, namespaces.clone()).await?;
        let (mut statuses, mut pods) = (BTreeMap::new(), BTreeMap::<_, Vec<Pod>>::new());
        for namespace in &namespaces {
            let only = |path: String| format!("{path}?namespace={namespace}");
            for app in context.endpoint.get::<Vec<App>>(&only(routes::apps())).await? {
                statuses.insert(format!("{}/{}", app.namespace, app.app), app);
            }
            for pod in context.endpoint.get::<Vec<Pod>>(&only(routes::pods())).await? {
                pods.entry(format!("{}/{}", pod.namespace, pod.app)).or_default().push(pod);
            }
        }
        let newest = revisions.current(&members);
        let apps = members.into_iter().map(|member| AppFacts {
            status: statuses.remove(&member.name()).filter(|it| it.rev == member.record.rev),
            pods: pods.remove(&member.name()).unwrap_or_default(),
            member,
        });
        let (apps, project) =
            (apps.collect(), namespaces.first().copied().unwrap_or_default().into());
        Ok(Self { project, releases, revisions, newest, apps })
    }

    /// The apps of a revision's files, and those that it has changed.
    #[must_use]
    pub fn apps_of(&self, revision: u64) -> Vec<AppFacts> {
        let entry = self.revisions.entries.get(&revision);
        let own = self.apps.iter().filter(|AppFacts { member, .. }| {
            let version = &member.submission;
            let is_listed = entry.is_some_and(|it| it.projects.contains(&version.project));
            (version.revision == revision || version.has_project() && is_listed)
                && member.spec.as_ref().is_none_or(|spec| spec.runs_as().is_none())
        });
        own.cloned().collect()
    }

    /// The facts about a revision with these apps, without their histories.
    #[must_use]
    pub fn facts<'a>(&'a self, revision: u64, apps: &'a [AppFacts]) -> Facts<'a> {
        let own = self.releases.iter().filter(|it| it.revision == revision && revision > 0);
        Facts {
            project: &self.project,
            revision,
            newest: self.newest,
            entry: self.revisions.entries.get(&revision),
            successor: self.revisions.entries.get(&revision.saturating_add(1)),
            release: own.max_by_key(|it| it.id),
            apps,
            versions: None,
            now_ms: setup::host::wall_ms(),
        }
    }
}
