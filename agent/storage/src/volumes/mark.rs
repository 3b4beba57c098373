//! What a node knows of the files of a slot, kept beside them, and how they change hands: never two nodes may start from them, and
//! never none has what was written last.
//!
//! ```text
//!  node that has them                         node that gets them
//!  ──────────────────                         ───────────────────
//!  Live ── copied while the pod runs ───────▶ Arriving
//!  the pod has ended ── the rest ───────────▶ Arrived, all of it on the disk
//!  MovedOn   (from here on it starts nothing)
//!       ──── says so, until it is heard ────▶ Live, under the next epoch
//! ```
//!
//! A power cut before `MovedOn` leaves the files where they were; one after it makes the node say so again once it is back. What
//! arrived for a move that was given up is thrown away by the next one.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::retention::{CopySource, History, LastCopy, RetainedCopy, UnknownFields, outdated};

pub mod model;

/// No volume has such a name.
const MARK_NAME: &str = ".files.json";
const NEW_NAME: &str = ".files.new";
/// What arrives from other nodes, below the directory of all volumes.
pub(super) const ARRIVING: &str = ".arriving";
/// What is kept though its slot has others now.
pub(super) const KEPT: &str = ".kept";
/// What is being removed.
pub(super) const REMOVED: &str = ".removed";
/// Old copies of files that were moved on, kept of one slot; of one more the oldest goes. What diverged is never removed by itself.
const KEPT_MAX: usize = 8;
/// Copies of another node's files kept of one slot, where nobody says how many.
pub const COPIES: u32 = 3;

/// Where files are on their way between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Live,
    /// Another node has them; these stay for a while.
    MovedOn { to: String, epoch: u64 },
    /// They come from another node.
    Arriving { from: String },
    /// All of them are here and on the disk. They count once that node says so.
    Arrived { from: String },
    /// Others count for the slot.
    Superseded { reason: String },
    /// An operator deleted them: they are kept for a while.
    Deleted,
    /// A copy of another node's, taken while nothing wrote there.
    Copy {
        from: String,
        #[serde(default)]
        taken: CopySource,
    },
    /// A state of a later build. Nothing is started from such files, nor in their place, before an operator says so.
    #[serde(untagged)]
    Unknown(UnknownFields),
}

/// What is known of the files of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// See [`sched::record::Files`].
    pub epoch: u64,
    #[serde(default)]
    pub state: State,
    /// Since when, milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// What they may hold, as their spec said when their pod started last.
    #[serde(default)]
    pub bytes: u64,
    /// How long they are kept once they are deleted, milliseconds; none where the spec says nothing.
    #[serde(default)]
    pub retain_ms: Option<u64>,
    /// With all fields of a later build.
    #[serde(flatten)]
    pub history: History,
}

