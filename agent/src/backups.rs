//! Scheduled backups with restic, which runs in a pod. See ADR 026.
//!
//! [`schedule`] decides what is due. A node backs up the [`volume`]s that it holds, and the
//! mounted volumes of its pods. One node also backs up the [`flock`]'s state and does the
//! [`upkeep`]; [`handover`] decides which. Each reports in status records.

pub(crate) mod dumps;
mod error;
mod flock;
mod load;
mod pod;
pub(crate) mod restic;
pub(crate) mod restore;
mod retention;
mod retries;
mod upkeep;
pub(crate) mod volume;

use std::path::{Path, PathBuf};
use std::time::Duration;

use events::Event;
use records::backup::{self, BackupSettings, BackupStatus};
use setup::host;
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};

pub(crate) use self::error::BackupError;
pub(crate) use self::pod::Turns;
use self::restic::{Repository, Restic, Summary};
use crate::error::ApiError;
use crate::node::backups::{self, Item, handover, schedule};
use crate::node::command::{Report, WriteBackupStatus};
use crate::node::{Cluster, Outbox, Volumes, duty};
use crate::state::ServerState;

/// The interval at which the schedule is checked while backups are enabled.
const TICK: Duration = Duration::from_secs(10);
/// The schedule reacts to changed records at most this often.
const REACTION: Duration = Duration::from_millis(200);
/// The first backup of a large volume takes hours. One that is merely late has its own alert.
const STUCK_AFTER: Duration = Duration::from_secs(24 * 3600);
/// How much of an error a status record holds.
const ERROR_BYTES_MAX: usize = 1024;

/// Restic's cache of indexes and directory listings, which are encrypted.
fn cache_dir(state: &Path) -> PathBuf {
    state.join("backup-cache")
}

/// Makes the backups that are due, one in each run. A failed backup does not fail the run: it has
/// its own status record, retry and alert.
pub(crate) struct Scheduler {
    shared: ServerState,
    records: WakeUp,
}

impl Task for Scheduler {
    fn schedule(&self) -> Schedule {
        let schedule = Schedule::every("backups", TICK).woken_by(&self.records);
        Schedule { debounce: REACTION, stuck_after: STUCK_AFTER, ..schedule }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(take_up_next(&self.shared))
    }
}

impl Scheduler {
    pub(crate) fn new(shared: &ServerState, records: WakeUp) -> Self {
        Self { shared: shared.clone(), records }
    }
}

async fn take_up_next(shared: &ServerState) -> Result<Next, Error> {
    let (settings, due, outdated) = shared.core.read(next).await?;
    for key in outdated {
        shared.core.command(WriteBackupStatus { key, status: None }).await?;
    }
    if !settings.enabled {
        let cache = cache_dir(&shared.state);
        if cache.exists() {
            let _turn = shared.backups.wait().await;
            // What remains is removed the next time.
            let _ = fstree::remove(cache);
        }
        return Ok(Next::Off);
    }
    let Some(item) = due else { return Ok(Next::Period) };
    attempt(shared, &settings, item).await?;
    Ok(Next::After(Duration::ZERO))
}

/// The settings, the item that this node takes up next, and its outdated status records.
fn next(
    cluster: &Cluster,
    volumes: &Volumes,
    out: &Outbox,
) -> (BackupSettings, Option<Item>, Vec<String>) {
    let settings = backups::settings(cluster);
    if !settings.enabled {
        return (settings, None, Vec::new());
    }
    let mut items = backups::items(cluster, volumes);
    let outdated = backups::outdated_statuses(cluster, &items);
    let (is_live, now_ms) = (|node: &str| cluster.is_live(node), cluster.clock.wall_ms());
    items.iter_mut().for_each(|item| handover::keep_trying(&settings, item, cluster.name()));
    let due = schedule::next(&settings, &items, cluster.name(), is_live, now_ms);
    let due = due
        .filter(|_| cluster.has_joined() && out.has_compared_clocks)
        .map(|index| items.swap_remove(index));
    (settings, due, outdated)
}

/// Whether this node has another backup to make.
fn has_other_due(cluster: &Cluster, volumes: &Volumes) -> bool {
    let mut items = backups::items(cluster, volumes);
    items.retain(|it| !it.status.running && it.name != backup::RETENTION);
    let (settings, now_ms) = (backups::settings(cluster), cluster.clock.wall_ms());
    schedule::next(&settings, &items, cluster.name(), |_| true, now_ms).is_some()
}

