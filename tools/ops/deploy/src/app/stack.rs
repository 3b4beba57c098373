//! Stacks: the apps of one namespace or one file.

use std::path::Path;

use anyhow::Result;
use client::routes;
use client::types::{App, AppPhase};
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use records::{Key, Submission};
use sched::Spec;
use serde::Serialize;

use crate::specs::foreign::ComposeOptions;
use crate::specs::{self, Change, NO_PROJECT, Source};
use ops_context::context::Context;
use ops_context::report::Silent;

/// The apps of one namespace.
#[derive(Default, Serialize)]
pub struct Stack {
    pub name: String,
    pub apps: Vec<String>,
    /// Replicas of services and daemons.
    pub ready: u32,
    pub desired: u32,
    /// The number of apps in each phase.
    pub phases: BTreeMap<String, usize>,
    /// What the apps mount; filled in by [`add_contents`].
    pub volumes: BTreeSet<String>,
    pub configs: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
}

/// Returns all stacks, by name.
pub async fn list(context: &Context) -> Result<Vec<Stack>> {
    let mut stacks: BTreeMap<String, Stack> = BTreeMap::new();
    for app in context.endpoint.get::<Vec<App>>(&routes::apps()).await? {
        let stack = stacks.entry(app.namespace.clone()).or_default();
        if matches!(app.kind.as_str(), "service" | "daemon") && app.phase != AppPhase::Completed {
            stack.ready += app.serving();
            stack.desired += app.desired;
        }
        stack.name = app.namespace;
        stack.apps.push(app.app);
        *stack.phases.entry(app.phase.into()).or_default() += 1;
    }
    Ok(stacks.into_values().collect())
}

/// Adds the named volumes, configs and secrets of each stack.
pub async fn add_contents(context: &Context, stacks: &mut [Stack]) -> Result<()> {
    let members = context.records("s/").await?.into_iter().filter_map(Member::of);
    for spec in members.filter_map(|member| member.spec) {
        let Some(stack) = stacks.iter_mut().find(|it| it.name == spec.namespace) else { continue };
        stack.volumes.extend(spec.named_volumes().map(|(owner, _)| owner.to_string()));
        for container in spec.containers.iter() {
            stack.configs.extend(container.configs.iter().map(|given| given.name.clone()));
            stack.secrets.extend(container.secrets.iter().map(|given| given.name.clone()));
        }
    }
    Ok(())
}

pub async fn exists(context: &Context, name: &str) -> bool {
    let apps = context.endpoint.get::<Vec<App>>(&routes::apps()).await;
    apps.is_ok_and(|apps| apps.iter().any(|app| app.namespace == name))
}

/// App names have no dots.
pub fn is_file(argument: &str) -> bool {
    argument == "-"
        || ((argument.contains('.') || argument.starts_with('/')) && Path::new(argument).exists())
}

/// Reads the apps of a file or directory, whatever would be different about them.
pub fn read(file: &str, options: &ComposeOptions) -> Result<Change> {
    let options = ComposeOptions { force: vec!["all".into()], ..options.clone() };
    specs::change(&[file.to_owned()], &options, &Silent)
}

/// A deployed app.
#[derive(Clone, Debug)]
pub struct Member {
    pub record: Record,
    pub submission: Submission,
    /// `None` if this version cannot read it.
    pub spec: Option<Spec>,
}

impl Member {
    /// Whether it runs pods that can show that its version works.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        let is_empty = |it: &sched::Spec| it.kind == sched::spec::Kind::Service && it.replicas == 0;
        self.has_pods() && !self.spec.as_ref().is_some_and(is_empty)
    }

    /// Whether it can still prove the spec of the version before it, as after a `scale` or a
    /// `restart`. A rollback, a stop and a scale to zero cannot.
    #[must_use]
    pub fn continues_trial(&self) -> bool {
        self.submission.origin == 0 && !self.submission.stopped && self.has_replicas()
    }

    /// `None` unless the record is that of an app.
    pub fn of(record: Record) -> Option<Self> {
        let body = record
            .body
            .as_deref()
            .filter(|_| matches!(Key::parse(&record.key), Some(Key::App(..))));
        let submission = Submission::from_body(body?).ok()?;
        Some(Self { spec: submission.spec().ok(), record, submission })
    }

    /// `NAMESPACE/APP`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.submission.namespace, self.submission.app)
    }

    /// False for an app that is only a service address.
    pub fn has_pods(&self) -> bool {
        self.spec.as_ref().is_none_or(|spec| !spec.containers.is_empty())
    }

    /// Whether it comes from one of the change's files, but may not be in it any more.
    pub fn is_from(&self, change: &Change) -> bool {
        let Submission { namespace, project, .. } = &self.submission;
        let is_same = |it: &Source| it.spec.namespace == *namespace && it.project == *project;
        change
            .set
            .has_left(&self.name())
            .unwrap_or_else(|| project != NO_PROJECT && change.sources.iter().any(is_same))
    }

    /// Whether the change has a spec for it.
    pub fn is_in(&self, change: &Change) -> bool {
        change.sources.iter().any(|source| source.app() == self.name())
    }
}

