//! The passes of a snapshot: the files are copied while the pods run, and what has changed since
//! is copied while they are frozen.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::super::send::Sender;
use super::super::source::{Directory, Source, Stream};
use super::super::{DIR, disk_usage};
use super::{ONE_AT_A_TIME, SNAPSHOTS, Snapshot, can_share, pause};
use crate::reserve;

/// Pods resume after this time, and the snapshot fails. Three failed liveness probes take longer.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Passes while the pods run. Beyond the usual ones, each must be a quarter shorter than the last.
const PASSES_MAX: usize = 12;
const USUAL_PASSES: usize = 4;
/// Less than this is read again in a fraction of the longest pause.
const TRACED_BYTES_MIN: u64 = 64 << 20;
/// After a pass this short, another one would not shorten the pause.
const SHORT_PASS: Duration = Duration::from_millis(500);

/// Why there is no snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    #[error("there are no reflinks, and no room for a temporary copy: {0}")]
    NoRoom(reserve::Shortage),
    #[error(
        "finding and copying the latest changes would pause the pods for more than {} s",
        PAUSE_MAX.as_secs()
    )]
    TooBusy,
    #[error("cannot take a snapshot: {0}")]
    Io(#[from] io::Error),
}

/// A copy of files that may have changed while they were read. It is deleted when dropped.
pub struct Draft {
    snapshot: Snapshot,
    copy: CopyPass,
    /// What the last pass can be expected to take.
    shortest_pass: Duration,
}

/// Applies one pass to a directory.
type CopyPass = Box<dyn FnMut(Stream, &Path) -> io::Result<()> + Send>;

impl Draft {
    /// Checks that a snapshot of one or all volumes in `home` is possible now. Returns the bytes
    /// to copy, or `None` if it can use reflinks.
    ///
    /// # Errors
    /// [`SnapshotError::NoRoom`], or the disk fails.
    pub fn check(
        state: &Path,
        home: &Path,
        only: Option<&str>,
    ) -> Result<Option<u64>, SnapshotError> {
        let all = state.join(DIR).join(SNAPSHOTS);
        fs::create_dir_all(&all)?;
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        if can_share(&all).is_ok() {
            return Ok(None);
        }
        drop(turn);
        let bytes = match only {
            Some(name) => crate::disk::used_bytes(&home.join(name))?,
            None => disk_usage(home).bytes,
        };
        reserve::check(state, bytes).map_err(SnapshotError::NoRoom)?;
        Ok(Some(bytes))
    }

