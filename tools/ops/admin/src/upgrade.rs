//! Boots a node into another kernel and initramfs by kexec.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use client::full;
use client::routes;
use client::types::{Node, UpgradeResponse};
use hyper::Method;
use setup::upgrade::{Order, Part};

use crate::node::gate::Gate;
use crate::node::{self, until};
use ops_context::context::Context;
use ops_context::input;

/// What a node is to boot.
pub struct BootImage {
    pub kernel: Vec<u8>,
    pub initramfs: Vec<u8>,
    /// The kernel command line; `None` keeps the current one.
    pub cmdline: Option<String>,
    /// The node rolls back unless it is healthy after this time; 0 disables that.
    pub trial_s: u32,
}

/// The result of an upgrade.
pub struct Outcome {
    /// The node before the upgrade.
    pub before: Node,
    /// The node once it was back.
    pub after: Node,
    /// Whether it came back with its previous image.
    pub rolled_back: bool,
}

/// Boots a node into an image once it is cleared, and waits until it is back. `image` is awaited
/// only then, because its copies are large.
pub async fn boot_into(
    context: &Context,
    node: &Node,
    image: impl Future<Output = Result<BootImage>>,
    gate: &Gate,
) -> Result<Outcome> {
    let (target, timeout_s) = (&node.name, gate.terms.timeout_s);
    let order = async {
        let image = image.await?;
        Ok((image.trial_s, send(context, target, image).await?))
    };
    // Under another init the node refuses the order, and no pod should move for that.
    let (trial_s, (before, started)) = match node.phase.is_empty() {
        true => order.await?,
        false => gate.pass(context, node, order).await?,
    };
    context.note(format!("{}: the boot image {} is verified and started", target, started.image));
    // A trial ends when the node is healthy or has rolled back.
    let trial = trial_s > 0;
    let done = |node: &Node| {
        // Each order has its own image id. A node without disk or peers counts its boots anew.
        let new = node.image == started.image;
        let back = (new || node.boot > started.boot) && node.state == "alive";
        back && (!new || !trial || node.kept)
    };
    let timeout = Duration::from_secs(timeout_s);
    let Some(node) = until(context, target, timeout, done).await? else {
        bail!(
            "{target} is not back after {timeout_s} s; see `quelea node inspect {target}` and `quelea node console {target}`"
        );
    };
    Ok(Outcome { before, rolled_back: node.image != started.image, after: node })
}

/// Signs and sends an image. Returns the node as it was, and its answer.
async fn send(
    context: &Context,
    target: &str,
    image: BootImage,
) -> Result<(Node, UpgradeResponse)> {
    let BootImage { kernel, initramfs, cmdline, trial_s } = image;
    let key = context.operator()?;
    let before = node::get(context, target).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let order = Order {
        node: target.to_owned(),
        kernel: Part::of(&kernel),
        initramfs: Part::of(&initramfs),
        cmdline,
        trial_s,
        at_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
    };
    let body = [order.sign(&key)?, kernel, initramfs].concat();
    let endpoint = context.reach(target).await?;
    let started: UpgradeResponse =
        endpoint.json(Method::POST, &routes::upgrade(), full(body)).await?;
    Ok((before, started))
}

/// Reads a kernel or an initramfs.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    input::BULK.read(path).with_context(|| format!("cannot read {}", path.display()))
}
