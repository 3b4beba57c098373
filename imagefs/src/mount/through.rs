//! Handles layers that write through a lower layer's symlink: `bin/tool` over a base whose `bin`
//! points to `usr/bin`, as built by tools that never see the base. Overlayfs would hide the
//! symlink, so it is restored and the layer's files are copied to its target.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use fstree::{Cursor, Entry, Walk, remove_at};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, mkdirat, openat, readlinkat, statat,
    symlinkat,
};
use rustix::io::Errno;

use super::base::{copy_attributes, open_plain};
use super::fs::openat2;
use super::inherit::Lower;

/// A symlink for which higher layers have an implicit directory.
pub(super) struct SymlinkWrite {
    /// Where the link is.
    pub(super) link: Vec<u8>,
    /// The layer that has it, by its place from the top.
    pub(super) owner: usize,
    /// Those that write below it, lowest first.
    pub(super) writers: Vec<usize>,
}

impl SymlinkWrite {
    /// Whether a path is the link or lies below it.
    pub(super) fn has(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.link.as_slice())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
    }

    /// Restores the symlink in the merged root and copies the layers' files to its target.
    pub(super) fn mend(&self, root: &File, lowers: &[Lower]) -> io::Result<()> {
        let (above, name) = match self.link.iter().rposition(|b| *b == b'/') {
            Some(at) => self.link.split_at(at),
            None => (&b""[..], self.link.as_slice()),
        };
        let name = name.strip_prefix(b"/").unwrap_or(name);
        let above = if above.is_empty() { b"." } else { above };
        let parent = open_plain(root, above)?;
        remove_at(&parent, name)?;
        let owner = lowers.get(self.owner).ok_or(Errno::NOENT)?;
        let from = open_plain(&owner.root, above)?;
        copy_link(&from, name, &parent)?;
        for writer in &self.writers {
            let (Some(newer), Some(layer)) = (lowers.get(..*writer), lowers.get(*writer)) else {
                continue;
            };
            let target = self.target(&from, name)?;
            let copy = Copy { root, newer, layer };
            let mut walk = Walk::new(Cursor::at(open_plain(&layer.root, &self.link)?)?);
            while let Some(entry) = walk.entry()? {
                copy.entry(&mut walk, &entry, &self.link, &target)?;
            }
        }
        Ok(())
    }

    /// Where the link leads, as a path from the root; links on the way are not followed.
    fn target(&self, parent: &File, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let text = readlinkat(parent, name, Vec::new())?;
        let text = text.to_bytes();
        let mut parts: Vec<&[u8]> = Vec::new();
        if !text.starts_with(b"/") {
            parts.extend(self.link.split(|b| *b == b'/'));
            parts.pop();
        }
        for part in text.split(|b| *b == b'/') {
            match part {
                b"" | b"." => {}
                b".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        Ok(parts.join(&b'/'))
    }
}

/// Copies one layer's files to the symlink's target in the merged root.
struct Copy<'a> {
    root: &'a File,
    /// Higher layers, whose files take precedence.
    newer: &'a [Lower],
    layer: &'a Lower,
}

impl Copy<'_> {
    /// The walk began at `link`, which leads to `target`.
    fn entry(&self, walk: &mut Walk, entry: &Entry, link: &[u8], target: &[u8]) -> io::Result<()> {
        let name = entry.name.as_slice();
        let [path, real] = [link, target].map(|top| [top, b"/", &walk.path_of(name)].concat());
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let kept = |lower: &Lower| {
            openat2(&lower.root, real.as_slice(), flags, Mode::empty(), IN_ROOT).is_ok()
        };
        if entry.kind != FileType::Directory && self.newer.iter().any(kept) {
            return Ok(());
        }
        let to = self.open(fstree::split(&path).0)?;
        match entry.kind {
            FileType::Directory => {
                walk.enter(name)?;
                match mkdirat(&to, name, Mode::from_raw_mode(0o755)) {
                    Err(Errno::EXIST) if self.layer.inherit.contains(&path) => {}
                    Ok(()) | Err(Errno::EXIST) => {
                        copy_attributes(&walk.dir()?, &self.open(&path)?)?
                    }
                    Err(errno) => return Err(errno.into()),
                }
            }
            FileType::RegularFile => {
                remove_at(&to, name)?;
                copy_file(&walk.open_file(name)?.0, name, &to)?;
            }
            FileType::Symlink => {
                remove_at(&to, name)?;
                copy_link(&walk.dir()?, name, &to)?;
            }
            // A whiteout.
            FileType::CharacterDevice if entry.stat.st_rdev == 0 => remove_at(&to, name)?,
            // Devices and pipes of images are of no use in a container, whose root has no devices.
            _ => {}
        }
        Ok(())
    }

    fn open(&self, path: &[u8]) -> Result<File, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        openat2(self.root, path, flags, Mode::empty(), IN_ROOT).map(File::from)
    }
}

/// Links are followed, and stay in the root.
const IN_ROOT: ResolveFlags = ResolveFlags::IN_ROOT.union(ResolveFlags::NO_MAGICLINKS);

fn copy_file(source: &File, name: &[u8], to: &File) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let made = File::from(openat(to, name, flags, Mode::from_raw_mode(0o600))?);
    fstree::copy_data(source, &made)?;
    Ok(copy_attributes(source, &made)?)
}

fn copy_link(from: &impl AsFd, name: &[u8], to: &File) -> Result<(), Errno> {
    let target = readlinkat(from, name, Vec::new())?;
    symlinkat(target.as_c_str(), to, name)?;
    let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    rustix::fs::chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
}
