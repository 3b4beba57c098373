//! Carries out a [`planner`] plan. Commands that deploy, roll back, start, stop or delete apps
//! read a [`State`], say what they want, [check](Release::check) and [apply](Release::apply).

mod rollouts;
mod state;
pub mod undo;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{Error, ErrorCode, full, routes};
use compact::BTreeSet;
use gossip::Record;
use hyper::Method;
use planner::{App, DesiredState, Hazard, Plan, Removal, Step, Update};
use records::{Key, Submission};

pub use self::rollouts::{Receipt, wait_for_all};
pub use self::state::{AppState, State};
use crate::ops::app::deployment::Deployment;
use crate::ops::app::stop;
use crate::ops::app::submit::{submit, submit_with};
use crate::ops::context::{Context, split_namespace};
use crate::ops::deploy::volumes::VolumePlan;
use crate::ops::specs::{self, ValueChange};
use crate::ops::values::versions;

/// A planned change.
pub struct Release {
    pub state: State,
    pub wanted: DesiredState,
    pub plan: Plan,
    pub volumes: VolumePlan,
    pub values: Vec<ValueChange>,
    /// The project's revision that it makes; 0 for none.
    pub revision: u64,
    /// For a project's rollback, the revision that it restores.
    pub restores: Option<u64>,
}

impl Release {
    /// Plans a change that needs no new volumes or values.
    #[must_use]
    pub fn new(state: State, wanted: DesiredState) -> Self {
        let plan = planner::plan(&state.versions(), &wanted);
        let (volumes, values) = Default::default();
        Self { state, wanted, plan, volumes, values, revision: 0, restores: None }
    }

    /// Plans the submission of one stored version.
    pub async fn of_app(context: &Context, submission: Submission) -> Result<Self> {
        let app = App::wanted(submission);
        let state = State::around(context, &app).await?;
        let mut wanted = DesiredState { apps: vec![app], ..DesiredState::default() };
        crate::ops::deploy::writers::inspect(context, &state, &mut wanted).await?;
        Ok(Self::new(state, wanted))
    }

    /// The versions that it submits.
    pub fn updates(&self) -> impl Iterator<Item = &Submission> {
        let updates = self.plan.steps.iter().flat_map(|step| match step {
            Step::Submit(updates) => updates.as_slice(),
            _ => &[],
        });
        updates.map(|update| &update.submission)
    }

    /// The apps that it changes, stops or deletes.
    #[must_use]
    pub fn touched(&self) -> BTreeSet<String> {
        let updated = self.updates().map(|it| format!("{}/{}", it.namespace, it.app));
        updated.chain(self.removed().map(|(name, _)| name.clone())).collect()
    }

    /// Its removals, without the apps that are retired already.
    pub fn removed(&self) -> impl Iterator<Item = (&String, Removal)> {
        let all = self.plan.removals.iter().map(|(name, removal)| (name, *removal));
        all.filter(|(name, removal)| {
            *removal != Removal::Retire || !self.state.apps[*name].version.submission.retired
        })
    }

    /// Returns the hazards that were asked for, or that `force` consents to.
    ///
    /// # Errors
    /// There are others.
    pub fn accepted_hazards(&self, force: &[String]) -> Result<&[Hazard]> {
        let refused = self.plan.hazards.iter().filter(|hazard| hazard.is_refused(force));
        let refused = Vec::from_iter(refused.map(ToString::to_string));
        ensure!(refused.is_empty(), "{}\nnothing was submitted", refused.join("\n"));
        Ok(&self.plan.hazards)
    }

    /// Fails for a hazard without consent, and reports the others.
    pub fn check(&self, context: &Context, force: &[String]) -> Result<()> {
        self.accepted_hazards(force)?
            .iter()
            .for_each(|hazard| context.reporter().warn(&hazard.effect));
        Ok(())
    }

