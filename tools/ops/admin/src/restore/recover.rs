//! Rebuilds a flock from its backup repository alone. The new flock has its own keys, so the
//! current operator signs everything anew.
//!
//! Every step skips what the flock has already, so a recovery can be repeated. Apps come last, and
//! only after all volumes.

mod drill;
mod volumes;

use std::fs::File;
use std::io::{Seek as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{BackupSnapshot, RepositoryContent};
use client::{escape, full, routes};
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use http_body_util::BodyExt as _;
use hyper::Method;
use identity::hex;
use imagefs::{BlobRef, ImageRecord};
use records::backup::{self, BackupSettings, FLOCK, FlockState};
use records::{Key, OPERATOR_KINDS, Submission};
use serde::Serialize;

use self::volumes::Volumes;
use super::all_ready;
use super::apps::Apps;
use ops_context::context::Context;
use ops_deploy::app::submit::submit;
use ops_deploy::backup::repository::{self, Options, Repository};
use ops_deploy::backup::schedule;
use ops_deploy::volumes::{from_backup, named};
use ops_objects::image::upload::send_missing;
use ops_objects::values;

/// The arguments of a recovery.
#[derive(Clone, Debug)]
pub struct Request {
    pub repository: String,
    pub options: Options,
    /// Use the last backups up to this time.
    pub at: Option<String>,
    /// Turn the schedule on at the end.
    pub schedule: bool,
    /// Whether it is a [`drill`].
    pub is_drill: bool,
    /// Go on without volumes and images that cannot be restored.
    pub skip_failed: bool,
    /// How long to wait for the apps; `None` for not at all.
    pub timeout: Option<Duration>,
}

/// The result of `quelea backup recover`.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// The backup of the flock's state, and its time.
    pub snapshot: String,
    pub time: String,
    /// Settings, configs, secrets and apps that this run has restored.
    pub records: usize,
    /// The same for volumes, each with the time of its backup.
    pub volumes: BTreeMap<String, String>,
    /// Secrets that the backup lacks, because only some nodes could read them.
    pub missing_secrets: Vec<String>,
    /// The apps that were restored stopped because something of theirs is missing, each with what
    /// to do.
    pub stopped: BTreeMap<String, String>,
    /// The volumes and images that `--skip-failed` has passed over, each with the cause.
    pub failures: Vec<String>,
}

