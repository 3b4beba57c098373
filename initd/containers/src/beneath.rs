//! Opens host paths safely when they pass through directories that containers can write to.
//!
//! A container can leave any symbolic link in a granted directory. So paths are resolved here one
//! component at a time, by descriptor. Links before the first granted directory are the node
//! owner's and are followed; no link after it may lead out. Callers use the returned descriptor, so
//! later changes do not matter.

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{Error, Result};

/// The kernel's limit on links per path (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// Opens a host path (`O_PATH`). A path that enters a directory of `granted` must end inside the
/// first such directory.
///
/// # Errors
/// [`Error::LinkEscapes`] names the escaping link; [`Error::Sys`] names what cannot be opened.
pub fn open(path: &Path, granted: &[PathBuf]) -> Result<OwnedFd> {
    walk(path, granted, false)
}

/// As [`open`], and makes directories that are missing in the granted one (mode 0755).
///
/// # Errors
/// As for [`open`].
pub fn make(path: &Path, granted: &[PathBuf]) -> Result<OwnedFd> {
    walk(path, granted, true)
}

fn walk(path: &Path, granted: &[PathBuf], make: bool) -> Result<OwnedFd> {
    let border = |dir: &'_ PathBuf| Some((Identity::of_path(dir)?, dir.clone()));
    let mut walk = Walk {
        path,
        // If a container has replaced a nested granted directory with a link, the link's target
        // becomes a spurious border. That is harmless, as the outer directory is entered first.
        borders: granted.iter().filter_map(border).collect(),
        way: Vec::new(),
        inside: None,
        first: None,
        ahead: Vec::new(),
        link: None,
        make,
    };
    walk.begin()?;
    walk.add(path);
    walk.run()
}

/// Opens the directory `path` below another one, and makes what is missing of it (mode 0755).
///
/// # Errors
/// [`Error::Sys`]: `ELOOP` where a link is on the way, `ENOTDIR` for a file.
pub fn make_below(dir: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    let fail = |at: &Path, e| Error::sys("make the directory", at.display(), e);
    let mut at = PathBuf::new();
    let mut inner = dir.try_clone().map_err(|e| Error::io("dup", path.display(), &e))?;
    for name in path.components() {
        at.push(name);
        let Component::Normal(name) = name else { return Err(fail(&at, Errno::INVAL)) };
        let open = || {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            rustix::fs::openat(&inner, name, flags, Mode::empty())
        };
        let opened = match open() {
            Err(Errno::NOENT) => {
                rustix::fs::mkdirat(&inner, name, Mode::from_raw_mode(0o755))
                    .map_err(|e| fail(&at, e))?;
                open()
            }
            opened => opened,
        };
        let next = opened.map_err(|e| fail(&at, e))?;
        match rustix::fs::fstat(&next).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
            Ok(FileType::Directory) => inner = next,
            Ok(FileType::Symlink) => return Err(fail(&at, Errno::LOOP)),
            Ok(_) => return Err(fail(&at, Errno::NOTDIR)),
            Err(e) => return Err(fail(&at, e)),
        }
    }
    Ok(inner)
}

/// A path to an open directory that stays valid if the directory is moved.
#[must_use]
pub fn path_of(dir: &OwnedFd) -> PathBuf {
    // The trailing dot lets it be opened with `O_NOFOLLOW`.
    PathBuf::from(format!("/proc/self/fd/{}/.", dir.as_raw_fd()))
}

/// Whether a host path is in a closed directory, or could change it from above.
#[must_use]
pub fn reaches(path: &Path, is_writable: bool, closed: &Path) -> bool {
    path.starts_with(closed) || (is_writable && closed.starts_with(path))
}

/// Checks where an opened host path has led, whatever links were on the way.
///
/// # Errors
/// [`Error::Closed`] if it [`reaches`] the directory `closed`.
pub fn check_closed(opened: &OwnedFd, is_writable: bool, closed: &Path) -> Result<()> {
    let link = format!("/proc/self/fd/{}", opened.as_raw_fd());
    let path = std::fs::read_link(&link).map_err(|e| Error::io("resolve", &link, &e))?;
    // A directory that is missing for now, such as on a network mount, has no other name.
    let real = closed.canonicalize().unwrap_or_else(|_| closed.into());
    match reaches(&path, is_writable, &real) || reaches(&path, is_writable, closed) {
        true => Err(Error::Closed { path, repository: closed.into() }),
        false => Ok(()),
    }
}

