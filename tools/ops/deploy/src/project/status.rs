//! The state of a project or of one change to it. It is read from the flock alone, so any client
//! can follow any release.

use anyhow::Result;
use compact::BTreeMap;
use ops_context::context::Context;
use ops_context::failure::missing;
use serde::{Deserialize, Serialize};

use super::Project;
use crate::app::history::{self, Version};
use crate::release::snapshot::Snapshot;
use crate::release::verdict::{AppFacts, Facts, State, Trials, Verdict, judge};

/// What a status is about. The default is the whole project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    pub revision: Option<u64>,
    pub app: Option<String>,
    /// Releases up to this id had been made before, and their failures do not count.
    pub after: u64,
    /// The apps of a change, each with the generation that it has submitted, or else 0.
    pub generations: Generations,
}

pub type Generations = std::collections::BTreeMap<String, u64>;

pub struct Status {
    /// The revision that is followed, or else the project's newest; 0 before its first.
    pub revision: u64,
    pub verdict: Verdict,
    /// In the order of [`Verdict::apps`].
    pub apps: Vec<AppFacts>,
}

pub async fn read(
    context: &Context,
    project: &str,
    subject: &Subject,
    trials: &mut Trials,
) -> Result<Status> {
    let now = Snapshot::read(context, [project].into()).await?;
    let revision = subject.revision.unwrap_or(now.newest);
    if now.apps.is_empty() || revision > now.newest {
        let what =
            if now.apps.is_empty() { String::new() } else { format!("revision {revision} of ") };
        return Err(missing(format!("there is no {what}project {project}")));
    }
    let is_whole = subject.app.is_none() && subject.generations.is_empty();
    let mut apps = if is_whole && subject.revision.is_some() {
        now.apps_of(revision)
    } else {
        now.apps.clone()
    };
    apps.retain(|AppFacts { member, .. }| match &subject.app {
        Some(app) => member.submission.app == *app,
        None if member.spec.as_ref().is_some_and(|spec| spec.runs_as().is_some()) => false,
        None => is_whole || subject.generations.contains_key(&member.submission.app),
    });
    let submitted = |app: &AppFacts| subject.generations.get(&app.member.submission.app).copied();
    // Another node has taken the change, and this one has yet to hear of it.
    for app in apps.iter_mut().filter(|app| submitted(app) > Some(app.member.submission.generation))
    {
        app.status = None;
    }
    let mut facts = now.facts(subject.revision.unwrap_or(0), &apps);
    if subject.revision.is_none() {
        let recent = now.releases.iter().filter(|it| it.id > subject.after || it.phase.is_busy());
        facts.release = recent.max_by_key(|it| it.id);
        facts.entry = now.revisions.last().filter(|_| *subject == Subject::default());
    }
    let mut verdict = judge(&facts, trials);
    let mut versions = BTreeMap::new();
    if subject.revision.is_some() && (revision < now.newest || verdict.state == State::Succeeded) {
        versions = recorded(context, project, revision).await?;
    }
    if verdict.state == State::Succeeded && revision == now.newest {
        for app in apps.iter().filter(|app| app.member.has_pods()) {
            let own =
                submitted(app).filter(|it| (1..app.member.submission.generation).contains(it));
            if let Some(generation) = own.filter(|_| !versions.contains_key(&app.member.name())) {
                versions.extend(version(context, app, generation).await?);
            }
        }
    }
    if !versions.is_empty() || revision < now.newest {
        verdict = judge(&Facts { versions: Some(&versions), ..facts }, trials);
    }
    Ok(Status { revision, verdict, apps })
}

async fn recorded(context: &Context, name: &str, number: u64) -> Result<BTreeMap<String, Version>> {
    let project = Project::find(context, &format!("{name}/")).await?;
    let history = project.ok_or_else(|| missing("no such project"))?.history(context).await?;
    let found = history.into_iter().find(|it| it.revision == number).map(|it| it.versions);
    found.ok_or_else(|| missing(format!("revision {number} is no longer known")))
}

async fn version(
    context: &Context,
    app: &AppFacts,
    generation: u64,
) -> Result<Option<(String, Version)>> {
    let name = (&*app.member.submission.namespace, &*app.member.submission.app);
    let records = history::versions_of_all(context, name.0, name.1).await?;
    let mut lines = history::describe(context, name, &records).await?.into_iter();
    let own = lines.rfind(|line| line.generation == generation).filter(|it| !it.ended.is_empty());
    let unknown = || Version { generation, ended: "unserved".into(), ..Version::default() };
    Ok(Some((app.member.name(), own.unwrap_or_else(unknown))))
}
