//! The crate's errors. Dropped packets are not errors but are counted; see [`crate::DropReason`].

use std::fmt;
use std::io;
use std::net::SocketAddr;

/// A failed operation. Every variant names what was attempted and on what.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A file could not be opened or written (`/dev/net/tun`, a sysctl). Nothing was changed by
    /// this step.
    File { op: &'static str, path: String, errno: io::Error },
    /// A TUN device refused an ioctl: no privilege, no `tun` module, or the name belongs to another
    /// device.
    Tun { op: &'static str, device: String, errno: io::Error },
    /// The kernel rejected an rtnetlink request. Earlier steps are not undone, but `podnet` then
    /// drops the whole namespace.
    Netlink {
        op: &'static str,
        /// On which device, address or route.
        object: String,
        errno: io::Error,
    },
    /// A network namespace could not be made or opened.
    Netns { op: &'static str, errno: io::Error },
    /// The overlay's UDP socket could not be bound: port in use or address not ours.
    Bind { addr: SocketAddr, errno: io::Error },
    /// A thread, or what it needs, could not be set up.
    Thread { op: &'static str, errno: io::Error },
    /// A configuration that cannot work. Nothing was changed.
    Config { field: &'static str, why: &'static str },
    /// No free address: every host number of the node's prefix is in use or was released less than
    /// [`crate::ipam::REUSE_AFTER_US`] ago.
    AddressesExhausted {
        /// When the next one becomes free, in the caller's microseconds; `None` if all are in use.
        free_at_us: Option<u64>,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::File { op, path, errno } => {
                write!(f, "cannot {op} {path}: {errno}")?;
                // This is the only file that a kernel may lack.
                let no_tun = path == crate::podnet::TUN_PATH && errno.kind() != DENIED;
                hint(f, no_tun, "load the module with `modprobe tun`")?;
                hint(f, errno.kind() == DENIED, "run as root")
            }
            Error::Tun { op, device, errno } => {
                write!(f, "TUN device {device}: {op} failed: {errno}")?;
                let busy = errno.kind() == io::ErrorKind::ResourceBusy;
                hint(f, busy, "the device is in use by another agent of this node")?;
                hint(f, errno.kind() == DENIED, "run as root")
            }
            Error::Netlink { op, object, errno } => write!(f, "cannot {op} {object}: {errno}"),
            Error::Netns { op, errno } => {
                write!(f, "cannot {op} a network namespace: {errno}")?;
                hint(f, errno.kind() == DENIED, "run as root")
            }
            Error::Bind { addr, errno } => {
                write!(f, "cannot bind UDP {addr}: {errno}")?;
                let used = errno.kind() == io::ErrorKind::AddrInUse;
                hint(f, used, "is another agent running on this machine? Check with `ss -ulpn`")
            }
            Error::Thread { op, errno } => write!(f, "pod network: cannot {op}: {errno}"),
            Error::Config { field, why } => {
                write!(f, "invalid pod network configuration: {field} {why}")
            }
            Error::AddressesExhausted { free_at_us: Some(_) } => {
                write!(
                    f,
                    "no free pod address on this node: the addresses of recently stopped pods \
                     become reusable after a short delay"
                )
            }
            Error::AddressesExhausted { free_at_us: None } => {
                write!(f, "no free pod address: all addresses of this node's subnet are in use")
            }
        }
    }
}

const DENIED: io::ErrorKind = io::ErrorKind::PermissionDenied;

/// Appends advice for the operator.
fn hint(f: &mut fmt::Formatter<'_>, applies: bool, text: &str) -> fmt::Result {
    if applies { write!(f, " ({text})") } else { Ok(()) }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::File { errno, .. }
            | Error::Tun { errno, .. }
            | Error::Netlink { errno, .. }
            | Error::Netns { errno, .. }
            | Error::Bind { errno, .. }
            | Error::Thread { errno, .. } => Some(errno),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_include_advice_for_operators() {
        let errno = |code| io::Error::from_raw_os_error(code);
        let text = Error::File {
            op: "open",
            path: crate::podnet::TUN_PATH.into(),
            errno: errno(libc::ENODEV),
        };
        assert!(text.to_string().contains("modprobe tun"), "{text}");
        let addr: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let text = Error::Bind { addr, errno: errno(libc::EADDRINUSE) };
        assert!(text.to_string().contains("127.0.0.1:1") && text.to_string().contains("ss -ulpn"));
        let text = Error::Netns { op: "create", errno: errno(libc::EPERM) };
        assert!(text.to_string().contains("root"), "{text}");
        let text =
            Error::Tun { op: "TUNSETIFF", device: "mesh0".into(), errno: errno(libc::EBUSY) };
        assert!(text.to_string().contains("in use by another agent"), "{text}");
    }
}
