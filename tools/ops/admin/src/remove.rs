//! Removes a node from the flock and uninstalls it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{Nodes, Volume};
use compact::BTreeSet;
use identity::FlockInfo;
use setup::service;
use setup::service::facts::Facts;

use crate::node::gate::{Gate, Terms};
use crate::node::power::{self, Power};
use crate::node::{drain, revoke, until};
use ops_context::context::{Context, Target};
use ops_context::flocks::{self, Host, Hosts};
use ops_context::ssh::{Sockets, Ssh};

/// How long to wait until the other nodes see that it has left.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// What to remove.
pub struct Options {
    /// The node's name, or its machine as `ssh` takes it.
    pub target: String,
    /// Whether to delete its images, logs and volumes too.
    pub purge: bool,
    /// Whether to stop its pods without waiting for them to run elsewhere.
    pub force: bool,
    /// How long the drain may take.
    pub timeout_s: u64,
}

impl Options {
    fn terms(&self) -> Terms {
        Terms { away_s: None, force: self.force, timeout_s: self.timeout_s }
    }
}

/// The result of a removal.
pub struct Outcome {
    /// The node's name; `None` if the machine had none.
    pub name: Option<String>,
    /// Whether data is left in `/var/lib/quelea`.
    pub keeps_data: bool,
}

/// Drains, stops, uninstalls and forgets the node.
///
/// # Errors
/// The node cannot be drained or reached, or was only partly uninstalled.
pub fn remove(args: &Options, target: &Target) -> Result<Outcome> {
    // With --force, another flock's node can be removed without that flock's keys.
    let dir = match flocks::directory(target) {
        Err(_) if args.force => None,
        dir => Some(dir?),
    };
    let _lock = dir.as_deref().map(|dir| flocks::lock(Some(dir), &*target.reporter)).transpose()?;
    let mut hosts = dir.as_deref().map(Hosts::read).transpose()?.unwrap_or_default();
    let is_target = |host: &&Host| {
        host.name == args.target
            || host.ssh == args.target
            || host.address.to_string() == args.target
    };
    let known = hosts.nodes.iter().find(is_target).cloned();
    let sockets = Sockets::new()?;
    let ssh = known.as_ref().map_or(args.target.as_str(), |host| host.ssh.as_str());
    let ssh = Ssh::open(&sockets, 0, ssh)?;
    let facts = Facts::parse(&ssh.script(&service::facts_script())?);
    let own = dir.as_deref().map(identity::read_info).transpose()?;
    let is_other = |flock: &&FlockInfo| own.as_ref().is_none_or(|own| own.id != flock.id);
    let other = facts.flock.as_ref().filter(is_other);
    if let Some(other) = other.filter(|_| !args.force) {
        bail!(
            "{} is a node of another flock, {:?} ({}): select that flock with --flock; --force uninstalls the node without notifying its flock",
            args.target,
            other.name,
            other.id
        );
    }
    let named = facts.node.as_ref().and_then(|file| file.as_ref().ok()?.name.clone());
    let name = named.or(known.map(|host| host.name));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let context = match (&name, &dir) {
        (Some(name), Some(dir)) if other.is_none() => other_node(target, dir, &hosts, name),
        _ => None,
    };
    match (&name, &context) {
        (Some(name), Some(context)) => runtime.block_on(leave(context, name, args))?,
        (Some(name), None) if !args.force && facts.active => {
            bail!("no other node answers, so the pods of {name} cannot move: --force stops them")
        }
        _ => {}
    }
    ssh.script(&service::remove(args.purge))
        .context("the node is only partly removed: repeat the command")?;
    if let (Some(name), Some(dir), None) = (&name, &dir, other) {
        if let Some(context) = &context {
            runtime.block_on(forget(context, name))?;
        }
        hosts.nodes.retain(|host| host.name != *name);
        hosts.write(dir)?;
    }
    Ok(Outcome { name, keeps_data: !args.purge && facts.has_state })
}

/// Drains, switches off and forgets a node whose PID 1 is Quelea. False for any other target.
pub fn machine(args: &Options, target: &Target) -> Result<bool> {
    let name = &args.target;
    let context =
        identity::name_is_valid(name).then(|| Context::find(&flocks::choose(target.clone())?));
    let Some(Ok(context)) = context else { return Ok(false) };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let Ok(nodes) = ops_deploy::list::nodes(&context).await else { return Ok(false) };
        let found = nodes.nodes.iter().find(|node| node.name == *name && !node.phase.is_empty());
        let Some(found) = found else { return Ok(false) };
        ensure!(!args.purge, "--purge cannot erase the disks of {name}, which boots Quelea");
        ensure!(nodes.answered_by != *name, "you are connected to {name}: choose another --node");
        context.issuer().await?;
        leave(&context, name, args).await?;
        if matches!(found.state.as_str(), "alive" | "suspect") {
            power::one(&context, name, Power::Off, args.terms()).await?;
            power::wait(&context, found, Power::Off, args.timeout_s).await?;
        }
        revoke(&context, name).await.map(|()| true)
    })
}

/// Connects to another node, which drains and forgets this one. `None` if no other node answers.
fn other_node(target: &Target, dir: &Path, hosts: &Hosts, name: &str) -> Option<Context> {
    let others = hosts.nodes.iter().filter(|host| host.name != name);
    let others: Vec<&Host> = others.collect();
    let (other, addr) = flocks::first_answer(&others)?;
    let node = Some(format!("{other}@{addr}"));
    Context::find(&Target { node, flock: Some(dir.into()), ..target.clone() }).ok()
}

/// Drains the node and lists the volumes that exist only on its disk.
async fn leave(context: &Context, name: &str, args: &Options) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == *name) else { return Ok(()) };
    if node.state != "alive" {
        return Ok(());
    }
    if !args.force {
        drain::one(context, name, true, args.timeout_s)
            .await
            .with_context(|| format!("{name} is not removed; --force stops its remaining pods"))?;
    }
    let endpoint = context.way_to(&nodes.answered_by, name)?;
    let volumes: Vec<Volume> = endpoint.get(&routes::volumes()).await.unwrap_or_default();
    let volumes: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| volume.live && !volume.volumes.is_empty())
        .map(ops_deploy::volumes::name)
        .collect();
    let volumes: Vec<String> = volumes.into_iter().collect();
    match (volumes.as_slice(), args.purge, args.force) {
        ([], ..) => {}
        (volumes, true, false) => bail!(
            "these volumes are only on node {name}, and --purge would delete them: {}; move them with `quelea volume move`, or give --force as well; `quelea node uncordon {name}` ends the drain",
            volumes.join(", ")
        ),
        (volumes, true, true) => {
            context.note(format!("deleting node {name} with the volumes of {}", volumes.join(", ")))
        }
        (volumes, false, _) => context
            .note(format!("{name} keeps the volumes of {} in /var/lib/quelea", volumes.join(", "))),
    }
    if node.has_gate && !args.force {
        // A replicated volume may still need its vote. The lease lasts until the node is stopped.
        let cleared = Gate::for_poweroff(args.terms()).pass(context, node, async { Ok(()) }).await;
        cleared.with_context(|| format!("{name} is not removed"))?;
    }
    Ok(())
}

async fn forget(context: &Context, name: &str) -> Result<()> {
    let gone = |node: &client::types::Node| node.state != "alive" && node.state != "suspect";
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    if nodes.nodes.iter().any(|node| node.name == name) {
        until(context, name, LEAVE_TIMEOUT, gone).await?;
    }
    revoke(context, name).await
}
