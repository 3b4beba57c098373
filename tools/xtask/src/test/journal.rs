//! The results of a run. Those of the full tier are stored by commit, so that it can be resumed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

/// A check is named `STAGE` or `STAGE --only NAME`, which are the arguments that repeat it.
#[derive(Default)]
pub(super) struct Journal {
    /// One line for each check that has passed, with its time.
    file: Option<PathBuf>,
    pub(super) earlier: BTreeMap<String, Duration>,
    pub(super) passed: usize,
    pub(super) failed: Vec<String>,
}

impl Journal {
    pub(super) fn open(file: PathBuf) -> Self {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let read = |line: &str| {
            // A line that was cut short could name a whole stage.
            let (check, ms) = line.strip_suffix(" ms")?.rsplit_once(" passed in ")?;
            Some((check.to_owned(), Duration::from_millis(ms.parse().ok()?)))
        };
        let earlier = text.lines().filter_map(read).collect();
        Self { earlier, file: Some(file), ..Self::default() }
    }

    /// How many checks of a stage have passed earlier, and how long they took. The time of checks
    /// that ran side by side is added up.
    pub(super) fn stage(&self, name: &str) -> (usize, Duration) {
        let prefix = format!("{name} ");
        let checks = || self.earlier.iter().filter(|(check, _)| check.starts_with(&prefix));
        let whole = self.earlier.get(name).copied().unwrap_or_default();
        (checks().count(), checks().map(|(_, took)| took).sum::<Duration>().max(whole))
    }

    /// The checks that have passed earlier, the slowest first.
    pub(super) fn slowest(&self) -> Vec<(&String, &Duration)> {
        let mut checks =
            Vec::from_iter(self.earlier.iter().filter(|(check, _)| check.contains(' ')));
        checks.sort_by_key(|(_, took)| std::cmp::Reverse(**took));
        checks
    }

    /// `took` is `None` for a failure.
    pub(super) fn record(&mut self, check: String, took: Option<Duration>) -> Result<()> {
        let Some(took) = took else {
            self.failed.push(check);
            return Ok(());
        };
        self.passed += 1;
        if let Some(path) = &self.file {
            path.parent().map(fs::create_dir_all).transpose()?;
            let mut file = File::options().create(true).append(true).open(path)?;
            file.write_all(format!("{check} passed in {} ms\n", took.as_millis()).as_bytes())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_run_knows_only_the_checks_that_passed() {
        let file = std::env::temp_dir().join(format!("quelea-journal-{}", std::process::id()));
        let mut first = Journal::open(file.clone());
        first.record("qemu --only a".into(), Some(Duration::from_secs(2))).unwrap();
        first.record("qemu --only c".into(), Some(Duration::from_secs(5))).unwrap();
        first.record("qemu --only b".into(), None).unwrap();
        File::options().append(true).open(&file).unwrap().write_all(b"qemu").unwrap();
        let later = Journal::open(file.clone());
        let slowest = Vec::from_iter(later.slowest().into_iter().map(|(check, _)| check));
        assert_eq!(slowest, ["qemu --only c", "qemu --only a"]);
        assert_eq!((later.earlier.len(), later.stage("qemu")), (2, (2, Duration::from_secs(7))));
        assert_eq!(first.failed, ["qemu --only b"]);
        fs::remove_file(file).unwrap();
    }
}
