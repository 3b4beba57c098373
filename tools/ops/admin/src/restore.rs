//! Rebuilds a flock on new machines from a backup, in two steps.

mod apps;
pub mod recover;
mod volumes;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::routes;
use client::types::{App, AppPhase};
use compact::BTreeMap;
use gossip::Record;
use imagefs::{BlobRef, ImageRecord};
use records::backup::{self, BackupSettings, images};
use records::{Key, OPERATOR_KINDS, Submission};
use sched::Spec;
use serde::Serialize;

use self::apps::Apps;
use crate::backup::{Backup, COMPLETED, UNDONE};
use ops_context::context::Context;
use ops_context::report::Reporter;
use ops_deploy::app::author;
use ops_objects::image::upload::send_missing;
use ops_objects::values;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// By then a daemon's eligible nodes have been counted.
const COUNTED_AFTER: Duration = Duration::from_secs(10);

/// The first step: creates the new flock's bundle in `out`.
pub fn keys(dir: &Path, out: &Path, reporter: &dyn Reporter) -> Result<Bundle> {
    let backup = Backup::at(dir);
    let mut known = backup.records(reporter)?;
    known.retain(|record| record.key.starts_with("k/"));
    let old = Bundle::open(&backup.flock())
        .with_context(|| format!("{} is not a backup", dir.display()))?;
    Ok(old.create_successor(&known, out)?)
}

/// The result of `quelea flock restore`.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub records: usize,
    /// Records that the flock already had, in the same or a newer version.
    pub had: usize,
    pub images: usize,
    /// The named volumes that were created empty, as `[NAMESPACE/]NAME`.
    pub new_volumes: Vec<String>,
}

/// The second step: restores everything else to the running flock. Without a `timeout` it does not
/// wait for the apps.
pub async fn restore(context: &Context, dir: &Path, timeout: Option<Duration>) -> Result<Summary> {
    let backup = Backup::at(dir);
    let records = backup.records(context.reporter())?;
    let bundle = context.bundle()?;
    if identity::tls::authority(bundle.dir())? != identity::tls::authority(&backup.flock())? {
        bail!(
            "{} does not hold the keys of the flock in the backup {}: create matching keys with `quelea flock restore {} --out NEWDIR`, then pass NEWDIR with --flock",
            bundle.dir().display(),
            dir.display(),
            dir.display()
        );
    }
    let apps = Apps::new(&records, &backup.apps_in(COMPLETED)?, &backup.apps_in(UNDONE)?)?;
    let mut summary = Summary::default();
    // Operator keys and revocations, including the old machines'. New nodes bring their own keys.
    let mut keys = bundle.keyring()?;
    keys.retain(|record| record.is_tombstone() || record.key.starts_with("k/o/"));
    restore_kind(context, "k/", &keys, &apps, &mut summary).await?;
    for (digest, image) in images(&records)? {
        send(context, &backup, &image).await.with_context(|| {
            format!(
                "cannot restore the image {} ({digest}); run the restore again to continue",
                image.reference
            )
        })?;
        summary.images += 1;
    }
    let mut failures = Vec::new();
    for kind in kinds() {
        if kind == "s/" {
            failures = volumes::restore(context, &records, &apps, &mut summary).await?;
        }
        restore_kind(context, kind, &records, &apps, &mut summary).await?;
        if kind == "x/" {
            seal_for_new_machines(context).await?;
        }
    }
    context.note(format!(
        "{} records (apps, secrets, settings) and {} images are \
        restored",
        summary.records, summary.images
    ));
    if !failures.is_empty() {
        bail!(
            "{}\nthe apps that mount these volumes wait; everything else is restored. Run the \
             restore again to continue",
            failures.join("\n")
        );
    }
    if let Some(timeout) = timeout {
        all_ready(context, &apps, timeout).await?;
    }
    Ok(summary)
}

/// Returns the record kinds to restore after the keys. Specs come last, after their dependencies.
/// The record of a volume refers to data of the old flock, so [`volumes`] signs a new one.
fn kinds() -> impl Iterator<Item = &'static str> {
    let needed = OPERATOR_KINDS.iter().copied().filter(|kind| !matches!(*kind, "k/" | "v/" | "s/"));
    needed.chain(["s/"])
}

