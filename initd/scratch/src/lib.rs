//! Directories and disks of a test's own.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A new directory of this test's own; the test removes it.
///
/// # Panics
/// It cannot be made.
#[must_use]
pub fn temp_dir(name: &str) -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    loop {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("quelea-{name}-{}-{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        match std::fs::create_dir(&dir) {
            Ok(()) => return dir,
            // Left by a test that failed in a process of the same number.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => panic!("{}: {error}", dir.display()),
        }
    }
}

/// Waits until something is so, longer than anything takes on a busy machine.
///
/// # Panics
/// It is not so after 20 s.
pub fn eventually(what: &str, mut so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < Duration::from_secs(20), "{what}: not within 20 s");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A disk of its own, in a file: an XFS, whose files can share blocks.
pub struct Xfs {
    /// Where it is mounted.
    pub dir: PathBuf,
    file: PathBuf,
}

impl Xfs {
    pub fn new(name: &str) -> Self {
        let at = temp_dir(name);
        let (dir, file) = (at.join("disk"), at.join("image"));
        std::fs::create_dir(&dir).unwrap();
        // The smallest that mkfs.xfs makes; it takes what is written.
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
