//! The data thread's TUNs and UDP socket.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::SharedStatus;
use super::engine::{Ports, SendResult};
use super::turns::{Input, Inputs, Origin};
use crate::counters::{Counters, DropReason};
use crate::forwarding::{End, PodId};
use crate::gso::COALESCED_MAX;
use crate::sys::{self, RawAddr};
use crate::wire::VnetHdr;

/// A TUN of this node.
pub(super) struct Tun {
    pub(super) file: File,
    pub(super) offload: bool,
}

pub(super) struct Descriptors {
    udp: UdpSocket,
    host: Option<Tun>,
    names: Option<Tun>,
    gateway: Option<Tun>,
    pods: Vec<Option<Tun>>,
    pub(super) shared: Arc<SharedStatus>,
    counters: Arc<Counters>,
    start: Instant,
    /// Whether the socket is an IPv6 one: IPv4 peers then have mapped addresses.
    ipv6: bool,
}

impl Descriptors {
    pub(super) fn new(
        udp: UdpSocket,
        shared: Arc<SharedStatus>,
        counters: Arc<Counters>,
    ) -> io::Result<Self> {
        Ok(Self {
            ipv6: udp.local_addr()?.is_ipv6(),
            udp,
            host: None,
            names: None,
            gateway: None,
            pods: std::iter::repeat_with(|| None).take(256).collect(),
            shared,
            counters,
            start: Instant::now(),
        })
    }

    fn tun(&self, end: End) -> Option<&Tun> {
        match end {
            End::Host => self.host.as_ref(),
            End::Names => self.names.as_ref(),
            End::Gateway => self.gateway.as_ref(),
            End::Pod(PodId(id)) => self.pods.get(usize::from(id))?.as_ref(),
            End::Peer(_) => None,
        }
    }

    pub(super) fn slot(&mut self, end: End) -> Option<&mut Option<Tun>> {
        match end {
            End::Host => Some(&mut self.host),
            End::Names => Some(&mut self.names),
            End::Gateway => Some(&mut self.gateway),
            End::Pod(PodId(id)) => self.pods.get_mut(usize::from(id)),
            End::Peer(_) => None,
        }
    }

    fn read_tun(&self, from: End, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        let tun = self.tun(from)?;
        loop {
            match (&tun.file).read(buffer) {
                Ok(len @ 1..) => return Some((len, Origin::Tun { from, has_header: tun.offload })),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // WouldBlock, or the interface is gone (EBADFD) or down (EIO): epoll tells when
                // that changes.
                _ => return None,
            }
        }
    }

    fn receive(&self, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        match sys::receive(&self.udp, buffer) {
            Ok(got) if !got.truncated => {
                let from = SocketAddr::new(got.from.ip().to_canonical(), got.from.port());
                return Some((got.len, Origin::Socket { from, segment: got.segment.max(1) }));
            }
            Ok(_) => self.counters.dropped(DropReason::OuterMalformed),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            // An ICMP error of an earlier send, or an odd address family.
            Err(_) => {}
        }
        // The next call brings the next datagram.
        Some((0, Origin::Socket { from: (Ipv4Addr::UNSPECIFIED, 0).into(), segment: 1 }))
    }

    fn send_once(&self, to: &RawAddr, bytes: &[u8], segment: Option<u16>) -> io::Result<usize> {
        loop {
            match sys::send_to(&self.udp, bytes, to, segment) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn send_each(&self, to: &RawAddr, bytes: &[u8], segment: usize) -> SendResult {
        let mut result = SendResult::Ok;
        for (n, datagram) in bytes.chunks(segment.max(1)).enumerate() {
            match self.send_once(to, datagram, None) {
                Ok(_) => {}
                // Earlier datagrams are already sent, so the batch cannot be retried and the rest
                // is lost.
                Err(error) if error.kind() == ErrorKind::WouldBlock && n == 0 => {
                    return SendResult::Full;
                }
                Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => {
                    result = SendResult::TooBig
                }
                Err(_) => result = SendResult::Failed,
            }
        }
        result
    }

    /// Converts an address to the socket's family.
    fn outer(&self, to: SocketAddr) -> RawAddr {
        match to {
            SocketAddr::V4(v4) if self.ipv6 => {
                RawAddr::new(SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port()))
            }
            to => RawAddr::new(to),
        }
    }
}

impl Ports for Descriptors {
    fn send(&mut self, to: SocketAddr, bytes: &[u8], segment: usize) -> SendResult {
        let to = self.outer(to);
        if bytes.len() <= segment || !self.shared.gso.load(Relaxed) {
            return self.send_each(&to, bytes, segment);
        }
        let Ok(size) = u16::try_from(segment) else { return SendResult::Failed };
        match self.send_once(&to, bytes, Some(size)) {
            Ok(_) => SendResult::Ok,
            Err(error) => match error.raw_os_error() {
                Some(libc::EAGAIN) => SendResult::Full,
                // The device cannot checksum (EIO), or the kernel rejects the sizes (EINVAL; before
                // 6.14 also if they exceed the route's MTU). If the datagrams pass one by one,
                // offload is disabled.
                Some(libc::EIO | libc::EINVAL) => {
                    let sent = self.send_each(&to, bytes, segment);
                    if sent == SendResult::Ok {
                        self.shared.gso.store(false, Relaxed);
                    }
                    sent
                }
                Some(libc::EMSGSIZE) => SendResult::TooBig,
                _ => SendResult::Failed,
            },
        }
    }

    fn unsent_bytes(&self) -> usize {
        sys::unsent_bytes(&self.udp)
    }

    fn write(
        &mut self,
        to: End,
        header: &VnetHdr,
        head: &[u8],
        payloads: &[Range<usize>],
        buffer: &[u8],
    ) -> bool {
        let Some(tun) = self.tun(to) else { return false };
        let header = header.emit();
        let mut parts: heapless::Vec<IoSlice<'_>, { COALESCED_MAX + 2 }> = heapless::Vec::new();
        if tun.offload {
            let _ = parts.push(IoSlice::new(&header));
        }
        let _ = parts.push(IoSlice::new(head));
        for range in payloads {
            let Some(payload) = buffer.get(range.clone()) else { return false };
            if parts.push(IoSlice::new(payload)).is_err() {
                return false;
            }
        }
        (&tun.file).write_vectored(&parts).is_ok()
    }

    fn offload(&self, to: End) -> bool {
        self.tun(to).is_some_and(|tun| tun.offload)
    }
}

impl Inputs for Descriptors {
    fn now_ns(&self) -> u64 {
        // This overflows after five hundred years.
        self.start.elapsed().as_nanos() as u64
    }

    fn read(&mut self, input: Input, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        match input {
            Input::Tun(from) => self.read_tun(from, buffer),
            Input::Socket => self.receive(buffer),
        }
    }
}
