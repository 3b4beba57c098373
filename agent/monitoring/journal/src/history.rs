//! Recent signed versions of each app that this node has seen; the replicated map has only the
//! newest.
//!
//! Each version is a file `NAMESPACE.APP/REVISION`. There are limits per app and in total. Apps
//! with many versions are trimmed first, then the oldest versions overall, so deleted apps age out.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, Sort as _};
use gossip::Record;
use identity::Error;
use identity::name_is_valid;
use records::Key;

/// Versions kept of one app.
pub const VERSIONS_MAX: usize = 100;
/// An app keeps this many versions as long as another app has more.
const VERSIONS_GUARANTEED: usize = 10;
/// Limit per app; its history must fit into one response.
const APP_BYTES_MAX: u64 = 4 << 20;
/// Bytes kept over all apps, as a disk counts them.
pub const BYTES_MAX: u64 = 16 << 20;
/// The disk space of the smallest file.
const BLOCK_BYTES: u64 = 4096;

/// The revision and bytes of each version, oldest first.
type Versions = Vec<(u64, u64)>;

/// Its methods block on the disk.
pub struct History {
    dir: PathBuf,
    bytes_max: u64,
    /// By the app's directory.
    apps: BTreeMap<String, Versions>,
    bytes: u64,
}

/// An app's directory name; `None` for invalid names.
fn folder(namespace: &str, app: &str) -> Option<String> {
    (name_is_valid(namespace) && name_is_valid(app)).then(|| format!("{namespace}.{app}"))
}

fn disk_bytes(len: u64) -> u64 {
    len.div_ceil(BLOCK_BYTES).max(1) * BLOCK_BYTES
}

fn total_bytes(versions: &Versions) -> u64 {
    versions.iter().map(|(_, bytes)| bytes).sum()
}

/// Revisions in an app's directory with the lengths of their files.
fn revisions(dir: &Path) -> Result<Vec<(u64, u64)>, Error> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| Error::io("read", dir, error))?,
    };
    let read = |entry: std::fs::DirEntry| {
        let rev = entry.file_name().to_str()?.parse().ok()?;
        Some((rev, entry.metadata().ok()?.len()))
    };
    let mut found: Vec<(u64, u64)> = entries.flatten().filter_map(read).collect();
    found.stable_sort();
    Ok(found)
}

impl History {
    /// Opens the store in a directory, which is made if absent.
    ///
    /// # Errors
    /// The directory cannot be made or read.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Self::open_with(dir, BYTES_MAX)
    }

    fn open_with(dir: &Path, bytes_max: u64) -> Result<Self, Error> {
        std::fs::create_dir_all(dir).map_err(|error| Error::io("create", dir, error))?;
        let mut history = Self { dir: dir.into(), bytes_max, apps: BTreeMap::new(), bytes: 0 };
        let entries = std::fs::read_dir(dir).map_err(|error| Error::io("read", dir, error))?;
        for entry in entries.flatten() {
            let Ok(app) = entry.file_name().into_string() else { continue };
            let versions = revisions(&entry.path())?;
            let versions: Versions =
                versions.into_iter().map(|(rev, len)| (rev, disk_bytes(len))).collect();
            history.bytes += total_bytes(&versions);
            history.apps.insert(app, versions);
        }
        history.trim()?;
        Ok(history)
    }

    /// Stores a version of an app unless it is stored already.
    ///
    /// # Errors
    /// It cannot be written, or an old one not removed.
    pub fn keep(&mut self, record: &Record) -> Result<(), Error> {
        let Some(Key::App(namespace, app)) = Key::parse(&record.key) else { return Ok(()) };
        let Some(app) = folder(namespace, app) else { return Ok(()) };
        let versions = self.apps.entry(app.clone()).or_default();
        let Err(place) = versions.binary_search_by_key(&record.rev, |(rev, _)| *rev) else {
            return Ok(());
        };
        let dir = self.dir.join(&app);
        std::fs::create_dir_all(&dir).map_err(|error| Error::io("create", &dir, error))?;
        let (bytes, path) = (record.encode(), dir.join(record.rev.to_string()));
        // No fsync: readers skip a file that a power cut has truncated.
        std::fs::write(&path, &bytes).map_err(|error| Error::io("write", &path, error))?;
        let bytes = disk_bytes(bytes.len() as u64);
        versions.reserve_exact(1);
        versions.insert(place, (record.rev, bytes));
        self.bytes += bytes;
        let is_over = |versions: &Versions| {
            versions.len() > VERSIONS_MAX
                || versions.len() > VERSIONS_GUARANTEED && total_bytes(versions) > APP_BYTES_MAX
        };
        while self.apps.get(&app).is_some_and(is_over) {
            self.drop_oldest(&app)?;
        }
        self.trim()
    }

    fn trim(&mut self) -> Result<(), Error> {
        while self.bytes > self.bytes_max {
            let first = |(app, versions): (&String, &Versions)| {
                let (rev, _) = versions.first()?;
                Some((versions.len() <= VERSIONS_GUARANTEED, *rev, app.clone()))
            };
            let Some((.., app)) = self.apps.iter().filter_map(first).min() else { return Ok(()) };
            self.drop_oldest(&app)?;
        }
        Ok(())
    }

    fn drop_oldest(&mut self, app: &str) -> Result<(), Error> {
        let Some(versions) = self.apps.get_mut(app) else { return Ok(()) };
        if !versions.is_empty() {
            let (rev, bytes) = versions.remove(0);
            self.bytes -= bytes;
            let path = self.dir.join(app).join(rev.to_string());
            std::fs::remove_file(&path).map_err(|error| Error::io("remove", &path, error))?;
        }
        if versions.is_empty() {
            self.apps.remove(app);
            let path = self.dir.join(app);
            std::fs::remove_dir(&path).map_err(|error| Error::io("remove", &path, error))?;
        }
        Ok(())
    }
}

