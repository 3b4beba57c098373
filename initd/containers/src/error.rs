//! The crate's one error type.

use std::fmt;
use std::path::PathBuf;

/// What went wrong, on what, and with which errno.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A system call failed. The operation had no effect; partial work has been undone.
    Sys {
        /// What was attempted, as a verb: `mkdir`, `clone3`, `bind`.
        op: &'static str,
        /// The path, peer, pid or name it was attempted on.
        what: String,
        errno: i32,
    },
    /// A spec cannot be run as written. Nothing was started.
    Spec {
        /// The field, as a path: `containers[web].argv`.
        field: String,
        why: &'static str,
    },
    /// Malformed data: a truncated message, a foreign peer or a newer version.
    Format {
        /// What was being read.
        what: &'static str,
        why: &'static str,
    },
    /// A name that should be in the container's own `/etc/passwd` or `/etc/group` is not there.
    NoSuchUser {
        /// The name as the spec gives it.
        user: String,
        /// The file that was looked into, below the root file system.
        file: PathBuf,
    },
    /// The node's owner has not granted it. Nothing was started.
    NotGranted {
        /// What kind of thing: `device`, `host program`, `host network`, `seccomp profile`.
        what: &'static str,
        /// Its name; empty where there is only one.
        name: String,
    },
    /// The kernel's limit of namespaces of a kind is reached (`user.max_*_namespaces`). Nothing was
    /// made.
    Namespaces {
        /// As in the names of the limits: `user`, `net`.
        kind: &'static str,
        /// The limit's current value.
        limit: String,
    },
    /// A link in a directory that containers may write in points outside it. Nothing was opened.
    LinkEscapes {
        link: PathBuf,
        to: PathBuf,
        /// The directory that the node's owner has granted.
        granted: PathBuf,
    },
    /// A host path leads to the backup repository, or above it with write access.
    Closed { path: PathBuf, repository: PathBuf },
    /// A bounded table is full; the request was refused and nothing was changed.
    Full {
        what: &'static str,
        /// Its capacity.
        max: usize,
    },
    /// The shim is not there (any more).
    Gone { dir: PathBuf },
}

impl Error {
    /// The errno, where there is one.
    #[must_use]
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Sys { errno, .. } => Some(*errno),
            _ => None,
        }
    }

    pub fn sys(op: &'static str, what: impl fmt::Display, errno: rustix::io::Errno) -> Self {
        Self::Sys { op, what: what.to_string(), errno: errno.raw_os_error() }
    }

    /// For a call that makes a namespace of this kind: `user`, `net`.
    pub(crate) fn namespace(
        op: &'static str,
        kind: &'static str,
    ) -> impl Fn(rustix::io::Errno) -> Self {
        move |errno| match errno {
            // EUSERS before Linux 4.9.
            rustix::io::Errno::NOSPC | rustix::io::Errno::USERS => {
                let file = format!("/proc/sys/user/max_{kind}_namespaces");
                let limit = std::fs::read_to_string(file).unwrap_or_default();
                Self::Namespaces { kind, limit: limit.trim().to_owned() }
            }
            errno => Self::sys(op, format_args!("{kind} namespace"), errno),
        }
    }

    pub fn io(op: &'static str, what: impl fmt::Display, e: &std::io::Error) -> Self {
        Self::Sys { op, what: what.to_string(), errno: e.raw_os_error().unwrap_or(libc::EIO) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sys { op, what, errno } => {
                write!(f, "{op} {what} failed: {}", std::io::Error::from_raw_os_error(*errno))
            }
            Self::Spec { field, why } => write!(f, "invalid pod spec: {field}: {why}"),
            Self::Format { what, why } => write!(f, "invalid {what}: {why}"),
            Self::NoSuchUser { user, file } => {
                let (kind, name) =
                    user.strip_prefix(':').map_or(("user", &**user), |name| ("group", name));
                write!(f, "{kind} \"{name}\" is not in the image's {}", file.display())
            }
            Self::NotGranted { what, name } if name.is_empty() => {
                write!(f, "{what}: not granted on this node; see [grants] in node.toml")
            }
            Self::NotGranted { what, name } => {
                write!(f, "{what} \"{name}\": not granted on this node; see [grants] in node.toml")
            }
            Self::Namespaces { kind, limit } => write!(
                f,
                "cannot create another {kind} namespace: user.max_{kind}_namespaces is {limit}; \
                 raise the limit with `sysctl -w user.max_{kind}_namespaces=NUMBER`, and in \
                 /etc/sysctl.d for the next boot"
            ),
            Self::LinkEscapes { link, to, granted } => write!(
                f,
                "{} is a link to {}, which is outside the allowed host path {}; mount the link's \
                 target instead, and add it to [grants] host_paths in node.toml",
                link.display(),
                to.display(),
                granted.display()
            ),
            Self::Closed { path, repository } => write!(
                f,
                "host path {} gives access to the backup repository {}, which is closed to apps; \
                 use a directory beside it",
                path.display(),
                repository.display()
            ),
            Self::Full { what, max } => write!(f, "{what} is full (limit: {max})"),
            Self::Gone { dir } => {
                write!(f, "the pod supervisor for {} is not running", dir.display())
            }
        }
    }
}

impl std::error::Error for Error {}

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_limit_of_namespaces_is_named() {
        let text = Error::namespace("clone", "user")(Errno::NOSPC).to_string();
        assert!(text.contains("user.max_user_namespaces is ") && text.contains("sysctl"), "{text}");
        let other = Error::namespace("clone", "user")(Errno::PERM);
        assert_eq!(
            other.to_string(),
            "clone user namespace failed: Operation not permitted (os error 1)"
        );
    }
}
