//! Machines that Quelea boots: signed orders for their disks, installation, power, and `rack.toml`.

mod additions;
pub mod disk_filter;
pub mod encryption;
pub mod install;
pub mod inventory;
pub mod pools;
pub mod power;
pub mod rack;
pub mod rescue;
pub mod rolling;
pub mod wipe;

use ops_deploy::list::is_machine;
use std::path::Path;
use std::time::Duration;

use abi::Arch;
use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Disk, MachineDetail, Node, OrderResponse};
use client::{ErrorCode, full, routes};
use hyper::Method;
use netboot::BootDir;
use netboot::bootdir::Manifest;
use serde::Serialize;
use setup::order::{Action, Order, Upload};

use self::disk_filter::DiskFilter;
use crate::node;
use crate::node::gate::{Gate, Terms};
use ops_context::context::Context;

/// Opens a boot directory whose `quelead` can be installed.
pub fn open_image(dir: &Path) -> Result<BootDir> {
    let image = BootDir::open(dir)?;
    if image.manifest.build.is_empty() {
        bail!(
            "the quelead in {} is from before installations; run `quelea boot build` with this one",
            dir.display()
        );
    }
    Ok(image)
}

/// Fails if two boot directories are for the same architecture.
pub fn check_distinct(images: &[BootDir]) -> Result<()> {
    let count = |arch| images.iter().filter(|image| image.manifest.arch == arch).count();
    match Arch::ALL.into_iter().find(|arch| count(*arch) > 1) {
        Some(arch) => bail!("several boot directories are for {arch}; give one per architecture"),
        None => Ok(()),
    }
}

/// Fails if a machine of the architecture `arch` cannot boot the image.
fn check_arch(machine: &str, arch: &str, image: &BootDir) -> Result<()> {
    let built = image.manifest.arch;
    if let Some(own) = Arch::parse(arch).filter(|own| *own != built) {
        bail!(
            "{machine} is {own}, but the boot directory is for {built}; build one from a quelead for {own}"
        );
    }
    Ok(())
}

/// The image that a node can boot.
pub fn image_for<'a>(node: &Node, images: &'a [BootDir]) -> Result<&'a BootDir> {
    let arch = node.labels.get("arch").map_or("", String::as_str);
    let own = images.iter().find(|image| Arch::parse(arch) == Some(image.manifest.arch));
    let image = own.or(images.first()).context("no boot directory is given")?;
    check_arch(&node.name, arch, image).map(|()| image)
}

/// A node's disks and slots; `None` if its build cannot tell.
pub async fn detail(context: &Context, name: &str) -> Result<Option<MachineDetail>> {
    match context.reach(name).await?.get(&routes::machine_detail()).await {
        Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => Ok(None),
        other => Ok(Some(other?)),
    }
}

/// A disk with its node.
#[derive(Serialize)]
pub struct NodeDisk {
    pub node: String,
    #[serde(flatten)]
    pub disk: Disk,
}

/// The disks of one node, or of all that are alive.
pub async fn disks(context: &Context, only: Option<&str>) -> Result<Vec<NodeDisk>> {
    let all = details(context, only).await?.into_iter();
    Ok(all
        .flat_map(|(node, it)| {
            it.disks.into_iter().map(move |disk| NodeDisk { node: node.clone(), disk })
        })
        .collect())
}

