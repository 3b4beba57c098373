//! Backup copies in a host directory: `DIRECTORY/NAMESPACE/APP.SLOT/VOLUME/TIME`, or for a named
//! volume, whose name has no dot, `DIRECTORY/NAMESPACE/NAME/TIME`. They are plain files, for other
//! backup tools to pick up.
//!
//! Containers may write there too, so symlinks are never followed.

use std::fs;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use compact::Sort as _;
use containers::beneath;
use imagefs::quota;
use rustix::fs::OFlags;
use sched::spec::schedule;

use super::mark::{self, Mark, Places, Real, State};
use super::receive::receive;
use super::retention::{CopySource, History};
use super::send::{PassSummary, Sender};
use super::source::{Sink, Source, Stream};
use super::{DIR, Owner, own_project};
use crate::disk;

/// Largest mark that is read of a copy.
const MARK_BYTES_MAX: u64 = 1 << 20;
/// The name of a copy in progress.
const PARTIAL: &str = ".partial";

/// Copies quiescent volumes (those that `taken` names) and prunes old copies by
/// [`super::retention`]. Returns the copy's path and size. Its mark is stored beside its volumes,
/// as on nodes.
pub fn copy_to(
    root: &Path,
    owner: &Owner,
    (from, history): (&mut dyn Source, History),
    taken: CopySource,
    now_ms: u64,
    keep: u32,
) -> io::Result<(PathBuf, u64)> {
    let volume = taken.volume.as_deref().filter(|volume| !volume.is_empty());
    let place = Path::new(&owner.namespace).join(match owner.is_named() {
        true => owner.app.clone(),
        false => format!("{}.{}/{}", owner.app, owner.slot, volume.unwrap_or("all")),
    });
    fs::create_dir_all(root)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let dir = rustix::fs::open(root, flags, rustix::fs::Mode::empty())?;
    let dir = beneath::make_below(&dir, &place).map_err(io::Error::other)?;
    let all = beneath::path_of(&dir);
    fstree::remove(all.join(PARTIAL))?;
    let made = beneath::make_below(&dir, Path::new(PARTIAL)).map_err(io::Error::other)?;
    let partial = beneath::path_of(&made);
    let bytes = from.copy_into(Stream::LastPass, &partial)?;
    let by_hand = taken.by_hand;
    let taken = CopySource { bytes: Some(bytes), ..taken };
    let state = State::Copy { from: String::new(), taken };
    mark::write(
        &UntrustedDisk,
        &partial,
        &Mark { state, since_ms: now_ms, history, ..Mark::default() },
    )?;
    mark::Disk::sync_all(&Real, &partial)?;
    // A manual copy can follow a scheduled one within a second.
    let is_free = |name: &String| fs::symlink_metadata(all.join(name)).is_err();
    let name = (now_ms..).step_by(1000).map(name).find(is_free).unwrap_or_default();
    fs::rename(all.join(PARTIAL), all.join(&name))?;
    mark::Disk::sync(&Real, &all)?;
    let mut copies = Vec::new();
    for name in mark::Disk::names(&Real, &all).into_iter().filter(|name| !name.starts_with('.')) {
        let dir = all.join(name);
        // An earlier build wrote no mark there.
        let mark = mark::read(&UntrustedDisk, &dir)?.unwrap_or_default();
        if matches!(&mark.state, State::Copy { taken, .. } if taken.by_hand) == by_hand {
            copies.push((dir, mark));
        }
    }
    // Copies from a clock that was ahead would displace each new one.
    copies.stable_sort_by_key(|(_, mark)| mark.since_ms <= now_ms);
    for (old, _) in mark::outdated_copies(&copies, keep as usize) {
        fstree::remove(old)?;
    }
    Ok((root.join(place).join(name), bytes))
}

/// A directory that containers can write to: symlinks are not followed, and opening a FIFO does not
/// block.
struct UntrustedDisk;

impl UntrustedDisk {
    fn open(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let file = options.custom_flags(flags.bits().cast_signed()).open(path)?;
        let plain = file.metadata()?.is_file();
        plain.then_some(file).ok_or_else(|| io::Error::other("not a regular file"))
    }
}

