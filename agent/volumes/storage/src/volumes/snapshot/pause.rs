//! Freezes pods for a piece of work, but never beyond a deadline.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use containers::cgroup;

/// Two volumes can have a pod in common, which the first pause to end would resume.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// How pods were frozen.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pause {
    pub duration: Duration,
    /// All were frozen from the start of the work to its end.
    pub is_complete: bool,
}

/// A pod whose cgroup is gone has ended, and writes nothing.
fn set_frozen(pod: &Path, frozen: bool) -> bool {
    let failure = cgroup::freeze(pod, frozen).err().filter(|_| pod.exists());
    failure
        .inspect(|error| tracing::error!(%error, frozen, "cannot pause or resume a pod"))
        .is_none()
}

/// Runs `work` to its end, and keeps the cgroups frozen for at most `limit` of it.
pub(super) fn during(
    cgroups: &[PathBuf],
    limit: Duration,
    work: &mut (dyn FnMut() -> io::Result<()> + Send),
) -> io::Result<Pause> {
    if cgroups.is_empty() {
        return work().map(|()| Pause { is_complete: true, ..Pause::default() });
    }
    let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let began = Instant::now();
    let are_frozen = || cgroups.iter().all(|pod| cgroup::is_frozen(pod) || !pod.exists());
    if cgroups.iter().all(|pod| set_frozen(pod, true)) {
        while !are_frozen() && began.elapsed() < limit {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    let were_frozen = are_frozen();
    failpoint::hit("frozen");
    let (done, ended) = mpsc::channel();
    std::thread::scope(|scope| {
        let worker = std::thread::Builder::new().spawn_scoped(scope, move || done.send(work()));
        let in_time = ended.recv_timeout(limit.saturating_sub(began.elapsed()));
        cgroups.iter().for_each(|pod| _ = set_frozen(pod, false));
        let pause =
            Pause { duration: began.elapsed(), is_complete: were_frozen && in_time.is_ok() };
        drop(turn);
        worker?;
        in_time.or_else(|_| ended.recv()).map_err(io::Error::other)?.map(|()| pause)
    })
}
