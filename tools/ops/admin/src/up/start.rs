//! Starts the nodes after their installation.

use std::path::Path;

use anyhow::Result;
use setup::service;
use setup::service::plan::Service;
use tokio::runtime::Runtime;

use super::ready::wait;
use super::{Files, Machine, on_all, renew};
use ops_context::flocks::Hosts;

/// Starts new nodes in parallel, then restarts running ones one at a time.
pub(super) fn all(
    runtime: &Runtime,
    bundle: &Path,
    machines: &[Machine],
    hosts: &Hosts,
    files: &Files,
) -> Result<()> {
    let (serving, new): (Vec<&Machine>, Vec<&Machine>) =
        machines.iter().filter(|machine| machine.plan.service != Service::Keep).partition(
            |machine| machine.facts.active && !machine.plan.credentials && !machine.plan.has_moved,
        );
    let start = |machine: &&Machine| machine.ssh.script(service::START).map(drop);
    on_all(new.iter().copied(), |machine| machine.ssh.host.clone(), start)?;
    for machine in serving {
        if machine.needs_upgrade() {
            renew::one(runtime, bundle, machine, hosts, files)?;
        } else {
            on_all([machine].into_iter(), |machine| machine.ssh.host.clone(), start)?;
            wait(runtime, bundle, &[machine], hosts)?;
        }
    }
    wait(runtime, bundle, &machines.iter().collect::<Vec<_>>(), hosts)
}
