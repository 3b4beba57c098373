//! Ends the retention of deleted volumes. It counts the time for which agents have run, so that no
//! wall clock can shorten it.

use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use compact::BTreeSet;

use super::mark::{self, Real, State};
use super::{DIR, RETAIN_MS, list_retained, sweep};

/// Has `SINCE_MS KEPT_MS`: which deletion it is about, and the time counted for that.
const COUNTER_NAME: &str = ".retained";

/// Remembers its last round, and the deletions that it saw then.
#[derive(Debug, Default)]
pub struct Purger(Option<(Instant, BTreeSet<(PathBuf, u64)>)>);

impl Purger {
    /// Counts the time since the last call, and deletes what has been kept for long enough.
    ///
    /// # Errors
    /// The disk fails.
    pub fn run(&mut self, state: &Path, now: Instant) -> io::Result<()> {
        let (then, known) = self.0.take().unwrap_or((now, BTreeSet::new()));
        let (passed_ms, mut seen) = (now.duration_since(then).as_millis() as u64, BTreeSet::new());
        for data in list_retained(state).into_iter().filter(|it| it.mark.state == State::Deleted) {
            let (path, prefix) = (data.dir.join(COUNTER_NAME), format!("{} ", data.mark.since_ms));
            let stored = fs::read_to_string(&path)
                .ok()
                .and_then(|it| it.strip_prefix(&prefix)?.parse().ok());
            let deletion = (data.dir, data.mark.since_ms);
            let kept_ms = stored.unwrap_or(0_u64).saturating_add(if known.contains(&deletion) {
                passed_ms
            } else {
                0
            });
            if kept_ms >= data.mark.retain_ms.unwrap_or(RETAIN_MS) {
                mark::discard(&Real, &state.join(DIR), &deletion.0)?;
            } else {
                // A write that is lost only keeps the data longer.
                let _ = fs::write(path, format!("{prefix}{kept_ms}"));
                seen.insert(deletion);
            }
        }
        self.0 = Some((now, seen));
        sweep(state)
    }
}
