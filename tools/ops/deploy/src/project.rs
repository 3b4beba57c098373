//! Commands on what is deployed. A [`Project`] is the apps of a file, or of a namespace.

mod completeness;
pub mod history;
pub mod lifecycle;
mod rollback;
pub mod run_once;
pub mod scale;
mod several;
pub mod status;
pub mod undo;

use std::time::Duration;

use anyhow::Result;
use client::types::App;
use client::{only, routes};
use compact::BTreeSet;
use planner::{DesiredState, Removal};
use sched::spec::Kind;

use crate::app::deployment::Deployment;
use crate::app::outcome::{End, Outcome};
use crate::app::stack::{self, Member};
use crate::app::wait::WaitOptions;
use crate::release::{Release, State, await_turn};
use crate::specs::foreign::ComposeOptions;
use ops_context::context::Context;
use ops_context::failure::missing;

/// The deployed apps of a project.
pub struct Project {
    /// As the user wrote it.
    pub name: String,
    members: Vec<Member>,
    /// False if it is only one file's part of its namespaces.
    is_namespace: bool,
}

impl Project {
    /// Reads an argument as a file, as `NAMESPACE/`, or as the name of a project that no app has.
    /// Returns `None` if it names an app.
    ///
    /// # Errors
    /// The file is invalid, or none of its apps is deployed.
    pub async fn find(context: &Context, argument: &str) -> Result<Option<Self>> {
        let namespace = argument.strip_suffix('/').unwrap_or(argument);
        let is_namespace = identity::name_is_valid(namespace);
        let mut members = if !is_namespace {
            if !stack::is_file(argument) {
                return Ok(None);
            }
            let change = stack::read(argument, &ComposeOptions::default())?;
            let mut members = stack::members(context, change.namespaces()).await?;
            members.retain(|member| member.is_in(&change) || member.is_from(&change));
            members
        } else if namespace != argument {
            stack::members(context, [namespace].into()).await?
        } else {
            let apps: Vec<App> =
                context.endpoint.get(&only(&routes::apps(), "default", argument)).await?;
            if apps.iter().any(|it| it.namespace == "default" && it.app == argument) {
                return Ok(None);
            }
            let members = stack::members(context, [namespace].into()).await.unwrap_or_default();
            if namespace == "default" || members.iter().all(|it| it.submission.revision == 0) {
                return Ok(None);
            }
            members
        };
        members.retain(|member| member.spec.as_ref().is_none_or(|spec| spec.runs_as().is_none()));
        if members.is_empty() {
            return Err(missing(format!(
                "no app of {argument} is deployed; see `quelea namespace ls`"
            )));
        }
        Ok(Some(Self { name: argument.to_owned(), members, is_namespace }))
    }

    /// The apps that have pods, each as `NAMESPACE/APP`.
    pub fn apps(&self) -> Vec<String> {
        self.members.iter().filter(|it| it.has_pods()).map(Member::name).collect()
    }

    fn namespaces(&self) -> BTreeSet<&str> {
        self.members.iter().map(|member| member.submission.namespace.as_str()).collect()
    }

    /// Whether the apps of its namespaces that came from this file belong to it.
    fn includes(&self, file: &str) -> bool {
        self.is_namespace
            || self
                .members
                .iter()
                .any(|it| it.submission.has_project() && it.submission.project == file)
    }

    fn start_order(&self) -> impl Iterator<Item = &Member> {
        let apps = self.members.iter().map(|it| planner::App::wanted(it.submission.clone()));
        let names = planner::stop_order(Vec::from_iter(apps).iter().collect());
        names
            .into_iter()
            .rev()
            .flatten()
            .filter_map(|name| self.members.iter().find(|it| it.name() == name))
    }

