//! `quelea upgrade NODE`: boots a node into another kernel and initramfs and reports the result.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use client::full;
use client::routes;
use client::types::{Node, UpgradeResponse};
use hyper::Method;
use setup::upgrade::{Order, Part};

use super::node::{get_node, until};
use crate::cli::{Format, Upgrade};
use crate::context::Context;
use crate::output;

/// Signs, sends, and waits until the node is back.
pub(super) async fn upgrade(context: &Context, format: Format, args: &Upgrade) -> Result<()> {
    let (Some(target), Some(kernel), Some(initramfs)) =
        (&args.target, &args.kernel, &args.initramfs)
    else {
        bail!(
            "which node, with which --kernel and --initramfs? --all puts `quelead` on machines with systemd"
        );
    };
    let key = context.operator()?;
    let (kernel, initramfs) = (read(kernel)?, read(initramfs)?);
    let before = get_node(context, target).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let order = Order {
        node: target.clone(),
        kernel: Part::of(&kernel),
        initramfs: Part::of(&initramfs),
        cmdline: args.cmdline.clone(),
        trial_s: args.trial,
        at_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
    };
    let body = [order.sign(&key)?, kernel, initramfs].concat();
    let endpoint = context.reach(target).await?;
    let started: UpgradeResponse =
        endpoint.json(Method::POST, &routes::upgrade(), full(body)).await?;
    eprintln!("{}: the boot image {} is verified and started", target, started.image);
    // A trial ends when the node is healthy or has rolled back.
    let trial = args.trial > 0;
    let done = |node: &Node| {
        // Each order has its own image id. A node without disk or peers counts its boots anew.
        let new = node.image == started.image;
        let back = (new || node.boot > started.boot) && node.state == "alive";
        back && (!new || !trial || node.kept)
    };
    let timeout = Duration::from_secs(args.timeout);
    let Some(node) = until(context, target, timeout, done).await? else {
        bail!(
            "{} is not back after {} s; see `quelea node {}` and `quelea console {}`",
            target,
            args.timeout,
            target,
            target
        );
    };
    if format == Format::Json {
        output::json(&node)?;
    }
    if node.image != started.image {
        bail!(
            "{} rolled back: it runs kernel {} and quelead {} as before",
            target,
            node.kernel,
            node.version
        );
    }
    if format != Format::Json {
        println!(
            "{} runs kernel {} (was {}) and quelead {} (was {})",
            target, node.kernel, before.kernel, node.version, before.version
        );
    }
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
