//! Handles layers that write through a lower layer's symlink: `bin/tool` over a base whose `bin`
//! points to `usr/bin`, as built by tools that never see the base. Overlayfs would hide the
//! symlink, so it is restored and the layer's files are copied to its target.

use std::ffi::CStr;
use std::fs::File;

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, mkdirat, openat, readlinkat,
    statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use super::base::{copy_attributes, open_plain};
use super::fs::openat2;
use super::inherit::Lower;

/// Deepest nesting that is copied.
const DEPTH_MAX: usize = 64;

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
    pub(super) fn mend(&self, root: &File, lowers: &[Lower]) -> Result<(), Errno> {
        let (above, name) = match self.link.iter().rposition(|b| *b == b'/') {
            Some(at) => self.link.split_at(at),
            None => (&b""[..], self.link.as_slice()),
        };
        let name = name.strip_prefix(b"/").unwrap_or(name);
        let above = if above.is_empty() { b"." } else { above };
        let parent = open_plain(root, above)?;
        remove(&parent, name, 0)?;
        let owner = lowers.get(self.owner).ok_or(Errno::NOENT)?;
        let from = open_plain(&owner.root, above)?;
        copy_link(&from, name, &parent)?;
        for writer in &self.writers {
            let (Some(newer), Some(layer)) = (lowers.get(..*writer), lowers.get(*writer)) else {
                continue;
            };
            let target = self.target(&from, name)?;
            let copy = Copy { root, newer, layer };
            copy.directory(&open_plain(&layer.root, &self.link)?, &self.link, &target, 0)?;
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
    /// `path` leads there through the link, `real` is where that is.
    fn directory(&self, from: &File, path: &[u8], real: &[u8], depth: usize) -> Result<(), Errno> {
        if depth > DEPTH_MAX {
            return Err(Errno::LOOP);
        }
        let to = self.open(path)?;
        for entry in Dir::read_from(from)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let join = |above: &[u8]| [above, b"/", name.to_bytes()].concat();
            let (path, real) = (join(path), join(real));
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let kept = |lower: &Lower| {
                openat2(&lower.root, real.as_slice(), flags, Mode::empty(), IN_ROOT).is_ok()
            };
            let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
            let kind = FileType::from_raw_mode(stat.st_mode);
            if kind != FileType::Directory && self.newer.iter().any(kept) {
                continue;
            }
            match kind {
                FileType::Directory => {
                    let below = open_dir(from, name)?;
                    match mkdirat(&to, name, Mode::from_raw_mode(0o755)) {
                        Ok(()) => copy_attributes(&below, &open_dir(&to, name)?)?,
                        Err(Errno::EXIST) if self.layer.inherit.contains(&path) => {}
                        Err(Errno::EXIST) => copy_attributes(&below, &self.open(&path)?)?,
                        Err(e) => return Err(e),
                    }
                    self.directory(&below, &path, &real, depth + 1)?;
                }
                FileType::RegularFile => {
                    remove(&to, name.to_bytes(), 0)?;
                    copy_file(from, name, &to)?;
                }
                FileType::Symlink => {
                    remove(&to, name.to_bytes(), 0)?;
                    copy_link(from, name.to_bytes(), &to)?;
                }
                // A whiteout.
                FileType::CharacterDevice if stat.st_rdev == 0 => remove(&to, name.to_bytes(), 0)?,
                // Devices and pipes of images are of no use in a container, whose root has no
                // devices.
                _ => {}
            }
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

fn open_dir(above: &File, name: &CStr) -> Result<File, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(above, name, flags, Mode::empty()).map(File::from)
}

fn copy_file(from: &File, name: &CStr, to: &File) -> Result<(), Errno> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut source = File::from(openat(from, name, flags, Mode::empty())?);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut made = File::from(openat(to, name, flags, Mode::from_raw_mode(0o600))?);
    std::io::copy(&mut source, &mut made)
        .map_err(|e| e.raw_os_error().map_or(Errno::IO, Errno::from_raw_os_error))?;
    copy_attributes(&source, &made)
}

fn copy_link(from: &File, name: &[u8], to: &File) -> Result<(), Errno> {
    let target = readlinkat(from, name, Vec::new())?;
    symlinkat(target.as_c_str(), to, name)?;
    let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    rustix::fs::chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
}

/// Removes what has this name, with all that is in it; nothing there is fine.
fn remove(parent: &File, name: &[u8], depth: usize) -> Result<(), Errno> {
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) if depth < DEPTH_MAX => {}
        Err(e) => return Err(e),
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let dir = File::from(openat(parent, name, flags, Mode::empty())?);
    let names: Result<Vec<_>, Errno> =
        Dir::read_from(&dir)?.map(|entry| Ok(entry?.file_name().to_owned())).collect();
    for name in names?.iter().filter(|name| !matches!(name.to_bytes(), b"." | b"..")) {
        remove(&dir, name.to_bytes(), depth + 1)?;
    }
    unlinkat(parent, name, AtFlags::REMOVEDIR)
}