async fn details(context: &Context, only: Option<&str>) -> Result<Vec<(String, MachineDetail)>> {
    let nodes = match only {
        Some(name) => vec![node::get(context, name).await?],
        None => ops_deploy::list::nodes(context).await?.nodes,
    };
    let mut all = Vec::new();
    for Node { name, .. } in nodes.iter().filter(|node| only.is_some() || node.state == "alive") {
        match detail(context, name).await {
            Ok(Some(it)) => all.push((name.clone(), it)),
            Ok(None) => context.note(format!("{name} runs a build that does not list its disks")),
            Err(error) if only.is_none() => context.note(format!("{name}: {error:#}")),
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// Turns the values of `--disk` into serial numbers. A filter takes only a blank disk, so that no
/// data is erased that the operator has not seen or named.
pub async fn choose_disks(
    context: &Context,
    name: &str,
    wanted: &[String],
    wipe: bool,
) -> Result<Vec<String>> {
    if !wanted.iter().any(|it| DiskFilter::is_meant(it)) {
        return Ok(wanted.to_vec());
    }
    ensure!(
        !wipe,
        "--wipe needs serial numbers; to choose by size, model or kind, first run `quelea node disk wipe {name} --disk FILTER`"
    );
    let disks = detail(context, name).await?.unwrap_or_default().disks;
    let chosen = disk_filter::resolve(wanted, &disks).with_context(|| format!("node {name}"))?;
    context.note(format!("{name}: choosing {}", chosen.join(" and ")));
    Ok(chosen)
}

/// Signs an order and has the node carry it out.
pub async fn order(
    context: &Context,
    name: &str,
    action: Action,
    image: Option<&BootDir>,
) -> Result<OrderResponse> {
    let MachineDetail { challenge, .. } = detail(context, name).await?.with_context(|| {
        format!("{name} runs a build that takes no orders for its disks; see `quelea node upgrade {name} --boot DIR`")
    })?;
    send_order(context, name, challenge, action, image).await
}

async fn send_order(
    context: &Context,
    name: &str,
    challenge: String,
    action: Action,
    image: Option<&BootDir>,
) -> Result<OrderResponse> {
    let key = context.operator()?;
    let upload = image.map(|image| Upload {
        // An order has little room, and a node reads its additions from its initramfs.
        manifest: Manifest { additions: Vec::new(), ..image.manifest.clone() }.to_text(),
        files: image
            .files
            .iter()
            .map(|(name, bytes)| ((*name).to_owned(), bytes.len() as u64))
            .collect(),
    });
    let mut body = Order { node: name.to_owned(), challenge, action, upload }.sign(&key)?;
    image
        .iter()
        .flat_map(|image| image.files.values())
        .for_each(|bytes| body.extend_from_slice(bytes));
    Ok(context.reach(name).await?.json(Method::POST, &routes::machine_order(), full(body)).await?)
}

/// Waits until a node has booted again after an order, and has ended any trial.
pub async fn await_reboot(
    context: &Context,
    name: &str,
    response: &OrderResponse,
    timeout_s: u64,
) -> Result<Node> {
    context.note(format!("{name}: {}; rebooting", response.message));
    let is_back =
        |node: &Node| node.boot > response.boot && node.state == "alive" && !node.on_trial;
    node::until(context, name, Duration::from_secs(timeout_s), is_back).await?.with_context(|| {
        format!("{name} is not back after {timeout_s} s; see its console, and `quelea node inspect {name}`")
    })
}

/// Repairs a node's state file system, and waits until the node has booted with it.
pub async fn repair(
    context: &Context,
    name: &str,
    boot: Option<&Path>,
    force: bool,
) -> Result<Node> {
    const TIMEOUT_S: u64 = 900;
    let image = boot.map(open_image).transpose()?;
    let before = node::get(context, name).await?;
    let order = order(context, name, Action::Repair, image.as_ref());
    let gate = Gate::for_reboot(Terms { away_s: None, force, timeout_s: TIMEOUT_S });
    // Any other node refuses the order, and no pod should move for that.
    let response = match is_machine(&before) && before.boot_state != "disk" {
        true => gate.pass(context, &before, order).await?,
        false => order.await?,
    };
    context.note(format!("{}; rebooting {name}", response.message));
    // Its boot counter is on the disk that was not mounted.
    let is_back = |node: &Node| node.boot_state == "disk" && node.state == "alive";
    node::until(context, name, Duration::from_secs(TIMEOUT_S), is_back).await?.with_context(|| {
        format!("{name} does not use its state disk after {TIMEOUT_S} s; see `quelea node inspect {name}`")
    })
}
