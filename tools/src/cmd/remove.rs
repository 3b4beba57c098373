//! `quelea remove`: removes a node from the flock and uninstalls it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use client::routes;
use client::types::{Nodes, Volume};
use identity::FlockInfo;
use setup::service;
use setup::service::facts::Facts;

use super::node::{drained, revoke, until};
use super::up::ssh::{Sockets, Ssh};
use crate::cli::{Format, Global};
use crate::context::Context;
use crate::flocks::{self, Host, Hosts};
use crate::output;

/// How long to wait until the other nodes see that it has left.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// `quelea remove`.
#[derive(Args, Debug)]
pub struct Remove {
    /// The node's name, or its machine as `quelea up` takes it
    #[arg(value_name = "NODE|HOST")]
    target: String,
    /// Also delete its images, logs and volumes; the volumes are listed first
    #[arg(long)]
    purge: bool,
    /// Stop its pods without waiting for them to run elsewhere
    #[arg(long)]
    force: bool,
    /// Give up after this many seconds if pods cannot move; nothing is removed then
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = crate::cli::spellings::seconds)]
    timeout: u64,
}

/// Drains, stops, uninstalls and forgets the node.
///
/// # Errors
/// The node cannot be drained or reached, or was only partly uninstalled.
pub fn run(args: &Remove, global: &Global) -> Result<()> {
    // With --force, another flock's node can be removed without that flock's keys.
    let dir = match flocks::directory(global) {
        Err(_) if args.force => None,
        dir => Some(dir?),
    };
    let _lock = dir.as_deref().map(|dir| flocks::lock(Some(dir))).transpose()?;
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
        (Some(name), Some(dir)) if other.is_none() => other_node(global, dir, &hosts, name),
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
    let name = name.unwrap_or_else(|| "no node".into());
    let state = if args.purge || !facts.has_state {
        ""
    } else {
        "; /var/lib/quelea stays, `--purge` deletes it"
    };
    match global.output {
        Format::Json => output::json(
            &serde_json::json!({ "name": name, "host": args.target, "purged": args.purge }),
        ),
        Format::Name => {
            println!("{name}");
            Ok(())
        }
        Format::Table | Format::Wide => {
            println!("{name} is removed from {}{state}", args.target);
            Ok(())
        }
    }
}

/// Connects to another node, which drains and forgets this one. `None` if no other node answers.
fn other_node(global: &Global, dir: &Path, hosts: &Hosts, name: &str) -> Option<Context> {
    let others = hosts.nodes.iter().filter(|host| host.name != name);
    let others: Vec<&Host> = others.collect();
    let (other, addr) = flocks::first_answer(&others)?;
    let node = Some(format!("{other}@{addr}"));
    Context::find(&Global { node, flock: Some(dir.into()), ..global.clone() }).ok()
}

/// Drains the node and lists the volumes that exist only on its disk.
async fn leave(context: &Context, name: &str, args: &Remove) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == *name) else { return Ok(()) };
    if node.state != "alive" {
        return Ok(());
    }
    if !args.force {
        drained(context, name, args.timeout)
            .await
            .with_context(|| format!("{name} is not removed; --force stops its remaining pods"))?;
    }
    let endpoint = context.way_to(&nodes.answered_by, name)?;
    let volumes: Vec<Volume> = endpoint.get(&routes::volumes()).await.unwrap_or_default();
    let volumes: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| volume.live)
        .map(|volume| format!("{}/{}.{}", volume.namespace, volume.app, volume.slot))
        .collect();
    let volumes: Vec<String> = volumes.into_iter().collect();
    match (volumes.as_slice(), args.purge, args.force) {
        ([], ..) => {}
        (volumes, true, false) => bail!(
            "these have their files on {name} alone, and would lose them: {}; move them by `quelea volume move`, or give --force as well; `quelea uncordon {name}` ends the drain",
            volumes.join(", ")
        ),
        (volumes, true, true) => {
            eprintln!("deleted with {name}: the files of {}", volumes.join(", "))
        }
        (volumes, false, _) => {
            eprintln!("{name} keeps the files of {} in /var/lib/quelea", volumes.join(", "))
        }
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
