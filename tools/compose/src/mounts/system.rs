//! Paths of the operating system. A mount of one means the node's, not that of the operator's
//! machine.

use std::path::Path;

const DIRECTORIES: [&str; 9] =
    ["/etc", "/usr", "/bin", "/sbin", "/lib", "/lib64", "/var/lib", "/var/spool", "/private/etc"];
/// Nodes have these files even if the operator's machine does not.
const FILES: [&str; 10] = [
    "/etc/group",
    "/etc/gshadow",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/lsb-release",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/shadow",
    "/var/lib/dbus/machine-id",
];

/// Whether a path belongs to the system. A project may itself lie in /etc or /var/lib; its own
/// files do not count, nor do its neighbours if it names them by a relative path.
pub(super) fn contains(path: &Path, project: &Path, is_relative: bool) -> bool {
    let is_own = |top: &str| project.starts_with(top) && (is_relative || path.starts_with(project));
    is_file(path) || DIRECTORIES.iter().any(|top| path.starts_with(top) && !is_own(top))
}

pub(super) fn is_file(path: &Path) -> bool {
    FILES.iter().any(|file| path == Path::new(file))
}
