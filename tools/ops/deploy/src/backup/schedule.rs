//! The settings of scheduled backups, and their state.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{BackupItem, BackupObstacle, Backups, Nodes, RepositoryContent};
use compact::BTreeMap;
use records::Key;
use records::backup::{self, BackupSettings, KEEP_UNITS, NAMESPACE, item_of};
use records::sealed::SealedValue;
use sched::Owner;

use super::repository::{self, Options, or_too_old};
use ops_context::context::Context;
use ops_context::failure::missing;
use ops_objects::values;

const DAY_MS: u64 = 24 * 3_600_000;
const EVERY_S_MIN: u64 = 60;
const EVERY_S_MAX: u64 = 366 * 24 * 3600;
const DEFAULT_KEEP: [(&str, u32); 4] = [("last", 3), ("daily", 7), ("weekly", 4), ("monthly", 6)];
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may take to list its obstacles, which includes measuring its volumes.
const OBSTACLES_TIMEOUT: Duration = Duration::from_secs(20);

pub const DRILL_REFUSAL: &str = "this flock is a drill, and the repository belongs to another \
    one; for backups of its own, run `quelea backup enable` with a new repository";

/// Changes to the settings. What is not given keeps its value.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    pub repository: Option<String>,
    pub every_s: Option<u64>,
    /// `HH:MM`, or `any`.
    pub at: Option<String>,
    /// `UNIT=N` each. They replace all earlier rules.
    pub keep: Vec<String>,
}

/// How a volume is backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Auto,
    Live,
    Skip,
}

/// Returns the settings; the default if backups were never enabled.
pub async fn settings(context: &Context) -> Result<BackupSettings> {
    let last = context.record(&Key::Backup.to_string()).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    Ok(body.map(BackupSettings::decode).transpose()?.unwrap_or_default())
}

/// Signs a change of the newest settings, and returns the result.
pub async fn update(
    context: &Context,
    change: impl FnOnce(&mut BackupSettings) -> Result<()>,
) -> Result<BackupSettings> {
    let key = Key::Backup.to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let old = body.map(BackupSettings::decode).transpose()?.unwrap_or_default();
    let mut new = old.clone();
    change(&mut new)?;
    if new != old {
        let body = new.encode();
        ensure!(
            body.len() <= gossip::BODY_MAX_BYTES,
            "too many volumes are set to --live or --skip; reset some with `quelea backup volume \
             NAME --auto`"
        );
        context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
    }
    Ok(new)
}

fn apply(changes: &Changes, settings: &mut BackupSettings) -> Result<()> {
    if let Some(every_s) = changes.every_s {
        ensure!((EVERY_S_MIN..=EVERY_S_MAX).contains(&every_s), "--every must be from 1m to 366d");
        settings.every_ms = every_s * 1000;
    } else if settings.every_ms == 0 {
        settings.every_ms = DAY_MS;
    }
    if let Some(at) = &changes.at {
        let wrong = || format!("--at {at:?} is not a time of day: write HH:MM in UTC, or `any`");
        settings.at_minute = (at != "any").then(|| minute(at).with_context(wrong)).transpose()?;
    }
    let every_ms = settings.every_ms;
    ensure!(
        settings.at_minute.is_none()
            || DAY_MS.is_multiple_of(every_ms)
            || every_ms.is_multiple_of(DAY_MS),
        "with --at, --every must be whole days or divide a day, such as 6h; or pass --at any"
    );
    if !changes.keep.is_empty() {
        settings.keep = changes.keep.iter().map(|rule| keep_rule(rule)).collect::<Result<_>>()?;
    } else if settings.keep.is_empty() {
        settings.keep = DEFAULT_KEEP.map(|(unit, count)| (unit.to_owned(), count)).into();
    }
    Ok(())
}

fn minute(text: &str) -> Option<u32> {
    let (hour, minute) = text.split_once(':')?;
    let (hour, minute): (u32, u32) = (hour.parse().ok()?, minute.parse().ok()?);
    (hour < 24 && minute < 60).then(|| hour * 60 + minute)
}

fn keep_rule(rule: &str) -> Result<(String, u32)> {
    match rule.split_once('=').map(|(unit, count)| (unit, count.parse())) {
        Some((unit, Ok(count @ 1..))) if KEEP_UNITS.contains(&unit) => Ok((unit.into(), count)),
        _ => bail!(
            "--keep {rule:?} is not a rule: write UNIT=N with N at least 1 and one of the units {}",
            KEEP_UNITS.join(", ")
        ),
    }
}

