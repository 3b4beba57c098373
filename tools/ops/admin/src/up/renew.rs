//! Rolling upgrade of running nodes. A node whose new build does not become ready rolls back on its
//! own timer, even if the operator's connection is gone.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::routes;
use client::types::{Node, Nodes};
use compact::BTreeSet;
use sched::spec::Selector;
use setup::service;
use tokio::runtime::Runtime;

use super::ready::wait;
use super::{Files, Machine, inspect_hosts};
use crate::node::health::{self, Baseline};
use crate::node::select::{self, names};
use crate::node::waves::{Kind, Plan};
use ops_context::context::{Context, Target};
use ops_context::flocks::{self, Hosts};
use ops_context::lease::{self, Operation};
use ops_context::ssh::Sockets;

/// The rollback timer; longer than the wait for readiness.
const ROLLBACK_AFTER_S: u32 = 240;
/// How long apps may take to be healthy again after a node's upgrade.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
const ALONE: &str =
    "--force goes on regardless, and `quelea up --upgrade HOST` upgrades one machine";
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

/// Installs this build of `quelead` on every selected node that `quelea up` knows. Returns the
/// member list. With `force`, the health of apps does not count.
///
/// # Errors
/// The flock is unhealthy or an upgrade failed. The message lists the nodes already upgraded.
pub fn all(target: &Target, selector: Option<&Selector>, force: bool) -> Result<Nodes> {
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
    let selected = runtime.block_on(select::up(&context()?, selector))?.nodes;
    let node_of = |name: &str| selected.iter().find(|node| node.name == name);
    let sockets = Sockets::new()?;
    let named = hosts.nodes.iter().filter(|host| node_of(&host.name).is_some());
    let named = Vec::from_iter(named.map(|host| host.ssh.clone()));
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
    let nodes_of = |machines: &[Machine]| {
        Vec::from_iter(machines.iter().filter_map(|it| node_of(&it.host.name)).cloned())
    };
    let (done, due_nodes) = (nodes_of(&done), nodes_of(&due));
    let is_strict = health::report_older(&context()?, &due_nodes) && !force;
    if is_strict {
        runtime.block_on(health::check(&context()?, ALONE, &[])).context("no node was upgraded")?;
    }
    let upgrade = |node: &Node| {
        let machine = due.iter().find(|it| it.host.name == node.name);
        let machine = machine.context("internal error: a node to upgrade has no machine")?;
        one(&runtime, &dir, machine, &hosts, &files)
            .inspect(|()| reporter.note(&format!("{}: upgraded", node.name)))
    };
    let rollout = Rollout { runtime: &runtime, context: &context, is_strict, force };
    let mut plan = Plan::new(Kind::AgentUpgrade, due_nodes.iter().map(|node| node.name.clone()));
    lease::hold_blocking(context()?, &Operation::upgrade(), || {
        let Err(error) = rollout.run(&mut plan, &upgrade) else { return Ok(()) };
        let (rest, new): (Vec<&Node>, Vec<&Node>) =
            due_nodes.iter().partition(|node| !plan.done.contains(&node.name));
        // The error names those that have failed.
        let rest = names(rest.into_iter().filter(|node| plan.due.contains(&node.name)));
        let upgraded = names(done.iter().chain(new));
        bail!("{error:#}\n  already upgraded: {upgraded}\n  not upgraded: {rest}")
    })?;
    let context = context()?;
    report_skipped_nodes(&context, &selected, &nodes);
    runtime.block_on(ops_deploy::list::nodes(&context))
}

struct Rollout<'a> {
    runtime: &'a Runtime,
    /// Connects anew, because each node's agent restarts at some time.
    context: &'a dyn Fn() -> Result<Context>,
    /// Some nodes are of an older release, so the whole flock must be healthy between waves.
    is_strict: bool,
    force: bool,
}

impl Rollout<'_> {
    fn run(&self, plan: &mut Plan, upgrade: &(impl Fn(&Node) -> Result<()> + Sync)) -> Result<()> {
        loop {
            let context = (self.context)()?;
            let flock: Nodes = self.runtime.block_on(context.endpoint.get(&routes::nodes()))?;
            plan.peers = self.runtime.block_on(health::peers(&context))?;
            let Some(wave) = plan.next_wave(&flock.nodes) else {
                let rest = flock.nodes.iter().filter(|node| plan.due.contains(&node.name));
                rest.for_each(|node| select::report_passed_over(&context, node));
                return Ok(());
            };
            let baseline = self.runtime.block_on(Baseline::of(&context, &wave.nodes))?;
            let results = std::thread::scope(|scope| {
                let threads =
                    Vec::from_iter(wave.nodes.iter().map(|it| scope.spawn(|| upgrade(it))));
                Vec::from_iter(threads.into_iter().map(|thread| {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                }))
            });
            let mut errors = Vec::new();
            for (node, result) in wave.nodes.iter().zip(results) {
                plan.due.remove(&node.name);
                match result {
                    Ok(()) => plan.finish(&node.name),
                    Err(error) => errors.push(format!("{error:#}")),
                }
            }
            if !errors.is_empty() {
                bail!("{}", errors.join("\n  "));
            }
            let context = (self.context)()?;
            let recovery = self.runtime.block_on(async {
                match (self.is_strict, self.force) {
                    (true, _) => health::wait(&context, HEALTHY_TIMEOUT, ALONE, &[]).await,
                    (false, false) => {
                        baseline.await_recovery(&context, HEALTHY_TIMEOUT, ALONE).await
                    }
                    (false, true) => Ok(()),
                }
            });
            recovery.with_context(|| health::unhealthy_since(&wave.nodes, "upgraded"))?;
        }
    }
}

/// Reports how to upgrade the nodes that were not installed over SSH.
fn report_skipped_nodes(context: &Context, nodes: &[Node], known: &BTreeSet<String>) {
    for node in nodes.iter().filter(|node| !known.contains(&node.name)) {
        let address =
            node.api_addresses().first().map(|at| at.ip().to_string()).unwrap_or_default();
        let way = if node.phase.is_empty() {
            format!("`quelea up --upgrade root@{address}`, or upgrade its package")
        } else {
            "`quelea node upgrade --all --boot DIR`".to_owned()
        };
        context.note(format!("node {} was not upgraded; run {way}", node.name));
    }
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
