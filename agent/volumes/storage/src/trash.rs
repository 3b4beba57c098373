//! Deletes the files of terminated pods and deleted volumes on a thread of its own.
//!
//! A container decides how long that takes. So a tree that is large, or that cannot be deleted, is
//! renamed into a trash directory, where it delays neither other pods nor the agent's start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread::{self, Thread};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const STACK_BYTES: usize = 256 << 10;

/// Destructors discard directories too, so the process has one thread that all can reach.
static THREAD: OnceLock<Thread> = OnceLock::new();

/// A directory in the trash that cannot be deleted.
#[derive(Debug)]
pub struct Leftover {
    pub path: PathBuf,
    pub error: io::Error,
}

/// Deletes a small tree now, and leaves any other to the thread.
///
/// # Errors
/// It can neither be deleted nor renamed.
pub fn discard(dir: &Path, trash: &Path) -> io::Result<()> {
    if fstree::discard(dir, trash)? {
        wake();
    }
    Ok(())
}

pub(crate) fn wake() {
    THREAD.get().into_iter().for_each(Thread::unpark);
}

/// Deletes what it can, and returns the first directory that stays.
pub(crate) fn empty(trash: &Path) -> io::Result<Option<Leftover>> {
    let entries = match std::fs::read_dir(trash) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let mut first = None;
    for entry in entries {
        let path = entry?.path();
        if let Err(error) = fstree::remove(&path) {
            first.get_or_insert(Leftover { path, error });
        }
    }
    Ok(first)
}

/// Starts the thread. It calls `report` when a directory stays, and with `None` when it has gone.
///
/// # Errors
/// No thread can be started.
pub fn start(
    dirs: impl Fn() -> Vec<PathBuf> + Send + 'static,
    report: impl Fn(Option<Leftover>) + Send + 'static,
) -> io::Result<()> {
    let run = move || {
        THREAD.get_or_init(thread::current);
        let mut reported = None;
        loop {
            let results = dirs()
                .into_iter()
                .map(|dir| empty(&dir).unwrap_or_else(|error| Some(Leftover { path: dir, error })));
            let leftover = results.fold(None, Option::or);
            let path = leftover.as_ref().map(|leftover| leftover.path.clone());
            if path != reported {
                reported = path;
                report(leftover);
            }
            if reported.is_some() { thread::park_timeout(RETRY_INTERVAL) } else { thread::park() }
        }
    };
    thread::Builder::new().name("trash".into()).stack_size(STACK_BYTES).spawn(run).map(drop)
}