/// Restores everything onto a flock that has no apps and volumes, or continues to.
pub async fn recover(context: &Context, request: &Request) -> Result<Summary> {
    let old = schedule::settings(context).await?;
    let (repository, snapshot) = open(context, request, &old).await?;
    let mut json = Vec::new();
    download(&repository, &snapshot, "state", &mut json).await?;
    let (state, mut records) = parse(&json)?;
    let newest = repository.content.snapshots.last().map(|it| &it.time);
    let at = Some(&old.recovered_at).filter(|at| !at.is_empty()).or(request.at.as_ref()).or(newest);
    context.note(format!("restoring the flock {} as of {}", state.flock, snapshot.time));
    if old.recovered_from.is_empty() || old.recovering {
        let choices = (at.cloned().unwrap_or_default(), request.is_drill);
        begin(context, &repository, &snapshot, &records, choices).await?;
    }
    let apps = adapt(context, &state, &mut records, request.is_drill).await?;
    let (id, time) = (snapshot.id.clone(), snapshot.time.clone());
    let mut summary = Summary { snapshot: id, time, ..Summary::default() };
    // Volumes, image names and apps refer to data, and follow below.
    let is_setting = |kind: &&&str| !matches!(**kind, "k/" | "x/" | "v/" | "t/" | "s/");
    for kind in OPERATOR_KINDS.iter().filter(is_setting) {
        summary.records += sign_anew(context, kind, &records).await?;
    }
    restore_secrets(context, &state, &mut summary).await?;
    let mut pending = pending_apps(context, &apps, &mut summary).await?;
    let snapshots = &repository.content.snapshots;
    let volumes = Volumes {
        context,
        state: &state,
        snapshots,
        at: at.map(String::as_str),
        is_time_chosen: request.at.is_some(),
    };
    let mut failures = volumes.restore(&records, &mut pending, &mut summary).await?;
    let images = restore_images(context, (&repository, &snapshot), &records).await?;
    for (digest, reason) in &images {
        let uses = |app: &Submission| {
            let images = app.image_records().unwrap_or_default();
            images.values().any(|image| image.manifest_digest.to_string() == *digest)
        };
        let users = pending.iter().filter(|(_, app)| uses(app));
        users.for_each(|(name, _)| summary.stop(name, reason));
    }
    failures.extend(images.into_values());
    ensure!(
        failures.is_empty() || request.skip_failed,
        "{}\nno app was started. Run the recovery again to continue, or add --skip-failed to go on \
         without these",
        failures.join("\n")
    );
    summary.records += sign_anew(context, "t/", &records).await?;
    let wanted = pending.values().cloned().map(planner::App::wanted).collect();
    let plan = planner::plan(
        &[],
        &planner::DesiredState { apps: wanted, ..planner::DesiredState::default() },
    );
    for hazard in plan.hazards.iter().filter(|hazard| hazard.is_refused(&[])) {
        summary.stop(&hazard.object, &hazard.effect);
    }
    for (name, mut app) in pending {
        // One that was stopped anyway is no less complete than before.
        if let Some(reason) = summary.stopped.get(&name).filter(|_| app.stopped) {
            context.note(reason);
            summary.stopped.remove(&name);
        }
        if app.stopped_for_restore {
            summary.stop(
                &name,
                "a restore of its volumes was unfinished; repeat that, or run `quelea start`",
            );
        }
        app.stopped |= summary.stopped.contains_key(&name);
        let again = || format!("app {name} was not restored; run the recovery again to continue");
        submit(&context.restoring(), app).await.with_context(again)?;
        summary.records += 1;
        if let Some(app) = apps.get(&name).filter(|app| !app.note.is_empty()) {
            context.note(&app.note);
        }
    }
    // The backups of a volume that is still empty would displace those with its data.
    finish(context, request.schedule && failures.is_empty()).await?;
    summary.failures = failures;
    // An app that waits for a stopped one would hide the reason.
    if let Some(timeout) = request.timeout.filter(|_| summary.stopped.is_empty()) {
        all_ready(context, &apps, timeout).await?;
    }
    Ok(summary)
}

/// Returns the apps as they were serving, and removes from the records what does not come back.
async fn adapt(
    context: &Context,
    state: &FlockState,
    records: &mut Vec<Record>,
    is_drill: bool,
) -> Result<Apps> {
    let mut apps = Apps::new(records, &state.completed, &state.undone)?;
    let previous = state.undone.iter().filter_map(|(key, _)| key.strip_prefix("s/")).collect();
    for name in state.failed.iter().filter_map(|(key, _)| key.strip_prefix("s/")) {
        apps.skip_failed_job(name, &previous)?;
    }
    apps.merge_revisions();
    records.retain(|it| records::Internal::of_key(&it.key).is_none_or(|it| it.is_recovered()));
    context.note("the internal CA (`quelea ingress ca`) and the operators' keys are new, and no earlier versions of the apps come back");
    if is_drill {
        let (classes, mut isolation) = (held(context, "y/").await?, drill::Isolation::default());
        for record in std::mem::take(records) {
            records.extend(isolation.record(record, &classes)?);
        }
        apps.submissions_mut().try_for_each(|app| isolation.app(app))?;
        context.note(
            "this is a drill: without storage servers, floating addresses, ACME, webhooks and log \
             forwarding. Apps still reach the servers that their own settings name",
        );
        isolation.notes.iter().for_each(|note| context.note(note));
    }
    apps.stop_followers();
    Ok(apps)
}

impl Summary {
    fn stop(&mut self, app: &str, reason: &str) {
        let text = self.stopped.entry(app.to_owned());
        let text = text.and_modify(|text| text.push_str("; "));
        text.or_insert_with(|| format!("app {app} stays stopped: ")).push_str(reason);
    }
}

