//! Asks the nodes of named volumes who writes them, for the planner's rules (ADR 045).

use std::path::{Path, PathBuf};

use anyhow::Result;
use client::types::{NamedVolume, VolumeWriters};
use client::{ErrorCode, routes};
use compact::{BTreeMap, BTreeSet};
use planner::{App, DesiredState, HazardKind, VolumeState, Writer};
use records::Submission;
use sched::volume::databases::{DIRECTORIES_MAX, ENTRIES_MAX, MARKERS};
use sched::{Owner, Spec};

use crate::app::spec::tables;
use crate::release::{Release, State};
use crate::volumes::named;
use ops_context::context::Context;

/// Fills in [`DesiredState::volumes`]. A volume that has only one pod costs no request of its own.
pub async fn inspect(context: &Context, state: &State, wanted: &mut DesiredState) -> Result<()> {
    inspect_with_copies(context, state, wanted, &BTreeMap::new()).await
}

/// As [`inspect`], if volumes are about to get these directories of this machine.
pub async fn inspect_with_copies(
    context: &Context,
    state: &State,
    wanted: &mut DesiredState,
    copies: &BTreeMap<Owner, PathBuf>,
) -> Result<()> {
    let written = |spec: &Spec| {
        Vec::from_iter(spec.named_volumes().map(|it| it.0).filter(|it| spec.writes_at(it, "")))
    };
    let owners =
        BTreeSet::from_iter(wanted.apps.iter().flat_map(|app| &app.spec).flat_map(written));
    let listed = if owners.is_empty() { Vec::new() } else { named::list(context).await? };
    let mut volumes = BTreeMap::new();
    for owner in owners {
        let own = Vec::from_iter(
            wanted
                .apps
                .iter()
                .filter(|app| app.spec.as_ref().is_some_and(|it| it.writes_at(&owner, ""))),
        );
        let is_contested = |volume: &&NamedVolume| {
            own.len() > 1
                || own[0].pods_and_surge() != (1, 0)
                || !volume.shared_with.is_empty()
                || volume
                    .apps
                    .iter()
                    .any(|it| format!("{}/{}", it.namespace, it.app) != own[0].name)
        };
        let answer =
            match listed.iter().find(|it| named::owner_of(it) == owner).filter(is_contested) {
                Some(volume) => ask(context, volume).await?,
                None => Some(Default::default()),
            };
        // Without all writers, the submission must not claim to know them.
        let Some((mut answer, is_unread)) = answer else { return Ok(()) };
        answer.databases.extend(copies.get(&owner).into_iter().flat_map(|it| local_databases(it)));
        let mut volume = state_of(&owner, answer, is_unread, &wanted.apps);
        volume.writers.retain(|name, _| !state.apps.get(name).is_some_and(|it| it.has_completed()));
        volumes.insert(format!("{}/{}", owner.namespace, owner.app), volume);
    }
    wanted.volumes = Some(volumes);
    Ok(())
}

/// What a node will find in a copy of this directory.
fn local_databases(root: &Path) -> Vec<(String, String)> {
    let (mut found, mut dirs) = (Vec::new(), vec![PathBuf::new()]);
    for next in 0..DIRECTORIES_MAX {
        let Some(dir) = dirs.get(next).cloned() else { break };
        let has = |name| root.join(&dir).join(name).exists();
        if let Some((server, _)) = MARKERS.iter().find(|(_, names)| names.split(' ').any(has)) {
            found.push((dir.display().to_string(), (*server).to_owned()));
            continue;
        }
        let entries = root.join(&dir).read_dir().into_iter().flatten().take(ENTRIES_MAX).flatten();
        let inner = entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
        dirs.extend(inner.map(|it| dir.join(it.file_name())));
    }
    found
}

/// Also returns whether the volume's own node has failed to answer. `None` from an older node.
async fn ask(context: &Context, volume: &NamedVolume) -> Result<Option<(VolumeWriters, bool)>> {
    let (path, node) =
        (routes::volume_writers(&volume.namespace, &volume.name), volume.reader.as_ref());
    if let Some(node) = node {
        match async { anyhow::Ok(context.reach(node).await?.get(&path).await?) }.await {
            Ok(answer) => return Ok(Some((answer, false))),
            Err(error) if named::code_of(&error) == Some(ErrorCode::NoSuchRoute) => {
                return Ok(None);
            }
            Err(_) => {}
        }
    }
    match context.endpoint.get(&path).await {
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(None),
        answer => Ok(Some((answer?, node.is_some()))),
    }
}