/// The apps of these namespaces.
pub async fn members(context: &Context, namespaces: BTreeSet<&str>) -> Result<Vec<Member>> {
    let mut found = Vec::new();
    for namespace in namespaces {
        found.extend(
            context.records(&format!("s/{namespace}/")).await?.into_iter().filter_map(Member::of),
        );
    }
    Ok(found)
}

/// Those of the apps that have left the change's files. A service in a disabled profile has not.
pub fn orphans(members: &[Member], change: &Change) -> Vec<Member> {
    let inactive = || change.stack.iter().flat_map(|stack| &stack.inactive);
    let is_inactive = |member: &Member| {
        // A further name of such a service.
        let served = member.spec.iter().flat_map(|spec| &spec.serve.apps);
        let served = Vec::from_iter(served.map(ToString::to_string));
        inactive().any(|app| *app == member.submission.app || served == [format!("`app == {app}`")])
    };
    let left = members.iter().filter(|it| it.is_from(change) && !it.is_in(change));
    left.filter(|member| !is_inactive(member)).cloned().collect()
}

/// Says that an orphan is kept.
pub fn orphan_warning(app: &str) -> String {
    format!(
        "{app} is no longer in the file and is left as it is; --remove-orphans or `quelea rm {app}` \
         deletes it and keeps its volumes"
    )
}

/// Names the apps that stay behind when the change takes over others of their file, as after that
/// file was renamed. They are no orphans, because the file may still be in use. Like Docker
/// Compose, it names a Compose project's at every deployment.
pub fn strays(members: &[Member], change: &Change) -> Vec<String> {
    let (moved, rest): (Vec<_>, Vec<_>) = members
        .iter()
        .filter(|it| !it.is_from(change) && change.set.has_left(&it.name()).is_none())
        .partition(|it| it.is_in(change));
    let is_compose = change.stack.as_ref().is_some_and(|stack| stack.is_compose);
    let is_stray = |Member { submission, .. }: &&Member| {
        (is_compose && submission.has_project() && !submission.stopped)
            || moved.iter().any(|app| app.submission.is_same_project(submission))
    };
    let warn = |it: &Member| {
        let (app, file) = (it.name(), &it.submission.project);
        format!(
            "{app} came from {file}, is not in this file, and is left as it is; `quelea rm {app}` \
             deletes it and keeps its volumes"
        )
    };
    rest.into_iter().filter(is_stray).filter(|_| change.stack.is_some()).map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(app: &str, project: &str, keys: &str) -> Member {
        let containers = if keys.contains("service") {
            ""
        } else {
            "container = [{ name = \"c\", image = \"i\" }]"
        };
        let document = format!("app = \"shop/{app}\"\n{keys}\n{containers}");
        let (namespace, project) = ("shop".into(), project.into());
        let submission =
            Submission { namespace, app: app.into(), document, project, ..Submission::default() };
        let body = Some(submission.encode().into());
        Member::of(Record::new(&format!("s/shop/{app}"), 1, 1, "ann".into(), 0, body)).unwrap()
    }

    fn names(members: &[Member]) -> String {
        Vec::from_iter(members.iter().map(|it| it.submission.app.as_str())).join(" ")
    }

    #[test]
    fn only_apps_that_have_left_the_same_file_are_orphans() {
        let members = [
            member("web", "compose.yaml", ""),
            member("mailer", "compose.yaml", ""),
            member("debug", "compose.yaml", ""),
            member("tools", "compose.yaml", "service = { apps = [\"app == debug\"] }"),
            member("extra", "other.yaml", ""),
            member("by-hand", "", ""),
        ];
        let web = Source::new(String::new(), String::new(), members[0].spec.clone().unwrap());
        let stack = compose::Conversion { inactive: ["debug".into()].into(), ..Default::default() };
        let sources = vec![Source { project: "compose.yaml".into(), ..web }];
        assert_eq!(
            names(&orphans(&members, &Change { sources, stack: Some(stack), ..Change::default() })),
            "mailer"
        );
    }
}