/// Opens the repository, and chooses the backup of the flock's state.
async fn open(
    context: &Context,
    request: &Request,
    old: &BackupSettings,
) -> Result<(Repository, BackupSnapshot)> {
    let (address, at) = (&request.repository, request.at.as_deref());
    let is_repeated = !old.recovered_from.is_empty();
    if !is_repeated {
        check_empty(context, old).await?;
    }
    ensure!(
        old.recovered_at.is_empty() || old.is_drill == request.is_drill,
        "the recovery of this flock began {} --drill; repeat it that way, or use a new flock",
        if old.is_drill { "with" } else { "without" }
    );
    let choose = |content: &RepositoryContent| {
        ensure!(
            !is_repeated || content.id == old.repository_id,
            "this flock was recovered from {}; use a new flock for {address}",
            old.repository
        );
        let (all, earlier) =
            (&content.snapshots, Some(&*old.recovered_at).filter(|at| !at.is_empty()));
        let items = BTreeSet::from_iter(all.iter().map(|it| it.item.as_str()));
        let is_same =
            |item| from_backup::latest(all, item, at) == from_backup::latest(all, item, earlier);
        ensure!(
            !is_repeated || at.is_none() || items.into_iter().all(is_same),
            "this flock has been recovered as of {}. For another time, use a new flock, or restore the \
             volumes with `quelea backup restore PROJECT/ --from latest --at TIME`; to go on, leave out --at",
            earlier.unwrap_or("another time")
        );
        let begun = content.snapshots.iter().find(|own| own.id == old.recovered_from);
        if is_repeated && !old.recovering {
            return begun.cloned().context("the recovery of this flock has ended already");
        }
        let chosen = begun.or(from_backup::latest(&content.snapshots, FLOCK, at));
        let before = at.map(|at| format!(" from {at} or earlier")).unwrap_or_default();
        chosen.cloned().with_context(|| format!("{address} has no backup of a flock{before}"))
    };
    let access = repository::access(context, address, &request.options, old).await?;
    let check = |content: &RepositoryContent| choose(content).map(drop);
    let repository = repository::open(context, access, &request.options, false, check).await;
    let repository = repository.context("nothing was restored")?;
    let snapshot = choose(&repository.content)?;
    Ok((repository, snapshot))
}

async fn check_empty(context: &Context, settings: &BackupSettings) -> Result<()> {
    let apps = context.all_records("s/").await?;
    let is_foreign = |record: &&Record| {
        !record.is_tombstone() && !Key::parse(&record.key).is_some_and(|key| backup::is_own(&key))
    };
    let app = apps.iter().find(is_foreign).map(|app| format!("the app {}", &app.key[2..]));
    let volume = named::list(context).await?.pop();
    let volume = volume.map(|volume| format!("the volume {}", named::owner_of(&volume)));
    match app.or(volume).or(settings.enabled.then(|| "backups of its own".into())) {
        None => Ok(()),
        Some(what) => bail!(
            "a recovery needs a new, empty flock, but this one has {what}. To restore one volume, \
             use `quelea backup restore`"
        ),
    }
}

async fn download(
    repository: &Repository,
    snapshot: &BackupSnapshot,
    part: &str,
    to: &mut impl Write,
) -> Result<()> {
    let Repository { access, through, .. } = repository;
    let (path, body) =
        (routes::download_backup(escape(&snapshot.id), part), serde_json::to_vec(access)?);
    let mut body = through.endpoint.send(Method::POST, &path, full(body)).await?.into_body();
    while let Some(frame) = body.frame().await {
        let frame = frame.with_context(|| {
            format!("the download of the backup's {part} broke off; run the recovery again")
        })?;
        let written = to.write_all(&frame.into_data().unwrap_or_default());
        written.with_context(|| format!("cannot store the backup's {part} in $TMPDIR"))?;
    }
    Ok(())
}