/// Device and inode.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Identity(u64, u64);

impl Identity {
    fn of_path(path: &Path) -> Option<Self> {
        rustix::fs::stat(path).ok().map(|stat| Self(stat.st_dev, stat.st_ino))
    }
}

struct Walk<'a> {
    path: &'a Path,
    /// The granted directories.
    borders: Vec<(Identity, PathBuf)>,
    /// The open directories from `/` on, with their paths.
    way: Vec<(OwnedFd, PathBuf)>,
    /// The position of the granted directory in that list.
    inside: Option<usize>,
    /// The first granted directory that was passed: an index of `borders`.
    first: Option<usize>,
    /// Names that are still ahead, the next one last.
    ahead: Vec<OsString>,
    /// The last link that was followed inside, and its target.
    link: Option<(PathBuf, PathBuf)>,
    make: bool,
}

impl Walk<'_> {
    fn run(mut self) -> Result<OwnedFd> {
        let mut links = 0;
        while let Some(name) = self.ahead.pop() {
            if name == ".." {
                // `..` is resolved through the saved descriptors, because a container can move a
                // directory meanwhile.
                match self.inside {
                    Some(border) if self.way.len() <= border + 1 => return Err(self.leads_out()),
                    _ if self.way.len() > 1 => drop(self.way.pop()),
                    _ => {}
                }
            } else if self.step(&name)? {
                links += 1;
                if links > LINKS_MAX {
                    return Err(self.error(Errno::LOOP));
                }
            }
        }
        match self.way.pop() {
            Some((fd, _)) if self.first.is_none() || self.inside.is_some() => Ok(fd),
            _ => Err(self.leads_out()),
        }
    }

    fn begin(&mut self) -> Result<()> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open("/", flags, Mode::empty()).map_err(|e| self.error(e))?;
        self.way.clear();
        self.inside = None;
        self.enter(root, PathBuf::from("/"))
    }

    fn add(&mut self, path: &Path) {
        let names = path.components().rev().filter_map(|part| match part {
            Component::Normal(name) => Some(name.to_owned()),
            Component::ParentDir => Some(OsString::from("..")),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
        });
        self.ahead.extend(names);
    }

    /// Resolves one component, and returns whether it was a link.
    fn step(&mut self, name: &OsStr) -> Result<bool> {
        let Some((dir, at)) = self.way.last() else { return Err(self.error(Errno::NOENT)) };
        let at = at.join(name);
        let open = |more: OFlags| {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC | more;
            rustix::fs::openat(dir, name, flags, Mode::empty())
        };
        // Opening it as a directory first triggers automounts.
        let opened = match open(OFlags::DIRECTORY) {
            Err(Errno::NOTDIR | Errno::LOOP) => open(OFlags::empty()),
            Err(Errno::NOENT) if self.make && self.inside.is_some() => {
                let mode = Mode::from_raw_mode(0o755);
                rustix::fs::mkdirat(dir, name, mode).and_then(|()| open(OFlags::DIRECTORY))
            }
            opened => opened,
        };
        let fd = opened.map_err(|e| self.error(e))?;
        let to = match rustix::fs::readlinkat(&fd, c"", Vec::new()) {
            Ok(to) => PathBuf::from(OsString::from_vec(to.into_bytes())),
            // No link.
            Err(Errno::INVAL | Errno::NOENT) => return self.enter(fd, at).map(|()| false),
            Err(e) => return Err(self.error(e)),
        };
        if self.inside.is_some() {
            self.link = Some((at, to.clone()));
        }
        self.add(&to);
        if to.is_absolute() {
            self.begin()?;
        }
        Ok(true)
    }

    fn enter(&mut self, fd: OwnedFd, at: PathBuf) -> Result<()> {
        if self.inside.is_none() {
            let stat = rustix::fs::fstat(&fd).map_err(|e| self.error(e))?;
            let here = Identity(stat.st_dev, stat.st_ino);
            if let Some(border) = self.borders.iter().position(|(id, _)| *id == here) {
                if self.first.is_some_and(|first| first != border) {
                    return Err(self.leads_out());
                }
                self.first = Some(border);
                self.inside = Some(self.way.len());
            }
        }
        self.way.push((fd, at));
        Ok(())
    }

    /// Once a path has left the granted directory, errors must not reveal what exists there.
    fn error(&self, e: Errno) -> Error {
        if self.first.is_some() && self.inside.is_none() {
            return self.leads_out();
        }
        Error::sys("open", self.path.display(), e)
    }

    fn leads_out(&self) -> Error {
        let (link, to) = self.link.clone().unwrap_or_else(|| (self.path.into(), "..".into()));
        let granted = self.first.and_then(|at| self.borders.get(at)).map(|(_, dir)| dir.clone());
        Error::LinkEscapes { link, to, granted: granted.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// What `path` below a directory opens, relative to it.
    fn opened(dir: &Path, path: &str, granted: &[&str]) -> Result<String> {
        let granted: Vec<PathBuf> = granted.iter().map(|name| dir.join(name)).collect();
        let fd = open(&dir.join(path), &granted)?;
        let real = std::fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).expect("link");
        Ok(real.strip_prefix(dir).unwrap_or(&real).display().to_string())
    }

    #[test]
    fn no_link_leads_out_of_a_granted_directory() {
        let dir = scratch::temp_dir("beneath").canonicalize().expect("path");
        for name in ["grant/in/deep", "grant/other", "beside/secret", "second/files"] {
            std::fs::create_dir_all(dir.join(name)).expect(name);
        }
        std::fs::write(dir.join("beside/file"), "").expect("file");
        let link = |to: &Path, at: &str| symlink(to, dir.join(at)).expect(at);
        let grants = ["grant", "second", "grant/nested", "called"];
        // A link of the node's owner.
        link(Path::new("grant"), "called");
        link(&dir.join("grant/in"), "short");
        // Links that a container may have left.
        link(Path::new("../other"), "grant/in/sister");
        link(&dir.join("grant/other"), "grant/absolute");
        link(&dir.join("beside"), "grant/door");
        link(Path::new("../beside"), "grant/up");
        link(Path::new("in/../../beside"), "grant/around");
        link(&dir.join("second"), "grant/second");
        link(&dir.join("beside"), "grant/nested");
        link(Path::new("/proc/self/root"), "grant/magic");
        link(Path::new("loop"), "grant/loop");
        link(&dir.join("nothing"), "grant/nothing");
        for (path, real) in [
            ("grant", "grant"),
            ("called/in", "grant/in"),
            ("short/deep", "grant/in/deep"),
            ("grant/in/sister", "grant/other"),
            ("grant/in/../in/deep", "grant/in/deep"),
            ("grant/absolute", "grant/other"),
            ("second/files", "second/files"),
            ("beside/file", "beside/file"),
        ] {
            assert_eq!(opened(&dir, path, &grants).as_deref(), Ok(real), "{path}");
        }
        for path in [
            "grant/door",
            "grant/door/file",
            "grant/door/secret/..",
            "grant/up/secret",
            "grant/around",
            "grant/second/files",
            "grant/nested",
            "grant/nested/secret",
            "grant/magic/etc",
            "grant/nothing",
            "grant/nothing/there",
            "called/door",
            "short/../door",
            "short/../../beside",
        ] {
            let refused = opened(&dir, path, &grants);
            assert!(matches!(refused, Err(Error::LinkEscapes { .. })), "{path}: {refused:?}");
        }
        let granted = [dir.join("grant")];
        make(&dir.join("grant/new/one"), &granted).expect("made");
        assert!(dir.join("grant/new/one").is_dir());
        for path in ["beside/new", "grant/door/new", "grant/nothing/new"] {
            assert!(make(&dir.join(path), &granted).is_err(), "{path}");
        }
        assert!(!dir.join("beside/new").exists() && !dir.join("nothing").exists());
        assert_eq!(opened(&dir, "grant/loop", &grants).unwrap_err().errno(), Some(libc::ELOOP));
        assert_eq!(opened(&dir, "grant/none", &grants).unwrap_err().errno(), Some(libc::ENOENT));
        let text = opened(&dir, "grant/door/file", &grants).unwrap_err().to_string();
        assert!(text.contains("grant/door is a link to") && text.contains("/beside"), "{text}");
        std::fs::remove_dir_all(dir).expect("clean up");
    }
}
