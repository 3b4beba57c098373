//! The results of a run. Those of the full tier are stored by commit, so that it can be resumed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Result;

/// A check is named `STAGE` or `STAGE --only NAME`, which are the arguments that repeat it.
#[derive(Default)]
pub(super) struct Journal {
    /// One line for each check that has passed.
    file: Option<PathBuf>,
    pub(super) earlier: BTreeSet<String>,
    pub(super) passed: usize,
    pub(super) failed: Vec<String>,
}

impl Journal {
    pub(super) fn open(file: PathBuf) -> Self {
        let text = fs::read_to_string(&file).unwrap_or_default();
        // A line that was cut short could name a whole stage.
        let lines = text.lines().filter_map(|line| line.strip_suffix(" passed"));
        Self { earlier: lines.map(str::to_owned).collect(), file: Some(file), ..Self::default() }
    }

    pub(super) fn record(&mut self, check: String, has_passed: bool) -> Result<()> {
        if !has_passed {
            self.failed.push(check);
            return Ok(());
        }
        self.passed += 1;
        if let Some(path) = &self.file {
            path.parent().map(fs::create_dir_all).transpose()?;
            let mut file = File::options().create(true).append(true).open(path)?;
            file.write_all(format!("{check} passed\n").as_bytes())?;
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
        first.record("qemu --only a".into(), true).unwrap();
        first.record("qemu --only b".into(), false).unwrap();
        File::options().append(true).open(&file).unwrap().write_all(b"qemu").unwrap();
        assert_eq!(Vec::from_iter(Journal::open(file.clone()).earlier), ["qemu --only a"]);
        assert_eq!(first.failed, ["qemu --only b"]);
        fs::remove_file(file).unwrap();
    }
}
