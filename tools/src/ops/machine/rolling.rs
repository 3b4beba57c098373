//! Upgrades kernel and agent from a boot directory: on one node, or on all, one at a time.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use client::routes;
use client::types::{FilesOf, Node, Nodes};
use netboot::BootDir;
use sched::record::{CORDON, DRAIN, REBOOT};
use setup::order::Action;

use crate::ops::context::Context;
use crate::ops::lease::{self, Operation};
use crate::ops::list;
use crate::ops::node::{self, health};
use crate::ops::upgrade::{self, BootImage};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ALONE: &str = "`quelea node upgrade NODE --boot DIR` upgrades one machine regardless";

pub struct Options {
    /// The machine's own kernel arguments; `None` keeps them.
    pub cmdline: Option<String>,
    /// The node rolls back unless it is healthy after this time; 0 disables that.
    pub trial_s: u32,
    /// For each wait: of pods to move, of a node to return, of the flock to recover.
    pub timeout_s: u64,
}

/// Upgrades one node. Fails if it rolls back.
pub async fn one(
    context: &Context,
    before: &Node,
    image: &BootDir,
    options: &Options,
) -> Result<Node> {
    let (name, Options { cmdline, trial_s, timeout_s }) = (&before.name, options);
    let (after, rolled_back) = if before.installed {
        let idle = super::detail(context, name).await?.map(|it| it.default_slot);
        let action = Action::Upgrade { trial_s: *trial_s, cmdline: cmdline.clone() };
        let response = super::order(context, name, action, Some(image)).await?;
        let after = super::await_reboot(context, name, &response, *timeout_s).await?;
        // With the same image in both slots, only the slot tells.
        let is_old_slot = before.build == after.build
            && before.slot == after.slot
            && idle == Some(after.slot.clone());
        let rolled_back = after.build != image.manifest.build || is_old_slot;
        (after, rolled_back)
    } else {
        let has_moved = move_volumes_out_of_memory(context, before, *timeout_s).await?;
        let initramfs =
            Vec::from_iter(image.initrds().into_iter().map(|name| image.file(name))).concat();
        let files = BootImage {
            kernel: image.file("vmlinuz").into(),
            initramfs,
            cmdline: cmdline.clone(),
            trial_s: *trial_s,
        };
        let outcome = upgrade::boot_into(context, name, files, *timeout_s).await?;
        if has_moved {
            node::set_wish(context, name, &before.wish).await?;
        }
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

/// A new kernel starts with empty memory. Returns whether the node was drained.
async fn move_volumes_out_of_memory(
    context: &Context,
    node: &Node,
    timeout_s: u64,
) -> Result<bool> {
    let name = &node.name;
    let path = routes::node_volumes(name);
    let left = || context.endpoint.get::<Vec<FilesOf>>(&path);
    if node.boot_state == "disk" || left().await?.is_empty() {
        return Ok(false);
    }
    context.note(format!("{name}: its volumes are in memory; draining it to move them"));
    node::drain(context, name, timeout_s).await?;
    if !left().await?.is_empty() {
        bail!(
            "{name} still has volumes in memory, which a new kernel would lose: see `quelea volume ls`, and move or delete them"
        );
    }
    Ok(true)
}

/// Moves the pods without volumes away, within their apps' disruption budgets.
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

async fn evict_and_upgrade(
    context: &Context,
    node: &Node,
    is_alone: bool,
    image: &BootDir,
    options: &Options,
) -> Result<Node> {
    // An older node drains only for the 30 s of its shutdown.
    if is_alone || node.wish == DRAIN || node.build.is_empty() {
        return one(context, node, image, options).await;
    }
    let upgraded = match evict(context, node, options.timeout_s).await {
        Ok(()) => one(context, node, image, options).await,
        Err(error) => Err(error),
    };
    let restored = node::set_wish(context, &node.name, &node.wish).await;
    upgraded.and_then(|after| restored.map(|_| after))
}

/// Upgrades every machine that Quelea boots and that runs another image. Stops at the first that
/// rolls back.
pub async fn all(context: &Context, images: &[BootDir], options: &Options) -> Result<Nodes> {
    lease::hold(context, &Operation::upgrade(), Box::pin(in_turn(context, images, options))).await
}

async fn in_turn(context: &Context, images: &[BootDir], options: &Options) -> Result<Nodes> {
    // An interrupted upgrade leaves a node like that, perhaps with the new image already.
    for node in list::nodes(context).await?.nodes.iter().filter(|it| it.state == "alive") {
        match &*node.wish {
            REBOOT => node::set_wish(context, &node.name, "").await?,
            CORDON if node.draining => node::set_wish(context, &node.name, CORDON).await?,
            _ => continue,
        };
    }
    health::check(context, ALONE).await.context("no node was upgraded")?;
    let nodes = list::nodes(context).await?.nodes;
    let is_alone = nodes.iter().filter(|node| !node.tiebreaker).count() == 1;
    let (machines, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(super::is_machine);
    let (machines, without_image): (Vec<Node>, Vec<Node>) =
        machines.into_iter().partition(|it| super::image_for(it, images).is_ok());
    if let Some(node) = without_image.first().filter(|_| machines.is_empty()) {
        super::image_for(node, images).context("no node was upgraded")?;
    }
    let is_current = |it: &Node| images.iter().any(|image| it.build == image.manifest.build);
    let (mut done, due): (Vec<Node>, Vec<Node>) = machines.into_iter().partition(is_current);
    let names = |nodes: &[Node]| match nodes {
        [] => "none".to_owned(),
        _ => Vec::from_iter(nodes.iter().map(|node| node.name.as_str())).join(", "),
    };
    for (at, node) in due.iter().enumerate() {
        let name = &node.name;
        let step = async {
            let image = super::image_for(node, images)?;
            done.push(evict_and_upgrade(context, node, is_alone, image, options).await?);
            let recovered =
                health::wait(context, Duration::from_secs(options.timeout_s), ALONE).await;
            recovered.with_context(|| {
                format!("the flock has been unhealthy since node {name} was upgraded")
            })
        };
        if let Err(error) = step.await {
            let rest = &due[at + usize::from(done.iter().any(|it| it.name == *name))..];
            bail!(
                "{error:#}\n  already upgraded: {}\n  not upgraded: {}",
                names(&done),
                names(rest)
            );
        }
        let until =
            if node.installed { "" } else { " until it reboots, because it is not installed" };
        context.note(format!("{name}: upgraded{until}"));
    }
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
