//! The mark: a state file beside a slot's volumes, and the protocol that moves them between nodes.
//! Two nodes never both start from the files, and the latest writes are never lost.
//!
//! ```text
//!  source                                     target
//!  ──────                                     ──────
//!  Live ── copy while the pod runs ─────────▶ Arriving
//!  pod stopped ── copy the rest ────────────▶ Arrived, synced
//!  MovedOn   (starts no pod from now on)
//!       ──── hand over, until confirmed ────▶ Live, with the next epoch
//! ```
//!
//! After a power cut before `MovedOn` the source keeps the files; after it, the source repeats the
//! handover when it is back. The next move discards the data of an abandoned one.

use std::io;
use std::path::{Path, PathBuf};

use compact::Sort as _;
use sched::volume::{NAMED, Owner};
use serde::{Deserialize, Serialize};

use super::retention::{CopySource, History, LastCopy, RetainedCopy, UnknownFields, outdated};

pub mod model;
mod named;

pub use named::{AdoptError, Origin, adopt, create, finish_adoption, install, resize};

/// Not a valid volume name.
const MARK_NAME: &str = ".files.json";
const NEW_NAME: &str = ".files.new";
/// In place of a slot number. Earlier builds skip what is not a number.
const NAMED_DIR: &str = "named";
/// Incoming transfers, below the directory of all volumes.
pub(super) const ARRIVING: &str = ".arriving";
/// Local volumes on their way to becoming named ones.
pub(super) const ADOPTING: &str = ".adopting";
/// Superseded files and backup copies.
pub(super) const KEPT: &str = ".kept";
/// Begins the name of an empty directory among a slot's retained copies. The rest is the next
/// copy's number.
const COUNTER_PREFIX: &str = ".next-";
/// Directories waiting to be deleted.
pub(super) const REMOVED: &str = ".removed";
/// Leftovers of completed moves kept per slot; beyond this the oldest is deleted. Diverged files
/// are never deleted automatically.
const KEPT_MAX: usize = 8;
/// Default number of backup copies per slot.
pub const COPIES: u32 = 3;

/// The role of a directory of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Live,
    /// Handed over to another node; this copy stays for a while.
    MovedOn { to: String, epoch: u64 },
    /// Being received.
    Arriving { from: String },
    /// Received and synced; they become live when the sender hands them over.
    Arrived { from: String },
    /// The slot uses other files.
    Superseded { reason: String },
    /// An operator deleted them: they are kept for a while.
    Deleted,
    /// A consistent backup of another node's files.
    Copy {
        from: String,
        #[serde(default)]
        taken: CopySource,
    },
    /// A state of a later version. The slot does not start, with or without these files, until an
    /// operator decides.
    #[serde(untagged)]
    Unknown(UnknownFields),
}

/// The contents of `.files.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// See [`sched::record::Files`].
    pub epoch: u64,
    #[serde(default)]
    pub state: State,
    /// Since when, milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// The size from the spec at the pod's last start.
    #[serde(default)]
    pub bytes: u64,
    /// Retention after deletion; `None` for the default.
    #[serde(default)]
    pub retain_ms: Option<u64>,
    /// After a handover: the hash and epoch of each other volume of the same move. If a power cut
    /// leaves one of them behind, it follows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved_with: Vec<(u64, u64)>,
    /// Also preserves the fields of later versions.
    #[serde(flatten)]
    pub history: History,
}

