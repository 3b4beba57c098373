//! `quelea volume ls` and `inspect`.

use anyhow::Result;
use client::types::{BackupItem, NamedVolume, Volume, VolumeUser};
use sched::spec::NetworkAccess;
use sched::spec::units::{show_duration, show_size};

use crate::ops::context::Context;
use crate::ops::volumes::list::{self, Detail, Row};
use crate::ops::volumes::{age, is_diverged, name, target};
use crate::output::{self, Column, Format, column, wide};

const COLUMNS: &[Column<Row>] = &[
    column("OF", |row| name(&row.volume)),
    column("NODE", |row| or_dash(&row.volume.node)),
    column("STATE", |row| state(&row.volume)),
    column("VOLUMES", |row| row.volume.volumes.join(" ")),
    column("SIZE", |row| used(&row.volume)),
    wide("LIMIT", |row| limit(row.volume.size_bytes)),
    column("WRITTEN", |row| written(&row.volume)),
    column("KEPT", |row| row.volume.kept.clone().unwrap_or_default()),
    column("COPIED", |row| copied(&row.volume)),
    column("APPS", |row| row.apps.join(" ")),
    column("BACKUP", |row| row.backup.as_ref().map(backup).unwrap_or_default()),
    wide("PATH", |row| row.volume.path.clone()),
    column("NOTE", |row| note(&row.volume)),
];

const COPY_COLUMNS: &[Column<Volume>] = &[
    column("NODE", |copy| or_dash(&copy.node)),
    column("STATE", state),
    column("VOLUMES", |copy| copy.volumes.join(" ")),
    column("SIZE", used),
    column("WRITTEN", written),
    column("KEPT", |copy| copy.kept.clone().unwrap_or_default()),
    column("COPIED", copied),
    wide("PATH", |copy| copy.path.clone()),
    column("NOTE", note),
];

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { text.into() }
}

fn state(volume: &Volume) -> String {
    if is_diverged(volume) { "diverged".into() } else { or_dash(&volume.state) }
}

fn used(volume: &Volume) -> String {
    // Only a node that answers lists the path of a directory, or the time of a measurement.
    let is_unknown = volume.kind == "named" && volume.path.is_empty() && volume.since_ms == 0;
    if is_unknown { "-".into() } else { show_size(volume.bytes) }
}

fn limit(size_bytes: u64) -> String {
    if size_bytes == 0 { "none".into() } else { show_size(size_bytes) }
}

fn written(volume: &Volume) -> String {
    if volume.written_ms > 0 { output::time(volume.written_ms) } else { String::new() }
}

/// Formats the oldest of the volumes' latest copies, which bounds the possible data loss.
fn copied(volume: &Volume) -> String {
    let oldest = volume.copied.values().min_by_key(|copied| copied.at_ms);
    // A copy has inherited the list of its source.
    let oldest = oldest.filter(|_| volume.kept.is_none());
    oldest.map_or(String::new(), |copied| format!("{} ago, {}", age(copied.at_ms), copied.to))
}

/// The age of the last good backup, and the state unless that is fine.
fn backup(BackupItem { good_ms, state, .. }: &BackupItem) -> String {
    match (good_ms, state.as_str()) {
        (0, _) => state.clone(),
        (_, "ok") => format!("{} ago", age(*good_ms)),
        _ => format!("{} ago, {state}", age(*good_ms)),
    }
}

fn note(volume: &Volume) -> String {
    if volume.note.is_empty() {
        volume.fault.clone()
    } else if let Some(kept) = volume.kept.as_ref().filter(|_| state(volume) == "superseded") {
        let (note, node) = (&volume.note, &volume.node);
        format!(
            "{note}; `quelea volume prune {} --on {node} --kept {kept}` deletes it",
            name(volume)
        )
    } else {
        volume.note.trim_start_matches("diverged: ").into()
    }
}

fn user(user: &VolumeUser) -> String {
    let read_only = if user.read_only { " (read-only)" } else { "" };
    let stopped = if user.stopped { " (stopped)" } else { "" };
    format!("{}{read_only}{stopped}", output::name(&user.namespace, &user.app))
}

/// `quelea volume ls`.
pub(super) async fn list(context: &Context, format: Format) -> Result<()> {
    let (mut rows, unreachable) = list::rows(context).await?;
    rows.retain(|row| context.lists(&row.volume.namespace));
    for node in unreachable {
        eprintln!("{node} does not answer: its local volumes and copies are not listed");
    }
    output::list(format, &rows, COLUMNS, |row| name(&row.volume))
}

/// `quelea volume inspect`.
pub(super) async fn inspect(context: &Context, format: Format, name: &str) -> Result<()> {
    let owner = target::OneVolume::resolve(context, name, None).await?.owner;
    let detail = list::inspect(context, &owner).await?;
    let Detail { volume, kind, path, bytes, copies } = &detail;
    let NamedVolume { size_bytes, class, retain_ms, created_ms, shared_with, node, apps, .. } =
        volume;
    let network = volume.network.as_ref();
    let is_shared = network.is_some_and(|own| own.access == NetworkAccess::Shared);
    let lines = [
        ("volume", owner.to_string()),
        ("kind", (*kind).to_owned()),
        ("node", node.clone().unwrap_or_default()),
        ("path", path.clone().or(network.map(|own| own.address.clone())).unwrap_or_default()),
        ("mounted by", if is_shared { "any nodes" } else { "one node" }.to_owned()),
        ("used", bytes.map(output::bytes).unwrap_or_default()),
        ("size limit", limit(*size_bytes)),
        ("class", class.clone().unwrap_or_default()),
        ("retain", retain_ms.map_or("default".into(), show_duration)),
        ("created", if *created_ms > 0 { output::time(*created_ms) } else { String::new() }),
        ("shared with", shared_with.join(", ")),
        ("apps", apps.iter().map(user).collect::<Vec<_>>().join(", ")),
    ];
    let lines: String = lines.map(|(key, value)| format!("{key:13}{}\n", or_dash(&value))).concat();
    let replication = volume.replication.iter().flat_map(|it| {
        let compared = if it.compared_ms > 0 { output::time(it.compared_ms) } else { "-".into() };
        [format!("replication  {} {}", it.state, it.reason), format!("compared     {compared}")]
    });
    let lines = replication.fold(lines, |lines, line| lines + line.trim_end() + "\n");
    let table = output::table(copies, COPY_COLUMNS, format == Format::Wide);
    output::print_result(format, &owner.to_string(), &format!("{lines}\n{table}"), &detail)
}
