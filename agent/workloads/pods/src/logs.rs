//! Container logs live in the node's state directory, so that they survive a power cut if that is
//! on a disk.
//!
//! ```text
//! <state>/logs/<claim>/kept.json   whose it is
//! <state>/logs/<claim>/logs/       what its shim writes
//! <run>/pods/<claim>/logs          a link to that, by which shims and readers go
//! ```
//!
//! A pod whose directory in `run` is gone has ended ([`crate::ended`]), by teardown or by a power
//! cut. Pods started by an older agent have a directory instead of the link, and keep it.
//!
//! Writers never wait for the disk. The [`Janitor`] starts writeback and enforces the limit on
//! all logs together.

use std::io::{ErrorKind, Result};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use compact::Sort as _;
use containers::log::CROWDED_NAME;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use storage::disk;

use crate::ended;
use crate::worker::CHECKPOINT_NAME;

/// All logs together may use this fraction (1/n) of their file system.
const SHARE: u64 = 10;

/// The directory of all logs.
#[must_use]
pub fn dir(state: &Path) -> PathBuf {
    state.join("logs")
}

/// Creates the log directory for a pod whose own directory exists.
///
/// # Errors
/// If the state directory is not writable. The shim then creates a directory beside its socket.
pub fn place(state: &Path, pod_dir: &Path) -> Result<()> {
    let Some(claim) = pod_dir.file_name() else { return Ok(()) };
    let own = std::path::absolute(dir(state))?.join(claim);
    let (logs, link) = (own.join("logs"), pod_dir.join("logs"));
    if link.exists() {
        return Ok(());
    }
    // The link comes first, because a log directory without one counts as a terminated pod's.
    match std::os::unix::fs::symlink(&logs, &link) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o750).create(&logs);
    let made = made.and_then(|()| {
        std::fs::copy(pod_dir.join(CHECKPOINT_NAME), own.join(CHECKPOINT_NAME)).map(drop)
    });
    if made.is_err() {
        std::fs::remove_file(&link)?;
    }
    made
}

/// Maintains a node's logs.
pub struct Janitor {
    logs: PathBuf,
    run: PathBuf,
    /// Earlier changes have been written back. `None` before the first scan.
    since: Option<SystemTime>,
}

/// A log file that may be deleted to free space.
struct DeletableFile {
    /// Files of running pods are deleted last.
    live: bool,
    modified: SystemTime,
    path: PathBuf,
    bytes: u64,
}

impl Janitor {
    #[must_use]
    pub fn new(state: &Path, run: &Path) -> Self {
        Self { logs: dir(state), run: run.to_owned(), since: None }
    }

    /// Starts the writeback of new lines, and deletes old files if all together are too large.
    ///
    /// # Errors
    /// The directory of the logs cannot be read or changed.
    pub fn scan(&mut self) -> Result<()> {
        if self.since.is_none() {
            ended::tidy(&self.run, &self.logs);
        }
        // File timestamps are coarser than the clock.
        let now = SystemTime::now().checked_sub(Duration::from_secs(1)).unwrap_or(UNIX_EPOCH);
        let since = self.since.replace(now).unwrap_or(UNIX_EPOCH);
        if !self.logs.exists() {
            // No pod has run here yet.
            return Ok(());
        }
        let room = disk::file_system(&self.logs)?;
        let (total, spare) = self.survey(since, !room.in_memory)?;
        self.bound(total, spare, room.bytes / SHARE)
    }

    /// Returns the size of all logs and the deletable files. With `flush`, starts writeback of
    /// files changed after `since`, which also drops their pages from memory.
    fn survey(&self, since: SystemTime, flush: bool) -> Result<(u64, Vec<DeletableFile>)> {
        let (mut total, mut spare) = (0, Vec::new());
        for entry in std::fs::read_dir(&self.logs)?.flatten() {
            let own = entry.path();
            let live = ended::is_live(&self.run, &own);
            let checkpoint = own.join(CHECKPOINT_NAME);
            let logs = std::fs::read_dir(own.join("logs")).into_iter().flatten().flatten();
            for path in logs.map(|file| file.path()).chain([checkpoint]) {
                // It may have been rotated or torn down meanwhile.
                let Ok(seen) = std::fs::metadata(&path) else { continue };
                let modified = seen.modified().unwrap_or(UNIX_EPOCH);
                if flush && modified >= since {
                    let file = std::fs::File::open(&path);
                    let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
                    let _ = file.map(|file| posix_fadvise(&file, 0, 0, advice));
                }
                total += seen.len();
                if path.extension().is_some_and(|last| last != "log" && last != "json") || !live {
                    spare.push(DeletableFile { live, modified, path, bytes: seen.len() });
                }
            }
        }
        Ok((total, spare))
    }