/// File operations, abstracted so that tests can cut the power after each.
pub trait Disk {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    fn is_dir(&self, path: &Path) -> bool;
    /// Names in a directory, in order; none where it is missing.
    fn names(&self, dir: &Path) -> Vec<String>;
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// fsync of a file or directory.
    fn sync(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn make_dirs(&self, dir: &Path) -> io::Result<()>;
    /// syncfs of the directory's file system.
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
        names.stable_sort();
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

/// The paths of one slot's files on one node.
#[derive(Clone, Debug)]
pub struct Places {
    /// The directory of all volumes.
    root: PathBuf,
    slot: PathBuf,
    /// The same directories of the node's other disks, which may have retained copies.
    other_roots: Vec<PathBuf>,
}

impl Places {
    pub fn new(root: &Path, namespace: &str, app: &str, slot: u32) -> Self {
        let slot = if slot == NAMED { NAMED_DIR.to_owned() } else { slot.to_string() };
        Self {
            root: root.to_owned(),
            slot: Path::new(namespace).join(app).join(slot),
            other_roots: Vec::new(),
        }
    }

    /// The paths of an owner's files, on its pool or else below the node's state directory.
    pub fn of(state: &Path, owner: &Owner) -> Self {
        Self::on(state, &crate::pools::base_of(state, owner), owner)
    }

    pub(crate) fn on(state: &Path, base: &Path, owner: &Owner) -> Self {
        let others = crate::pools::bases(state).into_iter().filter(|other| other != base);
        Self {
            other_roots: others.map(|other| other.join(super::DIR)).collect(),
            ..Self::new(&base.join(super::DIR), &owner.namespace, &owner.app, owner.slot)
        }
    }

    /// The root of its pool, or the state directory.
    pub fn base(&self) -> &Path {
        self.root.parent().unwrap_or(&self.root)
    }

    /// The directory that pods mount.
    pub fn home(&self) -> PathBuf {
        self.root.join(&self.slot)
    }

    pub fn arriving(&self) -> PathBuf {
        self.root.join(ARRIVING).join(&self.slot)
    }

    /// The name of a named volume; `None` for a replica.
    pub(super) fn named(&self) -> Option<&str> {
        self.slot.parent().filter(|_| self.slot.ends_with(NAMED_DIR))?.file_name()?.to_str()
    }

    fn kept(&self) -> PathBuf {
        self.root.join(KEPT).join(&self.slot)
    }

    /// The directories of its retained copies on all disks.
    fn all_kept(&self, disk: &dyn Disk) -> Vec<PathBuf> {
        let dirs =
            self.other_roots.iter().chain([&self.root]).map(|it| it.join(KEPT).join(&self.slot));
        dirs.flat_map(|dir| disk.names(&dir).into_iter().map(move |name| dir.join(name))).collect()
    }

    /// The slot's superseded files and backup copies with their marks, oldest first.
    pub fn all_retained(&self, disk: &dyn Disk) -> Vec<(PathBuf, Mark)> {
        let mut kept: Vec<(PathBuf, Mark)> = self
            .all_kept(disk)
            .into_iter()
            .filter_map(|path| Some((path.clone(), read_mark(disk, &path).ok()??)))
            .collect();
        kept.stable_sort_by_key(|(_, mark)| (mark.since_ms, mark.epoch));
        kept
    }

    /// The path of the backup copy with this name.
    pub fn copy(&self, disk: &dyn Disk, name: &str) -> Option<PathBuf> {
        let named = |(path, mark): &(PathBuf, Mark)| {
            path.file_name().is_some_and(|n| n == name) && matches!(mark.state, State::Copy { .. })
        };
        self.all_retained(disk).into_iter().find(named).map(|(path, _)| path)
    }
}

/// The slot that a directory's name stands for.
pub(super) fn slot_of(name: &str) -> Option<u32> {
    if name == NAMED_DIR { Some(NAMED) } else { name.parse().ok() }
}

/// Reads a directory's mark; `None` if it has none.
fn read_mark(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Mark>> {
    let bytes = disk.read(&dir.join(MARK_NAME))?;
    bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)).transpose()
}

/// Reads the mark of a slot's directory; `None` if the directory is missing. Files from before
/// marks existed are live.
pub fn read(disk: &dyn Disk, home: &Path) -> io::Result<Option<Mark>> {
    let mark = read_mark(disk, home)?;
    Ok(mark.or_else(|| disk.is_dir(home).then(Mark::default)))
}

/// Replaces a directory's mark atomically and durably.
pub fn write(disk: &dyn Disk, dir: &Path, mark: &Mark) -> io::Result<()> {
    let (new, path) = (dir.join(NEW_NAME), dir.join(MARK_NAME));
    disk.write(&new, &serde_json::to_vec(mark).map_err(io::Error::other)?)?;
    disk.sync(&new)?;
    disk.rename(&new, &path)?;
    disk.sync(dir)
}

/// Renames a directory to an unused path, durably.
fn rename_synced(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let parents = [from, to].map(|path| path.parent().unwrap_or(path).to_owned());
    disk.make_dirs(&parents[1])?;
    disk.rename(from, to)?;
    // Sync the new name first: if neither survived, the files would be lost.
    disk.sync(&parents[1])?;
    disk.sync(&parents[0])
}

/// Prepares a slot's directory before its pod starts. It is created under the epoch of `new` if
/// there is none, or if an operator abandoned the existing files. `Some(node)`: the files have
/// moved there; an empty name means a state of a later version.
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
            // Avoid a synced write at every start.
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
            let state =
                State::Superseded { reason: "abandoned with `quelea volume abandon`".into() };
            set_aside(disk, places, state, now_ms)?;
        }
        None => {}
    }
    disk.make_dirs(&home)?;
    let history = History::begin(now_ms);
    write(disk, &home, &Mark { state: State::Live, since_ms: now_ms, history, ..new })?;
    Ok(None)
}