/// Backs up one item, and records the result.
async fn attempt(
    shared: &ServerState,
    settings: &BackupSettings,
    Item { name: item, mut status, earlier, .. }: Item,
) -> Result<(), ApiError> {
    let (key, began_ms) = (backup::status_key(&shared.name, &item), host::wall_ms());
    let write = |status: &BackupStatus| {
        shared.core.command(WriteBackupStatus { key: key.clone(), status: Some(status.clone()) })
    };
    if let Some((earlier, owner)) = earlier.as_ref().zip(backup::owner_of(&item))
        && let Some(stay) = volume::time_elsewhere(shared, &owner, &status).await
        && let Some(status) = schedule::inherit(settings, &status, earlier, stay, began_ms)
    {
        return write(&status).await;
    }
    let was_cut_off = status.running;
    if let Some(other) = earlier.filter(|other| other.checked_ms > status.checked_ms) {
        let BackupStatus { checked_ms, checks, damage, work, .. } = other;
        status = BackupStatus { checked_ms, checks, damage, work, ..status };
    }
    // Repeated failures would fill the event list.
    let (is_requested, had_failed) = (status.request < settings.request, !status.error.is_empty());
    status.dump_in_doubt |= status.running;
    let repository_id = settings.repository_id.clone();
    let mut status = BackupStatus { item: item.clone(), repository_id, ..status };
    (status.running, status.attempt_ms) = (true, began_ms);
    write(&status).await?;
    let result = back_up(shared, settings, &mut status).await;
    if let Err(error @ (BackupError::Sparse | BackupError::Yielded)) = &result {
        // It stays due, and is now the last in line. Only a repetition is a failure.
        if was_cut_off {
            status.error = error.to_string();
        }
        status.attempt_ms = host::wall_ms();
        return write(&status).await;
    }
    status.is_partial = matches!(result, Err(BackupError::Partial { .. }));
    status.waits_longer = result.as_ref().is_err_and(BackupError::is_costly);
    (status.running, status.request) = (false, settings.request);
    let event = match result {
        Ok((Summary { snapshot_id, data_added_packed: bytes }, method)) => {
            (status.good_ms, status.snapshot) = (began_ms, snapshot_id);
            (status.method, status.added_bytes) = (method.to_owned(), bytes);
            status.error.clear();
            status.dump_in_doubt = false;
            (item != backup::RETENTION).then_some(Event::BackupCompleted { item, bytes })
        }
        Err(error) => {
            status.dump_in_doubt |= matches!(error, BackupError::Dump(_));
            let mut error = error.to_string();
            error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
            (status.attempt_ms, status.error) = (host::wall_ms(), error.clone());
            (is_requested || !had_failed).then_some(Event::BackupFailed { item, error })
        }
    };
    write(&status).await?;
    match event {
        Some(event) => shared.core.command(Report { about: "backup", event }).await,
        None => Ok(()),
    }
}

/// Returns restic's summary, and how a volume was made consistent.
async fn back_up(
    shared: &ServerState,
    settings: &BackupSettings,
    status: &mut BackupStatus,
) -> Result<(Summary, &'static str), BackupError> {
    let repository = Repository::of_flock(shared, settings).await?;
    // No dump or snapshot is made, and no pod is held up, for a repository that is out of reach.
    let restic = Restic::open(shared, &repository, Vec::new()).await?;
    restic.check_identity(&settings.repository_id).await?;
    if status.item == backup::RETENTION {
        let may_delete = shared.core.read(duty::do_clocks_agree).await?;
        return upkeep::run(&restic, settings, status, may_delete)
            .await
            .map(|()| (Summary::default(), ""));
    }
    drop(restic);
    // The work of a command that was interrupted stays in the settings.
    let is_new =
        |(_, request): &(String, u64)| *request == settings.request && *request > status.request;
    let settings =
        &BackupSettings { work: settings.work.clone().filter(is_new), ..settings.clone() };
    match backup::owner_of(&status.item) {
        Some(owner) => {
            volume::back_up(shared, settings, &repository, &owner, status.dump_in_doubt).await
        }
        None => Ok((flock::back_up(shared, settings, &repository).await?, "")),
    }
}

/// Runs disk work on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BackupError> {
    Ok(crate::boxed::blocking(work).await?)
}
