//! Crash-consistent snapshots of volumes in use. A [`Draft`] copies the files, with reflinks
//! (`FICLONE`) where it can, and freezes the pods that write there for its last pass.

mod draft;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use containers::cgroup;

pub use self::draft::{Draft, SnapshotError};
use super::{DIR, discard};

/// Below the directory of all volumes.
const SNAPSHOTS: &str = ".snapshots";
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);

/// Two volumes can have a pod in common, which the first snapshot to end would resume.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// A snapshot; it is deleted when dropped.
#[derive(Debug)]
pub struct Snapshot {
    state: PathBuf,
    dir: PathBuf,
    /// How long the pods were frozen.
    pub pause: Duration,
}

/// Keeps pods frozen until dropped.
struct FreezeGuard<'a>(&'a [PathBuf]);

impl<'a> FreezeGuard<'a> {
    /// A pod whose cgroup is gone has ended, and writes nothing.
    fn new(pods: &'a [PathBuf]) -> io::Result<Self> {
        let frozen = Self(pods);
        for pod in pods {
            set_frozen(pod, true)?;
        }
        let began = Instant::now();
        while !pods.iter().all(|pod| cgroup::is_frozen(pod) || !pod.exists()) {
            if began.elapsed() > FREEZE_TIMEOUT {
                return Err(io::Error::other(
                    "timed out pausing the pod's processes for a snapshot",
                ));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(frozen)
    }
}

impl Drop for FreezeGuard<'_> {
    fn drop(&mut self) {
        for pod in self.0 {
            if let Err(error) = set_frozen(pod, false) {
                tracing::error!(%error, "cannot resume a pod after a snapshot");
            }
        }
    }
}

fn set_frozen(pod: &Path, frozen: bool) -> io::Result<()> {
    match cgroup::freeze(pod, frozen) {
        Err(error) if pod.exists() => Err(io::Error::other(error)),
        _ => Ok(()),
    }
}

impl Snapshot {
    /// The caller holds [`ONE_AT_A_TIME`].
    fn empty(state: &Path) -> io::Result<Self> {
        let all = state.join(DIR).join(SNAPSHOTS);
        fs::create_dir_all(&all)?;
        let free = (0..).map(|n: u32| all.join(n.to_string())).find(|dir| !dir.exists());
        let dir = free.unwrap_or_default();
        fs::create_dir(&dir)?;
        Ok(Self { state: state.to_owned(), dir, pause: Duration::ZERO })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        discard(&self.state, &self.dir);
    }
}

/// Whether files in a directory can share blocks.
fn can_share(dir: &Path) -> io::Result<()> {
    let [one, other] = ["one", "other"].map(|name| dir.join(format!(".{name}")));
    fs::write(&one, [7; 4096])?;
    let shared = fs::File::create(&other)
        .and_then(|to| Ok(rustix::fs::ioctl_ficlone(to, fs::File::open(&one)?)?));
    for path in [one, other] {
        let _ = fs::remove_file(path);
    }
    shared
}

/// Removes the snapshots of an earlier agent.
pub(super) fn forget_all(state: &Path) {
    discard(state, &state.join(DIR).join(SNAPSHOTS));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a program writes into two files one after the other is never newer in the first one.
    #[test]
    fn all_files_are_of_one_moment() {
        if !rustix::process::geteuid().is_root() {
            return skip::because("all_files_are_of_one_moment", "needs root");
        }
        let disk = scratch::Xfs::new("snapshot");
        let home = disk.dir.join("home");
        fs::create_dir_all(home.join("data")).unwrap();
        let root = cgroup::Cgroups::probe().expect("cgroup v2 is mounted").root;
        let cgroup = root.join(format!("quelea-snapshot-{}", std::process::id()));
        fs::create_dir(&cgroup).unwrap();
        let script = "i=0; while :; do i=$((i+1)); echo $i > b; echo $i > a; done";
        let mut writer = std::process::Command::new("/bin/sh")
            .args(["-c", script])
            .current_dir(home.join("data"))
            .spawn()
            .unwrap();
        fs::write(cgroup.join("cgroup.procs"), writer.id().to_string()).unwrap();
        let number = |path: PathBuf| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
        while number(home.join("data/a")).is_none_or(|n| n < 10) {
            std::thread::sleep(Duration::from_millis(1));
        }
        // The writer is neither the first nor the last, and one pod has ended.
        let idle = cgroup.with_extension("idle");
        fs::create_dir(&idle).unwrap();
        let cgroups = [idle.clone(), cgroup.clone(), cgroup.with_extension("ended")];
        let mut last = 0;
        for _ in 0..50 {
            let draft = Draft::prepare(&disk.dir, &home, None).unwrap();
            let snapshot = draft.finish(&cgroups).unwrap();
            let read = |name: &str| number(snapshot.dir().join("data").join(name));
            // One of them may have been cut to nothing at that moment, as after a power cut.
            if let (Some(a), Some(b)) = (read("a"), read("b")) {
                assert!(a == b || a + 1 == b, "a {a}, b {b}");
                assert!(a >= last, "it goes on");
                last = a;
            }
        }
        assert!(last > 10);
        writer.kill().unwrap();
        writer.wait().unwrap();
        assert!(!disk.dir.join(DIR).join(SNAPSHOTS).join("0").exists());
        assert!(!cgroup::is_frozen(&idle));
        fs::remove_dir(idle).unwrap();
        fs::remove_dir(cgroup).unwrap();
    }
}