/// Prepares to receive files from `from`, discarding an earlier transfer.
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

/// The mark of a transfer that has not completed. Its sender still has all the files.
#[must_use]
pub fn incomplete(disk: &dyn Disk, places: &Places) -> Option<Mark> {
    let mark = read_mark(disk, &places.arriving()).ok()??;
    matches!(mark.state, State::Arriving { .. }).then_some(mark)
}

/// Discards that transfer, unless it has completed or another one has taken its place.
pub fn discard_incomplete(disk: &dyn Disk, places: &Places, mark: &Mark) -> io::Result<()> {
    match incomplete(disk, places).as_ref() == Some(mark) {
        true => discard(disk, &places.root, &places.arriving()),
        false => Ok(()),
    }
}

/// Syncs a completed transfer. The files become live only with [`take`].
pub fn arrived(
    disk: &dyn Disk,
    places: &Places,
    epoch: u64,
    from: &str,
    since_ms: u64,
) -> io::Result<()> {
    let dir = places.arriving();
    disk.sync_all(&dir)?;
    let before = read_mark(disk, &dir)?.unwrap_or_default();
    let state = State::Arrived { from: from.to_owned() };
    write(disk, &dir, &Mark { epoch, state, since_ms, ..before })
}

/// Records that the slot's files now belong to node `to`.
pub fn hand_over(
    disk: &dyn Disk,
    places: &Places,
    (to, epoch): (&str, u64),
    moved_with: Vec<(u64, u64)>,
    since_ms: u64,
) -> io::Result<()> {
    let dir = places.home();
    let before = read(disk, &dir)?.unwrap_or_default();
    write(
        disk,
        &dir,
        &Mark {
            state: State::MovedOn { to: to.to_owned(), epoch },
            since_ms,
            moved_with,
            ..before
        },
    )
}

/// Makes the files that `from` has handed over live, and returns their mark. Idempotent.
///
/// # Errors
/// No such transfer has completed, or the disk fails. Nothing has changed, and a retry may succeed.
pub fn take(
    disk: &dyn Disk,
    places: &Places,
    epoch: u64,
    from: &str,
    since_ms: u64,
) -> io::Result<Mark> {
    let (home, arriving) = (places.home(), places.arriving());
    let live = |mark: &Mark| mark.epoch >= epoch && mark.state == State::Live;
    if let Some(mark) = read_mark(disk, &arriving)?.filter(|mark| mark.epoch == epoch) {
        let arrived = mark.state == (State::Arrived { from: from.to_owned() });
        if arrived && read(disk, &home)?.is_some_and(|own| own.epoch >= epoch) {
            // An operator has restored other files here since the transfer. Those stay in use.
            let reason = "arrived after another copy was restored".to_owned();
            let state = State::Superseded { reason };
            write(disk, &arriving, &Mark { state, since_ms, ..mark })?;
            move_to_kept(disk, places, &arriving)?;
        } else if arrived || mark.state == State::Live {
            let live = Mark { epoch, state: State::Live, since_ms, ..mark };
            if arrived {
                write(disk, &arriving, &live)?;
            }
            return settle(disk, places, since_ms).map(|()| live);
        }
    }
    match read(disk, &home)? {
        Some(mark) if live(&mark) => Ok(mark),
        _ => Err(io::Error::new(
            io::ErrorKind::NotFound,
            "cannot complete the volume transfer: this node has not received the current copy of \
             the data",
        )),
    }
}

/// Moves live files from the staging directory into place. Also finishes this after a power cut.
pub fn settle(disk: &dyn Disk, places: &Places, since_ms: u64) -> io::Result<()> {
    let arriving = places.arriving();
    if read_mark(disk, &arriving)?.is_none_or(|mark| mark.state != State::Live) {
        return Ok(());
    }
    replace_home(disk, places, &arriving, since_ms)
}

/// Moves a directory with a live mark into place; what was there is kept.
fn replace_home(disk: &dyn Disk, places: &Places, dir: &Path, since_ms: u64) -> io::Result<()> {
    let home = places.home();
    if disk.is_dir(&home) {
        let reason = "replaced by another copy of the volumes".to_owned();
        set_aside(disk, places, State::Superseded { reason }, since_ms)?;
    }
    rename_synced(disk, dir, &home)
}

