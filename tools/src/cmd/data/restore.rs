//! `quelea restore`: a flock on new machines from its backup. Two steps, each of which says the next.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::full;
use client::types::{App, RestoreResponse};
use gossip::Record;
use hyper::Method;
use imagefs::{BlobRef, ImageRecord};
use records::{Key, LASTING, Submission};
use serde::Serialize;

use super::backup::{Backup, images};
use crate::cli::{self, Format};
use crate::cmd::image::upload;
use crate::context::Context;
use crate::output;

/// Pause between two looks while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The nodes for a daemon are known by then.
const COUNTED_AFTER: Duration = Duration::from_secs(10);
/// How often a node may lose parts of an image that it was just sent: it collects what has no name when its disk is full.
const ROUNDS_MAX: usize = 3;

/// `quelea restore DIR --out NEWDIR`: the keys of the new flock.
pub(crate) fn keys(dir: &Path, out: &Path, format: Format) -> Result<()> {
    let backup = Backup::at(dir);
    let mut known = backup.records()?;
    known.retain(|record| record.key.starts_with("k/"));
    let old = Bundle::open(&backup.flock())
        .with_context(|| format!("{} holds no backup", dir.display()))?;
    let new = old.succeed(&known, out)?;
    let (dir, out) = (dir.display(), out.display());
    match format {
        Format::Json => output::json(&new.info),
        Format::Name => {
            println!("{out}");
            Ok(())
        }
        Format::Table | Format::Wide => {
            println!(
                "{out} holds the keys of the new flock; machines of the old one neither hear it nor are heard\n\
                 next:\n  \
                 export QUELEA_FLOCK={out}\n  \
                 quelea init node NAME --out NAME    for each machine, or `quelea boot`, `quelea adopt`; start them\n  \
                 quelea restore {dir}"
            );
            Ok(())
        }
    }
}

/// What `quelea restore` gave the flock.
#[derive(Debug, Default, Serialize)]
struct Given {
    records: usize,
    /// Records of which the flock has a newer version, or this one.
    had: usize,
    images: usize,
}

/// `quelea restore DIR`: all else, for the flock that runs.
pub(crate) async fn restore(context: &Context, format: Format, args: &cli::Restore) -> Result<()> {
    let backup = Backup::at(&args.dir);
    let records = backup.records()?;
    let bundle = context.bundle()?;
    if identity::tls::authority(bundle.dir())? != identity::tls::authority(&backup.flock())? {
        bail!(
            "{} is the bundle of another flock than the one kept in {}: make the right one by `quelea restore {} --out NEWDIR`, then give it by --flock",
            bundle.dir().display(),
            args.dir.display(),
            args.dir.display()
        );
    }
    let completed = backup.completed()?;
    let mut given = Given::default();
    // Whose keys have ended, the old machines' among them. The nodes of the new flock brought their own.
    let mut keys = bundle.keyring()?;
    keys.retain(|record| record.is_tombstone() || record.key.starts_with("k/o/"));
    give(context, "k/", &keys, &completed, &mut given).await?;
    for (digest, image) in images(&records)? {
        send(context, &backup, &image).await.with_context(|| {
            format!("image {} ({digest}); do this again to go on", image.reference)
        })?;
        given.images += 1;
    }
    for kind in kinds() {
        give(context, kind, &records, &completed, &mut given).await?;
        if kind == "x/" {
            seal_for_new_machines(context).await?;
        }
    }
    eprintln!("{} records and {} images are restored", given.records, given.images);
    if !args.detach {
        all_ready(context, Duration::from_secs(args.timeout)).await?;
    }
    match format {
        Format::Json => output::json(&given),
        _ => Ok(()),
    }
}

/// What is given after the keys. Specs last: what they need is there then.
fn kinds() -> impl Iterator<Item = &'static str> {
    let needed = LASTING.iter().copied().filter(|kind| !matches!(*kind, "k/" | "s/"));
    needed.chain(["s/"])
}

/// Secrets were sealed for machines that are no more.
async fn seal_for_new_machines(context: &Context) -> Result<()> {
    for last in context.records("x/").await? {
        let page = last.key.matches('/').count() > 2;
        if last.body.is_some() && !page {
            let record = super::value::seal_anew(context, &last).await;
            let record = record.with_context(|| format!("{} is not readable here", last.key))?;
            context.submit(&record).await?;
        }
    }
    Ok(())
}

/// Hands records of one kind in as they were signed, but for those that the flock has already, and for what apps say of the old one.
async fn give(
    context: &Context,
    kind: &str,
    records: &[Record],
    completed: &BTreeSet<(String, u64)>,
    given: &mut Given,
) -> Result<()> {
    let held = context.records(kind).await?;
    let held: BTreeMap<&str, u64> = held.iter().map(|held| (&*held.key, held.rev)).collect();
    for record in records.iter().filter(|record| record.key.starts_with(kind)) {
        if held.get(&*record.key).is_some_and(|rev| *rev >= record.rev) {
            given.had += 1;
            continue;
        }
        let ended = completed.contains(&(record.key.to_string(), record.rev));
        let anew = match (Key::parse(&record.key), record.body.as_deref()) {
            (Some(Key::App(..)), Some(body)) => for_new_flock(Submission::from_body(body)?, ended)?,
            _ => None,
        };
        let anew = match anew {
            Some(app) => {
                let body = Some(app.to_body()?);
                Some(context.operator()?.record(&record.key, Some(record), body))
            }
            None => None,
        };
        let submitted = context.submit(anew.as_ref().unwrap_or(record)).await;
        submitted.with_context(|| format!("{} is not restored", record.key))?;
        given.records += 1;
        if ended {
            let name = record.key.trim_start_matches("s/");
            eprintln!(
                "{name} had ended well and stays stopped; `quelea start {name}` runs it again"
            );
        }
    }
    Ok(())
}

