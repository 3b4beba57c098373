//! How a named volume comes to exist: empty, from a staged directory, or by adopting a replica's
//! local volume. Its live mark and its directory always appear together.
//!
//! ```text
//!  adoption                                       after a power cut
//!  1. stage the new mark in `.adopting`           the staging directory is dropped
//!  2. record the adoption in the slot's mark      rolled forward from here on
//!  3. rename the volume into the staging directory
//!  4. rename the staging directory into place
//! ```
//!
//! Adoptions have a staging directory of their own, because transfers and restores discard theirs.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{
    ADOPTING, Disk, Mark, Places, State, discard, read, rename_synced, replace_home, settle, write,
};

/// In an adoption's staging directory: the [`Origin`].
const ORIGIN_NAME: &str = ".origin.json";

/// The local volume that is adopted; its namespace is that of the named volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub app: String,
    pub slot: u32,
    pub volume: String,
}

/// Why a local volume was not adopted. Only after `Io` can something have changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// The node has no live files of the slot, or no such volume among them.
    #[error("this node has no current copy of it; see `quelea volume ls`")]
    NotFound,
    /// The files are a named volume already, but not the requested one.
    #[error("its files already became volume {name}; see `quelea volume ls`")]
    AlreadyAdopted { name: String },
    /// The named volume exists here, with other files.
    #[error("a volume of that name already exists on this node; see `quelea volume ls`")]
    Exists,
    /// The disk fails. A retry, or the agent's next start, completes what was begun.
    #[error("{0}; the files are intact: check the node's disk, then retry")]
    Io(#[from] io::Error),
}

impl Places {
    fn adopting(&self) -> PathBuf {
        self.root.join(ADOPTING).join(&self.slot)
    }

    /// The name of a named volume, which is also that of its directory.
    fn name(&self) -> io::Result<&str> {
        self.named().ok_or_else(|| io::Error::other("internal error: not a named volume"))
    }

    fn of_origin(&self, origin: &Origin) -> Self {
        let namespace = self.slot.iter().next().unwrap_or_default().to_string_lossy();
        Self::new(&self.root, &namespace, &origin.app, origin.slot)
    }
}

/// The mark of live files.
fn live(disk: &dyn Disk, places: &Places) -> io::Result<Option<Mark>> {
    Ok(read(disk, &places.home())?.filter(|mark| mark.state == State::Live))
}

/// Completes what an earlier attempt left, and returns the live mark if it has at least `epoch`.
fn existing(disk: &dyn Disk, places: &Places, epoch: u64, now_ms: u64) -> io::Result<Option<Mark>> {
    finish_adoption(disk, places, now_ms)?;
    settle(disk, places, now_ms)?;
    Ok(live(disk, places)?.filter(|mark| mark.epoch >= epoch))
}

