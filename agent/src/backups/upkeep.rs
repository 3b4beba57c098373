//! The end of a round: the repository is checked, and only an intact one loses old backups.

use records::backup::{self, BackupSettings, BackupStatus};

use super::restic::Restic;
use super::{BackupError, retention};

/// Less than a day, so that each of the daily rounds has a check.
const CHECK_EVERY_MS: u64 = 20 * 3_600_000;
/// A check reads about this much, or more if that would take more than [`PARTS_MAX`] checks.
const PART_BYTES: u64 = 1 << 30;
const PARTS_MAX: u64 = 32;

/// Notes what it finds in `status`. Damage is no error, because another node would find it too.
pub(super) async fn run(
    restic: &Restic<'_>,
    settings: &BackupSettings,
    status: &mut BackupStatus,
    may_delete: bool,
) -> Result<(), BackupError> {
    let work =
        settings.work.as_ref().filter(|(_, it)| *it > status.work && *it == settings.request);
    let work = work.map(|(work, _)| work.as_str());
    if work == Some(backup::REPAIR_SNAPSHOTS) {
        restic.repair_snapshots().await?;
    }
    let items = restic.expired(&settings.keep).await;
    let is_due = status.attempt_ms.abs_diff(status.checked_ms) >= CHECK_EVERY_MS;
    if is_due || work.is_some() || status.request < settings.request {
        let newest = items.iter().flatten().filter_map(|(all, _)| all.last());
        let bytes = newest.map(|it| it.bytes).fold(0, u64::saturating_add);
        // Another part would not show that the damage is still there.
        let parts = match work.is_some() || !status.damage.is_empty() {
            true => 1,
            false => (bytes / PART_BYTES).next_power_of_two().min(PARTS_MAX),
        };
        let damage = restic.verify(status.checks, parts).await?;
        (status.checked_ms, status.checks) = (status.attempt_ms, status.checks.wrapping_add(1));
        status.damage = damage.as_ref().map(|it| it.first_error.clone()).unwrap_or_default();
        if let Some(damage) = damage.filter(|_| work == Some(backup::REPAIR_INDEX)) {
            restic.repair_index(&damage).await?;
        }
        status.work = settings.request;
    }
    if !status.damage.is_empty() || !may_delete {
        return Ok(());
    }
    let mut expired = Vec::new();
    for (all, ids) in items? {
        let protected = retention::protected(&all, settings);
        expired.extend(ids.into_iter().filter(|id| !protected.contains(id.as_str())));
    }
    restic.delete(&expired).await
}
