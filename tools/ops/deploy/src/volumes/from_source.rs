//! Restores volumes from their [`sources`], while their apps are stopped.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::types::AppPhase;
use compact::{BTreeMap, BTreeSet};
use records::Submission;
use records::backup::item_of;
use sched::Owner;

use super::sources::{self, Source, Sources};
use super::{from_backup, mounted, named, restore};
use crate::app::deployment::Deployment;
use crate::app::submit::submit;
use crate::app::wait::{WaitOptions, wait};
use crate::app::{stack, stop};
use crate::backup::schedule;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;
use ops_context::lease::{self, Operation};
use ops_context::text;

pub struct Request {
    /// A [`Source::id`]; otherwise the newest good source of each volume.
    pub id: Option<String>,
    pub at_ms: Option<u64>,
    /// The project that gets the files, if it is not their own.
    pub into: Option<String>,
    pub node: Option<String>,
    pub overwrite: bool,
    pub timeout: Duration,
}

struct Step<'a> {
    from: Owner,
    to: Owner,
    source: &'a Source,
}

/// Returns the source of each restored volume.
pub async fn restore(
    context: &Context,
    found: &Sources,
    request: &Request,
) -> Result<BTreeMap<String, Source>> {
    if let Some(node) = &request.node {
        context.reach(node).await?;
    }
    let steps = choose(context, found, request, u64::MAX).await?;
    let apps = users(context, &Vec::from_iter(steps.iter().map(|step| &step.to))).await?;
    let names = BTreeSet::from_iter(apps.iter().map(|it| format!("{}/{}", it.namespace, it.app)));
    let volume = steps.first().map(|step| step.to.to_string()).unwrap_or_default();
    let project = request.into.as_ref().or(found.project.as_ref());
    let name = format!("the restore of {}", project.unwrap_or(&volume));
    let work = Box::pin(replace(context, found, request, steps, apps));
    if names.is_empty() {
        return work.await;
    }
    let advice = format!(
        "repeat its `quelea backup restore`, or go on with the present files: `quelea start {}`",
        Vec::from_iter(names.iter().map(String::as_str)).join(" ")
    );
    lease::hold(context, &Operation { name, advice, apps: names }, work).await
}

/// Returns the refusal that `--from latest` would get for its choice of sources.
pub async fn check_latest(context: &Context, found: &Sources, request: Request) -> Result<()> {
    let request = Request { id: None, overwrite: true, ..request };
    choose(context, found, &request, u64::MAX).await.map(drop)
}

/// Stops the apps, takes the steps, and starts the apps again.
async fn replace<'a>(
    context: &Context,
    found: &'a Sources,
    request: &Request,
    mut steps: Vec<Step<'a>>,
    apps: Vec<Submission>,
) -> Result<BTreeMap<String, Source>> {
    let begun =
        apps.iter().filter(|app| app.stopped_for_restore).map(|app| app.restore_sources_ms).max();
    // The clocks of this machine and of the nodes may differ. Backups have whole seconds.
    let now_ms = setup::host::wall_ms() - 1000;
    let newest_ms = found.volumes.values().flatten().map(|it| it.time_ms).fold(now_ms, u64::max);
    let restore_sources_ms = begun.unwrap_or(newest_ms);
    if request.id.is_none()
        && request.at_ms.is_none()
        && steps.iter().any(|it| it.source.time_ms > restore_sources_ms)
    {
        context.note(
            "an earlier restore is unfinished, so the sources that were made since are passed over",
        );
        steps = choose(context, found, request, restore_sources_ms).await?;
    }
    // An earlier attempt may have restored some of the volumes.
    let is_resumed = apps.iter().any(|app| app.stopped);
    let mut restored = BTreeMap::new();
    let result = async {
        for app in apps.iter().filter(|app| !app.stopped) {
            context.note(format!("stopping {}/{} for the restore", app.namespace, app.app));
            submit(
                context,
                Submission {
                    stopped: true,
                    stopped_for_restore: true,
                    restore_sources_ms,
                    run: 0,
                    ..app.clone()
                },
            )
            .await?;
        }
        for app in &apps {
            stop::gone(context, &app.namespace, Some(&app.app), request.timeout.as_secs()).await?;
        }
        for step in &steps {
            apply(context, step, request).await?;
            restored.insert(step.to.to_string(), step.source.clone());
        }
        anyhow::Ok(())
    };
    let Err(error) = result.await else {
        let has_newer = |it: &Step<'_>| {
            found.volumes[&it.from]
                .iter()
                .any(|own| own.backup.is_some() && own.time_ms > it.source.time_ms)
        };
        if request.into.is_none() && steps.iter().any(has_newer) {
            context.note("the newest backup is still of the replaced data; once you have checked the result, run `quelea backup now`");
        }
        note_later_jobs(context, &steps).await?;
        if let Some(project) = &request.into {
            context.note(format!(
                "the secrets of {project} are unchanged, but a restored database has the passwords \
                 of its source; if the apps cannot log in, change them in the database"
            ));
        }
        return start(context, &apps, Some(request.timeout))
            .await
            .map(|()| restored)
            .context("the data is restored");
    };
    if !restored.is_empty() || is_resumed {
        let done =
            String::from_iter(restored.keys().map(|name| format!("{name} is restored, but ")));
        bail!(
            "{done}{error:#}\nthe apps stay stopped; repeat the command, or start them with `quelea start`"
        );
    }
    start(context, &apps, None).await.with_context(|| format!("{error:#}"))?;
    Err(error.context("nothing was restored, and the apps start again"))
}

