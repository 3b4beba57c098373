//! One worker's TUN queues and UDP sockets.

use std::io::{self, ErrorKind, IoSlice};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use compact::BTreeMap;
use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use rustix::io::retry_on_intr;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::engine::{Ports, SendResult};
use super::protocol::Fds;
use super::sockets;
use super::turns::{Input, Inputs, Origin};
use crate::counters::DropReason;
use crate::forwarding::{End, PodId};
use crate::gso::COALESCED_MAX;
use crate::session::{LANES_PER_WORKER, Lane};
use crate::status::{CountersRef, Status};
use crate::sys::{self, RawAddr};
use crate::wire::VnetHdr;

const UDP: Token = Token(1);
pub(super) const TIMER: Token = Token(2);
/// A device's token is this plus its [`place`].
const DEVICES: usize = 3;
const PLACES: usize = 256 + 3;
const JOINED_BYTES_MAX: usize = 1_536;

/// A TUN, or what stands for one.
pub(super) struct Device {
    fds: Fds,
    /// Which of those are its queues.
    queues: Range<usize>,
    /// Whether its packets have vnet headers.
    offload: bool,
}

impl Device {
    pub(super) fn tun(fds: Fds, queues: Range<usize>) -> Self {
        let info = fds.get(queues.start).and_then(|fd| sys::tun_info(fd.as_fd()).ok());
        Self { offload: info.is_some_and(|info| info.vnet_hdr), fds, queues }
    }

    pub(super) fn socket(fds: Fds, at: usize) -> Self {
        Self { fds, queues: at..at + 1, offload: true }
    }
}

pub(super) type Devices = Arc<BTreeMap<End, Arc<Device>>>;

/// The queue of a device that a worker writes to.
struct Queue {
    device: Arc<Device>,
    at: usize,
    /// A TUN that release 0.5 has made has one queue, which only one worker reads.
    is_own: bool,
}

impl Queue {
    fn fd(&self) -> Option<&OwnedFd> {
        self.device.fds.get(self.at)
    }
}

fn place(end: End) -> Option<usize> {
    match end {
        End::Host => Some(0),
        End::Names => Some(1),
        End::Gateway => Some(2),
        End::Pod(PodId(id)) => Some(3 + usize::from(id)),
        End::Peer(_) => None,
    }
}

fn end_at(place: usize) -> Option<End> {
    let fixed = [End::Host, End::Names, End::Gateway].get(place).copied();
    fixed.or_else(|| Some(End::Pod(PodId(u8::try_from(place - 3).ok()?))))
}

pub(super) fn input_of(token: Token) -> Option<Input> {
    match token {
        UDP => Some(Input::Socket),
        Token(number) => end_at(number.checked_sub(DEVICES)?).map(Input::Tun),
    }
}

/// The number of a worker's socket, and a peer's address.
type Target = (usize, RawAddr);

pub(super) struct Descriptors {
    pub(super) poll: Poll,
    /// A timeout of epoll would start and cancel a timer at each wait.
    timer: OwnedFd,
    pub(super) timer_us: Option<u64>,
    /// The sockets of all workers.
    sockets: Fds,
    /// This worker's number, and how many there are.
    worker: (u8, u8),
    /// A bit for each of its sockets that may hold packets which have not left.
    sending: u8,
    devices: Devices,
    queues: Vec<Option<Queue>>,
    pub(super) status: Status,
    counters: CountersRef,
    has_gso: bool,
    /// Whether the sockets are IPv6 ones: IPv4 peers then have mapped addresses.
    ipv6: bool,
    pub(super) is_reading: bool,
}

impl Descriptors {
    pub(super) fn new(
        sockets: Fds,
        worker: (u8, u8),
        has_gso: bool,
        status: Status,
        counters: CountersRef,
    ) -> io::Result<Self> {
        let own = Self {
            poll: Poll::new()?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            timer_us: None,
            ipv6: sockets::address(&sockets).is_some_and(|addr| addr.is_ipv6()),
            sockets,
            worker,
            sending: 0,
            devices: Devices::default(),
            queues: std::iter::repeat_with(|| None).take(PLACES).collect(),
            status,
            counters,
            has_gso,
            is_reading: true,
        };
        let fd = own.socket(0)?.as_raw_fd();
        own.poll.registry().register(&mut SourceFd(&fd), UDP, Interest::READABLE)?;
        let fd = own.timer.as_raw_fd();
        own.poll.registry().register(&mut SourceFd(&fd), TIMER, Interest::READABLE)?;
        Ok(own)
    }

