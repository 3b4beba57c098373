//! All that the files of a commit or an upload can read: each other, and the given variables.
//!
//! The right to push is not the right to read the follower's key, token or environment, but a
//! Compose file can name any path and any variable.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use anyhow::ensure;
use compact::BTreeMap;
use compose::{Conversion, Entry, Files, PullPolicy, Request};

use crate::specs::Change;

/// The work tree of a commit. Nothing writes to it while it is read.
#[derive(Clone)]
pub struct Checkout {
    /// Absolute, and without symbolic links.
    pub root: PathBuf,
    pub variables: BTreeMap<String, String>,
}

impl fmt::Debug for Checkout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the checkout in {}", self.root.display())
    }
}

impl Checkout {
    pub fn new(root: PathBuf, variables: BTreeMap<String, String>) -> Self {
        Self { root, variables }
    }

    /// Refuses what only makes sense on an operator's machine.
    pub fn check(&self, draft: &Change) -> anyhow::Result<()> {
        for source in &draft.sources {
            ensure!(
                !source.document.contains(&*self.root.to_string_lossy()),
                "{} refers to a directory of the checkout, which no node has; mount it with \
                 `:ro`, or put its files into the image",
                source.app()
            );
            let mut zones = source.spec.schedule.iter().map(|schedule| &schedule.zone);
            ensure!(
                !zones.any(|zone| zone.starts_with('/') || zone.contains("..")),
                "the time zone of {} is a path outside the repository; write one like `Europe/Berlin`",
                source.app()
            );
        }
        Ok(())
    }

    /// Follows the links of a path. It is `PermissionDenied` if it begins or ends outside.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let target = path.starts_with(&self.root).then(|| path.canonicalize()).transpose()?;
        target.filter(|target| target.starts_with(&self.root)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::PermissionDenied, "the path leads outside the repository")
        })
    }

    pub(crate) fn confine(&self, request: Request) -> Request {
        let first = request.files.first().map(PathBuf::as_path);
        let dir = first.and_then(|path| if path.is_dir() { Some(path) } else { path.parent() });
        let current_dir = dir.unwrap_or(&self.root).to_owned();
        let mut vars = self.variables.clone();
        vars.insert("PWD".into(), current_dir.display().to_string());
        Request { current_dir, vars, ..request }
    }

    /// As [`compose::is_project`], for the directories of a request.
    pub(crate) fn is_project(&self, request: Request) -> bool {
        let request = self.confine(request);
        request.files.iter().all(|dir| compose::is_project(self, dir, &request))
    }

    /// As [`compose::convert`]. Nothing is built, because a builder reads and runs what it is told.
    pub(crate) fn convert(&self, request: Request) -> Result<Conversion, compose::Error> {
        let mut converted = compose::convert(self, &self.confine(request))?;
        for path in converted.copies.values().chain(converted.contents.values()) {
            let message = |error| format!("cannot copy {}: {error}", path.display());
            self.resolve(path).map_err(|error| compose::Error::new(message(error)))?;
        }
        // A name without a slash is one that the converter made up, or of no registry of the user.
        for build in converted.builds.drain(..).filter(|build| build.image.contains('/')) {
            converted.pull_policies.insert(build.image, PullPolicy::Missing);
        }
        Ok(converted)
    }
}

impl Files for Checkout {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        abi::file::read_whole(std::fs::File::open(self.resolve(path)?)?, most)
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        match self.resolve(path).and_then(std::fs::metadata) {
            Ok(found) if found.is_dir() => Some(Entry::Directory),
            Ok(found) => Some(Entry::File { bytes: found.len(), mode: found.mode() & 0o777 }),
            // A link that leads outside fails when it is read. As a missing path, it could become
            // an empty volume without a word.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                path.starts_with(&self.root).then_some(Entry::File { bytes: 1, mode: 0o644 })
            }
            Err(_) => None,
        }
    }

    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let entries = self.resolve(path)?.read_dir()?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }
}
