//! Commands for nodes, from `node` to `forget`, and `strangers` and `adopt`.

pub(super) mod maintenance;
pub(super) mod power;

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Result, bail};
use client::strangers::Card;
use client::types::MachineDetail;
use sched::rebalance::Move;
use sched::spec::Selector;

use crate::cli::{self, Global};
use crate::ops::context::Context;
use crate::ops::machine::{self, rolling};
use crate::ops::node::adopt::{self, Adoption, Machine};
use crate::ops::node::gate::{Gate, Terms};
use crate::ops::node::{self, rebalance, select};
use crate::ops::upgrade::{self, BootImage};
use crate::ops::volumes::lost;
use crate::output::node::states;
use crate::output::{self, Column, Format, column, print_result, wide};
use crate::terminal;

const MOVES: &[Column<Move>] = &[
    column("REPLICA", |m| format!("{}/{}", m.namespace, m.pod)),
    column("FROM", |m| m.from.clone()),
    column("TO", |m| m.to.clone()),
    column("WHY", |m| m.reason.clone()),
];

const CARDS: &[Column<Card>] = &[
    column("ADDRESS", |c| c.address.clone()),
    column("MAC", |c| c.mac.clone()),
    column("FINGERPRINT", |c| c.fingerprint.clone()),
    column("CPUS", |c| c.cpus.to_string()),
    column("MEMORY", |c| output::bytes(c.memory_mib << 20)),
    column("DISKS", |c| c.disks.to_string()),
    column("NAME", |c| c.name.clone() + if c.locked { "(locked)" } else { "" }),
    wide("UUID", |c| c.uuid.clone()),
    wide("KERNEL", |c| c.kernel.clone()),
    wide("VERSION", |c| c.version.clone()),
];

const DETAIL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(serde::Serialize)]
struct NodeView {
    #[serde(flatten)]
    node: client::types::Node,
    machine: Option<MachineDetail>,
}

/// `quelea node ls`.
pub(super) async fn ls(
    context: &Context,
    format: Format,
    selector: Option<&Selector>,
) -> Result<()> {
    let mut list = crate::ops::list::nodes(context).await?;
    if selector.is_some() {
        list.nodes = select::all(context, selector).await?;
    }
    output::lists::print_nodes(format, &list)?;
    let is_table = matches!(format, Format::Table | Format::Wide);
    for node in list.nodes.iter().filter(|node| is_table && !node.waits_for.is_empty()) {
        eprintln!("node {} waits: {}", node.name, node.waits_for);
    }
    Ok(())
}

/// `quelea node inspect NAME`.
pub(super) async fn show(context: &Context, format: Format, name: &str) -> Result<()> {
    let node = node::get(context, name).await?;
    // Only the node itself knows its machine, and it may be out of reach.
    let asked = tokio::time::timeout(DETAIL_TIMEOUT, machine::detail(context, name));
    let is_asked = node.state == "alive" && format != Format::Name;
    let detail = if is_asked { asked.await.ok().and_then(Result::ok).flatten() } else { None };
    match format {
        Format::Json => return output::json(&NodeView { node, machine: detail }),
        Format::Name => {
            println!("{}", node.name);
            return Ok(());
        }
        Format::Table | Format::Wide => {}
    }
    let line = |what: &str, text: &str| {
        if !text.is_empty() {
            println!("{what:<11} {text}");
        }
    };
    line("node", &format!("{} ({}{})", node.name, node.state, states(&node)));
    if node.away_until_ms > 0 {
        line("absence", &format!("planned until {}", output::time(node.away_until_ms)));
    }
    line("waits for", &node.waits_for);
    line("version", &format!("{} (boot {})", node.version, node.boot));
    line("address", &node.address);
    let further = node.nat_addresses.iter().chain(&node.other_addresses);
    line("advertise", &Vec::from_iter(further.map(ToString::to_string)).join(", "));
    line(
        "nat",
        if node.is_outbound_only() { "it connects out, and has no forwarded address" } else { "" },
    );
    line("api", &node.api);
    line("pods", &format!("{}, addresses from {}", node.pods, node.prefix));
    line("kernel", &node.kernel);
    line("image", &node.image);
    line("build", &node.build);
    line("phase", &node.phase);
    line("state", &node.boot_state);
    if node.booted_ms > 0 {
        line("up since", &output::time(node.booted_ms));
    }
    line("uuid", &node.uuid);
    let detail = detail.unwrap_or_default();
    line("machine", format!("{} {}", detail.vendor, detail.model).trim());
    line("serial", &detail.serial);
    line("bmc", &detail.bmc);
    line("firmware", &super::inventory::firmware(&detail));
    detail.ports.iter().for_each(|it| line("port", &output::node::port(it)));
    for (slot, image) in &detail.slots {
        let default = if *slot == detail.default_slot { ", default" } else { "" };
        let running = if node.on_trial { ", running on trial" } else { ", running" };
        line(
            "slot",
            &format!("{slot}: {image}{default}{}", if *slot == node.slot { running } else { "" }),
        );
    }
    detail.disks.iter().for_each(|disk| line("disk", &super::disks::describe(disk)));
    detail
        .pools
        .iter()
        .for_each(|it| line("pool", &format!("{} ({}): {}", it.id, it.class, it.state)));
    if detail.encrypted {
        line("encryption", "LUKS2");
    }
    for (key, value) in &node.labels {
        let from = node.label_from.get(key).map_or("unknown", String::as_str);
        line("label", &format!("{key}={value} (from {from})"));
    }
    for condition in &node.conditions {
        line("condition", condition);
    }
    Ok(())
}

