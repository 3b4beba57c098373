//! `quelea volume`.

use anyhow::{Context as _, Result, ensure};
use client::types::{CopyFiles, Volume};
use sched::Owner;
use sched::spec::units::duration_ms;
use sched::volume::Operation;

use crate::cli::{Global, VolumeAction, VolumeCopy};
use crate::ops::context::Context;
use crate::ops::deploy::volumes::{copies, guests};
use crate::ops::pod::exec;
use crate::ops::site::destination::{self, Destination};
use crate::ops::volumes::lost::{self, Abandonment};
use crate::ops::volumes::restore::{self, Restoration, Source};
use crate::ops::volumes::target::{self, OneVolume, Target};
use crate::ops::volumes::transfer::{self, Move};
use crate::ops::volumes::{self, remove};
use crate::output::{self, Format, print_result, session};

mod class;
mod list;
mod named;
mod replicated;

/// `quelea volume`.
pub(crate) async fn run(context: &Context, typed: &Global, action: &VolumeAction) -> Result<()> {
    let (operation, name) = match action {
        VolumeAction::Move { name, .. } => ("move", name),
        VolumeAction::Restore { name, .. } => ("restore", name),
        VolumeAction::Copy(args) => {
            // Nothing goes on after Ctrl-C.
            crate::sys::release_interrupt();
            ("copy", &args.name)
        }
        _ => return dispatch(context, typed, action).await,
    };
    dispatch(context, typed, action)
        .await
        .map_err(|it| volumes::explain_lost_node(it, operation, name))
}

async fn dispatch(context: &Context, typed: &Global, action: &VolumeAction) -> Result<()> {
    let format = typed.output;
    if replicated::run(context, format, action).await? {
        return Ok(());
    }
    check_support(context, action).await?;
    match action {
        VolumeAction::Class(action) => class::run(context, format, action).await,
        VolumeAction::Create(args) => named::create(context, format, args).await,
        VolumeAction::Ls(it) => {
            output::watch::repeat(it.watch, format, || list::list(context, format)).await
        }
        VolumeAction::Inspect { name } => list::inspect(context, format, name).await,
        VolumeAction::Unshare { name, with } => {
            let owner = target::parse_name(name)?;
            let volume = guests::unshare(context, &owner, with).await?;
            let message = format!("volume {owner} is not shared with {}", with.join(", "));
            print_result(format, &owner.to_string(), &message, &volume)
        }
        VolumeAction::Resize { name, size } => named::resize(context, format, name, size).await,
        VolumeAction::Repair { name } => anyhow::bail!(
            "{name} is not a replicated volume; see `quelea volume ls`. Other volumes are repaired \
             on their server, or with their node's disk by `quelea node disk repair`"
        ),
        VolumeAction::Rm { name, now, on, named } => {
            let options = remove::Options { now: *now, on: on.as_deref(), named: *named };
            // If this fails, the refusal names the job.
            if on.is_none() {
                let _ = crate::ops::project::run_once::release_volume(context, name).await;
            }
            remove(context, format, name, options).await
        }
        VolumeAction::Prune { name, on, kept } => {
            let copies = remove::prune(context, name, on.as_deref(), kept.as_deref()).await?;
            let bytes = output::bytes(copies.iter().map(|copy| copy.bytes).sum());
            let message = format!("copies of {name} deleted: {} ({bytes})", copies.len());
            print_result(format, name, &message, &copies)
        }
        VolumeAction::Move { name, to, detach, force } => {
            let target = Target::resolve(context, name, None).await?;
            let moves =
                transfer::move_target(context, &target, to.clone(), *detach, *force).await?;
            let subject = match &target {
                Target::One(owner) | Target::Mounts { replica: owner, .. } => subject(owner),
            };
            let describe = |moved: &Move| describe_move(name, &subject, moved, *detach);
            print_first(format, name, moves.iter().map(|moved| (describe(moved), moved)))
        }
        VolumeAction::Copy(args) => copy(context, typed, args).await,
        VolumeAction::Restore { name, from, kept, path, max_age, force: _ } => {
            ensure!(
                path.is_none() || max_age.is_none(),
                "--max-age cannot be combined with --path: choose the copy by the time in its \
                 directory name"
            );
            let max_age_ms = max_age.as_deref().map(duration_ms).transpose()?;
            let source =
                Source { from: from.clone(), kept: kept.clone(), path: path.clone(), max_age_ms };
            let target = Target::resolve(context, name, None).await?;
            let restored = restore::restore(context, &target, &source).await?;
            print_first(format, name, restored.iter().map(|r| (describe_restore(r), &r.answer)))
        }
        VolumeAction::Abandon { name, to } => abandon(context, format, name, to.as_deref()).await,
        VolumeAction::Export { name, file, volume } => {
            let wanted = OneVolume::resolve(context, name, volume.as_deref()).await?;
            named::export(context, format, &wanted, file.as_deref()).await
        }
        VolumeAction::Import { name, file, volume, replace } => {
            let wanted = OneVolume::resolve(context, name, volume.as_deref()).await?;
            named::import(context, format, &wanted, file.as_deref(), *replace).await?;
            match file.as_deref().filter(|path| path.is_dir()) {
                Some(directory) => copies::renew_receipt(context, &wanted.owner, directory).await,
                None => Ok(()),
            }
        }
    }
}