/// Seals all secrets again, because they were sealed for the old machines.
async fn seal_for_new_machines(context: &Context) -> Result<()> {
    for last in context.records("x/").await? {
        let page = last.key.matches('/').count() > 2;
        if last.body.is_some() && !page {
            let record = values::reseal(context, &last).await;
            let record = record.with_context(|| {
                format!("cannot decrypt the secret {} with this operator's key", last.key)
            })?;
            context.submit(&record).await?;
        }
    }
    Ok(())
}

/// Submits the records of one kind unchanged, skipping those that the flock has. Specs that refer
/// to the old flock are rewritten.
async fn restore_kind(
    context: &Context,
    kind: &str,
    records: &[Record],
    apps: &Apps,
    summary: &mut Summary,
) -> Result<()> {
    let held = context.records(kind).await?;
    let held: BTreeMap<&str, u64> = held.iter().map(|held| (&*held.key, held.rev)).collect();
    for record in records.iter().filter(|record| record.key.starts_with(kind)) {
        if held.get(&*record.key).is_some_and(|rev| *rev >= record.rev) {
            summary.had += 1;
            continue;
        }
        let app = record.key.strip_prefix("s/").and_then(|name| apps.get(name));
        let signed = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
        let rewritten = match app.filter(|app| signed.as_ref() != Some(&app.submission)) {
            Some(app) => {
                let limited = author::keep_limits(context, app.submission.clone(), record).await?;
                let body = Some(limited.to_body()?);
                Some(context.operator()?.record(&record.key, Some(record), body))
            }
            None => without_schedule(context, record)?,
        };
        let submitted = context.restoring().submit(rewritten.as_ref().unwrap_or(record)).await;
        submitted.with_context(|| format!("{} was not restored", record.key))?;
        summary.records += 1;
        if let Some(app) = app.filter(|app| !app.note.is_empty()) {
            context.note(&app.note);
        }
        let spec = app.and_then(|app| app.submission.spec().ok());
        if let Some(Spec { namespace, app, .. }) = spec.filter(Spec::has_data) {
            context.note(format!(
                "the backup has no files of the local volumes of {namespace}/{app}; `quelea volume \
                 restore {namespace}/{app}.SLOT` brings back a copy"
            ));
        }
    }
    Ok(())
}

/// Turns scheduled backups off in their settings. The volumes of the new flock are empty, and their
/// backups would displace those with data.
fn without_schedule(context: &Context, record: &Record) -> Result<Option<Record>> {
    let body = record.body.as_deref().filter(|_| Key::parse(&record.key) == Some(Key::Backup));
    let settings = body.map(BackupSettings::decode).transpose()?;
    let Some(settings) = settings.filter(|settings| settings.enabled) else { return Ok(None) };
    context.note(format!(
        "scheduled backups to {} are off. Bring volumes back with `quelea backup restore`, then run \
         `quelea backup enable`",
        settings.repository
    ));
    let body = BackupSettings { enabled: false, ..settings }.encode();
    Ok(Some(context.operator()?.record(&record.key, Some(record), Some(body))))
}

/// Uploads an image's missing blobs from the backup.
async fn send(context: &Context, backup: &Backup, image: &ImageRecord) -> Result<()> {
    let open = |blob: &BlobRef| {
        let file = backup.blob(blob);
        File::open(&file).with_context(|| {
            let (kind, digest) = (blob.kind, blob.digest);
            format!("the backup lacks {kind} {digest}: cannot read {}", file.display())
        })
    };
    send_missing(context, image, open).await.map(drop)
}

/// Whether the wait for an app is over: its replicas are ready or have ended, or it is a running or
/// scheduled job. `late` means that all nodes have been counted.
fn is_up(app: &App, late: bool) -> bool {
    let work = matches!(app.kind.as_str(), "job" | "cron");
    match app.phase {
        _ if app.stopped => true,
        AppPhase::Completed | AppPhase::Failed | AppPhase::Scheduled => true,
        AppPhase::Running if work => true,
        // A service with zero replicas, or a daemon that matches no node.
        AppPhase::Steady if app.desired == 0 => late || app.kind == "service",
        _ => app.ready >= app.desired && app.desired > 0,
    }
}