    /// Stops each app once those that depend on it have terminated. Without a `timeout` it waits
    /// for nothing, and so keeps no order.
    pub async fn stop(&self, context: &Context, timeout: Option<Duration>) -> Result<Vec<Outcome>> {
        let removals = self.apps().into_iter().map(|app| (app, Removal::Stop)).collect();
        let state = State::new(self.members.clone(), Vec::new())?;
        let release = Release::new(state, DesiredState { removals, ..DesiredState::default() });
        let mut outcomes = release.apply(context, timeout).await?.stopped;
        for outcome in outcomes.iter_mut().filter(|_| timeout.is_some()) {
            outcome.outcome = End::Stopped;
        }
        for (name, job) in State::read(&context.after_failover(), self.namespaces()).await?.apps {
            let of = job.member.spec.as_ref().and_then(|it| Some((&it.namespace, it.runs_as()?)));
            let is_own = |(namespace, app)| self.apps().contains(&format!("{namespace}/{app}"));
            if of.is_some_and(is_own) && !job.has_completed() {
                context.reporter().warn(&format!(
                    "{name} is a command of `run-once`, and still runs; `quelea rm {name}` ends it"
                ));
            }
        }
        Ok(outcomes)
    }

    /// Starts the stopped apps that are still part of it. The flock keeps the order of `before`.
    pub async fn start(
        &self,
        context: &Context,
        force: &[String],
        options: &WaitOptions,
    ) -> Result<Vec<Outcome>> {
        let (project, state) = self.between_releases(context, options).await?;
        let (left, mut wanted) = (state.left(), DesiredState::default());
        for member in project.start_order().filter(|member| member.submission.stopped) {
            let name = member.name();
            if left.contains(&name) {
                context.note(format!(
                    "{name} stays stopped, because it was replaced or rolled back; `quelea rm {name}` \
                     deletes it and keeps the data"
                ));
                continue;
            }
            let now = Deployment { newest: member.submission.clone(), status: None };
            wanted.apps.push(planner::App::wanted(lifecycle::started(context, &now).await?));
        }
        if wanted.apps.is_empty() && left.is_empty() {
            context.note(format!("no app of {} is stopped", self.name));
        }
        crate::release::writers::inspect(context, &state, &mut wanted).await?;
        let mut release = Release::new(state, wanted);
        release.check(context, force)?;
        release.refresh_configs(context).await?;
        let receipt = release.apply(context, Some(options.timeout)).await?;
        Ok(release.watch(context, receipt, options).await)
    }

    /// Replaces the pods of the services and daemons that are not stopped.
    pub async fn restart(&self, context: &Context, options: &WaitOptions) -> Result<Vec<Outcome>> {
        let (project, state) = self.between_releases(context, options).await?;
        let mut wanted = DesiredState::default();
        for member in project.start_order().filter(|it| it.has_pods() && !it.submission.stopped) {
            if member
                .spec
                .as_ref()
                .is_some_and(|it| matches!(it.kind, Kind::Service | Kind::Daemon))
            {
                wanted.apps.push(planner::App::wanted(
                    lifecycle::restarted(context, &member.name()).await?,
                ));
            }
        }
        if wanted.apps.is_empty() {
            let name = &self.name;
            context.note(format!("no service of {name} is running; see `quelea start {name}`"));
        }
        let release = Release::new(state, wanted);
        let receipt = release.apply(context, Some(options.timeout)).await?;
        Ok(release.watch(context, receipt, options).await)
    }

    /// Waits until a release that is under way has taken its steps, and reads the project again.
    async fn between_releases(
        &self,
        context: &Context,
        options: &WaitOptions,
    ) -> Result<(Self, State)> {
        let is_own = |key: &str| self.members.iter().any(|member| *member.record.key == *key);
        let matters = |release: &releases::Report| release.keys.iter().any(|key| is_own(key));
        await_turn(context, &self.namespaces(), matters, options.timeout).await?;
        let state = State::read(context, self.namespaces()).await?;
        let last = self.members.iter().map(|member| member.submission.release).max().unwrap_or(0);
        let newest_rev = self.members.iter().map(|member| member.record.rev).max().unwrap_or(0);
        let mut members = state.members();
        members.retain(|Member { record, submission, .. }| {
            let is_added = submission.release >= last.max(1) && record.rev > newest_rev;
            is_own(&record.key) || (is_added && self.includes(&submission.project))
        });
        Ok((Self { name: self.name.clone(), members, is_namespace: self.is_namespace }, state))
    }
}
