//! The data thread: the event loop that reads and writes the TUNs and the UDP socket.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use compact::BTreeMap;
use crossbeam_channel::{Receiver, Sender};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use rand::TryRng;

use super::engine::{Border, Engine, Ports, SendResult};
use super::{Command, LinkPeer, OnMessage, PathSignal, Peer, SharedStatus};
use crate::counters::{Counters, DropReason};
use crate::forwarding::{End, OwnPrefixes, PeerPrefixes, PodId, Pods, Routes};
use crate::gso::COALESCED_MAX;
use crate::sys::{self, RawAddr};
use crate::wire::VnetHdr;

pub(super) const WAKE: Token = Token(0);
const UDP: Token = Token(1);
const HOST: Token = Token(2);
const NAMES: Token = Token(3);
const GATEWAY: Token = Token(4);
/// Pod tokens are this plus the pod's number.
const PODS: usize = 256;
const EVENTS_MAX: usize = 256;
/// Packets read from one TUN in its turn.
const TUN_BUDGET: usize = 64;
/// Receive calls on the socket in its turn.
const UDP_BUDGET: usize = 16;
/// A header and the largest IP packet.
const TUN_BUFFER_BYTES: usize = 66_000;
/// The largest UDP payload, with or without GRO.
const UDP_BUFFER_BYTES: usize = 65_536;
/// How long to wait for a full socket that never reports to be writable.
const BLOCKED_RETRY: Duration = Duration::from_millis(5);

/// A TUN of this node.
struct Tun {
    file: File,
    offload: bool,
}

/// All fds that packets are written to.
struct Fds {
    udp: UdpSocket,
    host: Option<Tun>,
    names: Option<Tun>,
    gateway: Option<Tun>,
    pods: Vec<Option<Tun>>,
    shared: Arc<SharedStatus>,
    registry: Registry,
    watches_writable: bool,
    /// Whether the socket is an IPv6 one: IPv4 peers then have mapped addresses.
    ipv6: bool,
}

pub(super) struct DataThread {
    poll: Poll,
    fds: Fds,
    engine: Engine<SystemRng>,
    commands: Receiver<Box<Command>>,
    /// Descriptors for the overlay's owner to close, because a close may take milliseconds.
    closed: Sender<OwnedFd>,
    counters: Arc<Counters>,
    /// The file that persists service connections across agent restarts.
    flows: Option<File>,
    on_message: Option<OnMessage>,
    ready: VecDeque<Token>,
    start: Instant,
    tun_buffer: Vec<u8>,
    udp_buffer: Vec<u8>,
}

pub(super) struct Parts {
    pub(super) poll: Poll,
    pub(super) udp: UdpSocket,
    pub(super) engine: Engine<SystemRng>,
    pub(super) commands: Receiver<Box<Command>>,
    pub(super) closed: Sender<OwnedFd>,
    pub(super) counters: Arc<Counters>,
    pub(super) shared: Arc<SharedStatus>,
    pub(super) start: Instant,
}

impl DataThread {
    pub(super) fn new(parts: Parts) -> std::io::Result<Self> {
        let registry = parts.poll.registry().try_clone()?;
        registry.register(&mut SourceFd(&parts.udp.as_raw_fd()), UDP, Interest::READABLE)?;
        let ipv6 = parts.udp.local_addr()?.is_ipv6();
        let fds = Fds {
            udp: parts.udp,
            host: None,
            names: None,
            gateway: None,
            pods: std::iter::repeat_with(|| None).take(256).collect(),
            shared: parts.shared,
            registry,
            watches_writable: false,
            ipv6,
        };
        Ok(Self {
            poll: parts.poll,
            fds,
            engine: parts.engine,
            commands: parts.commands,
            closed: parts.closed,
            counters: parts.counters,
            flows: None,
            on_message: None,
            ready: VecDeque::new(),
            start: parts.start,
            tun_buffer: vec![0; TUN_BUFFER_BYTES],
            udp_buffer: vec![0; UDP_BUFFER_BYTES],
        })
    }

