//! Switches machines on and off through their BMCs, with or without a running flock.

mod cut;
pub mod targets;

use std::time::Duration;

use anyhow::{Result, ensure};
pub use bmc::BootDevice;
use bmc::file::Machine;
use bmc::{Bmc, Options, Power};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use crate::node::gate::Terms;
use ops_context::context::Target;

/// Further BMCs wait for their turn. Each may take a process.
const BMCS_MAX: usize = 32;
/// A longer timeout counts as this.
const TIMEOUT_MAX_S: u64 = 86_400;

/// What to do with the power. The device is that of the next boot.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Status,
    On(Option<BootDevice>),
    Off,
    Cycle(Option<BootDevice>),
}

impl Action {
    fn cuts(self) -> bool {
        matches!(self, Self::Off | Self::Cycle(_))
    }
}

/// The outcome for one machine.
#[derive(Serialize)]
pub struct Outcome {
    pub name: String,
    /// The address of its BMC.
    pub bmc: String,
    /// `redfish` or `ipmi`; empty if the BMC cannot be used.
    pub protocol: &'static str,
    /// `on`, `off` or `unknown`.
    pub power: &'static str,
    /// This command has switched it.
    pub changed: bool,
    /// Empty after a success.
    pub error: String,
}

/// A machine's progress through a command. After a failure it takes no further step.
struct Job<'a> {
    machine: &'a Machine,
    bmc: Option<Bmc>,
    /// `None` also while it is being switched.
    power: Option<Power>,
    /// It is on, and is to be switched off first.
    needs_cut: bool,
    is_changed: bool,
    is_done: bool,
    error: Option<String>,
}

impl<'a> Job<'a> {
    async fn connect(machine: &'a Machine, action: Action, options: &Options) -> Self {
        let (bmc, power, error) = match Bmc::connect(&machine.access, options).await {
            Ok((bmc, power)) => (Some(bmc), Some(power), None),
            Err(error) => (None, None, Some(error.to_string())),
        };
        let needs_cut = action.cuts() && power == Some(Power::On);
        let is_done = error.is_some() || matches!(action, Action::Status);
        Self { machine, bmc, power, needs_cut, is_changed: false, is_done, error }
    }

    async fn finish(&mut self, action: Action) {
        if !self.is_done {
            self.error = self.act(action).await.err().map(|error| error.to_string());
            self.is_done = true;
        }
    }

    async fn act(&mut self, action: Action) -> Result<()> {
        let Some(bmc) = &self.bmc else { return Ok(()) };
        if self.needs_cut {
            self.power = None;
            bmc.switch(Power::Off).await?;
            (self.power, self.is_changed) = (Some(Power::Off), true);
        } else if action.cuts() {
            // It was off before the wait for the gate, and so has not passed that.
            self.power = None;
            self.power = Some(bmc.power().await?);
            ensure!(
                self.power == Some(Power::Off),
                "it was switched on meanwhile; repeat the command"
            );
        }
        if let Action::On(device) | Action::Cycle(device) = action
            && self.power == Some(Power::Off)
        {
            // After a failure it stays off, because it would boot from the wrong device.
            if let Some(device) = device {
                bmc.boot_once(device).await?;
            }
            self.power = None;
            bmc.switch(Power::On).await?;
            (self.power, self.is_changed) = (Some(Power::On), true);
        }
        Ok(())
    }

    fn outcome(self, action: Action) -> Outcome {
        let name = self.machine.name.clone();
        let interrupted = (!self.is_done).then(|| "interrupted".to_owned());
        let mut error = self.error.or(interrupted).unwrap_or_default();
        if matches!(action, Action::Cycle(_)) && self.needs_cut && self.power != Some(Power::On) {
            let state = if self.power.is_some() { "is" } else { "may be" };
            error += &format!("; the machine {state} left off: see `quelea node power on {name}`");
        }
        Outcome {
            name,
            bmc: self.machine.access.address.to_string(),
            protocol: self.bmc.as_ref().map_or("", Bmc::protocol),
            power: self.power.map_or("unknown", Power::as_str),
            changed: self.is_changed,
            error,
        }
    }
}

async fn finish_all(jobs: &mut [Job<'_>], action: Action) {
    stream::iter(jobs).for_each_concurrent(BMCS_MAX, |job| job.finish(action)).await;
}

/// Acts on all machines side by side. One whose BMC fails does not stop or delay the others. After
/// Ctrl-C, the outcomes say how far each has come.
///
/// # Errors
/// The power of some machine must not be cut. None has been switched then.
pub async fn run(
    target: &Target,
    machines: &[Machine],
    action: Action,
    terms: Terms,
) -> Result<Vec<Outcome>> {
    let terms = Terms { timeout_s: terms.timeout_s.clamp(1, TIMEOUT_MAX_S), ..terms };
    let options = Options::new(Duration::from_secs(terms.timeout_s));
    // The logins come before the gate, so that no pod moves for a wrong password.
    let logins = stream::iter(machines).map(|machine| Job::connect(machine, action, &options));
    let mut jobs: Vec<Job<'_>> = logins.buffered(BMCS_MAX).collect().await;
    if let Action::On(Some(_)) = action {
        for job in jobs.iter().filter(|job| job.power == Some(Power::On)) {
            target.reporter.warn(&format!(
                "{} is on already, so --boot-from has no effect; `quelea node power cycle` boots it again",
                job.machine.name
            ));
        }
    }
    let running = jobs.iter().filter(|job| job.needs_cut).map(|job| job.machine);
    let names = Vec::from_iter(running.map(|machine| machine.name.as_str()));
    let order = async || finish_all(&mut jobs, action).await;
    let work = cut::when_allowed(target, &names, matches!(action, Action::Cycle(_)), terms, order);
    tokio::select! {
        result = Box::pin(work) => result?,
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    Ok(jobs.into_iter().map(|job| job.outcome(action)).collect())
}
