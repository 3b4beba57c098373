//! Switches machines on and off through their BMCs, with or without a running flock.

mod cut;
pub mod targets;

use std::time::Duration;

use anyhow::Result;
pub use bmc::BootDevice;
use bmc::file::Machine;
use bmc::{Bmc, Options, Power};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use crate::node::gate::Terms;
use ops_context::context::Target;

/// Further BMCs wait for their turn. Each may take a process.
const BMCS_MAX: usize = 32;

/// What to do with the power. The device is that of the next boot.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Status,
    On(Option<BootDevice>),
    Off,
    Cycle(Option<BootDevice>),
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
    power: Option<Power>,
    is_changed: bool,
    error: Option<bmc::Error>,
}

impl<'a> Job<'a> {
    async fn connect(machine: &'a Machine, options: &Options) -> Self {
        let (bmc, power, error) = match Bmc::connect(&machine.access, options).await {
            Ok((bmc, power)) => (Some(bmc), Some(power), None),
            Err(error) => (None, None, Some(error)),
        };
        Self { machine, bmc, power, is_changed: false, error }
    }

    fn is(&self, power: Power) -> bool {
        self.error.is_none() && self.power == Some(power)
    }

    async fn switch(&mut self, wanted: Power, device: Option<BootDevice>) {
        let Some(bmc) = self.bmc.as_ref().filter(|_| self.error.is_none() && !self.is(wanted))
        else {
            return;
        };
        if let Some(device) = device
            && let Err(error) = bmc.boot_once(device).await
        {
            // It stays off, because it would boot from the wrong device.
            self.error = Some(error);
            return;
        }
        match bmc.switch(wanted).await {
            Ok(()) => (self.power, self.is_changed) = (Some(wanted), true),
            Err(error) => (self.power, self.error) = (None, Some(error)),
        }
    }

    fn outcome(self) -> Outcome {
        Outcome {
            name: self.machine.name.clone(),
            bmc: self.machine.access.address.to_string(),
            protocol: self.bmc.as_ref().map_or("", Bmc::protocol),
            power: self.power.map_or("unknown", Power::as_str),
            changed: self.is_changed,
            error: self.error.map(|error| error.to_string()).unwrap_or_default(),
        }
    }
}

async fn switch_all(jobs: &mut [Job<'_>], wanted: Power, device: Option<BootDevice>) {
    stream::iter(jobs).for_each_concurrent(BMCS_MAX, |job| job.switch(wanted, device)).await;
}

/// Acts on all machines side by side. One whose BMC fails does not stop the others.
///
/// # Errors
/// The power of some machine must not be cut. None has been switched then.
pub async fn run(
    target: &Target,
    machines: &[Machine],
    action: Action,
    terms: Terms,
) -> Result<Vec<Outcome>> {
    let options = Options::new(Duration::from_secs(terms.timeout_s.max(1)));
    // The logins come before the gate, so that no pod moves for a wrong password.
    let logins = stream::iter(machines).map(|machine| Job::connect(machine, &options));
    let mut jobs: Vec<Job<'_>> = logins.buffered(BMCS_MAX).collect().await;
    if let Action::Off | Action::Cycle(_) = action {
        let running = jobs.iter().filter(|job| job.is(Power::On)).map(|job| job.machine);
        let names = Vec::from_iter(running.map(|machine| machine.name.as_str()));
        let order = async || switch_all(&mut jobs, Power::Off, None).await;
        cut::when_allowed(target, &names, matches!(action, Action::Cycle(_)), terms, order).await?;
    }
    if let Action::On(device) | Action::Cycle(device) = action {
        for job in jobs.iter().filter(|job| device.is_some() && job.is(Power::On)) {
            target.reporter.warn(&format!(
                "{} is on already, so --boot-from has no effect; `quelea node power cycle` boots it again",
                job.machine.name
            ));
        }
        switch_all(&mut jobs, Power::On, device).await;
    }
    Ok(jobs.into_iter().map(Job::outcome).collect())
}