fn terms(args: &cli::Upgrade) -> Terms {
    Terms { away_s: args.away_s, force: args.force, timeout_s: args.timeout }
}

/// `quelea node upgrade NODE`.
pub(super) async fn upgrade(context: &Context, format: Format, args: &cli::Upgrade) -> Result<()> {
    if !args.boot.is_empty() {
        let images: Vec<_> =
            args.boot.iter().map(|dir| machine::open_image(dir)).collect::<Result<_>>()?;
        machine::check_distinct(&images)?;
        return upgrade_from(context, format, args, &images).await;
    }
    let (Some(name), Some(kernel), Some(initramfs)) = (&args.target, &args.kernel, &args.initramfs)
    else {
        bail!(
            "give a node or --all with --boot DIR, or --all alone to upgrade quelead on systemd nodes"
        );
    };
    let (kernel, initramfs) = (upgrade::read(kernel)?, upgrade::read(initramfs)?);
    let image = BootImage { kernel, initramfs, cmdline: args.cmdline.clone(), trial_s: args.trial };
    let (node, gate) = (node::get(context, name).await?, Gate::for_reboot(terms(args)));
    let upgrade::Outcome { before, after, rolled_back } =
        upgrade::boot_into(context, &node, async { Ok(image) }, &gate).await?;
    if format == Format::Json {
        output::json(&after)?;
    }
    if rolled_back {
        bail!(
            "{name} rolled back: it runs kernel {} and quelead {} as before",
            after.kernel,
            after.version
        );
    }
    if format != Format::Json {
        println!(
            "{name} runs kernel {} (was {}) and quelead {} (was {})",
            after.kernel, before.kernel, after.version, before.version
        );
    }
    if before.installed {
        context.note(format!(
            "{name} returns to its installed image at a reboot; --boot DIR replaces that"
        ));
    }
    Ok(())
}

/// `quelea node upgrade --boot DIR`.
async fn upgrade_from(
    context: &Context,
    format: Format,
    args: &cli::Upgrade,
    images: &[netboot::BootDir],
) -> Result<()> {
    let options = rolling::Options { cmdline: args.cmdline.clone(), trial_s: args.trial };
    let Some(name) = &args.target else {
        let selector = args.selector.as_ref();
        let nodes = rolling::all(context, selector, images, &options, terms(args)).await?;
        return output::lists::print_nodes(format, &nodes);
    };
    let before = node::get(context, name).await?;
    let (image, gate) = (machine::image_for(&before, images)?, Gate::for_reboot(terms(args)));
    let after = rolling::one(context, &before, image, &options, &gate).await?;
    let message = format!(
        "{name} runs kernel {} (was {}) and quelead {} (was {})",
        after.kernel, before.kernel, after.version, before.version
    );
    print_result(format, name, &message, &after)
}

