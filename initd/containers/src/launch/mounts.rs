//! Detached mounts, which the shim creates and the child attaches. Everything works by descriptor,
//! never by a path that an image controls.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Dev, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, open_tree,
};

use crate::sys;

pub(super) const NODEV: u64 = libc::MOUNT_ATTR_NODEV;
pub(super) const NOSUID: u64 = libc::MOUNT_ATTR_NOSUID;
pub(super) const RDONLY: u64 = libc::MOUNT_ATTR_RDONLY;

/// A new file system of this type with `key=value` options (`key` alone for a flag), mounted
/// nowhere.
pub(super) fn filesystem(
    kind: &str,
    options: &[(&str, &str)],
    attributes: MountAttrFlags,
) -> Result<OwnedFd> {
    let fs = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (key, value) in options {
        if value.is_empty() {
            fsconfig_set_flag(fs.as_fd(), *key)?;
        } else {
            fsconfig_set_string(fs.as_fd(), *key, *value)?;
        }
    }
    fsconfig_create(fs.as_fd())?;
    fsmount(fs.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// A detached copy of the mount, directory or file at a trusted host path.
pub(super) fn tree(path: &Path) -> Result<OwnedFd> {
    open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)
}

/// A detached copy of a directory or file, and of everything that is mounted below it.
pub(super) fn whole(of: &OwnedFd) -> Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    open_tree(of, c"", flags)
}

/// A detached copy of a directory of the file system that is mounted at `root`; made if it is not
/// there. No link leads out of it.
pub(super) fn part(root: &Path, directory: &str) -> Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    ensure(root.as_fd(), directory, true)?;
    let part = openat2(&root, directory, flags, Mode::empty(), RESOLVE)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(&part, c"", flags)
}

/// How paths in a root are walked: `..` and absolute links stay inside, `/proc` links are refused.
pub(super) const RESOLVE: ResolveFlags = ResolveFlags::IN_ROOT.union(ResolveFlags::NO_MAGICLINKS);

/// The retry limit. Any rename or mount on the machine can fail one attempt.
const RETRIES_MAX: usize = 1000;

/// `openat2`, retried if a rename or mount interfered while it resolved `..` (openat2(2): EAGAIN).
pub(super) fn openat2<P: rustix::path::Arg + Copy>(
    dir: impl AsFd,
    path: P,
    flags: OFlags,
    mode: Mode,
    resolve: ResolveFlags,
) -> Result<OwnedFd> {
    let open = || rustix::fs::openat2(&dir, path, flags, mode, resolve);
    let mut opened = open();
    for _ in 0..RETRIES_MAX {
        if !matches!(opened, Err(Errno::AGAIN)) {
            break;
        }
        opened = open();
    }
    opened
}

/// While this guard lives, new files belong to the pod's root, and the process can still write
/// everywhere.
pub(super) struct AsPodRoot;

impl AsPodRoot {
    pub(super) fn new(outside: u32) -> Self {
        create_as(outside, outside);
        Self
    }
}

/// Gives new files this owner and group. The process can still write everywhere.
pub(super) fn create_as(uid: u32, gid: u32) {
    sys::set_fs_ids(uid, gid);
    // Leaving fsuid 0 clears the file capabilities from the effective set, so they are restored.
    if let Ok(permitted) = sys::permitted_caps() {
        let _ = sys::set_caps(permitted, permitted);
    }
}

impl Drop for AsPodRoot {
    fn drop(&mut self) {
        sys::set_fs_ids(0, 0);
    }
}

