//! Upgrades kernel and agent from a boot directory: on one node, or on many, rack by rack.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{FilesOf, Node, Nodes};
use netboot::BootDir;
use sched::record::{CORDON, DRAIN, REBOOT};
use sched::spec::Selector;
use setup::order::Action;

use crate::node;
use crate::node::gate::{Gate, Terms};
use crate::node::rolling::{self, Step};
use crate::node::select::{self, names};
use crate::node::waves::Kind;
use crate::upgrade::{self, BootImage};
use ops_context::context::Context;
use ops_context::lease::{self, Operation};
use ops_deploy::list;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ALONE: &str = "`quelea node upgrade NODE --boot DIR` upgrades one machine regardless";

pub struct Options {
    /// The machine's own kernel arguments; `None` keeps them.
    pub cmdline: Option<String>,
    /// The node rolls back unless it is healthy after this time; 0 disables that.
    pub trial_s: u32,
}

/// Upgrades one node. Fails if it rolls back.
pub async fn one(
    context: &Context,
    before: &Node,
    image: &BootDir,
    options: &Options,
    gate: &Gate,
) -> Result<Node> {
    let (name, Options { cmdline, trial_s }) = (&before.name, options);
    let timeout_s = gate.terms.timeout_s;
    super::additions::check(context, before, image, gate.terms.force).await?;
    let (after, rolled_back) = if before.installed {
        let idle = super::detail(context, name).await?.map(|it| it.default_slot);
        let action = Action::Upgrade { trial_s: *trial_s, cmdline: cmdline.clone() };
        let order = super::order(context, name, action, Some(image));
        let response = gate.pass(context, before, order).await?;
        let after = super::await_reboot(context, name, &response, timeout_s).await?;
        // With the same image in both slots, only the slot tells.
        let is_old_slot = before.build == after.build
            && before.slot == after.slot
            && idle == Some(after.slot.clone());
        let rolled_back = after.build != image.manifest.build || is_old_slot;
        (after, rolled_back)
    } else {
        let is_drained = has_volumes_in_memory(context, before).await?;
        if is_drained {
            context.note(format!("{name}: its volumes are in memory; draining it to move them"));
            node::drain::one(context, name, false, timeout_s).await?;
        }
        let files = async {
            // A volume may also have arrived while the node waited.
            ensure!(
                !has_volumes_in_memory(context, before).await?,
                "{name} still has volumes in memory, which a new kernel would lose: see `quelea volume ls`, and move or delete them"
            );
            let initrds = Vec::from_iter(image.initrds().into_iter().map(|name| image.file(name)));
            Ok(BootImage {
                kernel: image.file("vmlinuz").into(),
                initramfs: initrds.concat(),
                cmdline: cmdline.clone(),
                trial_s: *trial_s,
            })
        };
        let outcome = upgrade::boot_into(context, before, files, gate).await;
        let restored =
            if is_drained { node::set_wish(context, name, &before.wish).await.err() } else { None };
        let outcome = outcome?;
        restored.map_or(Ok(()), Err)?;
        (outcome.after, outcome.rolled_back)
    };
    if rolled_back {
        bail!(
            "{name} did not become healthy with the new image and rolled back to kernel {} and quelead {}",
            after.kernel,
            after.version
        );
    }
    Ok(after)
}

/// A new kernel starts with empty memory.
pub(super) async fn has_volumes_in_memory(context: &Context, node: &Node) -> Result<bool> {
    if node.installed || node.boot_state == "disk" {
        return Ok(false);
    }
    let volumes: Vec<FilesOf> = context.endpoint.get(&routes::node_volumes(&node.name)).await?;
    Ok(!volumes.is_empty())
}

