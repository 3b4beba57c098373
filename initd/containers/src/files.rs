//! Gives a process of the node a running container's view of files.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;

use crate::pod::Caps;
use crate::sys;

/// Makes this process root of the container that has the process `pid`, with its mounts, the
/// default capabilities and the default system call filter. It stays outside the container's PID
/// namespace, so the container cannot see it. The process must have one thread.
///
/// # Errors
/// The container has ended.
pub fn enter(pid: u32) -> io::Result<()> {
    let open = |process: &str, kind: &str| File::open(format!("/proc/{process}/ns/{kind}"));
    let is_own = |namespace: &File, kind| {
        io::Result::Ok(namespace.metadata()?.ino() == open("self", kind)?.metadata()?.ino())
    };
    let (mounts, users) = (open(&pid.to_string(), "mnt")?, open(&pid.to_string(), "user")?);
    if is_own(&mounts, "mnt")? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let has_users = !is_own(&users, "user")?;
    sys::setns(mounts.as_fd(), libc::CLONE_NEWNS)?;
    if has_users {
        sys::setns(users.as_fd(), libc::CLONE_NEWUSER)?;
    }
    sys::set_groups(&[])?;
    sys::set_gid(0)?;
    sys::set_uid(0)?;
    sys::set_caps(Caps::STRICT.0, Caps::STRICT.0)?;
    sys::set_undumpable()?;
    sys::die_with_parent()?;
    rustix::thread::set_no_new_privs(true)?;
    Ok(sys::seccomp(crate::seccomp::DEFAULT)?)
}