/// File operations, each of which a power cut may follow.
pub trait Disk {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    fn is_dir(&self, path: &Path) -> bool;
    /// Names in a directory, in order; none where it is missing.
    fn names(&self, dir: &Path) -> Vec<String>;
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// A file's bytes, or a directory's names, outlive a power cut from here on.
    fn sync(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn make_dirs(&self, dir: &Path) -> io::Result<()>;
    /// All that was written below a directory outlives a power cut from here on.
    fn sync_all(&self, dir: &Path) -> io::Result<()>;
    /// Copies the volumes in a directory into another one, and no mark.
    fn copy_volumes(&self, from: &Path, to: &Path) -> io::Result<()>;
}

pub struct Real;

impl Disk for Real {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_dir(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn names(&self, dir: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        std::fs::write(path, bytes)
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        std::fs::File::open(path)?.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn make_dirs(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        Ok(rustix::fs::syncfs(std::fs::File::open(dir)?)?)
    }

    fn copy_volumes(&self, from: &Path, to: &Path) -> io::Result<()> {
        super::directory::copy_whole(from, to)
    }
}

/// The places of one slot's files on one node.
#[derive(Clone, Debug)]
pub struct Places {
    /// The directory of all volumes.
    root: PathBuf,
    slot: PathBuf,
}

impl Places {
    pub fn new(root: &Path, namespace: &str, app: &str, slot: u32) -> Self {
        let slot = Path::new(namespace).join(app).join(slot.to_string());
        Self { root: root.to_owned(), slot }
    }

    /// Where pods have them.
    pub fn home(&self) -> PathBuf {
        self.root.join(&self.slot)
    }

    pub fn arriving(&self) -> PathBuf {
        self.root.join(ARRIVING).join(&self.slot)
    }

    fn kept(&self) -> PathBuf {
        self.root.join(KEPT).join(&self.slot)
    }

    /// Older files of the slot and what is known of them, the oldest first.
    pub fn all_kept(&self, disk: &dyn Disk) -> Vec<(PathBuf, Mark)> {
        let dir = self.kept();
        let mut kept: Vec<(PathBuf, Mark)> = disk
            .names(&dir)
            .into_iter()
            .map(|name| dir.join(name))
            .filter_map(|path| Some((path.clone(), marked(disk, &path).ok()??)))
            .collect();
        kept.sort_by_key(|(_, mark)| (mark.since_ms, mark.epoch));
        kept
    }

    /// Where a copy lies that is kept under this name.
    pub fn copy(&self, disk: &dyn Disk, name: &str) -> Option<PathBuf> {
        let named = |(path, mark): &(PathBuf, Mark)| {
            path.file_name().is_some_and(|n| n == name) && matches!(mark.state, State::Copy { .. })
        };
        self.all_kept(disk).into_iter().find(named).map(|(path, _)| path)
    }
}

/// What is known of the files in a directory; `None` where nothing is.
fn marked(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Mark>> {
    let bytes = disk.read(&dir.join(MARK_NAME))?;
    bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)).transpose()
}

/// What is known of files where pods have them; `None` where there is no directory. Files of before there were marks are live.
pub fn read(disk: &dyn Disk, home: &Path) -> io::Result<Option<Mark>> {
    let mark = marked(disk, home)?;
    Ok(mark.or_else(|| disk.is_dir(home).then(Mark::default)))
}

/// Says something else of the files in a directory; it is on the disk when this returns.
pub fn write(disk: &dyn Disk, dir: &Path, mark: &Mark) -> io::Result<()> {
    let (new, path) = (dir.join(NEW_NAME), dir.join(MARK_NAME));
    disk.write(&new, &serde_json::to_vec(mark).map_err(io::Error::other)?)?;
    disk.sync(&new)?;
    disk.rename(&new, &path)?;
    disk.sync(dir)
}

/// Renames a directory to where there is none; it is so on the disk when this returns.
fn shift(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let parents = [from, to].map(|path| path.parent().unwrap_or(path).to_owned());
    disk.make_dirs(&parents[1])?;
    disk.rename(from, to)?;
    // The new name first: with neither the files would be lost.
    disk.sync(&parents[1])?;
    disk.sync(&parents[0])
}

/// Sees to the files of a slot that is about to start: under the epoch of `new` if there are none, or if an operator gave up those that
/// are here. `Some`: they are that node's, or, where it has no name, in a state of a later build.
pub fn begin(
    disk: &dyn Disk,
    places: &Places,
    new: Mark,
    now_ms: u64,
) -> io::Result<Option<String>> {
    let home = places.home();
    match read(disk, &home)? {
        Some(mark) if mark.state == State::Live && mark.epoch >= new.epoch => {
            let new = Mark { bytes: new.bytes, retain_ms: new.retain_ms, ..mark.clone() };
            // Not at each start: a mark is a write to the disk.
            let changed = (new != mark).then(|| write(disk, &home, &new));
            return changed.transpose().map(|_| None);
        }
        Some(Mark { state: State::MovedOn { to, epoch }, .. }) if epoch >= new.epoch => {
            return Ok(Some(to));
        }
        Some(Mark { state: State::Unknown(_), epoch, .. }) if epoch >= new.epoch => {
            return Ok(Some(String::new()));
        }
        Some(_) => {
            let state = State::Superseded { reason: "an operator gave them up".into() };
            put_by(disk, places, state, now_ms)?;
        }
        None => {}
    }
    disk.make_dirs(&home)?;
    let history = History::begin(now_ms);
    write(disk, &home, &Mark { state: State::Live, since_ms: now_ms, history, ..new })?;
    Ok(None)
}

/// Makes room for files that come from `from`; what arrived before is thrown away.
pub fn expect(
    disk: &dyn Disk,
    places: &Places,
    from: &str,
    new: Mark,
    since_ms: u64,
) -> io::Result<()> {
    let dir = places.arriving();
    discard(disk, &places.root, &dir)?;
    disk.make_dirs(&dir)?;
    write(disk, &dir, &Mark { state: State::Arriving { from: from.to_owned() }, since_ms, ..new })
}

/// All that came from `from` is here: it is on the disk when this returns, and counts once that node has said so.
pub fn arrived(
    disk: &dyn Disk,
    places: &Places,
    epoch: u64,
    from: &str,
    since_ms: u64,
) -> io::Result<()> {
    let dir = places.arriving();
    disk.sync_all(&dir)?;
    let before = marked(disk, &dir)?.unwrap_or_default();
    let state = State::Arrived { from: from.to_owned() };
    write(disk, &dir, &Mark { epoch, state, since_ms, ..before })
}

/// The files of a slot are another node's from here on.
pub fn hand_over(
    disk: &dyn Disk,
    places: &Places,
    to: &str,
    epoch: u64,
    since_ms: u64,
) -> io::Result<()> {
    let dir = places.home();
    let before = read(disk, &dir)?.unwrap_or_default();
    write(
        disk,
        &dir,
        &Mark { state: State::MovedOn { to: to.to_owned(), epoch }, since_ms, ..before },
    )
}

/// `from` has handed its files over: they are the slot's own from here on, and this is what is known of them. Repeats are harmless.
///
/// # Errors
/// Nothing like that has arrived here, or the disk fails: nothing has changed then, and asking again may help.
pub fn take(
    disk: &dyn Disk,
    places: &Places,
    epoch: u64,
    from: &str,
    since_ms: u64,
) -> io::Result<Mark> {
    let (home, arriving) = (places.home(), places.arriving());
    let live = |mark: &Mark| mark.epoch >= epoch && mark.state == State::Live;
    if let Some(mark) = marked(disk, &arriving)?.filter(|mark| mark.epoch == epoch) {
        let arrived = mark.state == (State::Arrived { from: from.to_owned() });
        if arrived || mark.state == State::Live {
            let live = Mark { epoch, state: State::Live, since_ms, ..mark };
            if arrived {
                write(disk, &arriving, &live)?;
            }
            return settle(disk, places, since_ms).map(|()| live);
        }
    }
    match read(disk, &home)? {
        Some(mark) if live(&mark) => Ok(mark),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, "no such files have arrived")),
    }
}

