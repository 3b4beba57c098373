//! Snapshots on disks without reflinks: the files are copied while the pods run, and what has
//! changed since is copied while they are frozen.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, mpsc};
use std::time::{Duration, Instant};

use super::super::directory::pipe_pass;
use super::super::send::Sender;
use super::super::{DIR, disk_usage};
use super::{FreezeGuard, ONE_AT_A_TIME, SNAPSHOTS, Snapshot, can_share};
use crate::reserve;

/// Pods resume after this time, and the snapshot fails. Three failed liveness probes take longer.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Passes while the pods run.
const PASSES_MAX: usize = 4;
/// After a pass this short, another one would not shorten the pause.
const SHORT_PASS: Duration = Duration::from_millis(500);

/// Why there is no snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    #[error("the disk has no reflinks, and no room for a temporary copy: {0}")]
    NoRoom(reserve::Shortage),
    #[error(
        "the disk has no reflinks, and copying the latest changes would pause the pods for more \
         than {} s",
        PAUSE_MAX.as_secs()
    )]
    TooBusy,
    #[error("cannot take a snapshot: {0}")]
    Io(#[from] io::Error),
}

/// A copy of files that may have changed while they were read. It is deleted when dropped.
#[derive(Debug)]
pub struct Draft {
    state: PathBuf,
    home: PathBuf,
    /// `None` on a disk with reflinks, which needs no preparation.
    copy: Option<(Snapshot, Sender)>,
}

impl Draft {
    /// Checks that a snapshot of `home` is possible now. Returns whether it can use reflinks.
    ///
    /// # Errors
    /// [`SnapshotError::NoRoom`], or the disk fails.
    pub fn check(state: &Path, home: &Path) -> Result<bool, SnapshotError> {
        let all = state.join(DIR).join(SNAPSHOTS);
        fs::create_dir_all(&all)?;
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        if can_share(&all).is_ok() {
            return Ok(true);
        }
        drop(turn);
        reserve::check(state, disk_usage(home).bytes).map_err(SnapshotError::NoRoom)?;
        Ok(false)
    }

    /// Does what can be done while the pods run.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn prepare(state: &Path, home: &Path) -> Result<Self, SnapshotError> {
        let mut draft = Self { state: state.to_owned(), home: home.to_owned(), copy: None };
        if Self::check(state, home)? {
            return Ok(draft);
        }
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let (snapshot, mut sender) = (Snapshot::empty(state)?, Sender::default());
        drop(turn);
        for _ in 0..PASSES_MAX {
            let began = Instant::now();
            pipe_pass(&mut sender, home, &snapshot.dir, false)?;
            if began.elapsed() < SHORT_PASS {
                break;
            }
        }
        draft.copy = Some((snapshot, sender));
        Ok(draft)
    }

    /// Completes the snapshot while these cgroups are frozen.
    ///
    /// # Errors
    /// [`SnapshotError::TooBusy`], a pod does not freeze, or the disk fails.
    pub fn finish(self, cgroups: &[PathBuf]) -> Result<Snapshot, SnapshotError> {
        let Self { state, home, copy } = self;
        let Some((mut snapshot, mut sender)) = copy else {
            return Ok(Snapshot::take(&state, &home, cgroups)?);
        };
        let is_in_memory = rustix::fs::statfs(&home).map_err(io::Error::from)?.f_type == TMPFS;
        sender.prepare_last_pass(is_in_memory);
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        let frozen = FreezeGuard::new(cgroups)?;
        failpoint::hit("frozen");
        let limit = if cgroups.is_empty() { Duration::MAX } else { PAUSE_MAX };
        let (done, ended) = mpsc::channel();
        let (passed, pause) = std::thread::scope(|scope| {
            let (home, dir) = (&home, &snapshot.dir);
            scope.spawn(move || done.send(pipe_pass(&mut sender, home, dir, true)));
            let passed = ended.recv_timeout(limit);
            drop((frozen, turn));
            (passed, began.elapsed())
        });
        passed.map_err(|_| SnapshotError::TooBusy)??;
        snapshot.pause = pause;
        Ok(snapshot)
    }
}

/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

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

    /// A write to a page that is dirty already changes no timestamp.
    #[test]
    fn writes_through_a_mapping_reach_the_snapshot() {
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
            let draft = Draft::prepare(&state, &home).unwrap();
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