/// The stored versions of an app, oldest first. The caller must verify their signatures.
///
/// # Errors
/// The directory cannot be read.
pub fn versions(dir: &Path, namespace: &str, app: &str) -> Result<Vec<Record>, Error> {
    let Some(folder) = folder(namespace, app) else { return Ok(Vec::new()) };
    let dir = dir.join(folder);
    // A version that is trimmed meanwhile is skipped.
    let read = |(rev, _): (u64, u64)| std::fs::read(dir.join(rev.to_string())).ok();
    let records = revisions(&dir)?.into_iter().filter_map(read);
    Ok(records.filter_map(|bytes| Record::decode(&bytes)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(app: &str, rev: u64) -> Record {
        let body = (!rev.is_multiple_of(7)).then(|| vec![1; 100].into());
        Record::new(&format!("s/default/{app}"), rev, rev, "alice".into(), 0, body)
    }

    fn revs(dir: &Path, app: &str) -> Vec<u64> {
        versions(dir, "default", app).unwrap().iter().map(|record| record.rev).collect()
    }

    #[test]
    fn the_newest_versions_stay_within_both_bounds() {
        let dir = scratch::temp_dir("history");
        let open = || History::open_with(&dir, 104 * BLOCK_BYTES).unwrap();
        let mut history = open();
        for rev in 1..=102 {
            history.keep(&record("web", rev)).unwrap();
            history.keep(&record("web", rev)).unwrap();
        }
        assert_eq!(revs(&dir, "web"), (3..=102).collect::<Vec<_>>(), "a hundred of an app");
        for rev in 103..=112 {
            history.keep(&record("db", rev)).unwrap();
        }
        assert_eq!(revs(&dir, "web"), (9..=102).collect::<Vec<_>>());
        // An agent that starts anew goes on from there.
        let mut again = open();
        assert_eq!(again.bytes, 104 * BLOCK_BYTES);
        for rev in 113..=300 {
            again.keep(&record("ci", rev)).unwrap();
        }
        assert_eq!(revs(&dir, "db"), (103..=112).collect::<Vec<_>>(), "a busy app leaves ten");
        assert_eq!(revs(&dir, "web"), (93..=102).collect::<Vec<_>>());
        for rev in 301..=404 {
            again.keep(&record(&format!("app{rev}"), rev)).unwrap();
        }
        assert!(!dir.join("default.web").exists(), "it has aged out");
        assert_eq!((revs(&dir, "ci").len(), revs(&dir, "app404").len()), (0, 1));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn long_versions_of_one_app_are_bounded_in_bytes() {
        let dir = scratch::temp_dir("history-bytes");
        let mut history = History::open(&dir).unwrap();
        for rev in 1..=30 {
            let body = vec![7; 200_000];
            let long = Record::new("s/default/web", rev, rev, "a".into(), 0, Some(body.into()));
            history.keep(&long).unwrap();
        }
        assert_eq!(revs(&dir, "web"), (11..=30).collect::<Vec<_>>());
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_spec_that_has_chunks_in_the_map_is_kept_whole() {
        let dir = scratch::temp_dir("history-long");
        let body = vec![7; 200_000];
        let long = Record::new("s/default/web", 3, 3, "alice".into(), 0, Some(body.into()));
        History::open(&dir).unwrap().keep(&long).unwrap();
        assert_eq!(versions(&dir, "default", "web").unwrap(), [long]);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn no_key_leads_out_of_the_store() {
        let dir = scratch::temp_dir("history-out");
        let mut history = History::open(&dir.join("history")).unwrap();
        for key in ["s/../..", "s/default/..", "t/web:1", "s/Default/web"] {
            history.keep(&Record::new(key, 1, 1, "alice".into(), 0, None)).unwrap();
        }
        assert_eq!((std::fs::read_dir(&dir).unwrap().count(), history.bytes), (1, 0));
        assert_eq!(std::fs::read_dir(dir.join("history")).unwrap().count(), 0);
        assert!(versions(&dir.join("history"), "..", "..").unwrap().is_empty());
        std::fs::remove_dir_all(dir).unwrap();
    }
}