/// Moves the pods without volumes off a node that has no gate, within their apps' budgets.
async fn evict(context: &Context, node: &Node, timeout_s: u64) -> Result<()> {
    let (name, start) = (&node.name, Instant::now());
    node::set_wish(context, name, REBOOT).await?;
    while super::detail(context, name).await?.is_some_and(|it| it.movable_pods > 0) {
        if start.elapsed() > Duration::from_secs(timeout_s) {
            bail!(
                "the pods of {name} have not moved after {timeout_s} s: see `quelea why APP`; {ALONE}"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

struct Upgrade<'a> {
    images: &'a [BootDir],
    options: &'a Options,
    /// No other node could take a pod.
    is_alone: bool,
}

impl Step for Upgrade<'_> {
    const KIND: Kind = Kind::Upgrade;
    const DONE: &'static str = "upgraded";

    async fn run(&self, context: &Context, node: &Node, gate: &Gate) -> Result<Node> {
        let upgrade = one(context, node, super::image_for(node, self.images)?, self.options, gate);
        // A node without a build id drains only for the 30 s of its shutdown.
        let cannot_evict = self.is_alone || node.wish == DRAIN || node.build.is_empty();
        let after = if node.has_gate || gate.terms.force || cannot_evict {
            upgrade.await?
        } else {
            let upgraded = match evict(context, node, gate.terms.timeout_s).await {
                Ok(()) => upgrade.await,
                Err(error) => Err(error),
            };
            let restored = node::set_wish(context, &node.name, &node.wish).await;
            upgraded.and_then(|after| restored.map(|_| after))?
        };
        let until =
            if node.installed { "" } else { " until it reboots, because it is not installed" };
        context.note(format!("{}: upgraded{until}", node.name));
        Ok(after)
    }

    /// Its volumes need a node that stays up.
    async fn needs_own_wave(&self, context: &Context, node: &Node) -> Result<bool> {
        has_volumes_in_memory(context, node).await
    }
}

/// Upgrades every selected machine that Quelea boots and that runs another image. Stops at the
/// first that rolls back.
pub async fn all(
    context: &Context,
    selector: Option<&Selector>,
    images: &[BootDir],
    options: &Options,
    terms: Terms,
) -> Result<Nodes> {
    let work = Box::pin(in_waves(context, selector, images, options, terms));
    lease::hold(context, &Operation::upgrade(), work).await
}

async fn in_waves(
    context: &Context,
    selector: Option<&Selector>,
    images: &[BootDir],
    options: &Options,
    terms: Terms,
) -> Result<Nodes> {
    let flock = list::nodes(context).await?.nodes;
    // Without a lease, an interrupted upgrade leaves a node like that.
    for node in flock.iter().filter(|it| it.state == "alive" && !it.has_gate) {
        match &*node.wish {
            REBOOT => node::set_wish(context, &node.name, "").await?,
            CORDON if node.draining => node::set_wish(context, &node.name, CORDON).await?,
            _ => continue,
        };
    }
    let is_alone = flock.iter().filter(|node| !node.tiebreaker).count() == 1;
    let nodes = select::up(context, selector).await?.nodes;
    let (machines, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(super::is_machine);
    let (machines, without_image): (Vec<Node>, Vec<Node>) =
        machines.into_iter().partition(|it| super::image_for(it, images).is_ok());
    if let Some(node) = without_image.first().filter(|_| machines.is_empty()) {
        super::image_for(node, images).context("no node was upgraded")?;
    }
    let is_current = |it: &Node| images.iter().any(|image| it.build == image.manifest.build);
    let (done, due): (Vec<Node>, Vec<Node>) = machines.into_iter().partition(is_current);
    rolling::run(context, &Upgrade { images, options, is_alone }, &due, &done, terms).await?;
    if !without_image.is_empty() {
        context.note(format!(
            "not upgraded, because of their architecture: {}; add a second --boot DIR for them",
            names(&without_image)
        ));
    }
    if !others.is_empty() {
        context.note(format!("{} run on another operating system; `quelea node upgrade --all` without --boot upgrades them", names(&others)));
    }
    list::nodes(context).await
}
