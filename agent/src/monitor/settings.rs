//! Applies node settings when they change, and looks for granted resources that are missing.

mod trial;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use client::types::{SettingsSource, SettingsStatus};
use events::{Condition, ConditionReason};
use pods::grants::HostGrants;
use quelea_http::Client;
use setup::config::NodeFile;
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};

use self::trial::Sysctls;
use crate::node::command::{Configure, SetConditions};
use crate::node::settings::Inputs;
use crate::state::ServerState;

/// While something is missing or on trial.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct SettingsTask {
    shared: ServerState,
    /// The client of the other tasks.
    http: Arc<Client>,
    changes: WakeUp,
    file: Option<NodeFile>,
    sysctls: Sysctls,
    /// The sources as last read, and why some of their values are left out.
    sources: Option<Vec<SettingsSource>>,
    invalid: Option<String>,
    /// The messages about the grants that the machine lacks.
    missing: Option<Vec<String>>,
}

impl Task for SettingsTask {
    fn schedule(&self) -> Schedule {
        Schedule::every("settings", INTERVAL).woken_by(&self.changes)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.apply())
    }
}

impl SettingsTask {
    pub(super) fn new(shared: &ServerState, http: Arc<Client>, changes: WakeUp) -> Self {
        let (file, sysctls, sources, invalid, missing) = Default::default();
        Self { shared: shared.clone(), http, changes, file, sysctls, sources, invalid, missing }
    }

    async fn apply(&mut self) -> Result<Next, Error> {
        let inputs = self.shared.core.read(Inputs::of).await?;
        let sources = inputs.sources();
        if self.sources.as_ref() != Some(&sources) {
            let (settings, invalid) = inputs.merge(&sources);
            self.http.set_proxy(settings.file.registry.proxy());
            self.shared.puller.set_proxy(settings.file.registry.proxy());
            self.sysctls.want(settings.sysctls);
            (self.file, self.invalid, self.missing) = (Some(settings.file), invalid, None);
            self.sources = Some(sources.clone());
        }
        // They come first, because they may reserve huge pages.
        self.sysctls.step(&self.shared).await?;
        let file = self.file.clone().unwrap_or(inputs.file);
        let clamped = Some([file.clamped(), self.sysctls.clamped.clone()].concat());
        self.configure(file).await?;

        let error = self.invalid.clone().into_iter().chain(self.sysctls.errors());
        let error = error.reduce(|all, next| format!("{all}; {next}"));
        let missing = self.missing.clone().unwrap_or_default();
        let next = match () {
            () if !missing.is_empty() || self.sysctls.is_busy() => Next::Period,
            () if sources.is_empty() => Next::Off,
            () => Next::WakeUp,
        };
        let failure = error.clone().map(|error| Condition::NodeSettingsFailed { error });
        let (reasons, conditions) =
            (&[ConditionReason::NodeSettingsFailed], Vec::from_iter(failure));
        self.shared.core.command(SetConditions { reasons, conditions }).await?;
        let (pending, error) = (self.sysctls.is_pending(), error.unwrap_or_default());
        *self.shared.monitor.settings.lock().unwrap_or_else(PoisonError::into_inner) =
            SettingsStatus { sources, pending, error, missing, clamped };
        Ok(next)
    }

    async fn configure(&mut self, file: NodeFile) -> Result<(), Error> {
        let granted = HostGrants::open(&file.grants, None);
        let missing = Vec::from_iter(granted.conditions.iter().map(ToString::to_string));
        // What has gone since, as with a server that restarts, stays granted.
        let has_more =
            |old: &Vec<String>| *old != missing && missing.iter().all(|it| old.contains(it));
        if self.missing.as_ref().is_none_or(has_more) {
            self.shared.core.command(Configure { file, granted }).await?;
            self.missing = Some(missing);
        }
        Ok(())
    }
}
