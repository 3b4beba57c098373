//! Netlink notifications about changes to the host's firewall, addresses and links.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use abi::netlink::{find_attribute, messages};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::sys;

/// NFNLGRP_NFTABLES of linux/netfilter/nfnetlink.h.
const NFTABLES: libc::c_int = 7;
/// RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_IFADDR and
/// RTNLGRP_IPV4_NETCONF of linux/rtnetlink.h. Not routes: a router changes thousands a second.
const LINKS: [libc::c_int; 5] = [1, 5, 8, 9, 24];
/// RTNLGRP_IPV4_IFADDR and RTNLGRP_IPV6_IFADDR.
const ADDRESSES: [libc::c_int; 2] = [5, 9];
/// A notice that a transaction of nf_tables is done: NFNL_SUBSYS_NFTABLES and NFT_MSG_NEWGEN.
const COMMITTED: u16 = 10 << 8 | 15;
const NOTICE_MAX_BYTES: usize = 64 * 1024;

/// Sockets of the calling thread's network namespace.
pub struct Notices {
    /// `None` if notifications are unavailable; waits then only time out.
    poll: Option<Poll>,
    sockets: Vec<File>,
    buffer: Vec<u8>,
}

impl Notices {
    pub(super) fn of_host_network() -> Self {
        Self::open(&[(libc::NETLINK_NETFILTER, &[NFTABLES]), (libc::NETLINK_ROUTE, &LINKS)])
    }

    /// Only those of addresses that come or go.
    #[must_use]
    pub fn of_addresses() -> Self {
        Self::open(&[(libc::NETLINK_ROUTE, &ADDRESSES)])
    }

    fn open(families: &[(libc::c_int, &[libc::c_int])]) -> Self {
        let mut notices = Self { poll: Poll::new().ok(), sockets: Vec::new(), buffer: Vec::new() };
        for &(family, groups) in families {
            if let Some(socket) = notices.subscribe(family, groups) {
                notices.sockets.push(socket);
            }
        }
        notices.buffer = vec![0; NOTICE_MAX_BYTES];
        notices
    }

    fn subscribe(&self, family: libc::c_int, groups: &[libc::c_int]) -> Option<File> {
        let socket = sys::netlink_notices(family, groups).ok()?;
        let registry = self.poll.as_ref()?.registry();
        registry.register(&mut SourceFd(&socket.as_raw_fd()), Token(0), Interest::READABLE).ok()?;
        Some(File::from(socket))
    }

    /// Waits for a notification or the timeout. Returns the program that last changed a firewall,
    /// such as `nft (PID 812)`.
    pub fn wait(&mut self, at_most: Duration) -> Option<String> {
        match &mut self.poll {
            // A signal ends it early, which does no harm.
            Some(poll) => drop(poll.poll(&mut Events::with_capacity(4), Some(at_most))),
            None => std::thread::sleep(at_most),
        }
        let mut by = None;
        for socket in &mut self.sockets {
            loop {
                match socket.read(&mut self.buffer) {
                    Ok(len) => by = committer(self.buffer.get(..len).unwrap_or_default()).or(by),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    // ENOBUFS means lost notifications, which is harmless as the caller checks
                    // everything.
                    Err(_) => {}
                }
            }
        }
        by
    }
}

fn committer(notices: &[u8]) -> Option<String> {
    let mut by = None;
    for message in messages(notices).filter(|message| message.kind == COMMITTED) {
        let of = |kind| find_attribute(message.body.get(4..)?, kind);
        let pid = of(2).and_then(|pid| pid.first_chunk::<4>()).map(|pid| u32::from_be_bytes(*pid));
        let name =
            of(3).map(|name| String::from_utf8_lossy(name).trim_end_matches('\0').to_owned());
        by = name.zip(pid).map(|(name, pid)| format!("{name} (PID {pid})")).or(by);
    }
    by
}
