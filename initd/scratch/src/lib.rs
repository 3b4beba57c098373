//! Temporary directories and disks for tests.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

#[cfg(target_os = "linux")]
pub mod trees;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Creates a unique directory, which the test must remove.
///
/// # Panics
/// If it cannot be created.
#[must_use]
pub fn temp_dir(name: &str) -> PathBuf {
    unique_dir(&std::env::temp_dir(), name)
}

/// Like [`temp_dir`], but on a disk even if `/tmp` is in memory.
#[must_use]
pub fn disk_dir(name: &str) -> PathBuf {
    unique_dir(Path::new("/var/tmp"), name)
}

fn unique_dir(parent: &Path, name: &str) -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    loop {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("quelea-{name}-{}-{count}", std::process::id());
        let dir = parent.join(name);
        match std::fs::create_dir(&dir) {
            Ok(()) => return dir,
            // A failed test with the same PID left it behind.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => panic!("{}: {error}", dir.display()),
        }
    }
}

/// Waits until a condition holds. The timeout is generous enough for a busy machine.
///
/// # Panics
/// If the condition does not hold within a minute.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(60), "{what}: not within a minute");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A loop-mounted XFS, for tests that need reflinks.
pub struct Xfs {
    /// The mount point.
    pub dir: PathBuf,
    file: PathBuf,
}

impl Xfs {
    pub fn new(name: &str) -> Self {
        let at = temp_dir(name);
        let (dir, file) = (at.join("disk"), at.join("image"));
        std::fs::create_dir(&dir).unwrap();
        // The minimum size for mkfs.xfs. The file is sparse.
        std::fs::File::create(&file).unwrap().set_len(512 << 20).unwrap();
        run("mkfs.xfs", &["-q", file.to_str().unwrap()]);
        run("mount", &["-o", "loop", file.to_str().unwrap(), dir.to_str().unwrap()]);
        Self { dir, file }
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        run("umount", &["-l", self.dir.to_str().unwrap()]);
        std::fs::remove_dir_all(self.file.parent().unwrap()).unwrap();
    }
}

fn run(program: &str, args: &[&str]) {
    let status = std::process::Command::new(program).args(args).status();
    assert!(status.is_ok_and(|status| status.success()), "{program} {args:?}");
}
