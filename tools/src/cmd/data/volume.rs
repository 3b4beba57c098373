//! `quelea volume`.

use anyhow::{Result, bail, ensure};
use client::types::{CopyFiles, Volume};
use sched::spec::units::{duration_ms, show_size};

use crate::cli::{Global, VolumeAction};
use crate::ops::context::Context;
use crate::ops::pod::exec;
use crate::ops::site::destination::{self, Destination};
use crate::ops::volumes::{self, age, name};
use crate::output::{self, Column, Format, column, print_result, session};

const COLUMNS: &[Column<Volume>] = &[
    column("OF", name),
    column("NODE", |v| v.node.clone()),
    column("STATE", |v| if v.state.is_empty() { "-".into() } else { v.state.clone() }),
    column("VOLUMES", |v| v.volumes.join(" ")),
    column("SIZE", |v| show_size(v.bytes)),
    column(
        "WRITTEN",
        |v| if v.written_ms > 0 { output::time(v.written_ms) } else { String::new() },
    ),
    column("KEPT", |v| v.kept.clone().unwrap_or_default()),
    column("COPIED", copied),
    column("NOTE", |v| v.note.clone()),
];

/// Formats the oldest of the volumes' latest copies, which bounds the possible data loss.
fn copied(volume: &Volume) -> String {
    let oldest = volume.copied.values().min_by_key(|copied| copied.at_ms);
    oldest.map_or(String::new(), |copied| format!("{} ago, {}", age(copied.at_ms), copied.to))
}

/// `quelea volume`.
pub(crate) async fn run(context: &Context, typed: &Global, action: &VolumeAction) -> Result<()> {
    let format = typed.output;
    match action {
        VolumeAction::Ls => {
            let (found, unreachable) = volumes::all(context).await?;
            for node in unreachable {
                eprintln!("{node} does not answer: its volumes are not listed");
            }
            output::list(format, &found, COLUMNS, name)
        }
        VolumeAction::Rm { name, now } => remove(context, format, name, *now).await,
        VolumeAction::Move { name, to, detach } => {
            let (from, answer) = volumes::move_files(context, name, to.clone(), *detach).await?;
            let to = answer.to.as_deref().unwrap_or_default();
            let message = match detach {
                true => format!("replica {name} is moving from node {from} to {to}"),
                false => format!("replica {name} is now on node {to}"),
            };
            print_result(format, name, &message, &answer)
        }
        VolumeAction::Copy { name, to, volume, command } => {
            let wanted =
                CopyFiles { to: to.clone(), volume: volume.clone(), whole: !command.is_empty() };
            copy(context, typed, name, wanted, command).await
        }
        VolumeAction::Restore { name, from, path: Some(path), max_age: None, .. } => {
            let answer = volumes::restore_directory(context, name, from, path).await?;
            let message = format!("replica {name} is restored from {path} on node {from}");
            print_result(format, name, &message, &answer)
        }
        VolumeAction::Restore { path: Some(_), .. } => {
            bail!(
                "--max-age cannot be combined with --path: choose the copy by the time in its \
                 directory name"
            )
        }
        VolumeAction::Restore { name, from, kept, path: None, max_age } => {
            let max_age = max_age.as_deref().map(duration_ms).transpose()?;
            let (copy, answer) =
                volumes::restore(context, name, from, kept.clone(), max_age).await?;
            let written = output::time(copy.written_ms);
            let message = format!(
                "replica {name} is restored on node {from}, with data last written {written}"
            );
            print_result(format, name, &message, &answer)
        }
        VolumeAction::Abandon { name } => abandon(context, format, name).await,
    }
}

async fn remove(context: &Context, format: Format, target: &str, now: bool) -> Result<()> {
    let undo = match now {
        true => "",
        false => "; `quelea volume restore` can bring them back until `retain` ends",
    };
    let mut print = |volume: &Volume| {
        let message =
            format!("deleted the volumes of {} on node {}{undo}", name(volume), volume.node);
        print_result(format, &name(volume), &message, volume)
    };
    volumes::remove(context, target, now, &mut print).await
}

async fn copy(
    context: &Context,
    typed: &Global,
    target: &str,
    wanted: CopyFiles,
    command: &[String],
) -> Result<()> {
    // Both are checked before the dump, which may take long.
    volumes::check_replica(target)?;
    let site = match wanted.to.starts_with(destination::PREFIX) {
        true => Some(Destination::connect(context, &crate::cmd::target(typed), &wanted.to).await?),
        false => None,
    };
    if !command.is_empty() {
        let (pod, end) = exec::run(context, target, command, &mut session::write).await?;
        let code = session::finish(end, command, &pod);
        ensure!(code == 0, "{target}: {} failed, so nothing was copied", command.join(" "));
    }
    volumes::copy(context, target, &wanted, site.as_ref()).await?;
    let Some(Destination { site, node, .. }) = site else {
        return print_result(
            typed.output,
            target,
            &format!("copied the volumes of {target} to {}", wanted.to),
            &wanted,
        );
    };
    let message = format!(
        "copied the volumes of {target} to node {node} of site {site}; restore them with \
         `quelea --site {site} volume restore {target} --from {node}`"
    );
    let to = format!("{}{site}/{node}", destination::PREFIX);
    print_result(typed.output, target, &message, &CopyFiles { to, ..wanted })
}

async fn abandon(context: &Context, format: Format, target: &str) -> Result<()> {
    let (files, copy) = volumes::abandon(context, target).await?;
    let nodes: Vec<&str> = files.nodes.keys().map(String::as_str).collect();
    let mut message = match nodes.as_slice() {
        [] => format!("replica {target} starts with new volumes; it had none"),
        nodes => format!(
            "replica {target} starts with new volumes; the old ones are kept on {}",
            nodes.join(", ")
        ),
    };
    if let Some(copy) = &copy {
        message.push_str(&format!(". {}", volumes::restore_hint(copy)));
    }
    print_result(format, target, &message, &files)
}
