//! Backup copies in a host directory: `DIRECTORY/NAMESPACE/APP.SLOT/VOLUME/TIME`. They are plain
//! files, for other backup tools to pick up.
//!
//! Containers may write there too, so symlinks are never followed.

use std::fs;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use containers::beneath;
use rustix::fs::OFlags;
use sched::spec::schedule;

use super::mark::{self, Mark, Places, Real, State};
use super::receive::receive;
use super::retention::{CopySource, History};
use super::send::Sender;
use super::{DIR, Owner};

/// Largest mark that is read of a copy.
const MARK_BYTES_MAX: u64 = 1 << 20;
/// The name of a copy in progress.
const PARTIAL: &str = ".partial";

/// Copies quiescent volumes (all, or the one that `taken` names) and prunes old copies by
/// [`super::retention`]. Returns the copy's path and size. Its mark is stored beside its volumes,
/// as on nodes.
pub fn copy_to(
    root: &Path,
    owner: &Owner,
    (from, history): (&Path, History),
    taken: CopySource,
    now_ms: u64,
    keep: u32,
) -> io::Result<(PathBuf, u64)> {
    let slot = format!("{}.{}", owner.app, owner.slot);
    let volume = taken.volume.as_deref().filter(|volume| !volume.is_empty());
    let place = Path::new(&owner.namespace).join(slot).join(volume.unwrap_or("all"));
    fs::create_dir_all(root)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let dir = rustix::fs::open(root, flags, rustix::fs::Mode::empty())?;
    let dir = beneath::make_below(&dir, &place).map_err(io::Error::other)?;
    let all = beneath::path_of(&dir);
    match fs::remove_dir_all(all.join(PARTIAL)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let made = beneath::make_below(&dir, Path::new(PARTIAL)).map_err(io::Error::other)?;
    let partial = beneath::path_of(&made);
    let bytes = copy(from, volume, &partial)?;
    let by_hand = taken.by_hand;
    let taken = CopySource { bytes: Some(bytes), ..taken };
    let state = State::Copy { from: String::new(), taken };
    mark::write(
        &UntrustedDisk,
        &partial,
        &Mark { state, since_ms: now_ms, history, ..Mark::default() },
    )?;
    mark::Disk::sync_all(&Real, &partial)?;
    let name = name(now_ms);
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
    for (old, _) in mark::outdated_copies(&copies, keep as usize) {
        fs::remove_dir_all(old)?;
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
    let (reader, mut writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let sent = scope
            .spawn(move || sender.pass(from, true, &mut |piece: Vec<u8>| writer.write_all(&piece)));
        let received = receive(to, BufReader::new(reader));
        let sent =
            sent.join().map_err(|_| io::Error::other("the thread that reads the volume failed"))?;
        // Report the side that failed first; the other only sees a closed pipe.
        match (received, sent) {
            (Ok(_), Ok(passed)) => Ok(passed.bytes),
            (Err(error), Ok(_)) => Err(error),
            (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            (received, _) => received,
        }
    })
}

/// Copies the volumes of a backup copy. Earlier versions created an empty directory for each volume
/// that they left out; those are dropped, so that the pod initialises them as new volumes. A volume
/// that was empty when copied stays empty.
pub(super) fn copy_whole(from: &Path, to: &Path) -> io::Result<()> {
    copy(from, None, to)?;
    let copied = match mark::read(&Real, from)?.unwrap_or_default().state {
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

/// Restores a slot from a host directory and returns its new mark. Its previous files are kept as
/// superseded.
pub fn restore_from(
    state: &Path,
    places: &Places,
    from: &Path,
    epoch: u64,
    now_ms: u64,
) -> io::Result<Mark> {
    let arriving = places.arriving();
    mark::discard(&Real, &state.join(DIR), &arriving)?;
    fs::create_dir_all(&arriving)?;
    copy(from, None, &arriving)?;
    mark::Disk::sync_all(&Real, &arriving)?;
    // The size is set again from the spec when the pod starts.
    let history = History::default().restore(now_ms);
    let live = Mark { epoch, state: State::Live, since_ms: now_ms, history, ..Mark::default() };
    mark::write(&Real, &arriving, &live)?;
    mark::settle(&Real, places, now_ms).map(|()| live)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_copies_are_plain_files_and_can_be_restored() {
        let state = scratch::temp_dir("directory");
        let owner = Owner::named("shop".into(), "db".into(), 0).unwrap();
        let places = owner.places(&state);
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
        restore_from(&state, &places, last, 7, 1).unwrap();
        assert_eq!(fs::read_to_string(places.home().join("dump/file")).unwrap(), "later");
        assert_eq!(mark::read(&Real, &places.home()).unwrap().unwrap().epoch, 7);
        assert_eq!(places.all_retained(&Real).len(), 1, "what it had before is kept");
        for second in 10..15 {
            copy("dump", second);
        }
        assert!(last.exists(), "the newest from before the restore");
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn symlinks_and_fifos_in_the_backup_directory_are_not_followed() {
        use std::os::unix::fs::symlink;

        let state = scratch::temp_dir("shared");
        let owner = Owner::named("shop".into(), "db".into(), 0).unwrap();
        let (home, root, beside) =
            (owner.places(&state).home(), state.join("backup"), state.join("beside"));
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