/// A migration that has completed does not run again by itself, although its effect is gone.
async fn note_later_jobs(context: &Context, steps: &[Step<'_>]) -> Result<()> {
    for namespace in BTreeSet::from_iter(steps.iter().map(|step| &step.to.namespace)) {
        let own = steps.iter().filter(|step| step.to.namespace == *namespace);
        let time_ms = own.map(|step| step.source.time_ms).min().unwrap_or(0);
        let route = format!("{}?namespace={namespace}", client::routes::apps());
        let apps: Vec<client::types::App> = context.endpoint.get(&route).await?;
        for job in crate::app::stack::members(context, [namespace.as_str()].into()).await? {
            let version = &job.submission;
            let has_completed = apps
                .iter()
                .any(|it| it.app == version.app && it.phase == client::types::AppPhase::Completed);
            // A release repeats the records of jobs that it does not run.
            let ran_ms =
                if version.revision_ms == 0 { job.record.at_ms } else { version.revision_ms };
            if has_completed
                && ran_ms.max(version.restarted_ms) > time_ms
                && job.spec.as_ref().is_some_and(|it| it.runs_as().is_none())
            {
                let name = job.name();
                context.reporter().warn(&format!(
                    "the restored data is from before job {name} ran, so it lacks what that has done; \
                     `quelea restart {name}` runs it again"
                ));
            }
        }
    }
    Ok(())
}

/// What to do about an app that an unfinished restore has stopped.
pub async fn stop_advice(context: &Context, app: &str) -> Option<String> {
    let (namespace, name) = split_namespace(app);
    let now = Deployment::get(context, namespace, name).await.ok()?;
    now.newest.stopped_for_restore.then(|| {
        format!(
            "  a restore has stopped it. If that was interrupted, repeat it, or go on with the \
             present files: `quelea start {namespace}/{name}`"
        )
    })
}

/// Retained data stops being a source when it is restored, so its restore cannot be repeated.
async fn unfinished_advice(context: &Context, volume: &Owner) -> Option<String> {
    let apps = users(context, &[volume]).await.ok()?;
    let stopped = apps.iter().filter(|it| it.stopped_for_restore);
    let names = Vec::from_iter(stopped.map(|it| format!("{}/{}", it.namespace, it.app))).join(" ");
    (!names.is_empty()).then(|| {
        format!(
            "\nan unfinished restore has stopped its apps. If that one had this source, the data \
             is restored, and only the start is left: `quelea start {names}`"
        )
    })
}

/// Finds a source for each volume, or refuses.
async fn choose<'a>(
    context: &Context,
    found: &'a Sources,
    request: &Request,
    until_ms: u64,
) -> Result<Vec<Step<'a>>> {
    ensure!(
        request.id.is_none() || found.project.is_none(),
        "a source belongs to one volume; for a project, use --from latest, if need be with --at"
    );
    ensure!(request.id.is_none() || request.at_ms.is_none(), "--at goes only with --from latest");
    let existing = match request.into.as_ref().or(found.project.as_ref()) {
        Some(project) => Some(sources::volumes_of(context, project).await?),
        None => None,
    };
    let (items, mut steps) = (schedule::overview(context).await?.items, Vec::new());
    let option = request.into.as_ref().map_or("--from".into(), |it| format!("--into {it} --from"));
    for (from, all) in &found.volumes {
        let namespace = request.into.clone().unwrap_or_else(|| from.namespace.clone());
        let to = Owner { namespace, ..from.clone() };
        let is_skipped = items.iter().any(|it| it.item == item_of(from) && it.state == "skipped");
        if existing.as_ref().is_some_and(|all| !all.contains(&to)) {
            context.note(format!("{from} is left out, because there is no {to} now"));
            continue;
        } else if is_skipped && found.project.is_some() {
            context.note(format!("{to} keeps its files, because {from} is left out of backups"));
            continue;
        }
        let all = Vec::from_iter(
            all.iter().filter(|it| it.time_ms <= until_ms && (it.backup.is_some() || to == *from)),
        );
        let source = match &request.id {
            Some(id) => all
                .iter()
                .copied()
                .find(|it| it.id == *id || it.backup.as_ref().is_some_and(|it| it.id == *id)),
            None => found
                .check_complete()
                .and_then(|()| sources::latest(from, &all, request.at_ms, &option))?,
        };
        let Some(source) = source else {
            found.check_complete()?;
            let what = request.id.as_deref().unwrap_or(if request.at_ms.is_some() {
                "of that time or earlier"
            } else {
                "that is complete"
            });
            let unfinished = unfinished_advice(context, &to).await.unwrap_or_default();
            return Err(missing(format!(
                "{from} has no source {what}; see `quelea backup restore {from} --list`{unfinished}"
            )));
        };
        if let Some(newer) = all
            .first()
            .filter(|it| it.id != source.id && request.id.is_none() && request.at_ms.is_none())
        {
            context.note(format!(
                "{from}: the newer source {} is passed over: {}",
                newer.id, newer.note
            ));
        }
        ensure!(
            source.backup.is_none()
                || request.overwrite
                || !mounted::kind_of(context, &to).await?.is_mounted(),
            "volume {to} is replicated or on a server, and its present files are kept only if a node has \
             room; accept that with --overwrite"
        );
        ensure!(
            source
                .copy
                .as_ref()
                .zip(request.node.as_ref())
                .is_none_or(|(copy, node)| copy.node == *node),
            "{} is restored on its own node; leave out --on, or name a backup",
            source.id
        );
        steps.push(Step { from: from.clone(), to, source });
    }
    if steps.is_empty() {
        found.check_complete()?;
        bail!("there is no volume to restore into; deploy the project first, or name one volume");
    }
    // A copy fixes its node, which the other volumes of its apps then join.
    steps.sort_by_key(|step| (step.source.copy.is_none(), !step.to.is_named()));
    Ok(steps)
}

