//! An in-memory disk for tests and the simulator. Its power can be cut before any operation, losing
//! unsynced changes.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};

use compact::BTreeMap;

use super::{Disk, MARK_NAME};

/// Files and directories by path; what is not synced may be lost, in the order in which it was
/// done, as a journal has it.
#[derive(Clone, Debug, Default)]
struct Tree {
    /// `None`: a directory.
    paths: BTreeMap<PathBuf, Option<Vec<u8>>>,
}

#[derive(Clone, Debug)]
enum Op {
    Write(PathBuf, Vec<u8>),
    Dirs(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl Tree {
    fn apply(&mut self, op: &Op) {
        match op {
            Op::Write(path, bytes) => {
                self.paths.insert(path.clone(), Some(bytes.clone()));
            }
            Op::Dirs(dir) => {
                for dir in dir.ancestors().filter(|dir| dir.parent().is_some()) {
                    self.paths.entry(dir.to_owned()).or_insert(None);
                }
            }
            Op::Rename(from, to) => {
                let moved: Vec<PathBuf> =
                    self.paths.keys().filter(|path| path.starts_with(from)).cloned().collect();
                for path in moved {
                    let Some(what) = self.paths.remove(&path) else { continue };
                    let rest = path.strip_prefix(from).unwrap_or(&path);
                    let whole = rest.as_os_str().is_empty();
                    self.paths.insert(if whole { to.clone() } else { to.join(rest) }, what);
                }
            }
        }
    }
}

#[derive(Debug, Default)]
struct Inner {
    now: Tree,
    durable: Tree,
    /// Since the last sync.
    pending: Vec<Op>,
    ops: usize,
    /// The power goes before this operation.
    cut: Option<usize>,
}

/// A disk whose power may go at any operation.
#[derive(Debug, Default)]
pub struct Model(RefCell<Inner>);

impl Model {
    /// The power goes before the operation with this number, counted from here.
    pub fn cut_at(&self, op: usize) {
        let mut inner = self.0.borrow_mut();
        inner.ops = 0;
        inner.cut = Some(op);
    }

    /// Operations since the disk was made, or since [`Self::cut_at`].
    #[must_use]
    pub fn ops(&self) -> usize {
        self.0.borrow().ops
    }

    fn op(&self, op: Option<Op>) -> io::Result<()> {
        let mut inner = self.0.borrow_mut();
        if inner.cut.is_some_and(|cut| inner.ops >= cut) {
            return Err(io::Error::other("the simulated disk has lost power"));
        }
        inner.ops += 1;
        if let Some(op) = op {
            inner.now.apply(&op);
            inner.pending.push(op);
        }
        Ok(())
    }

    /// The power has gone.
    #[must_use]
    pub fn dead(&self) -> bool {
        let inner = self.0.borrow();
        inner.cut.is_some_and(|cut| inner.ops >= cut)
    }

    /// The machine after a power cut, of which the journal has written back so many operations that
    /// were not synced.
    #[must_use]
    pub fn reboot(&self, written: usize, cut: Option<usize>) -> Self {
        let inner = self.0.borrow();
        let mut tree = inner.durable.clone();
        for op in inner.pending.iter().take(written) {
            match op {
                // Names come before the bytes of files that were not synced.
                Op::Write(path, _) => tree.apply(&Op::Write(path.clone(), Vec::new())),
                op => tree.apply(op),
            }
        }
        Self(RefCell::new(Inner { now: tree.clone(), durable: tree, cut, ..Inner::default() }))
    }
}

impl Disk for Model {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.borrow().now.paths.get(path).cloned().flatten())
    }

    fn is_dir(&self, path: &Path) -> bool {
        self.0.borrow().now.paths.get(path) == Some(&None)
    }

    fn names(&self, dir: &Path) -> Vec<String> {
        let inner = self.0.borrow();
        let inside = inner.now.paths.keys().filter(|path| path.parent() == Some(dir));
        inside.filter_map(|path| path.file_name()?.to_str().map(str::to_owned)).collect()
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.op(Some(Op::Write(path.to_owned(), bytes.to_vec())))
    }

    fn sync(&self, _: &Path) -> io::Result<()> {
        self.op(None)?;
        let mut inner = self.0.borrow_mut();
        inner.durable = inner.now.clone();
        inner.pending.clear();
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert!(!self.0.borrow().now.paths.contains_key(to) || to.ends_with(MARK_NAME));
        self.op(Some(Op::Rename(from.to_owned(), to.to_owned())))
    }

    fn make_dirs(&self, dir: &Path) -> io::Result<()> {
        self.op(Some(Op::Dirs(dir.to_owned())))
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.sync(dir)
    }

    fn copy_volumes(&self, from: &Path, to: &Path) -> io::Result<()> {
        let paths = self.0.borrow().now.paths.clone();
        for (path, what) in paths {
            let Ok(rest) = path.strip_prefix(from) else { continue };
            if rest.as_os_str().is_empty() || rest.starts_with(MARK_NAME) {
                continue;
            }
            match what {
                Some(bytes) => self.write(&to.join(rest), &bytes)?,
                None => self.make_dirs(&to.join(rest))?,
            }
        }
        Ok(())
    }
}