/// Creates `path` below `base` as a directory or a file, unless it exists.
pub(super) fn ensure(base: BorrowedFd<'_>, path: &str, directory: bool) -> Result<()> {
    let open = |p: &str| openat2(base, p, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), RESOLVE);
    match open(path) {
        Ok(_) => return Ok(()),
        Err(Errno::NOENT) => {}
        Err(e) => return Err(e),
    }
    let trimmed = path.trim_matches('/');
    let mut done = 0;
    while done < trimmed.len() {
        let rest = trimmed.get(done..).unwrap_or_default();
        let end = rest.find('/').map_or(trimmed.len(), |i| done + i);
        let (prefix, whole) = (trimmed.get(..end).unwrap_or_default(), end == trimmed.len());
        let name = trimmed.get(done..end).unwrap_or_default();
        if !name.is_empty()
            && let Err(Errno::NOENT) = open(prefix)
        {
            let above = trimmed.get(..done).filter(|a| !a.is_empty()).unwrap_or(".");
            let parent = open(above)?;
            if whole && !directory {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = rustix::fs::openat(&parent, name, flags, Mode::from_raw_mode(0o644))?;
                // In a volume, this time tells it from a file of the app.
                let never = rustix::fs::Timespec::default();
                let times = rustix::fs::Timestamps { last_access: never, last_modification: never };
                let _ = rustix::fs::futimens(file, &times);
            } else {
                rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
            }
        }
        done = end + 1;
    }
    open(path).map(drop)
}

/// Makes `path` below `base` a file with these bytes. A link there is replaced, not followed.
pub(super) fn write(base: BorrowedFd<'_>, path: &str, bytes: &[u8]) -> Result<()> {
    let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
    if !above.is_empty() {
        ensure(base, above, true)?;
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let above = if above.is_empty() { "." } else { above };
    let dir = openat2(base, above, flags, Mode::empty(), RESOLVE)?;
    let open = || {
        let flags = OFlags::WRONLY
            | OFlags::CREATE
            | OFlags::TRUNC
            | OFlags::NOFOLLOW
            | OFlags::NONBLOCK
            | OFlags::CLOEXEC;
        rustix::fs::openat(&dir, name, flags, Mode::from_raw_mode(0o644))
    };
    let file = match open() {
        Err(Errno::LOOP | Errno::NXIO) => {
            rustix::fs::unlinkat(&dir, name, rustix::fs::AtFlags::empty())?;
            open()?
        }
        other => other?,
    };
    let mut rest = bytes;
    while !rest.is_empty() {
        let n = rustix::io::write(&file, rest)?;
        rest = rest.get(n..).unwrap_or_default();
    }
    Ok(())
}

/// The nodes of every `/dev`: name, major, minor.
const NODES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];

const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// A device node that a container is granted.
pub(super) struct Node {
    /// Path below `/dev`.
    pub(super) name: String,
    pub(super) block: bool,
    pub(super) number: Dev,
}

/// The devices that the host has now, without those of which a container has its own.
pub(super) fn host_nodes() -> Vec<Node> {
    const OWN: [&str; 4] = ["console", "mqueue", "pts", "shm"];
    let (mut nodes, mut prefixes) = (Vec::new(), vec![String::new()]);
    while let Some(prefix) = prefixes.pop() {
        for entry in std::fs::read_dir(format!("/dev/{prefix}")).into_iter().flatten().flatten() {
            let name = format!("{prefix}{}", entry.file_name().display());
            let Ok(stat) = rustix::fs::lstat(entry.path()) else { continue };
            match FileType::from_raw_mode(stat.st_mode) {
                _ if OWN.contains(&name.as_str()) => {}
                FileType::Directory => prefixes.push(name + "/"),
                kind @ (FileType::BlockDevice | FileType::CharacterDevice) => {
                    nodes.push(Node {
                        name,
                        block: kind == FileType::BlockDevice,
                        number: stat.st_rdev,
                    });
                }
                _ => {}
            }
        }
    }
    nodes
}

/// Creates a container's `/dev`. The image's `/dev` is ignored.
///
/// Granted nodes are created, not bind-mounted: a host node would belong to `nobody` in the user
/// namespace. They have mode 0666, so any user in the container can open them.
pub(super) fn dev(outside: u32, granted: &[Node]) -> Result<OwnedFd> {
    let id = outside.to_string();
    let options = [("mode", "755"), ("size", "64k"), ("uid", &id), ("gid", &id)];
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let mount = filesystem("tmpfs", &options, attributes)?;
    let before = rustix::process::umask(Mode::empty());
    let filled = fill_dev(mount.as_fd(), granted);
    rustix::process::umask(before);
    filled.map(|()| mount)
}