/// The apps that use the volumes, and are to run afterwards.
async fn users(context: &Context, restored: &[&Owner]) -> Result<Vec<Submission>> {
    let is_restored = |owner: Owner| restored.contains(&&owner);
    let volumes = named::list(context).await?;
    let guests =
        volumes.iter().filter(|it| is_restored(named::owner_of(it))).flat_map(|it| &it.apps);
    let namespaces = BTreeSet::from_iter(
        restored.iter().map(|it| &*it.namespace).chain(guests.map(|it| &*it.namespace)),
    );
    let mut apps = Vec::new();
    for member in stack::members(context, namespaces).await? {
        let Submission { namespace, app, .. } = &member.submission;
        let now = Deployment::get(context, namespace, app).await?;
        let version = now.in_effect()?;
        let has_replica = restored
            .iter()
            .any(|it| !it.is_named() && (&it.namespace, &it.app) == (namespace, app));
        let mounts =
            version.spec().is_ok_and(|it| it.named_volumes().any(|(own, _)| is_restored(own)));
        // A start would run a completed job again.
        let runs = !version.stopped && now.phase() != AppPhase::Completed;
        if (has_replica || mounts) && (runs || version.stopped_for_restore) {
            apps.push(version);
        }
    }
    Ok(apps)
}

async fn apply(
    context: &Context,
    Step { from, to, source }: &Step<'_>,
    request: &Request,
) -> Result<()> {
    let (Source { id, kind, .. }, age) = (source, text::age(source.time_ms));
    context.note(format!("restoring {to} from {id} ({kind}, {age} old)"));
    if let Some(backup) = &source.backup {
        let request = from_backup::Request {
            snapshot: request.id.clone(),
            new_name: Some(to.clone()),
            node: request.node.clone(),
            overwrite: request.overwrite,
            ..from_backup::Request::of(from)
        };
        from_backup::restore_snapshot(context, &request, backup).await?;
    } else if let Some(copy) = &source.copy {
        restore::restore_copy(context, copy).await?;
    }
    Ok(())
}

/// All are submitted first, because one may wait for another.
async fn start(context: &Context, apps: &[Submission], timeout: Option<Duration>) -> Result<()> {
    let (mut records, mut failures) = (Vec::new(), Vec::new());
    for Submission { namespace, app, .. } in apps {
        let submitted = async {
            let now = Deployment::get(context, namespace, app).await?;
            if now.newest.stopped_for_restore {
                records.push(submit(context, now.started(context).await?).await?);
            }
            anyhow::Ok(())
        };
        failures.extend(
            submitted.await.err().map(|it| format!("{namespace}/{app} stays stopped: {it:#}")),
        );
    }
    let options = WaitOptions {
        detach: timeout.is_none(),
        timeout: timeout.unwrap_or_default(),
        progress: Box::new(|_, _| {}),
    };
    for record in &records {
        let outcome = wait(context, record, &options).await?;
        let name = outcome.name();
        failures.extend(
            (!outcome.is_success())
                .then(|| format!("{name} is not ready; see `quelea why {name}`")),
        );
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
