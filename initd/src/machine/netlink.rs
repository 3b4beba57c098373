//! The rtnetlink sockets of PID 1 and netd: one per request, and one for change notifications.

use crate::{Error, Result};
use abi::rtnetlink::Rtnetlink;
use rustix::{
    fd::{AsFd as _, BorrowedFd, OwnedFd},
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, recv,
        socket_with,
    },
};
use std::io;

/// `RTMGRP_LINK`, `RTMGRP_IPV6_IFADDR` and `RTNLGRP_ND_USEROPT`.
const CHANGES: u32 = 0x1 | 0x100 | 1 << 19;
/// Messages drained in one go; the rest makes the next poll return at once.
const DRAIN_MAX: usize = 1024;

/// Receives notifications that links or IPv6 addresses have changed. The details are read from /sys
/// and /proc.
#[derive(Debug)]
pub(super) struct Listener(OwnedFd);

impl Listener {
    /// # Errors
    /// [`Error::Sys`] if the socket cannot be opened.
    pub(super) fn open() -> Result<Self> {
        let fail = |e: Errno| Error::sys("listen", "rtnetlink", e);
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None).map_err(fail)?;
        bind(&socket, &SocketAddrNetlink::new(0, CHANGES)).map_err(fail)?;
        Ok(Self(socket))
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Passes the type and body of queued notifications to `each`. Returns whether there were any,
    /// or the queue overflowed.
    pub(super) fn drain(&self, mut each: impl FnMut(u16, &[u8])) -> bool {
        let mut changed = false;
        for _ in 0..DRAIN_MAX {
            let mut message = [0; 512];
            match recv(&self.0, &mut message[..], RecvFlags::DONTWAIT) {
                Ok((len, _)) => {
                    changed = true;
                    let messages = abi::netlink::messages(message.get(..len).unwrap_or_default());
                    messages.for_each(|message| each(message.kind, message.body));
                }
                Err(Errno::NOBUFS) => changed = true,
                Err(Errno::INTR) => {}
                Err(_) => break,
            }
        }
        changed
    }
}

/// Runs `call` on a new socket. `op` and `device` are for the error message.
///
/// # Errors
/// [`Error::Sys`] with the kernel's errno.
pub(super) fn request(
    op: &'static str,
    device: &str,
    call: impl FnOnce(&mut Rtnetlink) -> io::Result<()>,
) -> Result<()> {
    let fail = |errno: Errno| Error::sys(op, device, errno);
    // Protocol 0 is NETLINK_ROUTE.
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)
        .map_err(fail)?;
    call(&mut Rtnetlink::new(socket))
        .map_err(|error| fail(Errno::from_io_error(&error).unwrap_or(Errno::BADMSG)))
}