/// Moves a slot's files aside, marked with `state` if they were live.
pub fn set_aside(disk: &dyn Disk, places: &Places, state: State, since_ms: u64) -> io::Result<()> {
    let home = places.home();
    let Some(mark) = read(disk, &home)? else { return Ok(()) };
    if mark.state == State::Live {
        write(disk, &home, &Mark { state, since_ms, ..mark })?;
    }
    let mut kept = places.all_retained(disk);
    kept.retain(|(_, mark)| matches!(mark.state, State::MovedOn { .. }));
    for (path, _) in kept.iter().take((kept.len() + 1).saturating_sub(KEPT_MAX)) {
        discard(disk, &places.root, path)?;
    }
    move_to_kept(disk, places, &home)
}

/// Moves a directory to the slot's retained copies, under a number that none has had on this node.
fn move_to_kept(disk: &dyn Disk, places: &Places, dir: &Path) -> io::Result<()> {
    let next_after = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?;
        match name.strip_prefix(COUNTER_PREFIX) {
            Some(next) => next.parse().ok(),
            None => name.parse::<u64>().ok()?.checked_add(1),
        }
    };
    let number = places.all_kept(disk).iter().filter_map(next_after).max().unwrap_or(0);
    let kept = places.kept();
    let counter = kept.join(format!("{COUNTER_PREFIX}{}", number.saturating_add(1)));
    match disk.names(&kept).iter().find(|name| name.starts_with(COUNTER_PREFIX)) {
        Some(old) => disk.rename(&kept.join(old), &counter)?,
        None => disk.make_dirs(&counter)?,
    }
    rename_synced(disk, dir, &kept.join(number.to_string()))
}

/// Gives new numbers to the retained copies whose numbers are also used on another disk.
pub(crate) fn renumber(disk: &dyn Disk, places: &Places) -> io::Result<()> {
    let (all, mut names) = (places.all_kept(disk), disk.names(&places.kept()));
    names.retain(|name| !name.starts_with(COUNTER_PREFIX));
    names.retain(|name| all.iter().filter(|path| path.ends_with(name)).count() > 1);
    names.iter().try_for_each(|name| move_to_kept(disk, places, &places.kept().join(name)))
}

/// Makes superseded files, a backup copy or the leftover of a move live again, and returns their
/// mark. A backup is copied rather than moved, since the pod may damage it.
///
/// # Errors
/// There are no such files, or the disk fails; a retry may succeed.
pub fn restore(
    disk: &dyn Disk,
    places: &Places,
    kept: Option<&str>,
    epoch: u64,
    since_ms: u64,
) -> io::Result<Mark> {
    let live =
        |dir: &Path, mark: Mark| restored(disk, places, dir, Mark { epoch, since_ms, ..mark });
    let Some(kept) = kept else {
        let home = places.home();
        let none = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                "this node has no volumes or copies of the requested replica",
            )
        };
        let mark = live(&home, read(disk, &home)?.ok_or_else(none)?)?;
        return write(disk, &home, &mark).map(|()| mark);
    };
    let all = places.all_retained(disk);
    let found = all.into_iter().find(|(path, _)| path.file_name().is_some_and(|name| name == kept));
    let (path, mark) = found.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("this node has no retained copy number {kept}; see `quelea volume ls`"),
        )
    })?;
    // Stage them like an incoming transfer.
    let arriving = places.arriving();
    discard(disk, &places.root, &arriving)?;
    let is_copy = matches!(mark.state, State::Copy { .. }) || !path.starts_with(&places.root);
    let mut mark = live(&path, mark)?;
    if is_copy {
        disk.make_dirs(&arriving)?;
        disk.copy_volumes(&path, &arriving)?;
        disk.sync_all(&arriving)?;
        // The copy may have left out a directory.
        mark = live(&arriving, mark)?;
        write(disk, &arriving, &mark)?;
    } else {
        write(disk, &path, &mark)?;
        rename_synced(disk, &path, &arriving)?;
    }
    settle(disk, places, since_ms).map(|()| mark)
}

/// The live mark for the volumes in `dir`, which a restore is about to switch in. `mark` is theirs,
/// with the new epoch and the time of the restore.
///
/// # Errors
/// They are to become a named volume, but lack its directory.
pub(super) fn restored(
    disk: &dyn Disk,
    places: &Places,
    dir: &Path,
    mark: Mark,
) -> io::Result<Mark> {
    if let Some(name) = places.named().filter(|name| !disk.is_dir(&dir.join(name))) {
        let text = format!("the copy has no files of volume {name}; see `quelea volume ls`");
        return Err(io::Error::new(io::ErrorKind::NotFound, text));
    }
    let mut history = mark.history.restore(mark.since_ms);
    // An adopted volume stays so unless the restore brings its files back. A damaged mark must not
    // prevent a restore.
    let replaced = read(disk, &places.home()).ok().flatten().unwrap_or_default();
    history.adopted.extend(replaced.history.adopted);
    history.adopted.retain(|name, _| !disk.is_dir(&dir.join(name)));
    Ok(Mark { state: State::Live, moved_with: Vec::new(), history, ..mark })
}

