//! Resolves the `subpath` of a mount within its volume.
//!
//! Other pods can replace any part of the path with a symbolic link at any time. So the kernel
//! resolves it below the volume's root in one call (openat2(2), `RESOLVE_BENEATH`), at each launch,
//! and the mount is made from the resulting descriptor.

use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags, ResolveFlags, Stat};
use rustix::io::{Errno, Result};

use super::mounts::{create_as, openat2};
use super::{Failure, Step};

const BENEATH: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_MAGICLINKS);

/// Opens a file or directory below `root` (`O_PATH`). Missing directories are created with the
/// owner and mode of `root`. `outside` is the id under which the caller creates its own files.
pub(super) fn open(root: &OwnedFd, subpath: &str, outside: u32) -> Result<OwnedFd> {
    let open = |path| openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), BENEATH);
    let mut parent = open(".")?;
    for (end, _) in subpath.match_indices('/').chain([(subpath.len(), "")]) {
        let path = subpath.get(..end).unwrap_or_default();
        parent = match open(path) {
            Err(Errno::NOENT) => {
                let name = path.rsplit('/').next().unwrap_or_default();
                make_directory(&parent, name, &rustix::fs::fstat(root)?, outside)?;
                open(path)?
            }
            opened => opened?,
        };
    }
    Ok(parent)
}

/// The directory has its final owner and mode from the start, so neither a power cut nor another
/// pod finds it without them. The shim has one thread, so the umask affects nothing else.
fn make_directory(parent: &OwnedFd, name: &str, like: &Stat, outside: u32) -> Result<()> {
    let umask = rustix::process::umask(Mode::empty());
    create_as(like.st_uid, like.st_gid);
    let made = rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(like.st_mode & 0o7777));
    create_as(outside, outside);
    rustix::process::umask(umask);
    // Another pod may have been faster.
    if made == Err(Errno::EXIST) { Ok(()) } else { made }
}

/// Explains an error of [`open`].
pub(super) fn failure(subpath: &str, target: &str, errno: Errno) -> Failure {
    let link = |fault: &str| {
        format!("a symbolic link on that path {fault}; remove the link, or change `subpath`")
    };
    let cause = match errno {
        Errno::XDEV => link("is absolute or leads out of the volume"),
        Errno::NOENT => link("is broken"),
        Errno::LOOP => link("forms a loop"),
        Errno::NOTDIR => "a part of that path is not a directory; change `subpath`".to_owned(),
        _ => std::io::Error::from(errno).to_string(),
    };
    let text = format!("cannot mount subpath {subpath} of the volume at {target}: {cause}");
    Failure::new(Step::Mount, errno, text)
}