/// Creates an empty named volume with the live mark `new`; an older copy is set aside. `prepare`
/// gets the volume's directory before it appears. If the volume exists with that epoch or a higher
/// one, it stays as it is. Returns the live mark.
///
/// # Errors
/// The disk or `prepare` fails; a retry may succeed.
pub fn create(
    disk: &dyn Disk,
    places: &Places,
    new: Mark,
    prepare: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<Mark> {
    if let Some(mark) = existing(disk, places, new.epoch, new.since_ms)? {
        return Ok(mark);
    }
    let arriving = places.arriving();
    let dir = arriving.join(places.name()?);
    discard(disk, &places.root, &arriving)?;
    disk.make_dirs(&dir)?;
    prepare(&dir)?;
    disk.sync(&dir)?;
    write(disk, &arriving, &new)?;
    settle(disk, places, new.since_ms).map(|()| new)
}

/// Makes a complete directory of volumes live with the mark `new`. The previous files are kept as
/// superseded.
///
/// # Errors
/// The disk fails. After [`settle`], either the previous files or the new ones are live.
pub fn install(disk: &dyn Disk, places: &Places, staged: &Path, new: &Mark) -> io::Result<()> {
    disk.sync_all(staged)?;
    write(disk, staged, new)?;
    discard(disk, &places.root, &places.arriving())?;
    rename_synced(disk, staged, &places.arriving())?;
    settle(disk, places, new.since_ms)
}

/// Turns a local volume into the named volume at `places`, with the live mark `new`, by renaming
/// it. Idempotent. Returns the live mark.
///
/// # Errors
/// See [`AdoptError`].
pub fn adopt(
    disk: &dyn Disk,
    origin: &Origin,
    places: &Places,
    new: Mark,
) -> Result<Mark, AdoptError> {
    let name = places.name()?;
    let current = existing(disk, places, new.epoch, new.since_ms)?;
    let from = places.of_origin(origin);
    let before = live(disk, &from)?.ok_or(AdoptError::NotFound)?;
    let is_there = disk.is_dir(&from.home().join(&origin.volume));
    match (current, before.history.adopted.get(&origin.volume)) {
        (Some(mark), Some(heir)) if heir == name => return Ok(mark),
        (Some(_), _) => return Err(AdoptError::Exists),
        (None, _) if is_there => {}
        (None, Some(heir)) => return Err(AdoptError::AlreadyAdopted { name: heir.clone() }),
        (None, None) => return Err(AdoptError::NotFound),
    }
    let staged = places.adopting();
    disk.make_dirs(&staged)?;
    let path = staged.join(ORIGIN_NAME);
    disk.write(&path, &serde_json::to_vec(origin).map_err(io::Error::other)?)?;
    disk.sync(&path)?;
    write(disk, &staged, &new)?;
    // The files will be reachable only through these new directories.
    for dir in staged.ancestors().skip(1).take_while(|dir| dir.starts_with(&places.root)) {
        disk.sync(dir)?;
    }
    failpoint::hit("adopt-staged");

    // The reserved size goes with the files.
    let is_last =
        disk.names(&from.home()).iter().all(|n| n.starts_with('.') || *n == origin.volume);
    let bytes = if is_last { 0 } else { before.bytes.saturating_sub(new.bytes) };
    let mut after = Mark { bytes, ..before.clone() };
    after.history.adopted.insert(origin.volume.clone(), name.to_owned());
    let finished = write(disk, &from.home(), &after).and_then(|()| {
        failpoint::hit("adopt-recorded");
        finish_adoption(disk, places, new.since_ms)
    });
    if finished.is_err() && disk.is_dir(&from.home().join(&origin.volume)) {
        // The rename may be impossible (EXDEV), so give the volume back to its replica. If that
        // fails too, the adoption stays pending.
        let _ = write(disk, &from.home(), &before);
        let _ = discard_unless_recorded(disk, origin, places);
    }
    finished?;
    Ok(new)
}

/// Drops the staging directory of an adoption that cannot go on. False if it can.
fn discard_unless_recorded(disk: &dyn Disk, origin: &Origin, places: &Places) -> io::Result<bool> {
    let (from, name) = (places.of_origin(origin), places.name()?);
    let heir = live(disk, &from)?.and_then(|mut mark| mark.history.adopted.remove(&origin.volume));
    if heir.as_deref() == Some(name) && disk.is_dir(&from.home().join(&origin.volume)) {
        return Ok(false);
    }
    discard(disk, &places.root, &places.adopting()).map(|()| true)
}

/// Completes the adoption into the named volume at `places` if the slot's mark records it, and
/// drops it otherwise. Does nothing if none was begun.
///
/// # Errors
/// The disk fails; a retry may succeed.
pub fn finish_adoption(disk: &dyn Disk, places: &Places, now_ms: u64) -> io::Result<()> {
    let staged = places.adopting();
    if !disk.is_dir(&staged) {
        return Ok(());
    }
    let dir = staged.join(places.name()?);
    if !disk.is_dir(&dir) {
        let origin = disk.read(&staged.join(ORIGIN_NAME))?;
        let origin = origin.and_then(|bytes| serde_json::from_slice::<Origin>(&bytes).ok());
        // The mark is written last, so without it the staging directory is incomplete.
        let is_staged = super::read_mark(disk, &staged)?.is_some();
        let Some(origin) = origin.filter(|_| is_staged) else {
            return discard(disk, &places.root, &staged);
        };
        if discard_unless_recorded(disk, &origin, places)? {
            return Ok(());
        }
        // Only the volume's own directory has a project id, so the rename crosses no project, and
        // the files stay counted under theirs.
        rename_synced(disk, &places.of_origin(&origin).home().join(&origin.volume), &dir)?;
        failpoint::hit("adopt-renamed");
    }
    replace_home(disk, places, &staged, now_ms)?;
    failpoint::hit("adopt-live");
    Ok(())
}

/// Gives a live named volume a new reserved size and retention. `None` if it is not here.
///
/// # Errors
/// The disk fails.
pub fn resize(
    disk: &dyn Disk,
    places: &Places,
    bytes: u64,
    retain_ms: Option<u64>,
) -> io::Result<Option<Mark>> {
    let Some(before) = live(disk, places)? else { return Ok(None) };
    let after = Mark { bytes, retain_ms, ..before.clone() };
    if after != before {
        write(disk, &places.home(), &after)?;
    }
    Ok(Some(after))
}

#[cfg(test)]
mod crash_tests;