    /// Whether an app gives up the ports and host names that it has now.
    #[must_use]
    pub fn replaces(&self, app: &str) -> bool {
        self.wanted.apps.iter().any(|wanted| wanted.name == app)
            || self.plan.removals.get(app) == Some(&Removal::Delete)
    }

    /// Fails if the node would refuse one of the versions, as for a port that another app has.
    pub async fn check_conflicts(&self, context: &Context) -> Result<()> {
        let mut errors = Vec::new();
        for update in self.updates() {
            let body = full(update.to_body()?);
            let reason = match context.endpoint.json(Method::POST, &routes::plan(), body).await {
                Ok(sched::Plan { conflicts, .. }) => {
                    let mut others = conflicts.into_iter().filter(|(app, _)| !self.replaces(app));
                    others.next().map(|(_, reason)| reason)
                }
                // Older nodes allow planning to fewer operators than deploying.
                Err(Error::Refused { code: ErrorCode::Forbidden, .. }) => None,
                Err(error) => Some(format!("{:#}", anyhow::Error::from(error))),
            };
            errors.extend(reason.map(|it| format!("{}/{}: {it}", update.namespace, update.app)));
        }
        errors.extend(self.clashes());
        ensure!(errors.is_empty(), "{}\nnothing was submitted", errors.join("\n"));
        Ok(())
    }

    /// The node sees one version at a time, and so misses the conflicts among them.
    #[must_use]
    pub fn clashes(&self) -> Vec<String> {
        let ports =
            self.wanted.apps.iter().flat_map(|app| app.publish().iter().map(move |it| (app, it)));
        let ports = Vec::from_iter(ports.filter(|(_, port)| port.nodes.is_empty()));
        let clashes = ports.iter().enumerate().filter_map(|(at, (app, port))| {
            let (other, _) = ports[..at]
                .iter()
                .find(|(other, it)| other.name != app.name && it.clashes(port))?;
            let what = port.web.as_ref().map_or(format!("port {}", port.port), ToString::to_string);
            Some(format!("{} and {} both publish {what}; change one of them", other.name, app.name))
        });
        clashes.collect()
    }

    /// For a start: takes up the config files that were set by hand since the apps were deployed.
    pub async fn refresh_configs(&mut self, context: &Context) -> Result<()> {
        for step in &mut self.plan.steps {
            let Step::Submit(updates) = step else { continue };
            for update in updates {
                versions::refresh(context, &mut update.submission).await?;
            }
        }
        Ok(())
    }

    /// Takes the steps. `timeout` limits each wait for pods to terminate. Without one nothing is
    /// awaited, which is safe only if no app starts.
    ///
    /// # Errors
    /// A step failed. No data is lost, and the same command continues.
    pub async fn apply(&self, context: &Context, timeout: Option<Duration>) -> Result<Receipt> {
        let (mut submitted, mut waited) = (Receipt::default(), Ok(()));
        for step in &self.plan.steps {
            let taken = self.take(context, step, &mut submitted).await;
            taken.map_err(|error| self.unfinished(error))?;
            // A pod that does not terminate holds up further stops and deletions only once.
            if let (Step::Stop(apps) | Step::Delete(apps), Some(timeout), Ok(())) =
                (step, timeout, &waited)
            {
                waited = all_gone(context, apps, timeout).await;
                if matches!(step, Step::Stop(_)) && waited.is_ok() {
                    let ran =
                        apps.iter().filter(|it| !self.state.apps[*it].version.submission.stopped);
                    ran.for_each(|app| context.note(format!("{app} is stopped")));
                }
            }
            if waited.is_err() && !self.wanted.apps.is_empty() {
                break;
            }
        }
        waited.map(|()| submitted).map_err(|error| self.unfinished(error))
    }

    fn unfinished(&self, error: anyhow::Error) -> anyhow::Error {
        let apps = Vec::from_iter(self.removed().map(|(name, _)| name.as_str())).join(", ");
        match (self.wanted.apps.is_empty(), apps.is_empty()) {
            (true, _) => error,
            (false, true) => error.context("no app was submitted"),
            (false, false) => error.context(format!(
                "the change is not complete, and {apps} may be stopped; repeat the command to continue"
            )),
        }
    }