/// What an app says on new machines, where that is something else: nobody chose files there, or asked for a run, and what had ended well is not
/// done again.
fn for_new_flock(app: Submission, ended: bool) -> Result<Option<Submission>> {
    let fallback = app.fallback()?;
    let old = |app: &Submission| app.run > 0 || !app.files.is_empty();
    if !old(&app) && !fallback.as_ref().is_some_and(old) && !ended {
        return Ok(None);
    }
    let renewed = |app: Submission| Submission { run: 0, files: BTreeMap::new(), ..app };
    let app = Submission { stopped: app.stopped || ended, ..renewed(app) };
    Ok(Some(app.or_else(fallback.map(renewed))))
}

/// Sends what the node asked lacks of an image.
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

/// Sends the blobs of an image that the node asked lacks, as they are in a store; how many bytes.
pub(crate) async fn send_missing(
    context: &Context,
    image: &ImageRecord,
    open: impl Fn(&BlobRef) -> Result<File>,
) -> Result<u64> {
    let mut sent = 0;
    for _ in 0..ROUNDS_MAX {
        let record = full(image.encode());
        let path = "/v1/images/restore";
        let answer: RestoreResponse = context.endpoint.json(Method::POST, path, record).await?;
        if answer.missing.is_empty() {
            return Ok(sent);
        }
        for blob in image.blobs() {
            let digest = blob.digest.to_string();
            let Some(path) = answer.missing.iter().find(|path| path.contains(&digest)) else {
                continue;
            };
            let file = open(&blob)?;
            sent += file.metadata()?.len();
            context.endpoint.json::<RestoreResponse>(Method::PUT, path, upload(file)?).await?;
        }
    }
    bail!("{} does not keep what it is sent: is its disk full?", context.endpoint)
}

/// Whether nothing more is to be waited for: all replicas are there, or have ended; work is under way, or begins at its time. `late`: all nodes
/// have been counted.
fn is_up(app: &App, late: bool) -> bool {
    let work = matches!(app.kind.as_str(), "job" | "cron");
    match app.phase.as_str() {
        _ if app.stopped => true,
        "completed" | "failed" | "scheduled" => true,
        "running" if work => true,
        // A service that wants none, or a daemon that no node is for.
        "steady" if app.desired == 0 => late || app.kind == "service",
        _ => app.ready >= app.desired && app.desired > 0,
    }
}

/// Waits until each app runs as it is wanted.
async fn all_ready(context: &Context, timeout: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        let apps: Vec<App> = context.endpoint.get("/v1/apps").await?;
        let late = start.elapsed() > COUNTED_AFTER;
        let name = |app: &App| format!("{}/{}", app.namespace, app.app);
        let waiting: Vec<String> = apps
            .iter()
            .filter(|app| !is_up(app, late))
            .map(|app| format!("{} ({} of {})", name(app), app.ready, app.desired))
            .collect();
        if waiting.is_empty() {
            let failed: Vec<_> =
                apps.iter().filter(|app| app.phase == "failed").map(name).collect();
            if !failed.is_empty() {
                eprintln!("{} failed, as `quelea why` says; all others are up", failed.join(", "));
            }
            eprintln!(
                "all {} apps are ready after {:.1} s",
                apps.len(),
                start.elapsed().as_secs_f64()
            );
            return Ok(());
        }
        if start.elapsed() > timeout {
            bail!(
                "everything is restored, but these apps are not ready after {} s: {}; `quelea why APP` says what they wait for",
                timeout.as_secs(),
                waiting.join(", ")
            );
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(kind: &str, phase: &str, ready: u32, desired: u32) -> App {
        App { kind: kind.into(), phase: phase.into(), ready, desired, ..App::default() }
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
        let given: Vec<&str> = kinds().collect();
        assert_eq!(given.last(), Some(&"s/"));
        assert!(LASTING.iter().all(|kind| *kind == "k/" || given.contains(kind)), "{given:?}");
    }

    #[test]
    fn an_app_says_nothing_of_the_old_machines_on_a_new_flock() {
        let plain = Submission { app: "db".into(), document: "x".into(), ..Submission::default() };
        assert_eq!(for_new_flock(plain.clone(), false).unwrap(), None, "it goes as it was signed");
        let files = BTreeMap::from([(0, (7, "n3".to_owned()))]);
        let chosen = Submission { files, run: 29_000_000, ..plain.clone() };
        assert_eq!(for_new_flock(chosen.clone(), false).unwrap(), Some(plain.clone()));
        // What an update may be undone to says it, too.
        let updated = plain.clone().or_else(Some(chosen));
        let new = for_new_flock(updated, false).unwrap().unwrap();
        assert_eq!(new.fallback().unwrap(), Some(plain.clone()));
        let ended = for_new_flock(plain.clone(), true).unwrap();
        assert_eq!(ended, Some(Submission { stopped: true, ..plain }));
    }
}
