//! A project as one unit: the apps of a file, or of a namespace.

pub mod history;

use std::time::Duration;

use anyhow::Result;
use client::types::App;
use client::{only, routes};
use records::Key;
use sched::spec::Kind;

use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::stack::{self, Member};
use crate::ops::app::wait::WaitOptions;
use crate::ops::app::{lifecycle, stop};
use crate::ops::context::Context;
use crate::ops::deploy::together::wait_in_order;
use crate::ops::failure::missing;
use crate::ops::specs::foreign::ComposeOptions;

/// The deployed apps of a project.
pub struct Project {
    /// As the user wrote it.
    pub name: String,
    members: Vec<Member>,
}

impl Project {
    /// Reads an argument as a file, as `NAMESPACE/`, or as the name of a project that no app has.
    /// Returns `None` if it names an app.
    ///
    /// # Errors
    /// The file is invalid, or none of its apps is deployed.
    pub async fn find(context: &Context, argument: &str) -> Result<Option<Self>> {
        let namespace = argument.strip_suffix('/').unwrap_or(argument);
        let mut members = if !identity::name_is_valid(namespace) {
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
        Ok(Some(Self { name: argument.to_owned(), members }))
    }

    /// The apps that have pods, each as `NAMESPACE/APP`.
    pub fn apps(&self) -> Vec<String> {
        self.members.iter().filter(|it| it.has_pods()).map(Member::name).collect()
    }

    fn start_order(&self) -> impl Iterator<Item = Member> {
        stack::stop_order(self.members.clone()).into_iter().rev().flatten()
    }

    /// Stops each app once those that depend on it have terminated. Without a `timeout` it waits
    /// for nothing, and so keeps no order.
    pub async fn stop(&self, context: &Context, timeout: Option<Duration>) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for mut group in stack::stop_order(self.members.clone()) {
            group.retain(Member::has_pods);
            let first = outcomes.len();
            for member in &group {
                outcomes.push(stop::stop(context, &member.name(), None).await?);
            }
            let Some(timeout) = timeout else { continue };
            for outcome in &mut outcomes[first..] {
                stop::gone(context, &outcome.namespace, Some(&outcome.app), timeout.as_secs())
                    .await?;
                outcome.outcome = End::Stopped;
            }
        }
        Ok(outcomes)
    }

    /// Starts the stopped apps. The flock keeps the order of `before`.
    pub async fn start(&self, context: &Context, options: &WaitOptions) -> Result<Vec<Outcome>> {
        let mut submitted = Vec::new();
        for member in self.start_order().filter(|member| member.submission.stopped) {
            submitted.push(lifecycle::start(context, &member.name(), &detached()).await?);
        }
        if submitted.is_empty() {
            context.note(format!("no app of {} is stopped", self.name));
        }
        wait(context, options, &submitted).await
    }

    /// Replaces the pods of the services and daemons that are not stopped.
    pub async fn restart(&self, context: &Context, options: &WaitOptions) -> Result<Vec<Outcome>> {
        let mut submitted = Vec::new();
        for member in self.start_order().filter(|it| it.has_pods() && !it.submission.stopped) {
            if member
                .spec
                .as_ref()
                .is_some_and(|it| matches!(it.kind, Kind::Service | Kind::Daemon))
            {
                submitted.push(lifecycle::restart(context, &member.name(), &detached()).await?);
            }
        }
        if submitted.is_empty() {
            let name = &self.name;
            context.note(format!("no service of {name} is running; see `quelea start {name}`"));
        }
        wait(context, options, &submitted).await
    }
}

fn detached() -> WaitOptions {
    WaitOptions { detach: true, timeout: Duration::ZERO, progress: Box::new(|_| {}) }
}

/// Waits for the rollouts of the apps that have just been submitted.
async fn wait(
    context: &Context,
    options: &WaitOptions,
    submitted: &[Outcome],
) -> Result<Vec<Outcome>> {
    let mut records = Vec::new();
    for Outcome { namespace, app, .. } in submitted {
        records.extend(context.record(&Key::App(namespace, app).to_string()).await?);
    }
    let mut outcomes = wait_in_order(context, options, records).await;
    outcomes.sort_by_key(Outcome::name);
    Ok(outcomes)
}