/// Explains why an app cannot start without the operator: a dependency is missing, stopped or has
/// failed.
fn obstacle(name: &str, restored: &Apps, apps: &BTreeMap<String, &App>) -> Option<String> {
    restored.dependencies_of([name].into_iter()).into_iter().find_map(|dependency| {
        let message = match apps.get(&dependency) {
            None if restored.get(&dependency).is_none() => {
                format!(
                    "{name} waits for {dependency}, which is not in the backup: deploy it with \
                     `quelea run`"
                )
            }
            Some(app) if app.stopped => format!(
                "{name} waits for {dependency}, which is stopped: run `quelea start {dependency}`"
            ),
            Some(app) if app.phase == AppPhase::Failed => format!(
                "{name} waits for {dependency}, which has failed: see `quelea why {dependency}`"
            ),
            _ => return None,
        };
        Some(message)
    })
}

/// Waits until every app is up.
async fn all_ready(context: &Context, restored: &Apps, timeout: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        let mut apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
        apps.retain(|app| !backup::is_own(&Key::App(&app.namespace, &app.app)));
        let late = start.elapsed() > COUNTED_AFTER;
        let name = |app: &App| format!("{}/{}", app.namespace, app.app);
        let by_name = apps.iter().map(|app| (name(app), app)).collect();
        let (mut waiting, mut blocked) = (Vec::new(), Vec::new());
        for app in apps.iter().filter(|app| !is_up(app, late)) {
            match obstacle(&name(app), restored, &by_name).filter(|_| app.phase == AppPhase::Held) {
                Some(obstacle) => blocked.push(obstacle),
                None => waiting.push(format!("{} ({} of {})", name(app), app.ready, app.desired)),
            }
        }
        if waiting.is_empty() && !blocked.is_empty() {
            bail!("everything is restored, but some apps cannot start:\n{}", blocked.join("\n"));
        }
        if waiting.is_empty() {
            let failed: Vec<_> =
                apps.iter().filter(|app| app.phase == AppPhase::Failed).map(name).collect();
            if !failed.is_empty() {
                context.note(format!(
                    "all apps are up except {}, which failed; see `quelea why`",
                    failed.join(", ")
                ));
            }
            context.note(format!(
                "all {} apps are ready after {:.1} s",
                apps.len(),
                start.elapsed().as_secs_f64()
            ));
            return Ok(());
        }
        if start.elapsed() > timeout {
            bail!(
                "everything is restored, but these apps are not ready after {} s: {}; `quelea why APP` shows what they wait for",
                timeout.as_secs(),
                waiting.join(", ")
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(kind: &str, phase: &str, ready: u32, desired: u32) -> App {
        App { kind: kind.into(), phase: phase.to_owned().into(), ready, desired, ..App::default() }
    }

    #[test]
    fn restore_waits_for_replicas_and_not_for_work() {
        for (up, app) in [
            (false, app("service", "starting", 1, 2)),
            (false, app("service", "", 0, 0)),
            (false, app("job", "placing", 0, 3)),
            (false, app("job", "", 0, 0)),
            (false, app("cron", "", 0, 0)),
            (false, app("daemon", "steady", 0, 0)),
            (true, app("service", "steady", 2, 2)),
            (true, app("service", "steady", 0, 0)),
            (true, app("service", "paused", 2, 2)),
            (true, app("cron", "scheduled", 0, 0)),
            (true, app("cron", "running", 0, 1)),
            (true, app("job", "failed", 0, 1)),
            (true, app("job", "running", 1, 9)),
            (true, App { stopped: true, ..app("service", "stopping", 0, 0) }),
        ] {
            assert_eq!(is_up(&app, false), up, "{app:?}");
        }
        assert!(is_up(&app("daemon", "steady", 0, 0), true), "no node is for it");
    }

    #[test]
    fn all_that_lasts_is_restored_and_specs_come_last() {
        let summary: Vec<&str> = kinds().collect();
        assert_eq!(summary.last(), Some(&"s/"));
        assert!(
            OPERATOR_KINDS
                .iter()
                .all(|kind| matches!(*kind, "k/" | "v/") || summary.contains(kind)),
            "{summary:?}"
        );
    }
}