impl mark::Disk for UntrustedDisk {
    /// An unreadable mark counts as missing.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        let file = Self::open(path, fs::OpenOptions::new().read(true));
        let read = file.and_then(|file| file.take(MARK_BYTES_MAX).read_to_end(&mut bytes));
        Ok(read.ok().map(|_| bytes))
    }

    fn is_dir(&self, path: &Path) -> bool {
        Real.is_dir(path)
    }

    fn names(&self, dir: &Path) -> Vec<String> {
        Real.names(dir)
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        Self::open(path, fs::OpenOptions::new().write(true).create_new(true))?.write_all(bytes)
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return Real.sync(path);
        }
        Self::open(path, fs::OpenOptions::new().read(true))?.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Real.rename(from, to)
    }

    fn make_dirs(&self, dir: &Path) -> io::Result<()> {
        Real.make_dirs(dir)
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        Real.sync_all(dir)
    }

    fn copy_volumes(&self, from: &Path, to: &Path) -> io::Result<()> {
        Real.copy_volumes(from, to)
    }
}

/// A timestamp as a sortable file name: `2026-12-22T09.47.20Z`.
fn name(now_ms: u64) -> String {
    let minute = schedule::text(schedule::minute(now_ms));
    let minute = minute.trim_end_matches(" UTC").replace(' ', "T").replace(':', ".");
    format!("{minute}.{:02}Z", now_ms / 1000 % 60)
}

/// Copies all volumes or one, and returns their size.
pub(super) fn copy(from: &Path, volume: Option<&str>, to: &Path) -> io::Result<u64> {
    copy_by(Sender::of(volume.map(str::to_owned)), from, to)
}

/// Copies a directory locally by piping a sender into a receiver.
pub(super) fn copy_by(mut sender: Sender, from: &Path, to: &Path) -> io::Result<u64> {
    pipe_pass(&mut sender, from, to, true)
}

/// One pass of such a copy; see [`Sender::pass`].
pub(super) fn pipe_pass(
    sender: &mut Sender,
    from: &Path,
    to: &Path,
    quiescent: bool,
) -> io::Result<u64> {
    pipe(&mut |sink| sender.pass(from, quiescent, sink), &|stream| receive(to, stream))
}