fn fill_dev(dir: BorrowedFd<'_>, granted: &[Node]) -> Result<()> {
    for (name, major, minor) in NODES {
        let dev: Dev = rustix::fs::makedev(major, minor);
        rustix::fs::mknodat(dir, name, FileType::CharacterDevice, Mode::from_raw_mode(0o666), dev)?;
    }
    for (name, to) in LINKS {
        rustix::fs::symlinkat(to, dir, name)?;
    }
    for name in ["pts", "shm", "mqueue"] {
        rustix::fs::mkdirat(dir, name, Mode::from_raw_mode(0o755))?;
    }
    for node in granted {
        if let Some((above, _)) = node.name.rsplit_once('/') {
            ensure(dir, above, true)?;
        }
        let kind = if node.block { FileType::BlockDevice } else { FileType::CharacterDevice };
        let mode = Mode::from_raw_mode(0o666);
        match rustix::fs::mknodat(dir, node.name.as_str(), kind, mode, node.number) {
            // Every container has it, or two grants name it.
            Ok(()) | Err(Errno::EXIST) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// `/dev/pts`; group 5 is `tty` in every distribution's `/etc/group`.
pub(super) fn pts(outside: u32) -> Result<OwnedFd> {
    let gid = outside.saturating_add(5).to_string();
    let options = [("ptmxmode", "0666"), ("mode", "0620"), ("gid", gid.as_str())];
    filesystem(
        "devpts",
        &options,
        MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC,
    )
}

/// A tmpfs that belongs to the pod's root.
pub(super) fn tmpfs(outside: u32, size_bytes: u64, mode: u32) -> Result<OwnedFd> {
    tmpfs_of((outside, outside), size_bytes, mode)
}

/// A tmpfs that belongs to this user and group.
pub(super) fn tmpfs_of(owner: (u32, u32), size_bytes: u64, mode: u32) -> Result<OwnedFd> {
    let (uid, gid) = (owner.0.to_string(), owner.1.to_string());
    let (size, mode) = (size_bytes.to_string(), format!("{:o}", mode & 0o7777));
    let options = [("mode", mode.as_str()), ("size", &size), ("uid", &uid), ("gid", &gid)];
    filesystem(
        "tmpfs",
        &options,
        MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV,
    )
}

/// Message queues of the caller's IPC namespace.
pub(super) fn mqueue() -> Result<OwnedFd> {
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    filesystem("mqueue", &[], attributes)
}

/// `/sys` of the caller's network namespace.
pub(super) fn sysfs(is_writable: bool) -> Result<OwnedFd> {
    let mut attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    attributes.set(MountAttrFlags::MOUNT_ATTR_RDONLY, !is_writable);
    filesystem("sysfs", &[], attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel aborts a lookup with `..` if anything on the machine is renamed meanwhile.
    #[test]
    fn concurrent_renames_do_not_fail_path_lookups() {
        let dir = scratch::temp_dir("busy");
        std::fs::create_dir_all(dir.join("a/b")).expect("directory");
        let root = std::fs::File::open(&dir).expect("directory");
        let stop = std::sync::atomic::AtomicBool::new(false);
        let found = std::thread::scope(|scope| {
            scope.spawn(|| {
                let (one, other) = (dir.join("one"), dir.join("other"));
                std::fs::create_dir(&one).expect("directory");
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    let _ =
                        std::fs::rename(&one, &other).and_then(|()| std::fs::rename(&other, &one));
                }
            });
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let open = || openat2(&root, "a/../a/b/../../a/b/..", flags, Mode::empty(), RESOLVE);
            let found: Result<Vec<_>> = (0..20_000).map(|_| open().map(drop)).collect();
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
            found
        });
        std::fs::remove_dir_all(dir).expect("clean up");
        assert_eq!(found.map(|all| all.len()), Ok(20_000));
    }
}
