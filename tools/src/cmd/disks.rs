//! `quelea node install`, `quelea node disk` and `quelea flock rack`.

mod wipe;

use anyhow::Result;
use client::types::Disk;
use serde_json::json;
use setup::order::Action;

use crate::cli::{DiskAction, Global, Install, RackAction, Unlock, Wipe};
use crate::ops::context::Context;
use crate::ops::flocks;
use crate::ops::machine::{self, NodeDisk, encryption, install, rack, rescue};
use crate::ops::node::gate::Terms;
use crate::output::{self, Column, Format, column, print_result, wide};

const COLUMNS: &[Column<NodeDisk>] = &[
    column("NODE", |it| it.node.clone()),
    column("DISK", |it| it.disk.name.clone()),
    column("SERIAL", |it| it.disk.serial.clone()),
    column("MODEL", |it| it.disk.model.clone()),
    wide("KIND", |it| it.disk.kind.clone()),
    column("SIZE", |it| output::bytes(it.disk.bytes)),
    column("ROLE", |it| it.disk.role.clone()),
    column("HEALTH", |it| it.disk.health.clone()),
    column("CONTENTS", |it| it.disk.contents.clone()),
];

/// A disk on one line, for `quelea node inspect`.
pub(super) fn describe(disk: &Disk) -> String {
    let serial =
        if disk.serial.is_empty() { String::new() } else { format!("serial {}", disk.serial) };
    let health =
        if disk.health.is_empty() { String::new() } else { format!("health {}", disk.health) };
    let parts =
        [&disk.model, &serial, &output::bytes(disk.bytes), &disk.role, &health, &disk.contents];
    let parts = parts.into_iter().map(String::as_str).filter(|part| !part.is_empty());
    format!("{}: {}", disk.name, Vec::from_iter(parts).join(", "))
}

/// `quelea node install NODE`.
pub(super) async fn install(context: &Context, format: Format, args: &Install) -> Result<()> {
    let wipe = args.wipe;
    let disks = machine::choose_disks(context, &args.target, &args.disks, wipe).await?;
    let action = match args.encrypt {
        true => Action::InstallEncrypted {
            disks,
            wipe,
            key: encryption::key_for(context, &args.target).await?,
        },
        false => Action::Install { disks, wipe },
    };
    let terms = Terms { away_s: args.away_s, force: args.force, timeout_s: args.timeout };
    let node = install::install(context, &args.target, action, args.boot.as_deref(), terms).await?;
    let message = format!("node {} has booted from slot {} of its disk", node.name, node.slot);
    print_result(format, &node.name, &message, &node)
}

/// `quelea node install NODE --ssh HOST`.
pub(super) fn install_by_ssh(global: &Global, args: &Install) -> Result<()> {
    let options = rescue::Options {
        name: &args.target,
        host: args.ssh.as_deref().unwrap_or_default(),
        boot: args.boot.as_deref().unwrap_or("boot".as_ref()),
        rack: args.rack.as_deref(),
        disks: &args.disks,
        wipe: args.wipe,
    };
    let report = rescue::install(&flocks::choose(super::target(global))?, &options)?;
    let message = format!(
        "{report}; leave the rescue system and reboot the machine to start node {}",
        args.target
    );
    print_result(
        global.output,
        &args.target,
        &message,
        &json!({ "name": args.target, "message": report }),
    )
}

/// `quelea node unlock`.
pub(super) async fn unlock(global: &Global, args: &Unlock) -> Result<()> {
    let Unlock { target: name, address, fingerprint, key_file } = args;
    let file = match (key_file, &global.flock) {
        (Some(file), _) => file.clone(),
        (None, Some(bundle)) => encryption::key_path(bundle, name),
        (None, None) => anyhow::bail!("give the flock's bundle with --flock, or --key-file"),
    };
    encryption::unlock(address, fingerprint, &encryption::read_key(&file)?).await?;
    let message = format!("the disk of {name} is unlocked, and the node starts");
    print_result(global.output, name, &message, &json!({ "name": name }))
}

/// `quelea node disk`.
pub(super) async fn run(context: &Context, format: Format, action: DiskAction) -> Result<()> {
    let (name, action) = match action {
        DiskAction::Ls { target } => {
            let disks = machine::disks(context, target.as_deref()).await?;
            return output::list(format, &disks, COLUMNS, |it| {
                format!("{} {}", it.node, it.disk.serial)
            });
        }
        DiskAction::Repair { target, boot, force } => {
            let node = machine::repair(context, &target, boot.as_deref(), force).await?;
            return print_result(
                format,
                &target,
                &format!("node {target} uses its state disk again"),
                &node,
            );
        }
        DiskAction::PrepareFirmwareUpdate { target } => (target, Action::PrepareFirmwareUpdate),
        DiskAction::Wipe(Wipe { target: Some(target), disks, .. }) if !disks.is_empty() => {
            (target, Action::Wipe { disks })
        }
        DiskAction::Wipe(args) => return wipe::run(context, format, &args).await,
        DiskAction::Replace { target, disk, wipe } => (target, Action::Replace { disk, wipe }),
    };
    let response = machine::order(context, &name, action, None).await?;
    print_result(format, &name, &format!("{name}: {}", response.message), &response)
}

/// `quelea flock rack`.
pub(super) async fn rack(context: &Context, format: Format, action: &RackAction) -> Result<()> {
    match action {
        RackAction::Inspect { target } => {
            let text = rack::show(context, target.as_deref()).await?;
            print_result(format, "rack.toml", text.trim_end(), &json!({ "text": text }))
        }
        RackAction::Apply { file } => {
            let nodes = rack::apply(context, &rack::read(file)?).await?;
            let message = format!("{} is in effect on {}", file.display(), nodes.join(", "));
            print_result(format, &nodes.join("\n"), &message, &json!({ "nodes": nodes }))
        }
    }
}