/// Runs one pass on another thread, and gives its stream to `receive`.
pub(super) fn pipe(
    pass: &mut (dyn FnMut(&mut Sink<'_>) -> io::Result<PassSummary> + Send),
    receive: &dyn Fn(BufReader<io::PipeReader>) -> io::Result<u64>,
) -> io::Result<u64> {
    let (reader, mut writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let sent = scope.spawn(move || pass(&mut |piece: Vec<u8>| writer.write_all(&piece)));
        let received = receive(BufReader::new(reader));
        let sent = sent.join().map_err(|_| {
            io::Error::other(
                "internal error: the thread that copies the \
                volume crashed",
            )
        })?;
        // Report the side that failed first; the other only sees a closed pipe.
        match (received, sent) {
            (Ok(_), Ok(passed)) => Ok(passed.bytes),
            (Err(error), Ok(_)) => Err(error),
            (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            (received, _) => received,
        }
    })
}

/// The directories of volumes in a copy, without symlinks.
fn volumes_in(dir: &Path) -> Vec<String> {
    let mut names = super::names(dir);
    names.retain(|name| fs::symlink_metadata(dir.join(name)).is_ok_and(|found| found.is_dir()));
    names
}

/// Copies all volumes or one for a restore, each into a quota project of its own. A project id that
/// is set later would not count these files.
fn copy_back(from: &Path, volume: Option<&str>, to: &Path) -> io::Result<()> {
    let bounding = disk::bounding(to);
    for name in volumes_in(from).iter().filter(|name| volume.is_none_or(|only| only == *name)) {
        fs::create_dir(to.join(name))?;
        own_project(&to.join(name), &bounding)?;
    }
    copy(from, volume, to).map(drop)
}

/// Copies the volumes of a backup copy. Earlier versions created an empty directory for each volume
/// that they left out; those are dropped, so that the pod initialises them as new volumes. A volume
/// that was empty when copied stays empty.
pub(super) fn copy_whole(from: &Path, to: &Path) -> io::Result<()> {
    copy_back(from, None, to)?;
    let mark = mark::read(&Real, from)?.unwrap_or_default();
    // No pod sets the limit of a named volume. Those of local volumes are set at the next start.
    if let [only] = volumes_in(to).as_slice()
        && quota::is_bounded(&to.join(only))
    {
        quota::renew(&to.join(only), disk::volume_quota(to, mark.bytes))?;
    }
    let copied = match mark.state {
        State::Copy { taken, .. } => taken.volume,
        _ => None,
    };
    let is_copied = |name: &String| copied.as_ref().is_some_and(|v| v.is_empty() || v == name);
    for name in mark::Disk::names(&Real, to).into_iter().filter(|name| !is_copied(name)) {
        let dir = to.join(name);
        let metadata = fs::metadata(&dir)?;
        if (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777) == (0, 0, 0o755) {
            // One that has files stays.
            let _ = fs::remove_dir(&dir);
        }
    }
    Ok(())
}

/// The volume of a copy from which the named volume `name` is restored: the one of that name, or
/// the only one, as in a copy of the local volume that it was before.
fn source_of(name: &str, from: &Path, mark: &Mark) -> io::Result<String> {
    let refuse = |text: String| Err(io::Error::new(io::ErrorKind::NotFound, text));
    // Without this, a parent of the copies would pass for the volume's files.
    if !matches!(mark.state, State::Copy { .. }) {
        return refuse(format!(
            "the directory is not a copy of a volume; give one that is named after its time, as in \
             DIRECTORY/NAMESPACE/{name}/TIME, or load other files with `quelea volume import`"
        ));
    }
    match volumes_in(from).as_slice() {
        all if all.iter().any(|volume| volume == name) => Ok(name.to_owned()),
        [only] => Ok(only.clone()),
        [] => refuse("the copy is empty; choose another one".to_owned()),
        all => refuse(format!(
            "the copy has the volumes {}, but none called {name}; load one of them with \
             `quelea volume import`",
            all.join(", ")
        )),
    }
}

/// The volume of the copy in a host directory from which the named volume `name` is restored.
///
/// # Errors
/// The directory is no such copy.
pub fn volume_in_copy(name: &str, from: &Path) -> io::Result<String> {
    source_of(name, from, &mark::read(&UntrustedDisk, from).ok().flatten().unwrap_or_default())
}

/// Restores a slot or a named volume from a host directory and returns its new mark. Its previous
/// files are kept as superseded.
pub fn restore_from(places: &Places, from: &Path, epoch: u64, now_ms: u64) -> io::Result<Mark> {
    let copied = mark::read(&UntrustedDisk, from).ok().flatten().unwrap_or_default();
    let source = places.named().map(|name| source_of(name, from, &copied)).transpose()?;
    let arriving = places.arriving();
    mark::discard(&Real, &places.base().join(DIR), &arriving)?;
    fs::create_dir_all(&arriving)?;
    copy_back(from, source.as_deref(), &arriving)?;
    if let Some((source, name)) = source.as_deref().zip(places.named()) {
        fs::rename(arriving.join(source), arriving.join(name))?;
        if volumes_in(&arriving).is_empty() {
            return Err(io::Error::other("the copy changed during the restore; retry"));
        }
    }
    mark::Disk::sync_all(&Real, &arriving)?;
    // The size is set again from the spec or the volume's record.
    let history = History { adopted: copied.history.adopted, ..History::default() };
    let live = Mark { epoch, since_ms: now_ms, history, ..Mark::default() };
    let live = mark::restored(&Real, places, &arriving, live)?;
    mark::write(&Real, &arriving, &live)?;
    mark::settle(&Real, places, now_ms).map(|()| live)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::named::tests::copy_to;

    #[test]
    fn directory_copies_are_plain_files_and_can_be_restored() {
        let state = scratch::temp_dir("directory");
        let owner = crate::volumes::checked_owner("shop".into(), "db".into(), 0).unwrap();
        let places = Places::of(&state, &owner);
        for volume in ["data", "dump"] {
            fs::create_dir_all(places.home().join(volume)).unwrap();
            fs::write(places.home().join(volume).join("file"), volume).unwrap();
        }
        let root = state.join("backup");
        let copy = |volume, second: u64| {
            let taken = CopySource { volume: Some(String::from(volume)), ..CopySource::default() };
            let now_ms = 1_766_396_840_000 + second * 1000;
            let history = mark::read(&Real, &places.home()).unwrap().unwrap().history;
            copy_to(&root, &owner, (&places.home(), history), taken, now_ms, 2).unwrap().0
        };
        assert!(copy("", 0).ends_with("shop/db.0/all/2025-12-22T09.47.20Z"));
        fs::write(places.home().join("dump/file"), "later").unwrap();
        let all: Vec<PathBuf> = (1..4).map(|second| copy("dump", second)).collect();
        let last = all.last().unwrap();
        assert_eq!(fs::read_to_string(last.join("dump/file")).unwrap(), "later");
        assert!(!last.join("data").exists(), "one volume alone");
        let kept = fs::read_dir(last.parent().unwrap()).unwrap().count();
        assert_eq!(kept, 2, "the newest two");
        let by_hand = CopySource { volume: Some("dump".into()), by_hand: true, bytes: None };
        for second in 4..9 {
            let now_ms = 1_766_396_840_000 + second * 1000;
            let source = (places.home(), History::default());
            copy_to(&root, &owner, (&source.0, source.1), by_hand.clone(), now_ms, 1).unwrap();
        }
        assert!(last.exists(), "copies by hand take no place of scheduled ones");

        fs::write(places.home().join("dump/file"), "lost").unwrap();
        restore_from(&places, last, 7, 1).unwrap();
        assert_eq!(fs::read_to_string(places.home().join("dump/file")).unwrap(), "later");
        assert_eq!(mark::read(&Real, &places.home()).unwrap().unwrap().epoch, 7);
        assert_eq!(places.all_retained(&Real).len(), 1, "what it had before is kept");
        for second in 10..15 {
            copy("dump", second);
        }
        assert!(last.exists(), "the newest from before the restore");
        fs::remove_dir_all(state).unwrap();
    }

    /// A manual copy of all volumes in `home`, below `backup` in the state directory.
    fn host_copy(state: &Path, owner: &Owner) -> PathBuf {
        let home = Places::of(state, owner).home();
        let history = mark::read(&Real, &home).unwrap().unwrap().history;
        let taken = CopySource { volume: Some(String::new()), by_hand: true, bytes: None };
        let root = state.join("backup");
        copy_to(&root, owner, (&home, history), taken, 1_766_396_840_000, 3).unwrap().0
    }

    fn fill(state: &Path, owner: &Owner, volume: &str, text: &str) {
        let dir = Places::of(state, owner).home().join(volume);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("file"), text).unwrap();
    }

    #[test]
    fn a_named_volume_is_restored_from_its_copies_and_those_of_the_local_volume_that_it_was() {
        let state = scratch::temp_dir("directory-named");
        let named = Owner::named("shop", "db");
        let [one, two] = [0, 1].map(|slot| Owner::replica("shop", "db", slot));
        fill(&state, &named, "db", "named");
        fill(&state, &one, "data", "the only volume");
        fill(&state, &two, "cache", "another volume");
        fill(&state, &two, "db", "of the same name");
        let copies = [&named, &one, &two].map(|owner| host_copy(&state, owner));
        assert!(copies[0].ends_with("backup/shop/db/2025-12-22T09.47.20Z"));
        assert!(host_copy(&state, &named).ends_with("2025-12-22T09.47.21Z"), "in the same second");
        let places = Places::of(&state, &named);
        for (copy, text) in copies.iter().zip(["named", "the only volume", "of the same name"]) {
            fill(&state, &named, "db", "damaged");
            restore_from(&places, copy, 1001, 1).unwrap();
            assert_eq!(fs::read_to_string(places.home().join("db/file")).unwrap(), text);
            assert_eq!(volumes_in(&places.home()), ["db"]);
        }
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn a_named_volume_is_not_restored_from_what_is_no_copy_of_one() {
        let state = scratch::temp_dir("directory-wrong");
        let (named, replica) = (Owner::named("shop", "db"), Owner::replica("shop", "web", 0));
        fill(&state, &named, "db", "current");
        fill(&state, &replica, "cache", "");
        fill(&state, &replica, "uploads", "");
        let (own, several) = (host_copy(&state, &named), host_copy(&state, &replica));
        fs::remove_dir_all(own.join("db")).unwrap();
        std::os::unix::fs::symlink(several.join("cache"), own.join("db")).unwrap();
        let places = Places::of(&state, &named);
        for (from, words) in [
            (state.join("backup/shop"), "is not a copy"),
            (state.join("backup/shop/db"), "is not a copy"),
            (own, "the copy is empty"),
            (several, "has the volumes cache, uploads, but none called db"),
        ] {
            let refusal = restore_from(&places, &from, 1001, 1).unwrap_err().to_string();
            assert!(refusal.contains(words), "{refusal}");
            assert_eq!(fs::read_to_string(places.home().join("db/file")).unwrap(), "current");
            assert!(places.all_retained(&Real).is_empty());
        }
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn symlinks_and_fifos_in_the_backup_directory_are_not_followed() {
        use std::os::unix::fs::symlink;

        let state = scratch::temp_dir("shared");
        let owner = crate::volumes::checked_owner("shop".into(), "db".into(), 0).unwrap();
        let (home, root, beside) =
            (Places::of(&state, &owner).home(), state.join("backup"), state.join("beside"));
        for dir in [&home.join("data"), &root, &beside] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(home.join("data/file"), "data").unwrap();
        let copy = |second: u64| {
            let source = (home.as_path(), History::default());
            copy_to(
                &root,
                &owner,
                source,
                CopySource::default(),
                1_766_396_840_000 + second * 1000,
                1,
            )
        };
        symlink(&beside, root.join("shop")).unwrap();
        let refused = copy(0).unwrap_err().to_string();
        assert!(refused.contains("shop") && fs::read_dir(&beside).unwrap().count() == 0);
        fs::remove_file(root.join("shop")).unwrap();

        let (first, _) = copy(1).unwrap();
        // Whoever opens a pipe waits for its other end.
        let mark = fs::read_dir(&first).unwrap().flatten().map(|entry| entry.path());
        for mark in mark.filter(|path| path.is_file()).collect::<Vec<_>>() {
            fs::remove_file(&mark).unwrap();
            let mode = rustix::fs::Mode::RUSR;
            let fifo = rustix::fs::FileType::Fifo;
            rustix::fs::mknodat(rustix::fs::CWD, &mark, fifo, mode, 0).unwrap();
        }
        let (second, _) = copy(2).unwrap();
        assert_eq!(fs::read_to_string(second.join("data/file")).unwrap(), "data");
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn empty_volume_of_a_copy_comes_back_empty() {
        skip::unless_root();
        let root = scratch::temp_dir("whole");
        let cases = [(Some(""), true), (Some("data"), true), (Some("dump"), false), (None, false)];
        for (number, (volume, there)) in cases.into_iter().enumerate() {
            let (from, to) = (root.join(format!("from{number}")), root.join(format!("to{number}")));
            fs::create_dir_all(from.join("data")).unwrap();
            fs::create_dir_all(&to).unwrap();
            let taken = CopySource { volume: volume.map(str::to_owned), ..CopySource::default() };
            let state = State::Copy { from: "n2".into(), taken };
            mark::write(&Real, &from, &Mark { state, ..Mark::default() }).unwrap();
            copy_whole(&from, &to).unwrap();
            assert_eq!(
                to.join("data").exists(),
                there,
                "an earlier build made directories for all"
            );
        }
        fs::remove_dir_all(root).unwrap();
    }
}
