//! Finds the attributes of implicit directories, which a layer contains without a tar member of
//! their own. They must come from the layers below, but overlayfs would show the defaults, so they
//! are set in the upper layer.

use std::fs::File;
use std::os::fd::AsFd;

use compact::{BTreeMap, BTreeSet};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat, fgetxattr, statat};
use rustix::io::Errno;

use super::fs::openat2;
use super::through::SymlinkWrite;
use crate::error::{Error, Result};

pub(super) struct Lower {
    pub(super) root: File,
    pub(super) inherit: BTreeSet<Vec<u8>>,
}

/// The result of looking up a directory path in one layer.
enum Lookup {
    /// Has it, with attributes of its own.
    Declared(Box<File>),
    Undeclared,
    /// Has something there, or above it, that hides lower layers.
    Hides,
    /// Has a symlink there or on the way; the length of the path up to the link.
    Symlink(usize),
    Absent,
}

/// What must be corrected in the upper layer.
pub(super) struct Inheritance {
    /// Directories whose topmost layer does not declare them, and the one to copy attributes from:
    /// that of the topmost layer that does. The root is the empty path.
    pub(super) attributes: BTreeMap<Vec<u8>, File>,
    /// Symlinks that would be hidden by such directories.
    pub(super) through: Vec<SymlinkWrite>,
}

/// `lowers` is topmost first.
pub(super) fn resolve(lowers: &[Lower]) -> Result<Inheritance> {
    let mut out = Inheritance { attributes: BTreeMap::new(), through: Vec::new() };
    // Sorted: a link is met before what lies below its name.
    let paths: BTreeSet<&Vec<u8>> = lowers.iter().flat_map(|l| &l.inherit).collect();
    for path in paths {
        if !out.through.iter().any(|t| t.has(path)) {
            resolve_one(lowers, path, &mut out)?;
        }
    }
    Ok(out)
}

fn resolve_one(lowers: &[Lower], path: &[u8], out: &mut Inheritance) -> Result<()> {
    let mut writers = Vec::new();
    for (depth, lower) in lowers.iter().enumerate() {
        match look_up(lower, path)? {
            Lookup::Declared(_) if writers.is_empty() => return Ok(()),
            Lookup::Declared(dir) => {
                out.attributes.insert(path.to_vec(), *dir);
                return Ok(());
            }
            Lookup::Undeclared => writers.insert(0, depth),
            Lookup::Hides => return Ok(()),
            Lookup::Absent => {}
            // A directory that a layer above declares has replaced the link knowingly, and ended
            // the search.
            Lookup::Symlink(len) if len == path.len() && !writers.is_empty() => {
                out.through.push(SymlinkWrite { link: path.to_vec(), owner: depth, writers });
                return Ok(());
            }
            Lookup::Symlink(_) => return Ok(()),
        }
    }
    Ok(())
}

fn open(root: &File, path: &[u8], flags: OFlags) -> Result<File, Errno> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    let path = if path.is_empty() { b"." } else { path };
    openat2(root, path, flags | OFlags::CLOEXEC | OFlags::NOFOLLOW, Mode::empty(), resolve)
        .map(File::from)
}

fn look_up(lower: &Lower, path: &[u8]) -> Result<Lookup> {
    let io = |e| Error::io("open the layer's path", String::from_utf8_lossy(path).as_ref(), e);
    match open(&lower.root, path, OFlags::RDONLY | OFlags::DIRECTORY) {
        Ok(_) if lower.inherit.contains(path) => Ok(Lookup::Undeclared),
        Ok(dir) => Ok(Lookup::Declared(Box::new(dir))),
        Err(Errno::NOENT) => hides_above(lower, path),
        // Something on the way, or the thing itself, is no directory: which, and is it a link?
        Err(Errno::NOTDIR | Errno::LOOP) => {
            for (len, part) in prefixes(path) {
                let stat = match open(&lower.root, part, OFlags::PATH) {
                    Ok(fd) => stat(&fd).map_err(io)?,
                    Err(e) => return Err(io(e)),
                };
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => {}
                    FileType::Symlink => return Ok(Lookup::Symlink(len)),
                    _ => return Ok(Lookup::Hides),
                }
            }
            Ok(Lookup::Hides)
        }
        Err(e) => Err(io(e)),
    }
}

/// Whether a directory above an absent path is opaque in this layer.
fn hides_above(lower: &Lower, path: &[u8]) -> Result<Lookup> {
    let io =
        |e| Error::io("read the overlayfs xattrs of", String::from_utf8_lossy(path).as_ref(), e);
    let above = std::iter::once(&b""[..]).chain(prefixes(path).map(|(_, p)| p));
    for part in above {
        let dir = match open(&lower.root, part, OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(dir) => dir,
            Err(Errno::NOENT) => break,
            Err(e) => return Err(io(e)),
        };
        match fgetxattr(&dir, "trusted.overlay.opaque", &mut [0u8; 8][..]) {
            Ok(_) => return Ok(Lookup::Hides),
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(e) => return Err(io(e)),
        }
    }
    Ok(Lookup::Absent)
}

/// `a`, `a/b`, `a/b/c` of `a/b/c`, with their lengths.
fn prefixes(path: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let ends = path.iter().enumerate().filter(|(_, b)| **b == b'/').map(|(i, _)| i);
    ends.chain(std::iter::once(path.len())).filter_map(|len| Some((len, path.get(..len)?)))
}

fn stat(fd: &impl AsFd) -> Result<Stat, Errno> {
    statat(fd, "", AtFlags::EMPTY_PATH)
}