fn parse(json: &[u8]) -> Result<(FlockState, Vec<Record>)> {
    let damaged = "the backup of the flock's state is damaged; choose an earlier one with --at";
    let state: FlockState = serde_json::from_slice(json).context(damaged)?;
    let newer =
        format!("the backup was made by quelea {}: recover it with that build", state.quelea);
    ensure!(state.version <= FlockState::VERSION, newer);
    let decode = |line: &String| hex::decode(line).and_then(|bytes| Record::decode(&bytes));
    let records: Vec<Record> =
        state.records.iter().map(decode).collect::<Option<_>>().context(damaged)?;
    ensure!(records.iter().all(|record| Key::parse(&record.key).is_some()), newer);
    Ok((state, records))
}

/// Gives the nodes access to the repository, with the old schedule but turned off.
async fn begin(
    context: &Context,
    repository: &Repository,
    snapshot: &BackupSnapshot,
    records: &[Record],
    (recovered_at, is_drill): (String, bool),
) -> Result<()> {
    let old = records.iter().find(|record| Key::parse(&record.key) == Some(Key::Backup));
    let old =
        old.and_then(|record| record.body.as_deref()).context("the backup has no settings")?;
    let settings = BackupSettings {
        enabled: false,
        repository: repository.access.repository.clone(),
        repository_id: repository.content.id.clone(),
        lineage: snapshot.lineage.clone(),
        credentials: repository::store(context, &repository.access).await?,
        recovered_from: snapshot.id.clone(),
        recovering: true,
        recovered_at,
        is_drill,
        work: None,
        ..BackupSettings::decode(old)?
    };
    let replace = |own: &mut BackupSettings| {
        *own = settings;
        Ok(())
    };
    schedule::update(context, replace).await.map(drop)
}

async fn finish(context: &Context, is_scheduled: bool) -> Result<()> {
    let settings = schedule::update(context, |settings| {
        if std::mem::take(&mut settings.recovering) && is_scheduled {
            (settings.enabled, settings.since_ms) = (true, setup::host::wall_ms());
        }
        Ok(())
    });
    let BackupSettings { enabled, is_drill, .. } = settings.await?;
    context.note(match enabled {
        _ if is_drill => "a drill makes no backups",
        true => "scheduled backups are on; the old flock must not write to this repository again",
        false => "scheduled backups are off; `quelea backup enable` turns them on",
    });
    Ok(())
}

/// The keys that the flock has or had.
async fn held(context: &Context, kind: &str) -> Result<BTreeSet<String>> {
    Ok(context.all_records(kind).await?.iter().map(|record| record.key.to_string()).collect())
}

/// Submits the records of one kind that the flock lacks, and returns their number.
async fn sign_anew(context: &Context, kind: &str, records: &[Record]) -> Result<usize> {
    let (held, operator, mut count) = (held(context, kind).await?, context.operator()?, 0);
    for record in records.iter().filter(|r| r.key.starts_with(kind) && !held.contains(&*r.key)) {
        if Key::parse(&record.key) == Some(Key::Sites) {
            context.note("other sites do not know the new flock's keys; join them again");
            continue;
        }
        let signed = operator.record(&record.key, None, record.body.as_deref().map(Vec::from));
        context
            .submit(&signed)
            .await
            .with_context(|| format!("{} was not restored", record.key))?;
        count += 1;
    }
    Ok(count)
}

async fn restore_secrets(
    context: &Context,
    state: &FlockState,
    summary: &mut Summary,
) -> Result<()> {
    let held = held(context, "x/").await?;
    for (key, value) in state.secrets.iter().filter(|(key, _)| !held.contains(*key)) {
        let failed = || format!("the secret {} was not restored", key.trim_start_matches("x/"));
        let value = zeroize::Zeroizing::new(hex::decode(value).with_context(failed)?);
        values::seal_for(context, key, &value, values::circle(&[])).await.with_context(failed)?;
        summary.records += 1;
    }
    // Only `quelea serve install` can make this one.
    let service =
        format!("{}/{}", records::backup::NAMESPACE, crate::flock::operator::SERVICE_SECRET);
    let missing = state
        .restricted
        .iter()
        .filter(|name| !held.contains(&format!("x/{name}")) && **name != service);
    summary.missing_secrets = missing.cloned().collect();
    if !summary.missing_secrets.is_empty() {
        context.note(format!(
            "these secrets were for some nodes only, and are not in the backup: {}. Set them with \
             `quelea secret set`",
            summary.missing_secrets.join(", ")
        ));
    }
    Ok(())
}

