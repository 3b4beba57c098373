//! `backup.toml`: a backup's origin and format version.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use ops_context::input;

pub(super) const FILE: &str = "backup.toml";
/// The layout version that this build reads and writes.
const VERSION: u32 = 1;

/// Unknown keys, from later builds, are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    /// The minimum version that a reader must support.
    pub(super) version: u32,
    /// The creation time, in UTC.
    pub(super) date: String,
    /// The build that made it.
    pub(super) quelea: String,
    /// The flock's name and identity.
    pub(super) flock: String,
    pub(super) flock_id: String,
    /// The key prefixes of the records in the backup.
    pub(super) kinds: Vec<String>,
}

impl Default for Manifest {
    /// Backups from before the manifest existed are version 1.
    fn default() -> Self {
        let none = String::new;
        let (date, quelea, flock, flock_id) = (none(), none(), none(), none());
        Self { version: VERSION, date, quelea, flock, flock_id, kinds: Vec::new() }
    }
}

impl Manifest {
    pub(super) fn new(flock: &identity::FlockInfo, date: String, kinds: &[&str]) -> Self {
        Self {
            version: VERSION,
            date,
            quelea: env!("CARGO_PKG_VERSION").to_owned(),
            flock: flock.name.clone(),
            flock_id: flock.id.clone(),
            kinds: kinds.iter().map(|kind| (*kind).to_owned()).collect(),
        }
    }

    /// Reads the manifest of the backup in `dir`.
    ///
    /// # Errors
    /// Only a later build can read the backup, or the file is damaged.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(FILE);
        let text = match input::BULK.read_text(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        Self::parse(&text).with_context(|| format!("cannot restore the backup {}", dir.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let manifest: Self = toml::from_str(text).context("the backup's backup.toml is damaged")?;
        ensure!(
            manifest.version <= VERSION,
            "the backup was made by quelea {} in format version {}, but this build supports only {VERSION}: restore it with that build",
            manifest.quelea,
            manifest.version
        );
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_format_version_is_refused() {
        assert_eq!(Manifest::parse("").unwrap(), Manifest::default(), "of before there were any");
        let later = "version = 1\nquelea = \"9.0.0\"\nkinds = [\"k/\", \"zz/\"]\ncolour = 3\n";
        assert_eq!(
            Manifest::parse(later).unwrap().kinds,
            ["k/", "zz/"],
            "a later build's, readable"
        );
        let refused = Manifest::parse("version = 2\nquelea = \"9.0.0\"\n").unwrap_err().to_string();
        assert!(refused.contains("quelea 9.0.0") && refused.contains("version 2"), "{refused}");
        assert!(Manifest::parse("version = ").unwrap_err().to_string().contains("damaged"));
    }
}
