//! Container logs live in the node's state directory, so that they survive a power cut if that is
//! on a disk.
//!
//! ```text
//! <state>/logs/<claim>/kept.json   whose it is
//! <state>/logs/<claim>/logs/       what its shim writes
//! <state>/logs/lost.log            the logs that were deleted before they were forwarded
//! <run>/pods/<claim>/logs          a link to that, by which shims and readers go
//! ```
//!
//! A pod whose directory in `run` is gone has ended ([`crate::ended`]), by teardown or by a power
//! cut. Pods started by an older agent have a directory instead of the link, and keep it.
//!
//! Writers never wait for the disk. The [`Janitor`] starts writeback and enforces the limit on
//! all logs together, at the cost of the app with the largest.

use std::io::{ErrorKind, Result};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use compact::{BTreeMap, Sort as _};
use containers::log::CROWDED_NAME;
use limits::{Holder, Limit, Reading};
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
    /// A pod's directory may have the marker that shrinks its logs.
    has_markers: bool,
    reading: Reading,
}

/// The logs of a pod, or of all pods of an app.
#[derive(Default)]
struct Usage {
    bytes: u64,
    deletable: Vec<DeletableFile>,
    /// The directories of the pods that run.
    running: Vec<PathBuf>,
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
        let reading = Reading::new(Limit::LogSpace, 0);
        Self { logs: dir(state), run: run.to_owned(), since: None, has_markers: true, reading }
    }

    /// The state of the limit after the last scan.
    #[must_use]
    pub fn reading(&self) -> Reading {
        self.reading.clone()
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
        let pods = self.survey(since, !room.in_memory)?;
        self.bound(pods, room.bytes / SHARE)
    }

    /// Returns the directory and the usage of each pod. With `flush`, starts writeback of
    /// files changed after `since`, which also drops their pages from memory.
    fn survey(&self, since: SystemTime, flush: bool) -> Result<Vec<(PathBuf, Usage)>> {
        let mut pods = Vec::new();
        for entry in std::fs::read_dir(&self.logs)?.flatten() {
            let own = entry.path();
            let live = ended::is_live(&self.run, &own);
            let mut usage =
                Usage { running: Vec::from_iter(live.then(|| own.clone())), ..Usage::default() };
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
                usage.bytes += seen.len();
                if is_rotated(&path) || !live {
                    usage.deletable.push(DeletableFile { live, modified, path, bytes: seen.len() });
                }
            }
            pods.push((own, usage));
        }
        Ok(pods)
    }

    /// Makes room if the logs exceed the limit, and signals to the shims whether that succeeded.
    fn bound(&mut self, pods: Vec<(PathBuf, Usage)>, allowed: u64) -> Result<()> {
        let total = pods.iter().map(|(_, usage)| usage.bytes).sum();
        (self.reading.used, self.reading.max) = (total, allowed);
        let crowded = self.logs.join(CROWDED_NAME);
        if total > allowed {
            let has_room = self.make_room(by_app(pods), total, allowed - allowed / 4);
            ended::tidy(&self.run, &self.logs);
            if !has_room {
                return std::fs::write(crowded, "");
            }
        } else if total <= allowed / 2 {
            if std::mem::take(&mut self.has_markers) {
                // Most pods have none.
                pods.iter().for_each(|(own, _)| drop(std::fs::remove_file(own.join(CROWDED_NAME))));
            }
            if crowded.exists() {
                return std::fs::remove_file(crowded);
            }
        }
        Ok(())
    }

    /// Takes from the largest app until `total` is down to `enough`. Returns whether it got there.
    fn make_room(&mut self, mut apps: Vec<(String, Usage)>, mut total: u64, enough: u64) -> bool {
        let mut is_reported = false;
        while total > enough {
            let Some((app, usage)) = apps.iter_mut().max_by_key(|(_, usage)| usage.bytes) else {
                break;
            };
            if usage.bytes == 0 {
                break;
            }
            if !std::mem::replace(&mut is_reported, true) {
                self.reading.refuse(Holder::App(app.clone()));
            }
            if let Some(file) = usage.deletable.pop() {
                usage.bytes -= file.bytes;
                // The forwarder notices the loss of a rotated file itself.
                let own = file.path.ancestors().take(3).filter(|_| !is_rotated(&file.path));
                if let Some(pod) = own.skip(1).find_map(ended::read) {
                    ended::report_loss(&self.logs, &pod);
                }
                total -= std::fs::remove_file(&file.path).map_or(0, |()| file.bytes);
                continue;
            }
            // Only the shims can shrink the files that they write. If the marker exists, that has
            // not helped: the containers are silent, or their shim is older than the marker.
            let mark = |own: &&PathBuf| std::fs::File::create_new(own.join(CROWDED_NAME)).is_ok();
            let will_shrink = usage.running.iter().filter(mark).count() > 0;
            total -= if will_shrink { usage.bytes } else { 0 };
            (usage.bytes, self.has_markers) = (0, true);
        }
        total <= enough
    }
}