/// The apps that the flock lacks, by `NAMESPACE/APP`, with the constraints of the new secrets.
async fn pending_apps(
    context: &Context,
    apps: &Apps,
    summary: &mut Summary,
) -> Result<BTreeMap<String, Submission>> {
    let (held, mut pending) = (held(context, "s/").await?, BTreeMap::new());
    for app in apps.submissions() {
        let name = format!("{}/{}", app.namespace, app.app);
        if held.contains(&format!("s/{name}")) {
            continue;
        }
        let mut app = app.clone();
        app.require.retain(|condition| !condition.starts_with("node in "));
        let unreadable =
            |_| anyhow::anyhow!("this build cannot read the spec of {name}; upgrade it");
        let spec = app.spec().map_err(unreadable)?;
        match values::requirements(context, &spec).await {
            Ok(conditions) => app.require.extend(conditions),
            Err(error) if error.downcast_ref::<client::Error>().is_some() => return Err(error),
            // The service's own note names its command.
            Err(_) if app.stopped && app.namespace == records::backup::NAMESPACE => {}
            Err(error) => summary.stop(
                &name,
                &format!(
                    "{error}. Set it, then deploy the app again (`quelea app spec {name}` prints \
                     it)"
                ),
            ),
        }
        pending.insert(name, app);
    }
    Ok(pending)
}

/// A private directory that is removed when dropped.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        // The system's cleaning of temporary files takes what remains.
        let _ = fstree::remove(&self.0);
    }
}

/// Uploads the images that no registry has. Returns why some were not, by manifest digest.
async fn restore_images(
    context: &Context,
    (repository, snapshot): (&Repository, &BackupSnapshot),
    records: &[Record],
) -> Result<BTreeMap<String, String>> {
    let mut images = backup::images(records)?;
    images.retain(|_, image: &mut ImageRecord| image.origin.is_empty());
    let mut failures = BTreeMap::new();
    if images.is_empty() {
        return Ok(failures);
    }
    let name = format!("quelea-recover-{}-{}", std::process::id(), setup::host::wall_ms());
    let path = std::env::temp_dir().join(name);
    let created = std::fs::DirBuilder::new().mode(0o700).create(&path);
    let dir = created.map(|()| TempDir(path)).context("cannot create a directory in $TMPDIR")?;
    let mut options = File::options();
    let mut tar =
        options.read(true).write(true).create_new(true).mode(0o600).open(dir.0.join("tar"))?;
    download(repository, snapshot, "images", &mut tar).await?;
    unpack(&mut tar, &dir.0).context("cannot unpack the backup's images in $TMPDIR")?;
    for (digest, image) in images {
        let open = |blob: &BlobRef| {
            let file = File::open(dir.0.join(blob.digest.hex()));
            file.with_context(|| format!("the backup lacks its {} {}", blob.kind, blob.digest))
        };
        if let Err(error) = send_missing(context, &image, open).await {
            let reason = format!("the image {} was not restored: {error:#}", image.reference);
            failures.insert(digest, reason);
        }
    }
    Ok(failures)
}

/// Writes the files of a tar that are named like blobs into one directory.
fn unpack(tar: &mut File, dir: &Path) -> Result<()> {
    tar.rewind()?;
    for entry in tar::Archive::new(&*tar).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if hex::decode(&name).is_some_and(|digest| digest.len() == 32) {
            std::io::copy(&mut entry, &mut File::create(dir.join(name))?)?;
        }
    }
    Ok(tar.set_len(0)?)
}
