//! This machine's files as a conversion reads them. A cloned project may have links to any file of
//! its operator, so none that leaves the project is followed unasked.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use abi::file::read_whole;
use anyhow::{Result, bail};
use compose::{Conversion, Entry, Files, Request};

/// `all` does not include it.
const FORCE_WORD: &str = "links";

#[derive(Default)]
pub(super) struct Disk {
    /// The project's Git work tree, or else its directory; `None` if links may lead anywhere.
    root: Option<PathBuf>,
    /// The files that the operator has named.
    named: Vec<PathBuf>,
    read: RefCell<Vec<PathBuf>>,
}

impl Disk {
    pub(super) fn of(request: &Request) -> Self {
        let first = request.files.first().filter(|_| !request.force.contains(FORCE_WORD));
        let dir =
            first.and_then(|it| if it.is_dir() { it } else { it.parent()? }.canonicalize().ok());
        // A home directory may be a repository of settings.
        let is_home =
            |dir: &Path| request.vars.get("HOME").is_some_and(|it| Path::new(it).starts_with(dir));
        let root = dir.map(|dir| {
            dir.ancestors()
                .find(|it| it.join(".git").exists() && !is_home(it))
                .unwrap_or(&dir)
                .to_owned()
        });
        Self {
            root,
            named: [&request.files[..], &request.env_files].concat(),
            read: RefCell::default(),
        }
    }

    /// Fails if something that was read, or is to be uploaded, lies behind such a link.
    pub(super) fn check_links(&self, converted: &Conversion) -> Result<()> {
        let (read, built) =
            (self.read.borrow(), converted.builds.iter().map(|it| Path::new(&it.context)));
        let read = read.iter().filter(|path| !self.named.contains(path));
        let all = read.chain(converted.copies.values()).chain(converted.contents.values());
        let Some(path) = all.map(PathBuf::as_path).chain(built).find(|it| self.leads_outside(it))
        else {
            return Ok(());
        };
        bail!(
            "a link leads {} outside the project, to {}; to upload that, pass --force {FORCE_WORD}",
            path.display(),
            path.canonicalize()?.display()
        )
    }
}

impl Files for Disk {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        self.read.borrow_mut().push(path.to_owned());
        let is_stream = path.file_name().is_some_and(|name| name == "-");
        if is_stream || !path.metadata()?.is_file() {
            let path = if is_stream { Path::new("-") } else { path };
            return read_whole(super::bytes(path)?.as_slice(), most);
        }
        read_whole(std::fs::File::open(path)?, most)
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        match path.metadata() {
            Ok(found) if found.is_file() => {
                Some(Entry::File { bytes: found.len(), mode: found.mode() & 0o777 })
            }
            Ok(found) if !found.is_dir() => Some(Entry::Other),
            // A broken link may lead to a disk that is not mounted.
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && !path.ancestors().any(|it| it.is_symlink() && !it.exists()) =>
            {
                None
            }
            Err(error) if error.kind() == ErrorKind::NotADirectory => None,
            _ => Some(Entry::Directory),
        }
    }

    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let entries = std::fs::read_dir(path)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn leads_outside(&self, path: &Path) -> bool {
        let is_inside =
            |path: &Path| Some(path.canonicalize().ok()?.starts_with(self.root.as_ref()?));
        let mut links = path.ancestors().filter(|it| it.is_symlink());
        is_inside(path) == Some(false)
            && links.any(|link| link.parent().and_then(is_inside) == Some(true))
    }
}
