//! Another build on nodes that run, one after the other. A node whose new build does not get ready goes back by itself, also when nobody is
//! there any more to tell it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::types::{App, Nodes};
use setup::service;
use setup::service::plan::{self, InstallRequest};
use tokio::runtime::Runtime;

use super::ssh::Sockets;
use super::start::wait;
use super::{Files, Machine, look, now_s};
use crate::cli::Global;
use crate::context::Context;
use crate::flocks::{self, Hosts};

/// A node goes back after this time: longer than it is waited for.
const BACK_AFTER_S: u32 = 240;
/// How long apps may take to be whole again after a node's agent was renewed.
const WHOLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two looks at them.
const WHOLE_EVERY: Duration = Duration::from_millis(500);
/// The new build stays.
const KEEP: &str = "\
printf -- '--- quelea\\n'
systemctl stop quelea-back.timer 2>/dev/null
rm -f /run/quelea-back.sh
for file in $files; do rm -f \"$file.old\"; done
";
/// It does not: as the timer would do.
const BACK: &str = "\
printf -- '--- quelea\\n'
systemctl stop quelea-back.timer 2>/dev/null
[ ! -e /run/quelea-back.sh ] || sh /run/quelea-back.sh
";

/// `quelea upgrade --all`: this build of `quelead` on all machines that `quelea up` has made nodes.
///
/// # Errors
/// What is not healthy, on which machine it stopped, and what was done until then.
pub(in crate::cmd) fn all(global: &Global) -> Result<()> {
    let files = Files::read()?;
    let dir = flocks::directory(global)?;
    let _lock = flocks::lock(Some(&dir))?;
    let (flock, hosts) = (Bundle::open(&dir)?, Hosts::read(&dir)?);
    if hosts.nodes.is_empty() {
        bail!("no node of {} is known by `ssh`: `quelea up HOST...` names them", dir.display());
    }
    let nodes: BTreeSet<String> = hosts.nodes.iter().map(|host| host.name.clone()).collect();
    let asked = Global { flock: Some(dir.clone()), node: None, ..global.clone() };
    let context = || Context::find(&flocks::choose(asked.clone())?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let nobody = "nothing was upgraded";
    runtime.block_on(whole(&context()?)).context(nobody)?;
    let sockets = Sockets::new()?;
    let named: Vec<String> = hosts.nodes.iter().map(|host| host.ssh.clone()).collect();
    let mut machines = look(&sockets, &named, |facts| {
        let (flock, sha256) = (Some(&flock.info), &files.sha256);
        plan::plan(
            facts,
            &InstallRequest { flock, nodes: &nodes, sha256, upgrade: true, clock_s: now_s() },
        )
    })?;
    for machine in &mut machines {
        let known = hosts.nodes.iter().find(|host| host.ssh == machine.ssh.host);
        machine.host = known.context("a machine that was not named")?.clone();
    }
    let (packaged, machines): (Vec<Machine>, Vec<Machine>) =
        machines.into_iter().partition(|machine| machine.facts.packaged);
    for machine in &packaged {
        eprintln!(
            "{}: left to its package: `apt-get install ./quelea.deb` there",
            machine.host.name
        );
    }
    let (done, due): (Vec<Machine>, Vec<Machine>) =
        machines.into_iter().partition(|machine| machine.plan.is_done());
    let names = |machines: &[Machine]| -> Vec<String> {
        machines.iter().map(|machine| machine.host.name.clone()).collect()
    };
    let list = |names: &[String]| if names.is_empty() { "none".into() } else { names.join(", ") };
    let mut renewed = names(&done);
    for (at, machine) in due.iter().enumerate() {
        let name = machine.host.name.as_str();
        let result = one(&runtime, &dir, machine, &hosts, &files).and_then(|()| {
            runtime.block_on(until_whole(&context()?)).with_context(|| {
                format!("{name} runs the new build, and the flock is not healthy since")
            })
        });
        if let Err(error) = result {
            let (renewed, rest) = (list(&renewed), list(&names(&due[at + 1..])));
            bail!("{error:#}\n  with the new build: {renewed}\n  not begun: {rest}");
        }
        eprintln!("{name}: renewed");
        renewed.push(name.to_owned());
    }
    runtime.block_on(async {
        let context = context()?;
        others(&context, &nodes).await?;
        super::super::list::nodes(&context, global.output).await
    })
}

/// Nodes that came by other ways than `ssh` are told of.
async fn others(context: &Context, known: &BTreeSet<String>) -> Result<()> {
    let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
    for node in nodes.nodes.iter().filter(|node| !known.contains(&node.name)) {
        let address = node.api.rsplit_once(':').map_or(node.api.as_str(), |(address, _)| address);
        let way = if node.phase.is_empty() {
            format!("`quelea up --upgrade root@{address}`, or upgrade its package")
        } else {
            format!("`quelea upgrade {} --kernel FILE --initramfs FILE`", node.name)
        };
        eprintln!("{}: left as it is; {way}", node.name);
    }
    Ok(())
}

/// Renews one node.
///
/// # Errors
/// It runs its former build again, and why.
pub(super) fn one(
    runtime: &Runtime,
    bundle: &Path,
    machine: &Machine,
    hosts: &Hosts,
    files: &Files,
) -> Result<()> {
    let (name, ssh) = (&machine.host.name, &machine.ssh);
    let paths: Vec<&str> = machine.plan.files.iter().map(String::as_str).collect();
    let values = format!("files='{}' within={BACK_AFTER_S}\n", paths.join(" "));
    let begun = ssh
        .script(&(values.clone() + service::RENEW))
        .and_then(|_| files.install(machine, &[]))
        .and_then(|()| ssh.script(service::START))
        .and_then(|_| wait(runtime, bundle, &[machine], hosts));
    if let Err(why) = begun {
        let back = ssh.script(BACK).and_then(|_| wait(runtime, bundle, &[machine], hosts));
        match back {
            Ok(()) => bail!(
                "{name} did not get ready with the new build and runs the former one again: {why:#}"
            ),
            Err(error) => bail!(
                "{name} did not get ready with the new build: {why:#}; it goes back by itself within {BACK_AFTER_S} s: {error:#}"
            ),
        }
    }
    ssh.script(&(values + KEEP)).map(drop)
}

/// Whether all nodes are there and all apps have what they want.
///
/// # Errors
/// What is not as it should be.
async fn whole(context: &Context) -> Result<()> {
    let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
    if let Some(node) = nodes.nodes.iter().find(|node| node.state != "alive") {
        let name = &node.name;
        bail!(
            "the node {name} is {}: bring it back, or `quelea forget {name}`; `quelea up --upgrade HOST` does one machine all the same",
            node.state
        );
    }
    let apps: Vec<App> = context.endpoint.get("/v1/apps").await?;
    let lacks = |app: &&App| !app.stopped && app.ready < app.desired && app.phase != "completed";
    if let Some(app) = apps.iter().find(lacks) {
        let name = crate::output::name(&app.namespace, &app.app);
        bail!(
            "{name} has {} of {} replicas ready: `quelea why {name}`; `quelea up --upgrade HOST` does one machine all the same",
            app.ready,
            app.desired
        );
    }
    Ok(())
}

async fn until_whole(context: &Context) -> Result<()> {
    let started = Instant::now();
    loop {
        match whole(context).await {
            Err(_) if started.elapsed() < WHOLE_TIMEOUT => tokio::time::sleep(WHOLE_EVERY).await,
            done => return done,
        }
    }
}
