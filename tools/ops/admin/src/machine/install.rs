//! Installs a running node on its own disks.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::types::Node;
use setup::order::Action;

use super::rolling::{self, Options};
use crate::node;
use crate::node::gate::{Gate, Terms};
use ops_context::context::Context;

/// The trial of the kernel that an older node needs before it can be installed.
const TRIAL_S: u32 = 300;

/// Installs, and waits until the node has booted from its disk.
pub async fn install(
    context: &Context,
    name: &str,
    action: Action,
    boot: Option<&Path>,
    terms: Terms,
) -> Result<Node> {
    let mut before = node::get(context, name).await?;
    if !super::is_machine(&before) {
        bail!(
            "{name} runs on another operating system; only machines that boot Quelea can be installed, or a rescue system with --ssh"
        );
    }
    let image = boot.map(super::open_image).transpose()?;
    if let Some(image) = &image {
        super::image_for(&before, std::slice::from_ref(image))?;
        super::additions::check(context, &before, image, terms.force).await?;
    }
    if super::detail(context, name).await?.is_none() {
        let image = image.as_ref().with_context(|| {
            format!("{name} runs a build from before installations: pass a new boot directory with --boot DIR")
        })?;
        context.note(format!("{name}: starting the new boot image first"));
        let options = Options { cmdline: None, trial_s: TRIAL_S };
        before = rolling::one(context, &before, image, &options, &Gate::for_reboot(terms)).await?;
    }
    let order = super::order(context, name, action, image.as_ref());
    let response = Gate::for_reboot(terms).pass(context, &before, order).await?;
    let after = super::await_reboot(context, name, &response, terms.timeout_s).await?;
    if after.slot.is_empty() {
        bail!(
            "{name} is installed, but has booted from elsewhere; put its disk first in the firmware's boot order"
        );
    }
    Ok(after)
}