    /// Runs until told to stop or until the commands' sender is gone.
    pub(super) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let timeout = self.timeout();
            match self.poll.poll(&mut events, timeout) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // epoll itself failed: nothing can be served any more.
                Err(_) => return,
            }
            for event in &events {
                match event.token() {
                    WAKE => {
                        if !self.run_commands() {
                            return;
                        }
                    }
                    UDP => {
                        if event.is_writable() {
                            self.engine.blocked = false;
                        }
                        self.mark(UDP);
                    }
                    token => self.mark(token),
                }
            }
            for _ in 0..self.ready.len() {
                let Some(token) = self.ready.pop_front() else { break };
                if !self.serve(token) {
                    self.ready.push_back(token);
                }
            }
            self.finish_round();
        }
    }

    /// Restores the connections of an earlier agent.
    fn take_flows(&mut self, mut file: File) {
        let (mut records, now_us) = (Vec::new(), self.now_us());
        // The clients of unreadable entries are reset.
        let _ = file.read_to_end(&mut records);
        if self.engine.services.restore(now_us, &records) {
            // The layout differs, so old records must not be read again.
            let _ = file.set_len(0);
        }
        self.flows = Some(file);
    }

    fn finish_round(&mut self) {
        if let Some(file) = &self.flows {
            // The file is in memory and written in place. A failure only loses connections at the
            // next agent restart.
            self.engine.services.changes(|at, bytes| drop(file.write_at(bytes, at)));
        }
        self.engine.flush(&mut self.fds);
        let now_us = self.now_us();
        if self.engine.next_deadline().is_some_and(|at| at <= now_us) {
            self.engine.timer(now_us, &mut self.fds);
            // Packets queued for a session are sent separately, so the batch is empty.
        }
        self.fds.watch_writable(self.engine.blocked);
        if !self.engine.signals.is_empty() {
            if let Ok(mut answered) = self.fds.shared.answered.lock() {
                let answers = self.engine.signals.iter().filter(|it| it.1 == PathSignal::Answered);
                answered.extend(answers.map(|(key, _)| *key));
            }
            let shared = self.fds.shared.signals.lock();
            shared
                .unwrap_or_else(std::sync::PoisonError::into_inner)
                .extend(self.engine.signals.drain(..));
        }
        if self.engine.paths.take_changed() {
            let narrow = self.engine.paths.states().collect();
            let shared = &self.fds.shared.narrow;
            *shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = narrow;
        }
        if std::mem::take(&mut self.engine.sessions_changed) {
            let up = self.engine.sessions.up();
            self.fds.shared.sessions.store(up.len() as u64, Relaxed);
            *self.fds.shared.up.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = up;
        }
    }

    fn timeout(&self) -> Option<Duration> {
        if self.engine.blocked {
            return Some(BLOCKED_RETRY);
        }
        if !self.ready.is_empty() {
            return Some(Duration::ZERO);
        }
        let deadline = self.engine.next_deadline()?;
        Some(Duration::from_micros(deadline.saturating_sub(self.now_us())))
    }

    fn now_us(&self) -> u64 {
        // This overflows after half a million years.
        self.start.elapsed().as_micros() as u64
    }

    fn mark(&mut self, token: Token) {
        if !self.ready.contains(&token) {
            self.ready.push_back(token);
        }
    }

    /// Serves one descriptor. Returns `true` if it is drained or gone, so that epoll will report it
    /// again.
    fn serve(&mut self, token: Token) -> bool {
        match token {
            UDP => self.serve_udp(),
            HOST => self.serve_tun(End::Host),
            NAMES => self.serve_tun(End::Names),
            GATEWAY => self.serve_tun(End::Gateway),
            Token(number) => match number.checked_sub(PODS).map(u8::try_from) {
                Some(Ok(pod)) => self.serve_tun(End::Pod(PodId(pod))),
                _ => true,
            },
        }
    }

    fn serve_udp(&mut self) -> bool {
        for _ in 0..UDP_BUDGET {
            match sys::receive(&self.fds.udp, &mut self.udp_buffer) {
                Ok(received) if received.truncated => {
                    self.counters.dropped(DropReason::OuterMalformed)
                }
                Ok(received) => {
                    let now_us = self.now_us();
                    let Some(bytes) = self.udp_buffer.get_mut(..received.len) else { continue };
                    let from = received.from;
                    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                    self.engine.udp_datagrams(now_us, from, bytes, received.segment, &mut self.fds);
                    if let (Some(border), Some(deliver)) =
                        (&mut self.engine.border, &self.on_message)
                    {
                        border.messages.drain(..).for_each(|(key, bytes)| deliver(key, bytes));
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                // An ICMP error of an earlier send, or an odd address family: the next call brings
                // the next datagram.
                Err(_) => {}
            }
        }
        false
    }

    fn serve_tun(&mut self, from: End) -> bool {
        for _ in 0..TUN_BUDGET {
            if self.engine.blocked {
                return false;
            }
            let Some(tun) = self.fds.tun(from) else { return true };
            match (&tun.file).read(&mut self.tun_buffer) {
                // A TUN has no end of file; treated as gone.
                Ok(0) => return true,
                Ok(len) => {
                    let has_header = tun.offload;
                    let now_us = self.now_us();
                    let Some(bytes) = self.tun_buffer.get_mut(..len) else { continue };
                    self.engine.tun_packet(now_us, from, has_header, bytes, &mut self.fds);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // WouldBlock, or the interface is gone (EBADFD) or down (EIO): epoll tells when
                // that changes.
                Err(_) => return true,
            }
        }
        false
    }

    /// Carries out commands. `false` to stop.
    fn run_commands(&mut self) -> bool {
        self.engine.services.now_us = self.now_us();
        loop {
            match self.commands.try_recv().map(|command| *command) {
                Ok(Command::Peers { peers, own }) => self.set_peers(&peers, own),
                Ok(Command::AddPod { addr, tun, offload }) => match Pods::id(addr) {
                    Some(id) => {
                        self.detach(End::Pod(id));
                        self.attach(End::Pod(id), tun, offload);
                        self.engine.path.pods.insert(addr);
                    }
                    None => self.dispose(tun),
                },
                Ok(Command::RemovePod(addr)) => {
                    if let Some(id) = self.engine.path.pods.remove(addr) {
                        self.detach(End::Pod(id));
                    }
                }
                Ok(Command::Host { tun, offload }) => {
                    self.detach(End::Host);
                    self.attach(End::Host, tun, offload);
                    self.engine.path.host = true;
                }
                Ok(Command::Names { tun, offload }) => {
                    self.detach(End::Names);
                    self.attach(End::Names, tun, offload);
                    self.engine.path.names = true;
                }
                Ok(Command::Services(table)) => {
                    self.engine.set_services(*table, &mut self.fds);
                }
                Ok(Command::ServicesUpdate(update)) => {
                    self.engine.update_services(*update, &mut self.fds);
                }
                Ok(Command::Rules(rules)) => self.engine.policy.set(*rules),
                Ok(Command::Ping(peer)) => self.engine.ping(self.now_us(), &peer, &mut self.fds),
                Ok(Command::Flows(file)) => self.take_flows(file),
                Ok(Command::Sites(table)) => self.engine.set_sites(*table, &mut self.fds),
                Ok(Command::Gateway(socket)) => {
                    self.detach(End::Gateway);
                    self.attach(End::Gateway, socket, true);
                }
                Ok(Command::Border { range4, on_message }) => {
                    let (peers, next_hops) = (BTreeMap::new(), BTreeMap::new());
                    let border = Border { range4, peers, next_hops, messages: Vec::new() };
                    self.engine.border = Some(Box::new(border));
                    self.engine.sessions.roaming = true;
                    self.on_message = Some(on_message);
                }
                Ok(Command::LinkPeers(peers)) => self.set_link_peers(&peers),
                Ok(Command::Message(to, message)) => {
                    self.engine.send_message(self.now_us(), to, &message, &mut self.fds);
                }
                Ok(Command::Stop) | Err(crossbeam_channel::TryRecvError::Disconnected) => {
                    return false;
                }
                Err(crossbeam_channel::TryRecvError::Empty) => return true,
            }
        }
    }

    fn set_peers(&mut self, peers: &[Peer], own: OwnPrefixes) {
        let keys: Vec<_> = peers.iter().map(|p| (p.public_key, p.endpoint)).collect();
        let ids = self.engine.sessions.set_peers(&keys);
        let now_us = self.now_us();
        for (nat, id) in peers.iter().zip(&ids).filter_map(|(peer, id)| Some((peer.nat, (*id)?))) {
            self.engine.sessions.set_nat(now_us, id, nat);
        }
        let prefixes: Vec<_> = peers
            .iter()
            .zip(ids)
            .filter_map(|(peer, id)| {
                let (prefix4, prefix6) = (peer.prefix4, peer.prefix6);
                Some(PeerPrefixes { id: id?, prefix4, prefix6, machine: peer.machine })
            })
            .collect();
        self.engine.path.routes = Routes::new(own, &prefixes);
        self.engine.peers_changed();
    }

    fn set_link_peers(&mut self, peers: &[LinkPeer]) {
        let keys: Vec<_> = peers.iter().map(|p| (p.public_key, p.endpoint)).collect();
        let ids = self.engine.sessions.set_peers(&keys);
        let listed = || peers.iter().zip(&ids).filter_map(|(peer, id)| Some((peer, (*id)?)));
        if let Some(border) = &mut self.engine.border {
            border.peers = listed().map(|(peer, id)| (id, (peer.public_key, peer.site))).collect();
            let next_hops = listed().filter(|(peer, _)| peer.is_next_hop);
            border.next_hops = next_hops.map(|(peer, id)| (peer.site, id)).collect();
        }
        self.engine.peers_changed();
    }

    fn attach(&mut self, end: End, tun: OwnedFd, offload: bool) {
        let token = token_of(end);
        let fd = tun.as_raw_fd();
        if self.fds.registry.register(&mut SourceFd(&fd), token, Interest::READABLE).is_err() {
            // Out of epoll watches or memory: the pod stays cut off, and its packets are counted at
            // its TUN.
            return self.dispose(tun);
        }
        if let Some(slot) = self.fds.slot(end) {
            *slot = Some(Tun { file: File::from(tun), offload });
        }
        // It may hold packets already; epoll reports that on registration as well.
        self.mark(token);
    }

    fn detach(&mut self, end: End) {
        let Some(tun) = self.fds.slot(end).and_then(Option::take) else { return };
        // The shim holds a duplicate, so closing alone would not remove it from epoll.
        let _ = self.fds.registry.deregister(&mut SourceFd(&tun.file.as_raw_fd()));
        self.dispose(OwnedFd::from(tun.file));
    }

    fn dispose(&self, fd: OwnedFd) {
        // If the receiver is gone, the descriptor is closed here.
        let _ = self.closed.try_send(fd);
    }
}

fn token_of(end: End) -> Token {
    match end {
        End::Pod(PodId(id)) => Token(PODS + usize::from(id)),
        End::Names => NAMES,
        End::Gateway => GATEWAY,
        End::Host | End::Peer(_) => HOST,
    }
}

impl Fds {
    fn tun(&self, end: End) -> Option<&Tun> {
        match end {
            End::Host => self.host.as_ref(),
            End::Names => self.names.as_ref(),
            End::Gateway => self.gateway.as_ref(),
            End::Pod(PodId(id)) => self.pods.get(usize::from(id))?.as_ref(),
            End::Peer(_) => None,
        }
    }

    fn slot(&mut self, end: End) -> Option<&mut Option<Tun>> {
        match end {
            End::Host => Some(&mut self.host),
            End::Names => Some(&mut self.names),
            End::Gateway => Some(&mut self.gateway),
            End::Pod(PodId(id)) => self.pods.get_mut(usize::from(id)),
            End::Peer(_) => None,
        }
    }

    /// Polls for writability only while the socket is full; otherwise every sent packet would cause
    /// an event.
    fn watch_writable(&mut self, wanted: bool) {
        if wanted == self.watches_writable {
            return;
        }
        let interest =
            if wanted { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        let fd = self.udp.as_raw_fd();
        if self.registry.reregister(&mut SourceFd(&fd), UDP, interest).is_ok() {
            self.watches_writable = wanted;
        }
    }

    fn send_once(
        &self,
        to: &RawAddr,
        bytes: &[u8],
        segment: Option<u16>,
    ) -> std::io::Result<usize> {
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

impl Ports for Fds {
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

/// The kernel's random numbers.
pub(super) struct SystemRng(ring::rand::SystemRandom);

impl SystemRng {
    pub(super) fn new() -> Self {
        Self(ring::rand::SystemRandom::new())
    }
}

impl TryRng for SystemRng {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, dst: &mut [u8]) -> Result<(), Self::Error> {
        // getrandom(2) cannot fail once the kernel's pool is seeded, which happens before user
        // space runs; keys from anything else would be worse than no overlay.
        assert!(ring::rand::SecureRandom::fill(&self.0, dst).is_ok(), "getrandom(2) failed");
        Ok(())
    }
}

/// Wakes the data thread.
pub(super) fn waker(poll: &Poll) -> std::io::Result<Waker> {
    Waker::new(poll.registry(), WAKE)
}