fn is_rotated(file: &Path) -> bool {
    file.extension().is_some_and(|last| last != "log" && last != "json")
}

/// Sums the usage for each `NAMESPACE/APP`. The file to delete first is last.
fn by_app(pods: Vec<(PathBuf, Usage)>) -> Vec<(String, Usage)> {
    let mut apps = BTreeMap::<String, Usage>::new();
    for (own, usage) in pods {
        let name = ended::read(&own).map(|pod| pod.app().to_owned());
        let app = apps.entry(name.unwrap_or_default()).or_default();
        app.bytes += usage.bytes;
        app.deletable.extend(usage.deletable);
        app.running.extend(usage.running);
    }
    for app in apps.values_mut() {
        // With equal times, the file with the higher number is older.
        app.deletable.stable_sort_by(|a, b| {
            (b.live, b.modified, &a.path).cmp(&(a.live, a.modified, &b.path))
        });
    }
    apps.into_iter().collect()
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
    fn the_app_with_the_largest_logs_loses_and_keeps_its_newest() {
        let (top, state, chatty) = pod("bound");
        let (run, logs) = (top.join("run"), dir(&state));
        let [quiet, crashed, replaced] =
            [("c2", "db"), ("c3", "db"), ("c4", "web")].map(|(claim, app)| {
                let pod = run.join("pods").join(claim);
                std::fs::create_dir_all(&pod).unwrap();
                std::fs::write(pod.join(CHECKPOINT_NAME), ended::tests::checkpoint(app, 0))
                    .unwrap();
                place(&state, &pod).unwrap();
                logs.join(claim).join("logs")
            });
        place(&state, &chatty).unwrap();
        let write = |path: PathBuf, bytes: usize| {
            std::fs::write(&path, vec![b'x'; bytes]).unwrap();
            path
        };
        let neighbours =
            [quiet.join("main.log.1"), crashed.join("main.log")].map(|it| write(it, 4_000));
        let replaced = write(replaced.join("main.log"), 10_000);
        for claim in ["c3", "c4"] {
            std::fs::remove_dir_all(run.join("pods").join(claim)).unwrap();
        }
        let own = ["main.log.2", "main.log.1", "main.log"]
            .map(|name| write(chatty.join("logs").join(name), 60_000));
        let markers = [logs.join("c1"), logs.join("c2"), logs].map(|it| it.join(CROWDED_NAME));
        let mut janitor = Janitor::new(&state, &run);
        let mut bound = |allowed| {
            janitor.bound(janitor.survey(UNIX_EPOCH, true).unwrap(), allowed).unwrap();
            let exist = |paths: &[PathBuf]| {
                paths.iter().map(|it| if it.exists() { 'x' } else { '-' }).collect()
            };
            let all: [String; 4] =
                [&neighbours[..], std::slice::from_ref(&replaced), &own, &markers].map(exist);
            all.join(" ")
        };
        assert_eq!(bound(1_000_000), "xx x xxx ---");
        assert_eq!(bound(190_000), "xx - -xx ---");
        assert_eq!(bound(50_000), "xx - --x x--", "only its own shim is told");
        assert_eq!(bound(50_000), "-- - --x xxx", "that shim has not shrunk its log");
        assert_eq!(bound(1_000_000), "-- - --x ---");
        let Reading { used, max, refused, holder, .. } = janitor.reading();
        assert!((60_000..70_000).contains(&used));
        assert_eq!((max, refused, holder), (1_000_000, 3, Some(Holder::App("shop/web".into()))));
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