/// Refuses what the capability table rules out for the volume's kind.
async fn check_support(context: &Context, action: &VolumeAction) -> Result<()> {
    let (name, operation) = match action {
        VolumeAction::Resize { name, .. } => (name, Operation::Grow),
        VolumeAction::Move { name, .. } => (name, Operation::Move),
        VolumeAction::Abandon { name, .. } => (name, Operation::Abandon),
        VolumeAction::Copy(VolumeCopy { name, .. }) => (name, Operation::Copy),
        VolumeAction::Restore { name, .. } => (name, Operation::Restore),
        VolumeAction::Export { name, .. } => (name, Operation::Export),
        VolumeAction::Import { name, .. } => (name, Operation::Import),
        _ => return Ok(()),
    };
    let owner = target::parse(name)?;
    Ok(volumes::mounted::kind_of(context, &owner).await?.check(operation, &owner)?)
}

/// `volume shop/data` or `replica shop/db.0`.
fn subject(owner: &Owner) -> String {
    if owner.is_named() { format!("volume {owner}") } else { format!("replica {owner}") }
}

/// Prints the results for the volumes of one target: all messages, or the first answer as JSON.
fn print_first<'a, T: serde::Serialize + 'a>(
    format: Format,
    name: &str,
    results: impl Iterator<Item = (String, &'a T)>,
) -> Result<()> {
    let (messages, answers): (Vec<String>, Vec<&T>) = results.unzip();
    print_result(format, name, &messages.join("\n"), &answers.first())
}

fn describe_move(name: &str, subject: &str, moved: &Move, detach: bool) -> String {
    let Move { from, to, group, apps } = moved;
    let mut message = match detach {
        true => format!("{subject} is moving from node {from} to {to}"),
        false => format!("{subject} is now on node {to}"),
    };
    let name = name.strip_prefix("default/").unwrap_or(name);
    let others: Vec<&str> = group.iter().map(String::as_str).filter(|own| *own != name).collect();
    if !others.is_empty() {
        message.push_str(&format!("\n  with the volumes: {}", others.join(", ")));
    }
    // A replica with only local volumes moves alone.
    if !apps.is_empty() && (!others.is_empty() || !name.contains('.')) {
        message.push_str(&format!("\n  with the apps: {}", apps.join(", ")));
    }
    message
}

fn describe_restore(Restoration { owner, node, written_ms, answer }: &Restoration) -> String {
    let subject = subject(owner);
    match (&answer.path, written_ms.filter(|at_ms| *at_ms > 0).map(output::time)) {
        (Some(path), _) => format!("{subject} is restored from {path} on node {node}"),
        (None, Some(time)) => {
            format!("{subject} is restored on node {node}, with data last written {time}")
        }
        (None, None) => format!("{subject} is restored on node {node}, without any files"),
    }
}

async fn remove(
    context: &Context,
    format: Format,
    target: &str,
    options: remove::Options<'_>,
) -> Result<()> {
    let mut print = |volume: &Volume| {
        let (owner, node) = (volumes::owner(volume), &volume.node);
        let is_lost = volume.state == "missing";
        let mut message = match (owner.is_named(), options.on) {
            _ if is_lost => format!("gave up {}, which node {node} had lost", owner.subject()),
            _ if node.is_empty() => format!("deleted volume {owner}"),
            (true, Some(_)) => {
                format!("deleted the outdated data of volume {owner} on node {node}")
            }
            _ => format!("deleted {} on node {node}", owner.subject()),
        };
        if !options.now && !node.is_empty() && !is_lost {
            let them = if owner.is_named() { "it" } else { "them" };
            message.push_str(&format!(
                "; `quelea volume restore` can bring {them} back until the volume's `retain` \
                 period ends"
            ));
        }
        print_result(format, &owner.to_string(), &message, volume)
    };
    remove::remove(context, target, options, &mut print).await
}

async fn copy(context: &Context, typed: &Global, args: &VolumeCopy) -> Result<()> {
    let VolumeCopy { name, to, volume, app, command } = args;
    // All is checked before the dump, which may take long.
    let target = Target::resolve_any(context, name, volume.as_deref()).await?;
    let named = match &target {
        Target::One(owner) if owner.is_named() => Some(&owner.app),
        _ => None,
    };
    match named {
        Some(named) => ensure!(
            volume.as_ref().is_none_or(|volume| volume == named),
            "--volume selects a volume of a replica, but {name} is a named volume; leave it out"
        ),
        None => ensure!(
            app.is_none() && (command.is_empty() || volume.is_some()),
            "a command for replica {name} needs --volume NAME, the volume that it writes its dump \
             to, and no --in"
        ),
    }
    let site = match to.starts_with(destination::PREFIX) {
        true => Some(Destination::connect(context, &crate::cmd::target(typed), to).await?),
        false => None,
    };
    if !command.is_empty() {
        let runner = transfer::dump_runner(context, &target, app.as_deref()).await?;
        let (pod, end) = exec::run(context, &runner, command, &mut session::write).await?;
        let code = session::finish(end, command, &pod);
        ensure!(code == 0, "{name}: {} failed, so nothing was copied", command.join(" "));
    }
    let wanted = CopyFiles { to: to.clone(), volume: volume.clone(), whole: !command.is_empty() };
    let mut messages = Vec::new();
    for owner in target.owners() {
        transfer::copy(context, &owner, &wanted, site.as_ref()).await?;
        messages.push(match &site {
            None => format!("copied {} to {to}", owner.subject()),
            Some(Destination { site, node, .. }) => format!(
                "copied {} to node {node} of site {site}; restore the copy with \
                 `quelea --site {site} volume restore {owner} --from {node}`",
                owner.subject()
            ),
        });
    }
    let to = site.map_or(wanted.to, |Destination { site, node, .. }| {
        format!("{}{site}/{node}", destination::PREFIX)
    });
    print_result(typed.output, name, &messages.join("\n"), &CopyFiles { to, ..wanted })
}

async fn abandon(context: &Context, format: Format, name: &str, to: Option<&str>) -> Result<()> {
    let mut results = Vec::new();
    for owner in Target::resolve(context, name, None).await?.owners() {
        let abandoned = lost::abandon(context, &owner, to).await;
        let Abandonment { files, node, hint } =
            abandoned.with_context(|| format!("cannot abandon {}", owner.subject()))?;
        let nodes = files.nodes.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let mut message = match (node, nodes.as_str()) {
            (None, _) if !files.lost_on.is_empty() => format!(
                "replica {owner} starts with new volumes; the old ones were lost on {}",
                files.lost_on.join(", ")
            ),
            (None, "") => format!("replica {owner} starts with new volumes; no node has old ones"),
            (None, nodes) => {
                format!("replica {owner} starts with new volumes; the old ones are kept on {nodes}")
            }
            (Some(node), "") => format!("volume {owner} is now an empty volume on node {node}"),
            (Some(node), nodes) => format!(
                "volume {owner} is now an empty volume on node {node}; the old data is kept on \
                 {nodes}"
            ),
        };
        if let Some(hint) = hint {
            message.push_str(&format!(". {hint}"));
        }
        results.push((message, files));
    }
    print_first(format, name, results.iter().map(|(message, files)| (message.clone(), files)))
}