/// Checks or creates the repository, and turns the schedule on.
///
/// # Errors
/// A setting is invalid, or the repository cannot be used. Nothing is changed then.
pub async fn enable(
    context: &Context,
    changes: &Changes,
    options: &Options,
) -> Result<BackupSettings> {
    let old = settings(context).await?;
    apply(changes, &mut old.clone())?;
    let address = changes.repository.as_ref().unwrap_or(&old.repository);
    ensure!(!address.is_empty(), "name the repository; see `quelea backup enable --help`");
    ensure!(!old.is_drill || *address != old.repository, DRILL_REFUSAL);
    let own_id = context.bundle()?.info.id;
    let lineage = if old.lineage.is_empty() { own_id.clone() } else { old.lineage.clone() };
    let check = |content: &RepositoryContent| {
        ensure!(!old.is_drill || content.id != old.repository_id, DRILL_REFUSAL);
        let is_own = |id: &String| *id == lineage || *id == own_id;
        ensure!(
            content.snapshots.iter().all(|snapshot| is_own(&snapshot.lineage)),
            "the repository {address} holds the backups of another flock, which this one's would \
             replace over time. Use another path, or restore that flock with `quelea backup recover`"
        );
        ensure!(
            !old.recovering || content.id != old.repository_id,
            "the recovery from {address} is unfinished; run `quelea backup recover` again"
        );
        Ok(())
    };
    let access = repository::access(context, address, options, &old).await?;
    let opened = repository::open(context, access, options, true, check).await;
    let opened = opened.context("the backup settings are unchanged")?;
    if opened.content.is_new {
        context.note(format!(
            "created the repository {address}. Keep its password outside the flock too: without it, \
             the backups cannot be read"
        ));
    }
    let credentials = repository::store(context, &opened.access).await?;
    let new = update(context, |settings| {
        if !settings.enabled || settings.repository_id != opened.content.id {
            settings.since_ms = setup::host::wall_ms();
        }
        (settings.enabled, settings.recovering, settings.is_drill) = (true, false, false);
        (settings.repository, settings.repository_id) = (address.clone(), opened.content.id);
        (settings.lineage, settings.credentials) = (lineage, credentials);
        settings.request += 1;
        apply(changes, settings)
    });
    let new = new.await?;
    for name in old.credentials.keys().filter(|name| !new.credentials.contains_key(*name)) {
        let last = context.record(&Key::Sealed(NAMESPACE, name).to_string()).await?;
        if let Some(last) = last.filter(|last| !last.is_tombstone()) {
            values::delete(context, &last).await?;
        }
    }
    warn_of_gaps(context).await?;
    Ok(new)
}

/// Names what the backups will lack.
async fn warn_of_gaps(context: &Context) -> Result<()> {
    let is_restricted = |record: &&gossip::Record| {
        let sealed = record.body.as_deref().and_then(|body| SealedValue::decode(body).ok());
        record.key.matches('/').count() == 2
            && sealed.is_some_and(|sealed| !sealed.circle().admits("", &BTreeMap::new()))
    };
    let secrets = context.records("x/").await?;
    let names = secrets.iter().filter(is_restricted).map(|r| r.key.trim_start_matches("x/"));
    let names = Vec::from_iter(names);
    if !names.is_empty() {
        context.note(format!(
            "these secrets are for some nodes only and are not backed up, because every node can \
             read the repository: {}. Keep their values elsewhere",
            names.join(", ")
        ));
    }
    let items = overview(context).await?.items;
    let is_volume = |item: &&BackupItem| backup::owner_of(&item.item).is_some();
    for (node, there) in repository::runners(context).await? {
        if !items.iter().filter(is_volume).any(|item| item.node == node) {
            continue;
        }
        let path = routes::backup_obstacles();
        let asked = there.endpoint.get::<Vec<BackupObstacle>>(&path);
        match tokio::time::timeout(OBSTACLES_TIMEOUT, asked).await {
            Ok(Ok(obstacles)) => obstacles.iter().for_each(|BackupObstacle { item, reason }| {
                context.note(format!("{item} cannot be backed up: {reason}"));
            }),
            _ => context.note(format!(
                "{node} did not say whether its volumes can be backed up; see `quelea backup ls`"
            )),
        }
    }
    Ok(())
}