/// Finishes what a power cut may have left half done: files that are the slot's own and not in their place yet.
pub fn settle(disk: &dyn Disk, places: &Places, since_ms: u64) -> io::Result<()> {
    let (home, arriving) = (places.home(), places.arriving());
    if marked(disk, &arriving)?.is_none_or(|mark| mark.state != State::Live) {
        return Ok(());
    }
    if disk.is_dir(&home) {
        let reason = "others took their place".to_owned();
        put_by(disk, places, State::Superseded { reason }, since_ms)?;
    }
    shift(disk, &arriving, &home)
}

/// Keeps the files of a slot that has others from here on.
pub fn put_by(disk: &dyn Disk, places: &Places, state: State, since_ms: u64) -> io::Result<()> {
    let home = places.home();
    let Some(mark) = read(disk, &home)? else { return Ok(()) };
    if mark.state == State::Live {
        write(disk, &home, &Mark { state, since_ms, ..mark })?;
    }
    let mut kept = places.all_kept(disk);
    kept.retain(|(_, mark)| matches!(mark.state, State::MovedOn { .. }));
    for (path, _) in kept.iter().take((kept.len() + 1).saturating_sub(KEPT_MAX)) {
        discard(disk, &places.root, path)?;
    }
    let names = disk.names(&places.kept());
    let free = (0..).map(|n: u32| n.to_string()).find(|name| !names.contains(name));
    shift(disk, &home, &places.kept().join(free.unwrap_or_default()))
}

/// Makes files that were kept, or an old copy of those that were moved on, the slot's own again; what is known of them then. A copy is
/// not used up: what the slot makes of it may be worse.
///
/// # Errors
/// There are none such, or the disk fails: asking again may help.
pub fn restore(
    disk: &dyn Disk,
    places: &Places,
    kept: Option<&str>,
    epoch: u64,
    since_ms: u64,
) -> io::Result<Mark> {
    let live = |mark: Mark| {
        let history = mark.history.restore(since_ms);
        Mark { epoch, state: State::Live, since_ms, history, ..mark }
    };
    let Some(kept) = kept else {
        let home = places.home();
        let none = || io::Error::new(io::ErrorKind::NotFound, "it has none");
        let mark = live(read(disk, &home)?.ok_or_else(none)?);
        return write(disk, &home, &mark).map(|()| mark);
    };
    let all = places.all_kept(disk);
    let found = all.into_iter().find(|(path, _)| path.file_name().is_some_and(|name| name == kept));
    let (path, mark) = found.ok_or_else(|| {
        io::Error::new(io::ErrorKind::NotFound, format!("it has kept none with the number {kept}"))
    })?;
    // From there they go to their place as what comes from another node does.
    let arriving = places.arriving();
    discard(disk, &places.root, &arriving)?;
    let copy = matches!(mark.state, State::Copy { .. });
    let mark = live(mark);
    if copy {
        disk.make_dirs(&arriving)?;
        disk.copy_volumes(&path, &arriving)?;
        disk.sync_all(&arriving)?;
        write(disk, &arriving, &mark)?;
    } else {
        write(disk, &path, &mark)?;
        shift(disk, &path, &arriving)?;
    }
    settle(disk, places, since_ms).map(|()| mark)
}

