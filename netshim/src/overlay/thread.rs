//! The data thread: the event loop, and the commands that it carries out.

use std::fs::File;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use compact::BTreeMap;
use crossbeam_channel::{Receiver, Sender};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rand::TryRng;

use super::descriptors::{Descriptors, Tun};
use super::engine::{Border, Engine};
use super::flow_file::FlowFile;
use super::turns::{Input, Inputs as _, Turns};
use super::{Command, LinkPeer, OnMessage, PathSignal, Peer, SharedStatus};
use crate::forwarding::{End, OwnPrefixes, PeerPrefixes, PodId, Pods, Routes};
use crate::sys;

pub(super) const WAKE: Token = Token(0);
const UDP: Token = Token(1);
const HOST: Token = Token(2);
const NAMES: Token = Token(3);
const GATEWAY: Token = Token(4);
/// Pod tokens are this plus the pod's number.
const PODS: usize = 256;
const EVENTS_MAX: usize = 256;
/// How long the thread works on a backlog before it lets others have its CPU.
const SLICE_US: u64 = 250;

pub(super) struct DataThread {
    poll: Poll,
    fds: Descriptors,
    engine: Engine<SystemRng>,
    commands: Receiver<Box<Command>>,
    /// Descriptors for the overlay's owner to close, because a close may take milliseconds.
    closed: Sender<OwnedFd>,
    flows: Option<FlowFile>,
    on_message: Option<OnMessage>,
    turns: Turns,
}

pub(super) struct Parts {
    pub(super) poll: Poll,
    pub(super) udp: UdpSocket,
    pub(super) engine: Engine<SystemRng>,
    pub(super) commands: Receiver<Box<Command>>,
    pub(super) closed: Sender<OwnedFd>,
    pub(super) turns: Turns,
    pub(super) shared: Arc<SharedStatus>,
}

impl DataThread {
    pub(super) fn new(parts: Parts) -> std::io::Result<Self> {
        let Parts { poll, udp, engine, commands, closed, turns, shared } = parts;
        poll.registry().register(&mut SourceFd(&udp.as_raw_fd()), UDP, Interest::READABLE)?;
        let fds = Descriptors::new(udp, shared, engine.counters.clone())?;
        Ok(Self { poll, fds, engine, commands, closed, flows: None, on_message: None, turns })
    }

    /// Runs until told to stop or until the commands' sender is gone.
    pub(super) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut busy_since_us = None;
        loop {
            let now_us = self.now_us();
            let timeout = self.timeout(now_us);
            if timeout != Some(Duration::ZERO) || !self.turns.is_contended(now_us) {
                busy_since_us = None;
            } else if now_us >= *busy_since_us.get_or_insert(now_us) + SLICE_US {
                // A pod that this thread has woken often waits for this very CPU, and would until
                // the scheduler's next tick.
                sys::yield_after(SLICE_US * 1_000);
                busy_since_us = Some(self.now_us());
            }
            match self.poll.poll(&mut events, timeout) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // epoll itself failed: nothing can be served any more.
                Err(_) => return,
            }
            for event in &events {
                match input_of(event.token()) {
                    Some(input) => self.turns.ready(input),
                    None if self.run_commands() => {}
                    None => return,
                }
            }
            self.turns.round(&mut self.engine, &mut self.fds);
            self.finish_round();
        }
    }

    /// Restores the connections of an earlier agent.
    fn take_flows(&mut self, file: File) {
        let now_us = self.now_us();
        let boot_s = sys::monotonic_s().saturating_sub((now_us / 1_000_000) as u32);
        let services = &mut self.engine.services;
        let file = FlowFile::open(file, |records| {
            services.restore(now_us, boot_s, records);
            services.connections.file_bytes_max()
        });
        self.flows = file.ok();
    }

    fn finish_round(&mut self) {
        let now_us = self.now_us();
        if self.engine.next_deadline().is_some_and(|at| at <= now_us) {
            self.engine.timer(now_us, &mut self.fds);
        }
        match &mut self.flows {
            Some(file) => file.update(&mut self.engine.services.connections),
            None => _ = self.engine.services.connections.changes(|_, _| {}),
        }
        self.engine.report();
        if let (Some(border), Some(deliver)) = (&mut self.engine.border, &self.on_message) {
            border.messages.drain(..).for_each(|(key, bytes)| deliver(key, bytes));
        }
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

    fn timeout(&self, now_us: u64) -> Option<Duration> {
        let deadlines = [self.turns.next_deadline(), self.engine.next_deadline()];
        let deadline = deadlines.into_iter().flatten().min()?;
        Some(Duration::from_micros(deadline.saturating_sub(now_us)))
    }

    fn now_us(&self) -> u64 {
        self.fds.now_ns() / 1_000
    }

    /// Carries out commands. `false` to stop.
    fn run_commands(&mut self) -> bool {
        self.engine.now_us = self.now_us();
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
                    if let Some(id) = self.engine.remove_pod(addr, &mut self.fds) {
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
                Ok(Command::Rules(rules)) => self.engine.set_rules(*rules, &mut self.fds),
                Ok(Command::ConntrackMax(max)) => {
                    self.engine.services.connections.set_conntrack_max(max);
                }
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
        if self.poll.registry().register(&mut SourceFd(&fd), token, Interest::READABLE).is_err() {
            // Out of epoll watches or memory: the pod stays cut off, and its packets are counted at
            // its TUN.
            return self.dispose(tun);
        }
        if let Some(slot) = self.fds.slot(end) {
            *slot = Some(Tun { file: File::from(tun), offload });
        }
        // It may hold packets already; epoll reports that on registration as well.
        self.turns.ready(Input::Tun(end));
    }

    fn detach(&mut self, end: End) {
        let Some(tun) = self.fds.slot(end).and_then(Option::take) else { return };
        // The shim holds a duplicate, so closing alone would not remove it from epoll.
        let _ = self.poll.registry().deregister(&mut SourceFd(&tun.file.as_raw_fd()));
        self.dispose(OwnedFd::from(tun.file));
    }

    fn dispose(&self, fd: OwnedFd) {
        // If the receiver is gone, the descriptor is closed here.
        let _ = self.closed.try_send(fd);
    }
}

/// `None` for the waker.
fn input_of(token: Token) -> Option<Input> {
    Some(match token {
        UDP => Input::Socket,
        HOST => Input::Tun(End::Host),
        NAMES => Input::Tun(End::Names),
        GATEWAY => Input::Tun(End::Gateway),
        Token(number) => Input::Tun(End::Pod(PodId(number.checked_sub(PODS)?.try_into().ok()?))),
    })
}

fn token_of(end: End) -> Token {
    match end {
        End::Pod(PodId(id)) => Token(PODS + usize::from(id)),
        End::Names => NAMES,
        End::Gateway => GATEWAY,
        End::Host | End::Peer(_) => HOST,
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