    /// Makes a wait end at this time, or before.
    pub(super) fn wake_by(&mut self, at_us: u64) {
        if self.timer_us.is_none_or(|set_us| at_us < set_us) {
            let it_value = Timespec::try_from(Duration::from_micros(at_us)).unwrap_or_default();
            let time = Itimerspec { it_interval: Timespec::default(), it_value };
            let is_set = timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &time).is_ok();
            self.timer_us = is_set.then_some(at_us);
        }
    }

    fn socket(&self, number: usize) -> io::Result<&OwnedFd> {
        let first = usize::from(self.worker.0 * LANES_PER_WORKER);
        self.sockets.get(first + number).ok_or(ErrorKind::NotFound.into())
    }

    /// Follows a change of the devices, and returns the new ones that this worker reads.
    pub(super) fn set_devices(&mut self, devices: Devices) -> Vec<End> {
        let mut added = Vec::new();
        if Arc::ptr_eq(&devices, &self.devices) {
            return added;
        }
        let (worker, workers) = (usize::from(self.worker.0), usize::from(self.worker.1));
        for (place, queue) in self.queues.iter_mut().enumerate() {
            let wanted = end_at(place).and_then(|end| Some((end, devices.get(&end)?)));
            let is_kept =
                |old: &Queue| wanted.is_some_and(|(_, new)| Arc::ptr_eq(&old.device, new));
            if let Some(old) = queue.take_if(|old| !is_kept(old)).filter(|old| old.is_own) {
                // Other processes hold duplicates, so closing alone would not remove it from epoll.
                let fd = old.fd().map_or(-1, OwnedFd::as_raw_fd);
                let _ = self.poll.registry().deregister(&mut SourceFd(&fd));
            }
            let Some((end, device)) = wanted.filter(|_| queue.is_none()) else { continue };
            let count = device.queues.len();
            let number = if count == workers { worker } else { (worker + place) % workers };
            let at = device.queues.start + number % count.max(1);
            let mut new = Queue { device: device.clone(), at, is_own: number < count };
            let (fd, token) = (new.fd().map_or(-1, OwnedFd::as_raw_fd), Token(DEVICES + place));
            // Without epoll watches or memory, its packets are dropped and counted at the TUN.
            new.is_own = new.is_own
                && self
                    .poll
                    .registry()
                    .register(&mut SourceFd(&fd), token, Interest::READABLE)
                    .is_ok();
            added.extend(new.is_own.then_some(end));
            *queue = Some(new);
        }
        self.devices = devices;
        added
    }

    /// Lets go of all descriptors, so that their owner's close is the last.
    pub(super) fn close(&mut self) {
        (self.sockets, self.devices, self.queues) = Default::default();
    }

    fn queue(&self, end: End) -> Option<&Queue> {
        self.queues.get(place(end)?)?.as_ref()
    }

    fn read_tun(&self, from: End, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        let queue = self.queue(from).filter(|queue| queue.is_own)?;
        let fd = queue.fd()?;
        // WouldBlock, or the interface is gone (EBADFD) or down (EIO): epoll tells of a change.
        let len =
            retry_on_intr(|| rustix::io::read(fd, &mut *buffer)).ok().filter(|len| *len > 0)?;
        Some((len, Origin::Tun { from, has_header: queue.device.offload }))
    }

    fn receive(&self, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        match sys::receive(self.socket(0).ok()?, buffer) {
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

    fn send_once(&self, to: &Target, bytes: &[u8], segment: Option<u16>) -> io::Result<usize> {
        loop {
            match sys::send_to(self.socket(to.0)?, bytes, &to.1, segment) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn send_each(&self, to: &Target, bytes: &[u8], segment: usize) -> SendResult {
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
    fn send(&mut self, (lane, to): (Lane, SocketAddr), bytes: &[u8], segment: usize) -> SendResult {
        let to = (lane.socket(), self.outer(to));
        self.sending |= 1 << lane.socket();
        if bytes.len() <= segment || !self.has_gso {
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
                        self.has_gso = false;
                        self.status.gso_failed.store(1, Relaxed);
                    }
                    sent
                }
                Some(libc::EMSGSIZE) => SendResult::TooBig,
                _ => SendResult::Failed,
            },
        }
    }

    fn unsent_bytes(&mut self) -> usize {
        let (sending, mut total) = (std::mem::take(&mut self.sending), 0);
        for number in (0..usize::from(LANES_PER_WORKER)).filter(|n| sending >> n & 1 != 0) {
            let unsent = self.socket(number).map_or(0, sys::unsent_bytes);
            self.sending |= u8::from(unsent > 0) << number;
            total += unsent;
        }
        total
    }

    fn write(
        &mut self,
        to: End,
        header: &VnetHdr,
        head: &[u8],
        payloads: &[Range<usize>],
        buffer: &[u8],
    ) -> bool {
        let Some(fd) = self.queue(to).and_then(Queue::fd) else { return false };
        let header = header.emit();
        // The kernel takes longer to import a list than this takes to copy a small packet.
        let mut joined = heapless::Vec::<u8, JOINED_BYTES_MAX>::new();
        if payloads.is_empty()
            && (!self.offload(to) || joined.extend_from_slice(&header).is_ok())
            && joined.extend_from_slice(head).is_ok()
        {
            return rustix::io::write(fd, &joined).is_ok();
        }
        let mut parts: heapless::Vec<IoSlice<'_>, { COALESCED_MAX + 2 }> = heapless::Vec::new();
        if self.offload(to) {
            let _ = parts.push(IoSlice::new(&header));
        }
        let _ = parts.push(IoSlice::new(head));
        for range in payloads {
            let Some(payload) = buffer.get(range.clone()) else { return false };
            if parts.push(IoSlice::new(payload)).is_err() {
                return false;
            }
        }
        rustix::io::writev(fd, &parts).is_ok()
    }

    fn offload(&self, to: End) -> bool {
        self.queue(to).is_some_and(|queue| queue.device.offload)
    }
}

impl Inputs for Descriptors {
    fn now_ns(&self) -> u64 {
        sys::monotonic_ns()
    }

    fn read(&mut self, input: Input, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        match input {
            _ if !self.is_reading => None,
            Input::Tun(from) => self.read_tun(from, buffer),
            Input::Socket => self.receive(buffer),
        }
    }
}