/// Keeps what has arrived from a node as a copy. Which others of the same volumes go then is decided in [`super::retention`].
///
/// # Errors
/// Nothing like that has arrived here, or the disk fails: no copy is promised then, and those of before are there.
pub fn keep_copy(
    disk: &dyn Disk,
    places: &Places,
    epoch: u64,
    from: &str,
    since_ms: u64,
    (taken, keep): (CopySource, usize),
) -> io::Result<()> {
    let arriving = places.arriving();
    let whole = State::Arrived { from: from.to_owned() };
    let arrived = marked(disk, &arriving)?.filter(|m| m.epoch == epoch && m.state == whole);
    let none = || io::Error::new(io::ErrorKind::NotFound, "no such files have arrived");
    let state = State::Copy { from: from.to_owned(), taken };
    let own = Mark { state, since_ms, ..arrived.ok_or_else(none)? };
    write(disk, &arriving, &own)?;
    let own = group(disk, &arriving, &own);
    let names = disk.names(&places.kept());
    let free = (0..).map(|n: u32| n.to_string()).find(|name| !names.contains(name));
    shift(disk, &arriving, &places.kept().join(free.unwrap_or_default()))?;
    let mut copies = places.all_kept(disk);
    copies.retain(|(path, mark)| own.is_some() && group(disk, path, mark) == own);
    for (path, _) in outdated_copies(&copies, keep) {
        discard(disk, &places.root, path)?;
    }
    Ok(())
}

/// The copies that go, of copies of one group, the oldest first.
pub(super) fn outdated_copies(
    copies: &[(PathBuf, Mark)],
    keep: usize,
) -> impl Iterator<Item = &(PathBuf, Mark)> {
    let kept = |(_, mark): &(PathBuf, Mark)| {
        let bytes = if let State::Copy { taken, .. } = &mark.state { taken.bytes } else { None };
        RetainedCopy { began_ms: mark.history.began_ms, bytes }
    };
    let kept: Vec<RetainedCopy> = copies.iter().map(kept).collect();
    outdated(&kept, keep).into_iter().map(|at| &copies[at])
}

/// Which copies one counts among: those of the same volume, taken by the schedule or by hand. `None`: it is no copy.
fn group(disk: &dyn Disk, dir: &Path, mark: &Mark) -> Option<(String, bool)> {
    let State::Copy { taken, .. } = &mark.state else { return None };
    // An earlier build made directories for all volumes, and filled that of the one that it copied.
    let filled = || {
        let mut names = disk.names(dir);
        names.retain(|name| !name.starts_with('.') && !disk.names(&dir.join(name)).is_empty());
        if let [only] = names.as_slice() { only.clone() } else { String::new() }
    };
    Some((taken.volume.clone().unwrap_or_else(filled), taken.by_hand))
}

/// Says when a volume was copied.
pub fn copied(disk: &dyn Disk, places: &Places, volume: &str, copied: LastCopy) -> io::Result<()> {
    let home = places.home();
    let Some(mut mark) = read(disk, &home)? else { return Ok(()) };
    mark.history.copied.insert(volume.to_owned(), copied);
    write(disk, &home, &mark)
}

/// Removes all older files of a slot; false where there are none.
pub fn discard_kept(disk: &dyn Disk, places: &Places) -> io::Result<bool> {
    let kept = places.all_kept(disk);
    for (path, _) in &kept {
        discard(disk, &places.root, path)?;
    }
    Ok(!kept.is_empty())
}

/// Removes old copies of files that were moved on. Others have come in their place meanwhile: those stay.
pub fn discard_old(disk: &dyn Disk, places: &Places) -> io::Result<()> {
    let home = places.home();
    let own = read(disk, &home)?.map(|mark| (home, mark));
    for (path, mark) in places.all_kept(disk).into_iter().chain(own) {
        if matches!(mark.state, State::MovedOn { .. }) {
            discard(disk, &places.root, &path)?;
        }
    }
    Ok(())
}

/// Takes a directory out of sight: what is left of it after a power cut is no slot's files any more. Its place is given back by
/// [`super::sweep`].
pub fn discard(disk: &dyn Disk, root: &Path, dir: &Path) -> io::Result<()> {
    if !disk.is_dir(dir) {
        return Ok(());
    }
    let removed = root.join(REMOVED);
    let names = disk.names(&removed);
    let free = (0..).map(|n: u32| n.to_string()).find(|name| !names.contains(name));
    shift(disk, dir, &removed.join(free.unwrap_or_default()))
}

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod later_tests;