fn check_configured(settings: &BackupSettings) -> Result<()> {
    ensure!(
        !settings.repository.is_empty(),
        "scheduled backups are not set up; see `quelea backup enable --help`. For a backup to a \
         directory that is named like a subcommand, write ./NAME"
    );
    Ok(())
}

/// Turns the schedule off. A backup that is running ends by itself.
pub async fn disable(context: &Context) -> Result<BackupSettings> {
    update(context, |settings| {
        settings.enabled = false;
        check_configured(settings)
    })
    .await
}

/// Records how a volume is backed up.
pub async fn choose(context: &Context, owner: &Owner, choice: Choice) -> Result<BackupSettings> {
    let (item, items) = (item_of(owner), overview(context).await?.items);
    update(context, |settings| {
        check_configured(settings)?;
        let was_chosen = settings.live.remove(&item) | settings.skip.remove(&item);
        if !was_chosen && items.iter().all(|own| own.item != item) {
            return Err(missing(format!("no volume {owner}; see `quelea backup ls`")));
        }
        match choice {
            Choice::Auto => {}
            Choice::Live => settings.live.extend([item]),
            Choice::Skip => settings.skip.extend([item]),
        }
        Ok(())
    })
    .await
}

/// Returns the items that the operator may read.
pub async fn overview(context: &Context) -> Result<Backups> {
    context.endpoint.get(&routes::backups()).await.map_err(or_too_old)
}

/// Makes everything due, and returns the number of that request. See [`BackupSettings::work`].
pub async fn request(context: &Context, work: Option<&str>) -> Result<u64> {
    if work.is_some() {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        // Such a node would answer the request without that work.
        let old = nodes.nodes.iter().find(|it| it.state == "alive" && it.version == "0.1.0");
        ensure!(
            old.is_none(),
            "a node's build cannot check backups: run `quelea node upgrade --all` first"
        );
    }
    let raise = |settings: &mut BackupSettings| {
        check_configured(settings)?;
        ensure!(!settings.is_drill, DRILL_REFUSAL);
        ensure!(settings.enabled, "the schedule is off; turn it on with `quelea backup enable`");
        settings.request += 1;
        settings.work = work.map(|work| (work.into(), settings.request));
        Ok(())
    };
    Ok(update(context, raise).await?.request)
}

/// Keeps a node that takes the repository over later from doing a request's work again.
pub async fn end_work(context: &Context) -> Result<()> {
    let clear = |settings: &mut BackupSettings| {
        settings.work = None;
        Ok(())
    };
    update(context, clear).await.map(drop)
}

/// Waits until the live nodes have answered a request. Each of their steps has a deadline.
pub async fn wait(context: &Context, request: u64) -> Result<Vec<BackupItem>> {
    loop {
        let Backups { enabled, items } = overview(context).await?;
        ensure!(enabled, "the schedule was turned off before the backup ended");
        let is_open = |item: &BackupItem| {
            item.node_alive && item.state != "skipped" && item.request < request
        };
        if !items.iter().any(is_open) {
            return Ok(items);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_keep_their_values_and_refuse_nonsense() {
        let mut settings = BackupSettings::default();
        let at = |text: &str| Changes { at: Some(text.into()), ..Changes::default() };
        let every = |every_s| Changes { every_s: Some(every_s), ..Changes::default() };
        let keep = |rule: &str| Changes { keep: vec![rule.into()], ..Changes::default() };
        apply(&at("03:30"), &mut settings).unwrap();
        apply(&keep("daily=2"), &mut settings).unwrap();
        assert_eq!((settings.every_ms, settings.at_minute), (DAY_MS, Some(210)));
        assert_eq!(settings.keep, [("daily".into(), 2)].into());
        let wrong = [at("24:00"), at("3"), every(59), every(7 * 3600), every(u64::MAX)];
        for wrong in wrong.into_iter().chain(["daily=0", "daily", "days=1"].map(keep)) {
            assert!(apply(&wrong, &mut settings.clone()).is_err(), "{wrong:?}");
        }
        apply(&Changes { every_s: Some(7 * 3600), ..at("any") }, &mut settings).unwrap();
        assert_eq!(settings.at_minute, None);
    }
}
