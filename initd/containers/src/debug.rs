//! Runs a program of a tool image in the namespaces of a container, or of the node (ADR 037).
//!
//! A container's network namespace belongs to the node's user namespace, so capturing packets
//! takes CAP_NET_RAW there. The tool therefore stays in that user namespace, with the host ids of
//! the container's user, that one capability and the default system call filter.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use caps::{CapSet, Capability};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::mount::{self, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};

use crate::{apparmor, seccomp, sys};

/// The tool gets these of its target. `/proc` comes last, so that no link of the image can lead
/// through it while this process has privileges.
const SHARED: [&str; 5] = ["/etc/resolv.conf", "/etc/hosts", "/dev", "/sys", "/proc"];

/// Where a tool runs.
#[derive(Debug)]
pub struct Target {
    /// The mounted image.
    pub root: PathBuf,
    /// A process of the container; `None` for the node.
    pub container: Option<u32>,
    /// The user and group, as ids of the host.
    pub ids: (u32, u32),
    /// The parent's descriptor of the mount from [`terminal`].
    pub devpts: Option<i32>,
}

/// A new devpts, and both ends of a terminal in it. The program gets the second end.
pub fn terminal() -> io::Result<[OwnedFd; 3]> {
    let context = mount::fsopen("devpts", mount::FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_set_string(&context, "ptmxmode", "666")?;
    mount::fsconfig_create(&context)?;
    let flags = mount::FsMountFlags::FSMOUNT_CLOEXEC;
    let pts = mount::fsmount(&context, flags, mount::MountAttrFlags::empty())?;
    let (ours, theirs) = sys::terminal(pts.as_fd())?;
    Ok([pts, ours, theirs])
}

/// Runs the command, and returns its exit code as a shell would. The process must have one thread,
/// and is of no use afterwards.
///
/// # Errors
/// The container has ended, or the kernel refuses a step.
pub fn run(target: &Target, command: &mut Command) -> io::Result<i32> {
    sys::close_range(3, true)?;
    let root = clone_tree(&target.root.canonicalize()?)?;
    let agent = std::os::unix::process::parent_id();
    let mut mounts = Vec::new();
    let devpts =
        target.devpts.map(|fd| File::open(format!("/proc/{agent}/fd/{fd}"))).transpose()?;
    if let Some(pid) = target.container {
        // If this fails, it has failed for the pod too, whose shim has logged it.
        let _ = apparmor::enter_namespace();
        join(pid)?;
        mounts.push(("/target", clone_tree("/".as_ref())?));
    }
    for path in SHARED {
        // On a node, resolv.conf is often a link. A container's links are not followed.
        let source =
            if target.container.is_some() { Ok(path.into()) } else { fs::canonicalize(path) };
        mounts.extend(source.and_then(|it| clone_tree(&it)).map(|tree| (path, tree)));
    }
    enter(&root)?;
    match target.container {
        Some(_) => fs::create_dir_all("/target")?,
        // A copy of the node's mounts would keep its volumes busy.
        None => drop(std::os::unix::fs::symlink(format!("/proc/{agent}/root"), "/host")),
    }
    for (path, tree) in mounts {
        mount::move_mount(tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        if let Some(own) = devpts.as_ref().filter(|_| path == "/dev") {
            // Without it, the terminal only lacks a name.
            let _ = mount::move_mount(
                own,
                "",
                CWD,
                "/dev/pts",
                MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
            );
        }
    }
    drop((root, devpts));
    switch_user(target)?;
    if let Some(dir) = command.get_current_dir().filter(|dir| !dir.is_dir()) {
        return Err(io::Error::other(format!("there is no directory {}", dir.display())));
    }
    sys::die_with_parent()?;
    let (_, child) = sys::clone(0, None, || {
        let error = prepare_child(target).err().unwrap_or_else(|| command.exec());
        let text = format!("cannot run {}: {error}\n", command.get_program().display());
        sys::write_raw(2, text.as_bytes());
        sys::exit(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 })
    })?;
    let exited = rustix::process::WaitIdOptions::EXITED;
    let status = rustix::process::waitid(rustix::process::WaitId::PidFd(child.as_fd()), exited)?;
    let code = status.and_then(|it| it.exit_status().or(it.terminating_signal().map(|n| 128 + n)));
    Ok(code.unwrap_or(125))
}

fn clone_tree(path: &Path) -> io::Result<OwnedFd> {
    let (open, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
    let source = rustix::fs::openat2(CWD, path, open, Mode::empty(), resolve)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = mount::open_tree(
        source,
        "",
        flags | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::AT_EMPTY_PATH,
    )?;
    sys::mount_setattr(tree.as_fd(), true, 0, None)?;
    Ok(tree)
}

fn join(pid: u32) -> io::Result<()> {
    let open = |kind| File::open(format!("/proc/{pid}/ns/{kind}"));
    for namespace in ["net", "ipc", "uts", "pid", "mnt"].map(open) {
        sys::setns(namespace?.as_fd(), 0)?;
    }
    Ok(())
}

/// Makes a tree the root of a new mount namespace.
fn enter(root: &OwnedFd) -> io::Result<()> {
    sys::unshare(libc::CLONE_NEWNS)?;
    mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    mount::move_mount(root, "", CWD, "/proc", MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    rustix::process::fchdir(root)?;
    rustix::process::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}

fn switch_user(&Target { container, ids: (uid, gid), .. }: &Target) -> io::Result<()> {
    sys::set_groups(&[])?;
    sys::set_gid(gid)?;
    rustix::thread::set_keep_capabilities(container.is_some())?;
    sys::set_uid(uid)?;
    if container.is_none() {
        return Ok(());
    }
    let raw = Capability::CAP_NET_RAW;
    sys::set_caps(raw.bitmask(), raw.bitmask())?;
    for set in [CapSet::Inheritable, CapSet::Ambient] {
        caps::raise(None, set, raw).map_err(io::Error::other)?;
    }
    sys::set_undumpable()?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

fn prepare_child(target: &Target) -> io::Result<()> {
    sys::die_with_parent()?;
    sys::reset_signals();
    rustix::process::setsid()?;
    if rustix::termios::isatty(rustix::stdio::stdin()) {
        sys::control_terminal(0)?;
    }
    Ok(target.container.map_or(Ok(()), |_| sys::seccomp(seccomp::DEFAULT))?)
}
