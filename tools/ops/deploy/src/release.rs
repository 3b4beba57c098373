//! A change to apps, from its plan to its end. Commands read a [`State`], say what they want,
//! [check](Release::check), [apply](Release::apply) and [watch](Release::watch). Applying stages
//! and commits the release; the flock then carries it out (ADR 044).

mod apply;
mod commit;
pub mod downgrades;
pub mod edits;
mod local;
pub mod objects;
pub mod revisions;
mod rollouts;
pub mod snapshot;
mod stage;
mod state;
pub mod verdict;
mod watch;
pub mod writers;

use anyhow::{Result, ensure};
use client::{Error, ErrorCode, full, routes};
use compact::BTreeSet;
use hyper::Method;
use planner::script::{Draft, OnFailure};
use planner::{App, DesiredState, Hazard, Plan, Removal, Step};
use records::Submission;
use releases::Report;

pub use self::apply::{OutdatedPlan, Preparation};
pub use self::commit::{abandon, await_turn};
use self::revisions::Entry;
pub use self::state::{AppState, State};
pub use self::watch::Receipt;
use crate::specs::ValueChange;
use ops_context::context::{Context, split_namespace};
use ops_context::failure;
use ops_objects::values::versions;

/// A planned change.
pub struct Release {
    pub state: State,
    pub wanted: DesiredState,
    pub plan: Plan,
    pub values: Vec<ValueChange>,
    /// The keys of the secrets that are deleted once it has succeeded.
    pub unused_secrets: Vec<String>,
    /// The stored source objects that it changes.
    pub objects: Vec<objects::ObjectChange>,
    /// The project's revision that it makes.
    pub entry: Option<Entry>,
    pub on_failure: OnFailure,
    /// For a project's rollback, the revision that it restores.
    pub restores: Option<u64>,
}

impl Release {
    /// Plans a change that needs no new values.
    #[must_use]
    pub fn new(state: State, wanted: DesiredState) -> Self {
        let plan = planner::plan(&state.versions(), &wanted);
        let (values, on_failure) = Default::default();
        Self {
            state,
            wanted,
            plan,
            values,
            objects: Vec::new(),
            unused_secrets: Vec::new(),
            entry: None,
            on_failure,
            restores: None,
        }
    }

    /// Plans the submission of one stored version.
    pub async fn of_app(context: &Context, submission: Submission) -> Result<Self> {
        let app = App::wanted(submission);
        let state = State::around(context, &app).await?;
        let mut wanted = DesiredState { apps: vec![app], ..DesiredState::default() };
        writers::inspect(context, &state, &mut wanted).await?;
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
        let named = |it: &Hazard| failure::Hazard { word: it.kind.word(), text: it.to_string() };
        let refused = Vec::from_iter(refused.map(named));
        if refused.is_empty() {
            return Ok(&self.plan.hazards);
        }
        let lines = String::from_iter(refused.iter().map(|it| format!("{}\n", it.text)));
        Err(failure::refusal(refused, lines + "nothing was submitted"))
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

    /// Says why a failure might not be undone.
    #[must_use]
    pub fn obstacles(&self) -> Vec<String> {
        let deployed = self.state.apps.iter().map(|(name, app)| (name.clone(), app.deployed()));
        let draft = Draft::new(&self.request(&deployed.collect(), &self.plan));
        let note = |reason| {
            format!(
                "if an app fails, this release may pause, with only that app rolled back: {reason}"
            )
        };
        draft.obstacles().into_iter().map(note).collect()
    }

    /// The apps that it changes, or relies on as they are.
    fn apps(&self) -> impl Iterator<Item = &String> {
        self.wanted.apps.iter().map(|app| &app.name).chain(self.plan.removals.keys())
    }

    pub(super) fn namespaces(&self) -> BTreeSet<&str> {
        let values = self.values.iter().map(|change| change.value.namespace.as_str());
        self.apps()
            .map(|app| split_namespace(app).0)
            .chain(values)
            .chain(self.objects.iter().map(objects::ObjectChange::namespace))
            .collect()
    }

    pub(super) fn overlaps(&self, other: &Report) -> bool {
        self.apps().any(|app| other.keys.contains(&format!("s/{app}")))
    }
}
