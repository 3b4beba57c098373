//! Rolling upgrade of running nodes. A node whose new build does not become ready rolls back on its
//! own timer, even if the operator's connection is gone.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::routes;
use client::types::Nodes;
use compact::BTreeSet;
use setup::service;
use tokio::runtime::Runtime;

use super::ready::wait;
use super::{Files, Machine, inspect_hosts};
use crate::ops::context::{Context, Target};
use crate::ops::flocks::{self, Hosts};
use crate::ops::lease::{self, Operation};
use crate::ops::node::health;
use crate::ops::ssh::Sockets;

/// The rollback timer; longer than the wait for readiness.
const ROLLBACK_AFTER_S: u32 = 240;
/// How long apps may take to be healthy again after a node's upgrade.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
const ALONE: &str = "`quelea up --upgrade HOST` upgrades one machine regardless";
/// Cancels the rollback.
const COMMIT: &str = "\
printf -- '--- quelea\\n'
systemctl stop quelea-back.timer 2>/dev/null
rm -f /run/quelea-back.sh
for file in $files; do rm -f \"$file.old\"; done
";
/// Rolls back now, as the timer would.
const ROLL_BACK: &str = "\
printf -- '--- quelea\\n'
systemctl stop quelea-back.timer 2>/dev/null
[ ! -e /run/quelea-back.sh ] || sh /run/quelea-back.sh
";

/// Installs this build of `quelead` on every node that `quelea up` knows. Returns the member list.
///
/// # Errors
/// The flock is unhealthy or an upgrade failed. The message lists the nodes already upgraded.
pub fn all(target: &Target) -> Result<Nodes> {
    let reporter = &*target.reporter;
    let files = Files::read();
    let dir = flocks::directory(target)?;
    let _lock = flocks::lock(Some(&dir), reporter)?;
    let (flock, hosts) = (Bundle::open(&dir)?, Hosts::read(&dir)?);
    if hosts.nodes.is_empty() {
        bail!(
            "the bundle {} has no SSH addresses of nodes: add them with `quelea up HOST...`, or pass --boot DIR for machines that boot Quelea",
            dir.display()
        );
    }
    let nodes: BTreeSet<String> = hosts.nodes.iter().map(|host| host.name.clone()).collect();
    let options = Target { flock: Some(dir.clone()), node: None, ..target.clone() };
    let context = || Context::find(&flocks::choose(options.clone())?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let unchanged = "no node was upgraded";
    runtime.block_on(health::check(&context()?, ALONE)).context(unchanged)?;
    let sockets = Sockets::new()?;
    let named: Vec<String> = hosts.nodes.iter().map(|host| host.ssh.clone()).collect();
    let mut machines = inspect_hosts(&sockets, &named, reporter, |facts| {
        files.plan(facts, Some(&flock), &nodes, true)
    })?;
    for machine in &mut machines {
        let known = hosts.nodes.iter().find(|host| host.ssh == machine.ssh.host);
        machine.host = known
            .context("internal error: a machine to upgrade is not in the flock's list of hosts")?
            .clone();
    }
    let (packaged, machines): (Vec<Machine>, Vec<Machine>) =
        machines.into_iter().partition(|machine| machine.facts.packaged);
    for machine in &packaged {
        reporter.note(&format!(
            "node {} was installed from a package and is skipped: run `apt-get install ./quelea.deb` on it",
            machine.host.name
        ));
    }
    let (done, due): (Vec<Machine>, Vec<Machine>) =
        machines.into_iter().partition(|machine| machine.plan.is_done());
    let names = |machines: &[Machine]| -> Vec<String> {
        machines.iter().map(|machine| machine.host.name.clone()).collect()
    };
    let list = |names: &[String]| if names.is_empty() { "none".into() } else { names.join(", ") };
    let mut upgraded = names(&done);
    let in_turn = || {
        for (at, machine) in due.iter().enumerate() {
            let name = machine.host.name.as_str();
            let result = one(&runtime, &dir, machine, &hosts, &files).and_then(|()| {
                runtime.block_on(health::wait(&context()?, HEALTHY_TIMEOUT, ALONE)).with_context(
                    || format!("the flock has been unhealthy since node {name} was upgraded"),
                )
            });
            if let Err(error) = result {
                let (upgraded, rest) = (list(&upgraded), list(&names(&due[at + 1..])));
                bail!("{error:#}\n  already upgraded: {upgraded}\n  not upgraded: {rest}");
            }
            reporter.note(&format!("{name}: upgraded"));
            upgraded.push(name.to_owned());
        }
        Ok(())
    };
    lease::hold_blocking(context()?, &Operation::upgrade(), in_turn)?;
    runtime.block_on(async {
        let context = context()?;
        report_skipped_nodes(&context, &nodes).await?;
        crate::ops::list::nodes(&context).await
    })
}

/// Reports how to upgrade the nodes that were not installed over SSH.
async fn report_skipped_nodes(context: &Context, known: &BTreeSet<String>) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    for node in nodes.nodes.iter().filter(|node| !known.contains(&node.name)) {
        let address =
            node.api_addresses().first().map(|at| at.ip().to_string()).unwrap_or_default();
        let way = if node.phase.is_empty() {
            format!("`quelea up --upgrade root@{address}`, or upgrade its package")
        } else {
            "`quelea node upgrade --all --boot DIR`".to_owned()
        };
        context.note(format!("node {} was not upgraded; run {way}", node.name));
    }
    Ok(())
}

/// Upgrades one node.
///
/// # Errors
/// The new build did not become ready, and the node rolls back.
pub(super) fn one(
    runtime: &Runtime,
    bundle: &Path,
    machine: &Machine,
    hosts: &Hosts,
    files: &Files,
) -> Result<()> {
    let (name, ssh) = (&machine.host.name, &machine.ssh);
    let paths: Vec<&str> = machine.plan.files.iter().map(String::as_str).collect();
    let values = format!("files='{}' within={ROLLBACK_AFTER_S}\n", paths.join(" "));
    let begun = ssh
        .script(&(values.clone() + service::ARM_ROLLBACK))
        .and_then(|_| files.install(machine, &[]))
        .and_then(|()| ssh.script(service::START))
        .and_then(|_| wait(runtime, bundle, &[machine], hosts));
    if let Err(why) = begun {
        let back = ssh.script(ROLL_BACK).and_then(|_| wait(runtime, bundle, &[machine], hosts));
        match back {
            Ok(()) => {
                bail!("{name} did not become ready with the new build and was rolled back: {why:#}")
            }
            Err(error) => bail!(
                "{name} did not become ready with the new build: {why:#}; it rolls back on its own within {ROLLBACK_AFTER_S} s: {error:#}"
            ),
        }
    }
    ssh.script(&(values + COMMIT)).map(drop)
}
