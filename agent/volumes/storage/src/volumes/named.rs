//! Creates, adopts and resizes named volumes on a real disk: the steps of [`mark`], with quotas.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use identity::name_is_valid;
use sched::spec::Volume;

use super::mark::{self, AdoptError, Disk as _, Mark, Origin, Places, Real, State};
use super::retention::History;
use super::{Error, Owner, bound, own_project, promised};
use crate::disk::{self, QuotaMode};

/// Beside a new volume: an empty file `NAMESPACE.APP` for each app that may still fill it.
const FILL_DIR: &str = ".fill";

/// The mark of files that begin a new history.
pub(super) fn new_mark(epoch: u64, volume: &Volume) -> Mark {
    let since_ms = identity::wall_ms();
    let history = History::begin(since_ms);
    Mark { epoch, since_ms, history, ..promised(std::slice::from_ref(volume)) }
}

/// Gives the empty directory of a new volume its quota, and lets any user write there.
pub(super) fn initialize(dir: &Path, volume: &Volume, bounding: &QuotaMode) -> io::Result<()> {
    own_project(dir, bounding)?;
    bound(dir, volume, bounding).map_err(io::Error::other)?;
    chown(dir, Some(0), Some(0))?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o1777))
}

/// Creates an empty named volume; an older copy is set aside. The apps in `fill_for`
/// (`NAMESPACE/APP`) may fill it even after another has written to it. Idempotent.
///
/// # Errors
/// An app's name is invalid, or the disk fails.
pub fn create(
    state: &Path,
    owner: &Owner,
    epoch: u64,
    volume: &Volume,
    fill_for: &[String],
    bounding: &QuotaMode,
) -> Result<Mark, Error> {
    let marker = |app: &String| {
        let (namespace, app) = app.split_once('/').unwrap_or((&owner.namespace, app));
        let app = super::checked_owner(namespace.to_owned(), app.to_owned(), 0)?;
        Ok(format!("{}.{}", app.namespace, app.app))
    };
    let markers = fill_for.iter().map(marker).collect::<Result<Vec<String>, Error>>()?;
    let places = Places::of(state, owner);
    let prepare = |dir: &Path| {
        initialize(dir, volume, bounding)?;
        if !markers.is_empty() {
            let fill = dir.with_file_name(FILL_DIR);
            fs::create_dir(&fill)?;
            markers.iter().try_for_each(|marker| fs::write(fill.join(marker), ""))?;
            Real.sync(&fill)?;
        }
        failpoint::hit("volume-staged");
        Ok(())
    };
    let created = mark::create(&Real, &places, new_mark(epoch, volume), prepare);
    let error = |error| Error::Create { volume: owner.to_string(), dir: places.home(), error };
    created.map_err(error).inspect(|_| failpoint::hit("volume-created"))
}

/// Turns the local volume `local_name` of the replica `from` into the named volume `to`, without
/// copying it. No pod may use either meanwhile. Idempotent.
///
/// # Errors
/// The local volume is not here or is larger than the new size, or the disk fails.
pub fn adopt(
    state: &Path,
    from: &Owner,
    local_name: &str,
    to: &Owner,
    epoch: u64,
    volume: &Volume,
    bounding: &QuotaMode,
) -> Result<Mark, Error> {
    let error = |cause| Error::Adopt {
        local: format!("{local_name} of {from}"),
        volume: to.to_string(),
        cause,
    };
    let is_valid = name_is_valid(local_name) && name_is_valid(&from.app);
    if !is_valid || from.is_named() || from.namespace != to.namespace {
        return Err(error(AdoptError::NotFound));
    }
    let home = Places::of(state, from).home();
    let before = mark::read(&Real, &home).map_err(|cause| error(cause.into()))?;
    let dir = home.join(local_name);
    if let Some(before) = before.filter(|mark| mark.state == State::Live && dir.is_dir()) {
        check_fits(to, &dir, before.bytes, volume)?;
        // The limit goes with the directory. If that stays, its pod sets its own limit again.
        bound(&dir, volume, bounding)?;
    }
    let origin = Origin { app: from.app.clone(), slot: from.slot, volume: local_name.to_owned() };
    mark::adopt(&Real, &origin, &Places::of(state, to), new_mark(epoch, volume)).map_err(error)
}

/// Gives a named volume the size and retention of `volume`, also while pods use it.
///
/// # Errors
/// The volume is not here, it would shrink below its current use, or the disk fails.
pub fn resize(
    state: &Path,
    owner: &Owner,
    volume: &Volume,
    bounding: &QuotaMode,
) -> Result<Mark, Error> {
    let places = Places::of(state, owner);
    let error = |error| Error::Directory { dir: places.home(), error };
    let missing = || Error::NotHere { owner: owner.clone() };
    let before = mark::read(&Real, &places.home()).map_err(error)?;
    let before = before.filter(|mark| mark.state == State::Live).ok_or_else(missing)?;
    let dir = places.home().join(&owner.app);
    check_fits(owner, &dir, before.bytes, volume)?;
    // The quota comes first: a mark that differs from the record causes another attempt.
    bound(&dir, volume, bounding)?;
    let after = mark::resize(&Real, &places, volume.size_bytes, volume.retain_ms);
    after.map_err(error)?.ok_or_else(missing)
}

/// Refuses a size that shrinks a volume below its use. Growing is always allowed, also for a volume
/// that a disk without quotas has let exceed its size.
fn check_fits(owner: &Owner, dir: &Path, before_bytes: u64, volume: &Volume) -> Result<(), Error> {
    let shrinks = |size: &u64| before_bytes == 0 || *size < before_bytes;
    let Some(size_bytes) = volume.bound().filter(shrinks) else { return Ok(()) };
    let error = |error| Error::Directory { dir: dir.into(), error };
    let used_bytes = disk::used_bytes(dir).map_err(error)?;
    if used_bytes > size_bytes {
        return Err(Error::BelowUse { owner: owner.clone(), used_bytes, size_bytes });
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests;