    /// Deletes files until the total is down to three quarters of the limit, and signals to the
    /// shims whether that succeeded.
    fn bound(&self, mut total: u64, mut spare: Vec<DeletableFile>, allowed: u64) -> Result<()> {
        let enough = allowed - allowed / 4;
        if total > allowed {
            // With equal times, the file with the higher number is older.
            spare.stable_sort_by(|a, b| {
                (a.live, a.modified, &b.path).cmp(&(b.live, b.modified, &a.path))
            });
            for file in spare {
                if total <= enough {
                    break;
                }
                if std::fs::remove_file(&file.path).is_ok() {
                    total -= file.bytes;
                }
            }
            ended::tidy(&self.run, &self.logs);
        }
        let crowded = self.logs.join(CROWDED_NAME);
        if total > enough {
            std::fs::write(crowded, "")
        } else if total <= allowed / 2 && crowded.exists() {
            std::fs::remove_file(crowded)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's directories with the checkpoint of one pod.
    fn pod(name: &str) -> (PathBuf, PathBuf, PathBuf) {
        let top = scratch::temp_dir(name);
        let (state, run) = (top.join("state"), top.join("run"));
        let pod = run.join("pods/c1");
        std::fs::create_dir_all(&pod).unwrap();
        std::fs::write(pod.join(CHECKPOINT_NAME), ended::tests::checkpoint("web", 2)).unwrap();
        (top, state, pod)
    }

    #[test]
    fn logs_survive_a_power_cut() {
        let (top, state, pod) = pod("power");
        let run = top.join("run");
        place(&state, &pod).unwrap();
        place(&state, &pod).unwrap();
        std::fs::write(pod.join("logs/main.log"), "#0\nwhy\n").unwrap();
        assert_eq!(ended::list(&run, &dir(&state)), [], "it runs");
        std::fs::remove_dir_all(&run).unwrap();
        ended::tidy(&run, &dir(&state));
        let [ended] = ended::list(&run, &dir(&state)).try_into().unwrap();
        assert_eq!((ended.name.as_str(), ended.claim.as_str()), ("shop/web.2", "c1"));
        assert!(ended.ended_ms > 0);
        assert_eq!(std::fs::read(ended.logs.join("main.log")).unwrap(), b"#0\nwhy\n");
        std::fs::remove_dir_all(&top).unwrap();
    }

    #[test]
    fn an_unwritable_state_directory_leaves_the_logs_to_the_shim() {
        let (top, state, pod) = pod("unwritable");
        std::fs::write(&state, "a file").unwrap();
        assert!(place(&state, &pod).is_err());
        assert!(std::fs::symlink_metadata(pod.join("logs")).is_err());
        std::fs::remove_dir_all(&top).unwrap();
    }

    #[test]
    fn all_logs_together_are_bounded_and_running_pods_keep_their_newest() {
        let (top, state, pod) = pod("bound");
        let run = top.join("run");
        place(&state, &pod).unwrap();
        let old = dir(&state).join("c0/logs");
        std::fs::create_dir_all(&old).unwrap();
        let write = |path: PathBuf, bytes: usize| std::fs::write(path, vec![b'x'; bytes]).unwrap();
        write(old.join("main.log"), 4_000);
        for name in ["main.log.2", "main.log.1", "main.log"] {
            write(pod.join("logs").join(name), 30_000);
        }
        let keeper = Janitor::new(&state, &run);
        let bound = |allowed| {
            let (total, spare) = keeper.survey(UNIX_EPOCH, true).unwrap();
            keeper.bound(total, spare, allowed).unwrap();
            let there = |name| pod.join("logs").join(name).exists();
            let crowded = keeper.logs.join(CROWDED_NAME).exists();
            (old.exists(), there("main.log"), there("main.log.1"), crowded)
        };
        assert_eq!(bound(1_000_000), (true, true, true, false));
        assert_eq!(bound(94_000), (false, true, true, false), "who has ended goes first");
        assert_eq!(bound(35_000), (false, true, false, true), "what is being written stays");
        assert_eq!(bound(1_000_000), (false, true, false, false));
        std::fs::remove_dir_all(&top).unwrap();
    }

    #[test]
    fn logs_leave_more_free_than_the_node_keeps_for_itself() {
        for shift in 20..50 {
            let size = 1 << shift;
            assert!(containers::log::left_free(size) > imagefs::Limits::reserve_of(size), "{size}");
        }
    }
}
