//! Persistent volumes. Local ones are in `<state>/volumes/<namespace>/<app>/<slot>/<volume>`. A
//! named volume is stored like a slot with one volume: `<namespace>/<name>/named/<name>`.
//!
//! A slot runs only on the node that has its files, and only an operator deletes them. [`mark`]
//! describes how they move between nodes.

use std::fs;
use std::path::{Path, PathBuf};

use compact::{BTreeSet, Sort as _};
use identity::name_is_valid;
use sched::spec::{self, VolumeKind};

use self::mark::{Mark, Places, Real, State};
use self::retention::History;
use crate::disk::{self, QuotaMode};
use crate::{pools, trash};

pub mod archive;
pub mod databases;
mod destination;
mod directory;
mod error;
mod fill;
mod import;
pub mod mark;
pub mod mounted;
mod named;
pub mod prepare;
mod purge;
pub mod receive;
pub mod retention;
pub mod send;
pub mod slots;
mod snapshot;
pub mod source;
mod staging;
mod wire;

pub use directory::{copy_to, restore_from, volume_in_copy};
pub use error::{Error, RecoveryError};
pub use import::{import, keep};
pub use named::{adopt, create, resize};
use prepare::bound;
pub use purge::Purger;
pub use sched::Owner;
pub use snapshot::{Draft, Pause, Snapshot, SnapshotError, block};
pub use staging::StagingDir;

/// Below the state directory.
pub const DIR: &str = "volumes";

/// Validates the names of a request. They become path components, so they must not lead out of the
/// state directory.
///
/// # Errors
/// A name is invalid.
pub fn checked_owner(namespace: String, app: String, slot: u32) -> Result<Owner, Error> {
    if name_is_valid(&namespace) && name_is_valid(&app) {
        return Ok(Owner { namespace, app, slot });
    }
    Err(Error::InvalidName { namespace, app })
}

/// The files of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    pub owner: Owner,
    pub volumes: Vec<String>,
    pub mark: Mark,
    pub dir: PathBuf,
}

/// Where the files of a slot are.
#[must_use]
pub fn slot_dir(state: &Path, namespace: &str, app: &str, slot: u32) -> PathBuf {
    Places::of(state, &Owner::replica(namespace, app, slot)).home()
}

/// The slots that have files on this node, sorted. Files with an unreadable mark count as
/// superseded, so no pod starts from them.
#[must_use]
pub fn list(state: &Path) -> Vec<Data> {
    let mut all = Vec::new();
    for base in pools::bases(state) {
        let found = below(&base.join(DIR)).into_iter();
        all.extend(found.filter(|(owner, _)| pools::base_of(state, owner) == base));
    }
    all.stable_sort();
    all.into_iter().map(|(owner, dir)| data(owner, dir)).collect()
}

/// The files of one slot, if it has a directory.
#[must_use]
pub fn find(state: &Path, owner: &Owner) -> Option<Data> {
    let dir = Places::of(state, owner).home();
    dir.is_dir().then(|| data(owner.clone(), dir))
}

/// The superseded files and backup copies on this node.
#[must_use]
pub fn list_retained(state: &Path) -> Vec<Data> {
    let all = pools::bases(state).into_iter().flat_map(|it| below(&it.join(DIR).join(mark::KEPT)));
    let kept = BTreeSet::from_iter(all.map(|(owner, _)| owner)).into_iter().flat_map(|owner| {
        let kept = Places::on(state, state, &owner).all_retained(&Real);
        kept.into_iter().map(move |(dir, _)| data(owner.clone(), dir)).collect::<Vec<_>>()
    });
    kept.collect()
}

/// The owners that have a transfer or retained copies on one disk.
pub(crate) fn staged_and_retained(base: &Path) -> Vec<Owner> {
    let found = [mark::ARRIVING, mark::KEPT].map(|dir| below(&base.join(DIR).join(dir)));
    found.into_iter().flatten().filter(|(_, dir)| !names(dir).is_empty()).map(|it| it.0).collect()
}

fn data(owner: Owner, dir: PathBuf) -> Data {
    let unreadable = |error: std::io::Error| Mark {
        state: State::Superseded { reason: format!("cannot read the volume metadata: {error}") },
        ..Mark::default()
    };
    let mark = mark::read(&Real, &dir).map_or_else(unreadable, Option::unwrap_or_default);
    Data { owner, volumes: names(&dir), mark, dir }
}

/// The sorted names in a directory, without the node's dot files.
fn names(dir: &Path) -> Vec<String> {
    let mut names = mark::Disk::names(&Real, dir);
    names.retain(|name| !name.starts_with('.'));
    names
}

fn below(root: &Path) -> Vec<(Owner, PathBuf)> {
    let mut all = Vec::new();
    for namespace in names(root) {
        for app in names(&root.join(&namespace)) {
            let dir = root.join(&namespace).join(&app);
            for slot in names(&dir) {
                let dir = dir.join(&slot);
                let Some(slot) = mark::slot_of(&slot) else { continue };
                all.push((Owner { namespace: namespace.clone(), app: app.clone(), slot }, dir));
            }
        }
    }
    all.stable_sort();
    all
}

/// Runs at the agent's start: finishes moves and adoptions that a power cut interrupted, and
/// removes stale snapshots, imports and incomplete transfers. Returns the errors.
pub fn recover(state: &Path) -> Vec<RecoveryError> {
    let mut errors = Vec::new();
    snapshot::forget_all(state);
    import::forget_all(state);
    let staged = [mark::ARRIVING, mark::ADOPTING].map(|dir| below(&state.join(DIR).join(dir)));
    for (owner, _) in staged.into_iter().flatten() {
        let (places, now_ms) = (Places::of(state, &owner), identity::wall_ms());
        mark::incomplete(&Real, &places).iter().for_each(|mark| cancel_transfer(&places, mark));
        let settled = mark::settle(&Real, &places, now_ms);
        if let Err(source) = settled.and_then(|()| mark::finish_adoption(&Real, &places, now_ms)) {
            errors.push(RecoveryError { owner, source });
        }
    }
    errors
}

