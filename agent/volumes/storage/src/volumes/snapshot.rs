//! Crash-consistent snapshots of volumes in use. Where the kernel cannot take one ([`block`]), a
//! [`Draft`] copies the files, with reflinks (`FICLONE`) if it can.

pub mod block;
mod draft;
mod pause;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

pub use self::draft::{Draft, SnapshotError};
pub use self::pause::Pause;
use super::{DIR, discard};

/// Below the directory of all volumes.
const SNAPSHOTS: &str = ".snapshots";

/// Guards the names in [`SNAPSHOTS`].
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// A snapshot; it is deleted when dropped.
#[derive(Debug)]
pub struct Snapshot {
    state: PathBuf,
    dir: PathBuf,
    pub pause: Pause,
}

impl Snapshot {
    /// The caller holds [`ONE_AT_A_TIME`].
    fn empty(state: &Path) -> io::Result<Self> {
        let all = state.join(DIR).join(SNAPSHOTS);
        fs::create_dir_all(&all)?;
        let free = (0..).map(|n: u32| all.join(n.to_string())).find(|dir| !dir.exists());
        let dir = free.unwrap_or_default();
        fs::create_dir(&dir)?;
        Ok(Self { state: state.to_owned(), dir, pause: Pause::default() })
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
    block::DiskSnapshot::discard_all(state);
    let all = state.join(DIR).join(SNAPSHOTS);
    if all.exists() {
        blockdev::writes::remove_unused();
    }
    discard(state, &all);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use containers::cgroup;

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