    /// Does what can be done while the pods run.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn prepare(state: &Path, home: &Path, only: Option<&str>) -> Result<Self, SnapshotError> {
        if let Some(bytes) = Self::check(state, home, only)? {
            let mut source = Directory::new(home, only);
            if bytes >= TRACED_BYTES_MIN
                && let Err(error) = source.follow_writes(home)
            {
                tracing::info!(%error, "cannot trace the disk's writes; changed files are read whole");
            }
            return Self::of(state, Box::new(source), true);
        }
        let (home, mut sender) = (home.to_owned(), Sender::of(only.map(Into::into)));
        let clone = move |pass, to: &Path| {
            if pass == Stream::LastPass {
                sender.prepare_last_pass(false);
            }
            sender.clone_pass(&home, pass == Stream::LastPass, to)
        };
        Self::after(state, Box::new(clone), PASSES_MAX)
    }

    /// The same for any source; the caller has checked the disk space. Unless the times of its
    /// files `show_changes` reliably, all of it is read in the pause.
    ///
    /// # Errors
    /// Reading or the disk fails.
    pub fn of(
        state: &Path,
        mut source: Box<dyn Source>,
        show_changes: bool,
    ) -> Result<Self, SnapshotError> {
        let copy = move |pass, to: &Path| source.copy_into(pass, to).map(drop);
        Self::after(state, Box::new(copy), if show_changes { PASSES_MAX } else { 0 })
    }

    fn after(state: &Path, mut copy: CopyPass, passes_max: usize) -> Result<Self, SnapshotError> {
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = Snapshot::empty(state)?;
        drop(turn);
        let mut passes = Vec::<Duration>::new();
        for _ in 0..passes_max {
            let began = Instant::now();
            copy(Stream::EarlyPass, &snapshot.dir)?;
            let took = began.elapsed();
            let is_level = passes.last().is_some_and(|last| took * 4 > *last * 3);
            passes.push(took);
            if took < SHORT_PASS || (is_level && passes.len() >= USUAL_PASSES) {
                break;
            }
        }
        Ok(Self { snapshot, copy, shortest_pass: passes.into_iter().min().unwrap_or_default() })
    }

    /// Completes the snapshot while these cgroups are frozen.
    ///
    /// # Errors
    /// [`SnapshotError::TooBusy`], or the disk fails.
    pub fn finish(self, cgroups: &[PathBuf]) -> Result<Snapshot, SnapshotError> {
        let Self { mut snapshot, mut copy, shortest_pass } = self;
        // An early pass also syncs, and competes with the pods.
        if shortest_pass > 3 * PAUSE_MAX && !cgroups.is_empty() {
            return Err(SnapshotError::TooBusy);
        }
        let mut copied = Ok(());
        let mut last_pass = || {
            copied = copy(Stream::LastPass, &snapshot.dir);
            Ok(())
        };
        snapshot.pause = pause::during(cgroups, PAUSE_MAX, &mut last_pass)?;
        // A pass that the pods have disturbed may also fail.
        if !snapshot.pause.is_complete {
            return Err(SnapshotError::TooBusy);
        }
        copied?;
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::process::{Command, Stdio};

    use super::*;

    /// Stores each line of its input in a file through one shared mapping.
    const WRITER: &str = "import mmap, sys\n\
        file = open(sys.argv[1], 'r+b')\n\
        pages = mmap.mmap(file.fileno(), 0)\n\
        for line in sys.stdin:\n pages[:1] = line[:1].encode()\n print(flush=True)\n";

    /// Unchanged entries keep their inodes and ctimes in the copy, so no pass has touched them.
    #[test]
    fn the_pause_copies_only_what_has_changed() {
        if !rustix::process::geteuid().is_root() {
            return skip::because("the_pause_copies_only_what_has_changed", "needs root");
        }
        let sh = |dir: &Path, script: &str| {
            let output =
                Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let fill =
            "mkdir -p home/data; cd home/data; mkdir same one two z; echo 1 >one/f; echo 2 >two/f
            echo a >same/file; ln -s file same/link; echo b >mode; echo c >gone; echo d >text
            echo e >linked; ln linked z/linked; echo f >pair; ln pair twin";
        let change = "mv one t; mv two one; mv t two; chmod 600 mode; rm gone twin; mv z a
            cp -p text old; echo D >text; touch -r old text; echo g >twin";
        let listing = "find . -printf '%p %m %n %l %T@\\n' | sort; grep -r . | sort";
        // On a tmpfs the pause copies everything, because times there do not show all writes.
        let (xfs, plain) = (scratch::Xfs::new("draft"), scratch::disk_dir("draft-changes"));
        for state in [&xfs.dir, &plain] {
            sh(state, fill);
        }
        std::thread::sleep(Duration::from_millis(2100));
        for state in [&xfs.dir, &plain] {
            let draft = Draft::prepare(state, &state.join("home"), None).unwrap();
            let (data, copy) = (state.join("home/data"), draft.snapshot.dir.join("data"));
            let stamps = || sh(&copy, "find same -printf '%i %C@ '; sleep 0.02");
            let before = stamps();
            sh(&data, change);
            let _snapshot = draft.finish(&[]).unwrap();
            assert_eq!((sh(&copy, listing), stamps()), (sh(&data, listing), before), "{state:?}");
        }
        fs::remove_dir_all(plain).unwrap();
    }

    /// A write to a page that is dirty already changes no timestamp.
    #[test]
    fn writes_through_a_mapping_reach_the_snapshot() {
        skip::unless_installed(&["python3"]);
        let in_memory = PathBuf::from(format!("/dev/shm/quelea-draft-{}", std::process::id()));
        for state in [scratch::temp_dir("draft"), in_memory] {
            let home = state.join("home");
            fs::create_dir_all(home.join("data")).unwrap();
            let file = home.join("data/pages");
            fs::write(&file, "0").unwrap();
            let mut writer = Command::new("python3");
            writer.args(["-c", WRITER]).arg(&file).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut writer = writer.spawn().unwrap();
            let mut input = writer.stdin.take().unwrap();
            let mut answers = BufReader::new(writer.stdout.take().unwrap()).lines();
            let mut write = move |text: &str| {
                writeln!(input, "{text}").unwrap();
                answers.next().unwrap().unwrap();
            };
            write("1");
            // Files that changed within the last two seconds are read again in any case.
            std::thread::sleep(Duration::from_millis(2100));
            let draft = Draft::prepare(&state, &home, None).unwrap();
            write("2");
            fs::write(home.join("data/new"), "new").unwrap();
            let snapshot = draft.finish(&[]).unwrap();
            write("3");
            let read = |name: &str| fs::read_to_string(snapshot.dir().join(name)).unwrap();
            assert_eq!([read("data/pages"), read("data/new")], ["2", "new"], "{state:?}");
            drop((write, snapshot));
            writer.wait().unwrap();
            fs::remove_dir_all(state).unwrap();
        }
    }
}