/// What the wanted versions declare replaces what the deployed ones do.
pub fn state_of(
    owner: &Owner,
    answer: VolumeWriters,
    is_unread: bool,
    wanted: &[App],
) -> VolumeState {
    let others = answer.apps.iter().filter(|(name, _)| wanted.iter().all(|app| app.name != **name));
    let declared = wanted.iter().filter_map(|app| app.spec.as_ref()?.declares_exclusive(owner));
    let whole = |reason: &str| [(String::new(), reason.to_owned())].into();
    let exclusive = match declared.chain(others.filter_map(|(_, app)| app.exclusive)).max() {
        Some(true) => whole("the volume is declared exclusive"),
        Some(false) => BTreeMap::new(),
        None if is_unread => whole("its node does not answer, and it may hold a database"),
        None => {
            let reason = |server| {
                format!(
                    "it holds a data directory of {server}, which a second server would destroy"
                )
            };
            answer.databases.into_iter().map(|(dir, server)| (dir, reason(server))).collect()
        }
    };
    let running =
        answer.apps.into_iter().filter(|(_, it)| !it.stopped && !it.directories.is_empty());
    let writers = running.map(|(name, it)| {
        (name, Writer { directories: it.directories, co_writers: it.co_writers })
    });
    VolumeState { exclusive, writers: writers.collect() }
}

/// Checks another number of replicas, and returns the version with that consent.
pub async fn admit(context: &Context, scaled: Submission, force: &[String]) -> Result<Submission> {
    if !scaled.spec().is_ok_and(|spec| spec.writes_named_volume()) {
        return Ok(scaled);
    }
    let release = Release::of_app(context, scaled.clone()).await?;
    release.check(context, force)?;
    Ok(release.updates().next().cloned().unwrap_or(scaled))
}

/// A one-off job gets a volume read-only where it would be a further writer without consent. Most
/// commands are clients, which need no more.
pub async fn admit_one_off(
    context: &Context,
    job: Submission,
    app: &Submission,
    force: &[String],
) -> Result<Submission> {
    let new = App::wanted(job.clone());
    let Some(spec) = new.spec.as_ref().filter(|it| it.writes_named_volume()) else {
        return Ok(job);
    };
    let mut wanted = DesiredState { apps: vec![new.clone()], ..DesiredState::default() };
    inspect(context, &State::around(context, &new).await?, &mut wanted).await?;
    let Some(volumes) = wanted.volumes else { return Ok(job) };
    let (name, word) = (format!("{}/{}", app.namespace, app.app), HazardKind::Writers.word());
    let (mut document, mut co_writers) = (job.document.parse::<toml::Table>()?, Vec::new());
    for (owner, entry) in spec.named_volumes() {
        let volume = format!("{}/{}", owner.namespace, owner.app);
        let Some(state) = volumes.get(&volume) else { continue };
        // The node keeps it apart from the runs of its own cron app.
        let is_idle = |other: &String| {
            *other == name && app.spec().is_ok_and(|it| it.kind.is_work() || it.replicas == 0)
        };
        for (other, writer) in state.writers.iter().filter(|(other, _)| !is_idle(other)) {
            let pair = (volume.clone(), other.clone());
            let has_consent = force.iter().any(|it| it == word)
                || writer.co_writers.contains(&name)
                || app.co_writers.iter().flatten().any(|it| *it == pair);
            let reason = state.reason(&volume, &new, |dir| writer.directories.contains(dir));
            let Some(reason) =
                reason.or(app.retired.then_some("this app is retired")).filter(|_| !has_consent)
            else {
                co_writers.push(pair);
                continue;
            };
            context.reporter().warn(&format!(
                "the command gets volume {volume} read-only, because {other} writes it and \
                 {reason}; to write, run `quelea stop {other}` first, or pass --force {word}"
            ));
            let mounts = tables(&mut document, "container").flat_map(|it| tables(it, "mounts"));
            for mount in mounts.filter(|it| it["volume"].as_str() == Some(&entry.name)) {
                mount.insert("read_only".into(), true.into());
            }
            break;
        }
    }
    Ok(Submission {
        document: document.to_string(),
        co_writers: Some(co_writers),
        writing_pods: 1,
        ..job
    })
}