    async fn take(&self, context: &Context, step: &Step, submitted: &mut Receipt) -> Result<()> {
        match step {
            Step::Stop(apps) => {
                for app in apps {
                    submitted.stopped.push(stop::stop(context, app, None).await?);
                }
            }
            Step::PrepareVolumes => {
                let apps = Vec::from_iter(self.wanted.apps.iter().map(|it| it.submission.clone()));
                self.volumes.apply(context, &apps).await?;
            }
            Step::Delete(apps) => {
                for app in apps {
                    delete(context, app).await?;
                    if !self.wanted.apps.is_empty() {
                        context.note(format!("{app} is deleted; its volumes are kept"));
                    }
                }
            }
            Step::StoreValues => specs::store_values(context, &self.values).await?,
            Step::Submit(updates) => self.submit_all(context, updates, submitted).await,
            Step::Retire(apps) if submitted.refused.is_empty() => {
                for app in apps {
                    self.retire(context, app).await?;
                }
            }
            Step::Retire(_) => {}
        }
        Ok(())
    }

    fn stamped(&self, submission: Submission) -> Submission {
        let Self { revision, restores, .. } = *self;
        match revision {
            0 => submission,
            _ => {
                Submission { revision, revision_ms: setup::host::wall_ms(), restores, ..submission }
            }
        }
    }

    /// Submits in order. Refused versions are retried after the others, which may free a port.
    async fn submit_all(&self, context: &Context, updates: &[Update], submitted: &mut Receipt) {
        let mut left = Vec::from_iter(updates);
        loop {
            let mut refused = Vec::new();
            for update in &left {
                let submission = self.stamped(update.submission.clone());
                match submit_with(context, submission, update.may_fall_back).await {
                    Ok(record) => submitted.records.push(record),
                    Err(error) => refused.push((*update, error)),
                }
            }
            if refused.len() == left.len() {
                let refused = refused.into_iter().map(|(it, error)| (it.submission.clone(), error));
                return submitted.refused.extend(refused);
            }
            left = refused.into_iter().map(|(update, _)| update).collect();
        }
    }

    async fn retire(&self, context: &Context, name: &str) -> Result<()> {
        let (namespace, app) = split_namespace(name);
        let Some(now) = Deployment::find(context, namespace, app).await? else { return Ok(()) };
        let retired = Submission { stopped: true, retired: true, ..now.in_effect()? };
        submit(context, self.stamped(retired)).await?;
        context.note(format!(
            "{name} stays stopped, also when its project is started; `quelea rm {name}` deletes it \
             and keeps the data"
        ));
        Ok(())
    }

    /// Applies the change of one app, and returns its record.
    pub async fn apply_one(&self, context: &Context, timeout: Duration) -> Result<Record> {
        let mut submitted = self.apply(context, Some(timeout)).await?;
        match submitted.refused.pop() {
            Some((_, error)) => Err(error),
            None => submitted.records.pop().context("internal error: no app was submitted"),
        }
    }
}

async fn delete(context: &Context, name: &str) -> Result<()> {
    let (namespace, app) = split_namespace(name);
    let last = context.record(&Key::App(namespace, app).to_string()).await?;
    let Some(last) = last.filter(|last| !last.is_tombstone()) else { return Ok(()) };
    let deleted = context.submit(&context.operator()?.record(&last.key, Some(&last), None)).await;
    deleted.map(drop).with_context(|| format!("{name} was not deleted; repeat the command"))
}

async fn all_gone(context: &Context, apps: &[String], timeout: Duration) -> Result<()> {
    for (namespace, app) in apps.iter().map(|name| split_namespace(name)) {
        stop::gone(context, namespace, Some(app), timeout.as_secs()).await?;
    }
    Ok(())
}
