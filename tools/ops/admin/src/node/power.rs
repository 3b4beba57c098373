//! Reboots nodes and powers them off.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::routes;
use client::types::{Node, PowerOrder};
use futures_util::future::join_all;
use hyper::Method;

use super::gate::{self, Gate, Terms};
use super::rolling::{self, Step};
use super::select::names;
use super::waves::Kind;
use super::{call, get, health, until};
use ops_context::context::Context;
use ops_deploy::list;

/// How a node ends after its drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// It boots again.
    Reboot,
    /// It stays off.
    Off,
}

/// Tells a node to end, once it is cleared. Returns its answer, and its state before the order.
pub async fn one(
    context: &Context,
    name: &str,
    power: Power,
    terms: Terms,
) -> Result<(PowerOrder, Node)> {
    let node = get(context, name).await?;
    let order = order(context, name, power, terms.force);
    // Under another init the node refuses the order, and no pod should move for that.
    if node.phase.is_empty() {
        return order.await;
    }
    match power {
        Power::Reboot => Gate::for_reboot(terms).pass(context, &node, order).await,
        Power::Off => Gate::for_poweroff(terms).pass(context, &node, order).await,
    }
}

async fn order(
    context: &Context,
    name: &str,
    power: Power,
    force: bool,
) -> Result<(PowerOrder, Node)> {
    let before = get(context, name).await?;
    let power = if power == Power::Reboot { "reboot" } else { "off" };
    let order = PowerOrder { power: power.into(), force, waits: false };
    let answer: PowerOrder = call(context, name, Method::POST, &routes::power(), &order).await?;
    if answer.waits {
        bail!(
            "node {name} can no longer be spared, because something failed just now; repeat the command"
        );
    }
    Ok((answer, before))
}

/// Waits until a node has carried out its order.
pub async fn wait(context: &Context, before: &Node, power: Power, timeout_s: u64) -> Result<Node> {
    let done = |node: &Node| match power {
        Power::Reboot => node.boot > before.boot && node.state == "alive",
        Power::Off => node.state == "left" || node.state == "dead",
    };
    let name = &before.name;
    let Some(node) = until(context, name, Duration::from_secs(timeout_s), done).await? else {
        let what = if power == Power::Reboot { "rebooted" } else { "powered off" };
        bail!("node {name} has not {what} after {timeout_s} s; see `quelea node inspect {name}`");
    };
    Ok(node)
}

fn check_own_init(nodes: &[Node]) -> Result<()> {
    let foreign = Vec::from_iter(nodes.iter().filter(|node| node.phase.is_empty()));
    if !foreign.is_empty() {
        bail!(
            "Quelea is not the init of {}, and no node was changed; run `quelea node drain -l LABELS --for 1h`, and shut them down through their operating system",
            names(foreign)
        );
    }
    Ok(())
}

struct Reboot;

impl Step for Reboot {
    const KIND: Kind = Kind::Reboot;
    const DONE: &str = "rebooted";

    async fn run(&self, context: &Context, node: &Node, gate: &Gate) -> Result<Node> {
        let order = order(context, &node.name, Power::Reboot, gate.terms.force);
        let (_, before) = gate.pass(context, node, order).await?;
        context.note(format!("{}: rebooting", node.name));
        wait(context, &before, Power::Reboot, gate.terms.timeout_s).await
    }
}

/// Reboots nodes rack by rack, each as soon as it is cleared. Returns them once they are back.
pub async fn reboot_all(context: &Context, nodes: &[Node], terms: Terms) -> Result<Vec<Node>> {
    check_own_init(nodes)?;
    rolling::run(context, &Reboot, nodes, &[], terms).await
}

/// Powers off all of these nodes or none, because a part of a rack is of no use to its maintenance.
pub async fn off_all(context: &Context, nodes: &[Node], terms: Terms) -> Result<()> {
    check_own_init(nodes)?;
    gate::check_absence(nodes, terms.away_s)?;
    // The orders for the others pass through the connected node.
    let connected = list::nodes(context).await?.answered_by;
    let (last, others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|node| node.name == connected);
    let off = async |node: &&Node| {
        let answer = order(context, &node.name, Power::Off, terms.force).await;
        answer.with_context(|| format!("node {} is not powered off", node.name))
    };
    if !terms.force && health::report_older(context, nodes) {
        for node in others.iter().chain(&last) {
            let timeout = Duration::from_secs(terms.timeout_s);
            let health = health::wait(context, timeout, "--force goes on regardless", nodes).await;
            health.with_context(|| format!("node {} is not powered off", node.name))?;
            Gate::for_poweroff(terms).pass(context, node, off(node)).await?;
            if node.name != connected {
                wait(context, node, Power::Off, terms.timeout_s).await?;
            }
        }
        return Ok(());
    }
    let orders = async {
        for group in [others, last] {
            join_all(group.iter().map(off)).await.into_iter().try_for_each(|it| it.map(drop))?;
        }
        Ok(())
    };
    Gate::for_poweroff(terms).pass_together(context, nodes, orders).await
}
