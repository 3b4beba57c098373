//! Keeps the lines of [`containers::crash`] on the state disk, where they outlast a reboot.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use client::printable::printable_line;
use compact::Sort as _;

const NAME: &str = "crashes.log";
/// Older crashes are forgotten.
const LINES_MAX: usize = 32;

/// Stores and logs new crashes, and returns all, the oldest first.
pub(crate) fn collect(state: &Path, run: &Path) -> Vec<String> {
    static WRITER: Mutex<()> = Mutex::new(());
    let _only_writer = WRITER.lock().unwrap_or_else(PoisonError::into_inner);
    let path = state.join(NAME);
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let all = merge(&stored, &containers::crash::recorded(run));
    let new = Vec::from_iter(all.iter().filter(|line| !stored.lines().any(|old| old == *line)));
    // On a full disk they stay in the ring, and the next call tries again.
    if !new.is_empty()
        && abi::file::replace_synced(&path, (all.join("\n") + "\n").as_bytes()).is_ok()
    {
        new.iter().for_each(|line| tracing::error!("a process of this node has crashed: {line}"));
    }
    all
}

/// Lines begin with their time, which is shorter while a machine's clock is not set.
fn merge(stored: &str, recorded: &[String]) -> Vec<String> {
    let recorded = recorded.iter().map(|line| printable_line(line).into_owned());
    let mut all = Vec::from_iter(stored.lines().map(str::to_owned).chain(recorded));
    all.stable_sort_by(|a, b| (a.find(' '), a).cmp(&(b.find(' '), b)));
    all.dedup();
    all.split_off(all.len().saturating_sub(LINES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_crashes_are_kept_once() {
        let line = |time: usize| format!("time={time} agent");
        let stored = Vec::from_iter((100..100 + LINES_MAX).map(line)).join("\n");
        let all = merge(&stored, &[line(200), line(131), line(99)]);
        assert_eq!(all, Vec::from_iter((101..132).chain([200]).map(line)));
    }
}
