//! Notices a device that completes no requests, without sending it any.

use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The counters of a device (Documentation/block/stat.rst).
pub struct Activity(PathBuf);

impl Activity {
    /// Those of a device in `/dev`. One that does not exist is idle.
    #[must_use]
    pub fn of(device: &Path) -> Self {
        Self(crate::sysfs(device).join("stat"))
    }

    /// The reads, writes and discards that have ended; `None` if none is in flight.
    fn completed(&self) -> Option<[u64; 3]> {
        let text = std::fs::read_to_string(&self.0).ok()?;
        let field = |at| text.split_whitespace().nth(at)?.parse::<u64>().ok();
        (field(8)? > 0).then_some([field(0)?, field(4)?, field(11)?])
    }

    /// Whether a request is in flight.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.completed().is_some()
    }

    /// Whether requests wait for this long while none ends. It returns as soon as one does. Time in
    /// which this thread does not run, as in a paused machine, does not count.
    #[must_use]
    pub fn stalls_for(&self, time: Duration) -> bool {
        let before = self.completed();
        let is_same = |_| {
            std::thread::sleep(POLL_INTERVAL);
            self.completed() == before
        };
        before.is_some() && (0..time.as_millis().div_ceil(POLL_INTERVAL.as_millis())).all(is_same)
    }

    /// Returns when a request has ended, or none is in flight.
    pub fn wait_for_progress(&self) {
        let _ = self.stalls_for(Duration::MAX);
    }
}