/// Stores a completed transfer as a backup copy, and prunes older copies of the same volumes by
/// [`super::retention`].
///
/// # Errors
/// No such transfer has completed, or the disk fails. Earlier copies are intact.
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
    let arrived = read_mark(disk, &arriving)?.filter(|m| m.epoch == epoch && m.state == whole);
    let none = || {
        io::Error::new(
            io::ErrorKind::NotFound,
            "cannot complete the volume transfer: this node has not received the current copy of \
             the data",
        )
    };
    let state = State::Copy { from: from.to_owned(), taken };
    let own = Mark { state, since_ms, ..arrived.ok_or_else(none)? };
    retain(disk, places, &arriving, &own, keep)
}

/// Marks a synced directory as a copy, moves it to the others, and prunes those.
pub(super) fn retain(
    disk: &dyn Disk,
    places: &Places,
    dir: &Path,
    own: &Mark,
    keep: usize,
) -> io::Result<()> {
    write(disk, dir, own)?;
    let own = group(disk, dir, own);
    move_to_kept(disk, places, dir)?;
    let mut copies = places.all_retained(disk);
    copies.retain(|(path, mark)| own.is_some() && group(disk, path, mark) == own);
    for (path, _) in outdated_copies(&copies, keep) {
        discard(disk, &places.root, path)?;
    }
    Ok(())
}

/// The copies to prune from one retention group, which is sorted oldest first.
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

/// A copy's retention group: its volume, and whether it was manual. `None` if it is not a copy.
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

/// Records a volume's last copy.
pub fn copied(disk: &dyn Disk, places: &Places, volume: &str, copied: LastCopy) -> io::Result<()> {
    let home = places.home();
    let Some(mut mark) = read(disk, &home)? else { return Ok(()) };
    mark.history.copied.insert(volume.to_owned(), copied);
    write(disk, &home, &mark)
}

/// Records that a volume's dump command begins, or that it has succeeded.
pub fn dumping(disk: &dyn Disk, places: &Places, volume: &str, begins: bool) -> io::Result<()> {
    let home = places.home();
    let Some(mut mark) = read(disk, &home)? else { return Ok(()) };
    if begins {
        mark.history.unfinished_dumps.insert(volume.to_owned());
    } else {
        // After a power cut, the mark must not vouch for a dump that was only in the cache.
        disk.sync_all(&home)?;
        mark.history.unfinished_dumps.remove(volume);
    }
    write(disk, &home, &mark)
}

/// Removes all older files of a slot; false where there are none.
pub fn discard_retained(disk: &dyn Disk, places: &Places) -> io::Result<bool> {
    let kept = places.all_retained(disk);
    for (path, _) in &kept {
        discard(disk, &places.root, path)?;
    }
    Ok(!kept.is_empty())
}

/// Removes the leftovers of completed moves; files that have since replaced them stay.
pub fn discard_old(disk: &dyn Disk, places: &Places) -> io::Result<()> {
    let home = places.home();
    let own = read(disk, &home)?.map(|mark| (home, mark));
    for (path, mark) in places.all_retained(disk).into_iter().chain(own) {
        if matches!(mark.state, State::MovedOn { .. }) {
            discard(disk, &places.root, &path)?;
        }
    }
    Ok(())
}

/// Moves a directory to the trash, so that a power cut cannot leave a half-deleted volume.
/// [`super::sweep`] frees its space.
pub fn discard(disk: &dyn Disk, root: &Path, dir: &Path) -> io::Result<()> {
    if !disk.is_dir(dir) {
        return Ok(());
    }
    // A retained copy may be on another disk than its volume.
    let own_root = dir.ancestors().find(|above| above.ends_with(KEPT)).and_then(Path::parent);
    let removed = own_root.unwrap_or(root).join(REMOVED);
    let names = disk.names(&removed);
    let free = (0..).map(|n: u32| n.to_string()).find(|name| !names.contains(name));
    rename_synced(disk, dir, &removed.join(free.unwrap_or_default()))
}

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod later_tests;