/// Has the files of an [incomplete](mark::incomplete) transfer deleted in the background.
pub fn cancel_transfer(places: &Places, mark: &Mark) {
    match mark::discard_incomplete(&Real, places, mark) {
        Ok(()) => trash::wake(),
        Err(error) => tracing::warn!(%error, "cannot delete an incomplete volume transfer"),
    }
}

/// Default retention of deleted volumes.
pub const RETAIN_MS: u64 = 7 * 24 * 3_600_000;

/// The [trash](crate::trash) of volumes.
#[must_use]
pub fn trash_dir(state: &Path) -> PathBuf {
    state.join(DIR).join(mark::REMOVED)
}

/// Frees the space of discarded directories. Files that cannot be deleted raise an alert, and fail
/// no work on other volumes.
pub fn sweep(state: &Path) -> std::io::Result<()> {
    for base in pools::bases(state) {
        match trash::empty(&trash_dir(&base)) {
            Ok(Some(_)) => trash::wake(),
            Err(error) if base == state => return Err(error),
            // A failed pool has its own condition.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(())
}

/// Gets rid of a temporary directory without waiting long.
fn discard(state: &Path, dir: &Path) {
    if let Err(error) = trash::discard(dir, &trash_dir(state)) {
        tracing::warn!(path = %dir.display(), %error, "cannot delete a temporary copy of a volume");
    }
}

/// Size and modification time of a slot's volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// When any of them was written last, milliseconds since 1970.
    pub written_ms: u64,
    /// Allocated bytes.
    pub bytes: u64,
    /// See [`fstree::Usage::fingerprint`]; `None` unless all was read.
    pub fingerprint: Option<u64>,
    /// Valid with `fingerprint`.
    pub portable_fingerprint: u64,
}

/// Measures a slot's volumes.
#[must_use]
pub fn disk_usage(dir: &Path) -> DiskUsage {
    let mut usage = DiskUsage { fingerprint: Some(0), ..DiskUsage::default() };
    for own in names(dir).iter().map(|name| disk::measure_volume(&dir.join(name)).ok()) {
        let whole = own.filter(|it| it.limit.is_none()).zip(usage.fingerprint);
        usage.fingerprint = whole.map(|(own, sum)| own.fingerprint.wrapping_add(sum));
        let own = own.unwrap_or_default();
        usage.portable_fingerprint =
            usage.portable_fingerprint.wrapping_add(own.portable_fingerprint);
        usage.written_ms = usage.written_ms.max(own.written_ms);
        usage.bytes = usage.bytes.saturating_add(own.bytes);
    }
    usage
}

/// Prepares to receive a slot's files, with their history, from another node. An earlier incomplete
/// transfer is discarded.
///
/// # Errors
/// The disk fails or is full.
pub fn expect(
    state: &Path,
    places: &Places,
    (epoch, from, mut history): (u64, &str, History),
    volumes: &[spec::Volume],
    bounding: &QuotaMode,
) -> Result<(), Error> {
    let has = |name: &String| volumes.iter().any(|volume| volume.name == *name);
    history.copied.retain(|name, _| name.is_empty() || has(name));
    let dir = places.arriving();
    let error = |error| Error::Directory { dir: dir.clone(), error };
    let mut volumes = volumes.to_vec();
    volumes.retain(|volume| !history.adopted.contains_key(&volume.name));
    let expected = Mark { epoch, history, ..promised(&volumes) };
    mark::expect(&Real, places, from, expected, identity::wall_ms()).map_err(error)?;
    sweep(state).map_err(error)?;
    for volume in &volumes {
        let path = dir.join(&volume.name);
        fs::create_dir(&path).map_err(error)?;
        own_project(&path, bounding).map_err(error)?;
        bound(&path, volume, bounding)?;
    }
    Ok(())
}

/// Gives a new, empty volume directory a project id that no other has. One derived from its path
/// alone would also count the deleted or superseded files that were once created at that path.
fn own_project(dir: &Path, bounding: &QuotaMode) -> std::io::Result<()> {
    if *bounding == QuotaMode::Quota {
        let unique = dir.join(format!("{:?}", std::time::SystemTime::now()));
        imagefs::quota::set(dir, crate::disk::volume_quota(&unique, 0))?;
    }
    Ok(())
}

/// The parts of a mark that come from the local volumes of a spec, or from a named volume's record:
/// reserved size and retention.
fn promised(volumes: &[spec::Volume]) -> Mark {
    let kept =
        || volumes.iter().filter(|v| matches!(v.kind, VolumeKind::Local | VolumeKind::Named));
    let bytes = kept().map(|volume| volume.size_bytes).fold(0, u64::saturating_add);
    Mark { bytes, retain_ms: kept().filter_map(|volume| volume.retain_ms).max(), ..Mark::default() }
}

#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod transfer_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_cannot_escape_the_volumes_directory() {
        let named = |namespace: &str, app: &str| checked_owner(namespace.into(), app.into(), 0);
        assert_eq!(named("shop", "db").unwrap().to_string(), "shop/db.0");
        for bad in ["..", ".", "", "/etc", "../../etc", "a/b", ".arriving", "a\0"] {
            assert!(named(bad, "db").is_err() && named("shop", bad).is_err(), "{bad:?}");
        }
    }
}