/// `quelea node logs`, `quelea node console`.
pub(super) async fn logs(
    context: &Context,
    format: Format,
    name: &str,
    of_kernel: bool,
    follows: bool,
) -> Result<()> {
    let log = node::logs::read(context, name, of_kernel).await?;
    match (format, follows) {
        (Format::Json, true) => bail!("--follow prints only text"),
        (Format::Json, false) => return output::json(&log),
        _ => print!("{}", log.text),
    }
    if follows {
        node::logs::follow(context, name, of_kernel, log.text, |text| print!("{text}")).await;
    }
    Ok(())
}

/// `quelea node retry`.
pub(super) async fn retry(context: &Context, format: Format, name: &str) -> Result<()> {
    let message = format!("node {name} is restarting its agent");
    print_result(format, name, &message, &node::retry(context, name).await?)
}

/// `quelea node forget`.
pub(super) async fn forget(context: &Context, format: Format, name: &str) -> Result<()> {
    // Scripts are not asked. The volumes stay on the machine, and their apps wait.
    if terminal::is_interactive()
        && std::io::stderr().is_terminal()
        && node::get(context, name).await.is_ok_and(|it| matches!(&*it.state, "dead" | "left"))
    {
        let only = Vec::from_iter(
            lost::only_on(context, name).await?.iter().map(|(owner, _)| owner.to_string()),
        );
        let question =
            format!("only {name} has the current data of {}; forget it?", only.join(", "));
        if !only.is_empty() && !terminal::confirm(&question)? {
            bail!("node {name} is not forgotten");
        }
    }
    match node::forget(context, name).await? {
        Some(node) => {
            let message = format!(
                "node {name} is forgotten, with its labels and settings; it needs new credentials to rejoin"
            );
            print_result(format, name, &message, &node)
        }
        None => {
            let message =
                format!("node {name} never joined; its invite or credentials are now revoked");
            print_result(format, name, &message, &serde_json::json!({ "name": name }))
        }
    }
}

/// `quelea flock rebalance`.
pub(super) async fn rebalance(
    context: &Context,
    format: Format,
    args: &cli::Rebalance,
) -> Result<()> {
    let moves = rebalance::plan(context, args.volumes).await?;
    if moves.is_empty() && matches!(format, Format::Table | Format::Wide) {
        println!("nothing to rebalance: no move of a replica would even out the load on the nodes");
        return Ok(());
    }
    output::list(format, &moves, MOVES, |m| output::name(&m.namespace, &m.pod))?;
    if args.dry_run || moves.is_empty() {
        return Ok(());
    }
    if !args.yes && !terminal::confirm(&format!("move {} replicas?", moves.len()))? {
        bail!("nothing was moved: confirm with --yes, or use --dry-run");
    }
    rebalance::apply(context, &moves, Duration::from_secs(args.timeout)).await
}

/// `quelea node strangers`.
pub(super) async fn strangers(global: &Global, args: &cli::Strangers) -> Result<()> {
    let found = adopt::search(&super::target(global), args.here).await?;
    output::list(global.output, &found, CARDS, |c| c.address.clone())
}

/// `quelea node adopt`: of an unconfigured machine with `--fingerprint`, otherwise of a node.
pub(super) async fn adopt(global: &Global, args: &cli::Adopt) -> Result<()> {
    let target = super::target(global);
    if args.replace {
        node::replace(&Context::find(&target)?, &args.name).await?;
    }
    let new = Adoption { name: &args.name, labels: &args.labels, timeout_s: args.timeout };
    let adopt::Outcome { answer, is_up } = match &args.fingerprint {
        Some(fingerprint) => {
            let machine =
                Machine { address: &args.target, fingerprint, join: &args.join, here: args.here };
            adopt::unconfigured(&target, &machine, &new).await?
        }
        None => adopt::in_maintenance(&Context::find(&target)?, &args.target, &new).await?,
    };
    let state = if is_up { "up" } else { "adopted" };
    let message = format!("node {} is {state}; {}", args.name, answer.kept);
    print_result(global.output, &args.name, &message, &answer)
}
