//! A worker: one queue of each TUN, one socket, and the event loop that carries their packets from
//! the read to the write.
//!
//! Which worker gets a flow never changes. What changes with the load is that the first thread,
//! which begins with all workers, gives each a thread of its own. So no packet is overtaken.

use std::io::ErrorKind;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use mio::unix::SourceFd;
use mio::{Events, Interest, Token};
use rand::TryRng;

use super::data_plane::{self, Mailbox};
use super::descriptors::{self, Descriptors, Devices};
use super::engine::Engine;
use super::tables::Snapshot;
use super::turns::{Input, Inputs as _, Turns};
use crate::keys::PublicKey;
use crate::status::Status;
use crate::sys;

pub(super) const WAKE: Token = Token(0);
/// The token of a worker that another one's thread serves is this plus its place.
const GUESTS: usize = 1_024;
const EVENTS_MAX: usize = 256;
/// How long a thread works on a backlog before it lets others have its CPU.
const SLICE_US: u64 = 250;
/// The workers get threads of their own when the first has been busy for half of this time.
const LOAD_WINDOW_US: u64 = 100_000;
/// The most that one round counts as load. A round that takes longer has waited for a CPU.
const ROUND_MAX_US: u64 = 10_000;
/// How long a worker that stops may take for the packets that it has read.
const DRAIN_US: u64 = 5_000;

/// What the control thread asks of a worker. It waits until each sender is dropped.
pub(super) enum Order {
    Install {
        snapshot: Snapshot,
        devices: Devices,
        done: Sender<()>,
    },
    /// The worker answers with a message.
    Check(Sender<()>),
    Stop(Sender<()>),
    Ping(PublicKey),
    /// A control message for another site.
    Message(PublicKey, Vec<u8>),
}

pub(super) struct Worker {
    engine: Engine<SystemRng>,
    turns: Turns,
    fds: Descriptors,
    events: Events,
    orders: Receiver<Box<Order>>,
    mailbox: Arc<Mailbox>,
    busy_since_us: Option<u64>,
    /// When the latest wait has ended.
    woken_us: u64,
    /// When the latest round has ended.
    rested_us: u64,
    /// Its inputs may be ready, though it has not waited for them itself.
    is_ready: bool,
}

/// Runs workers until they are told to stop. `status` counts the threads.
pub(super) fn run(mut workers: Vec<Worker>, status: Option<&Status>) {
    let mut guests = Vec::from_iter(workers.drain(1.min(workers.len())..).map(Some));
    let Some(mut own) = workers.pop() else { return };
    for (place, guest) in guests.iter().flatten().enumerate() {
        let (fd, token) = (guest.fds.poll.as_raw_fd(), Token(GUESTS + place));
        if own.fds.poll.registry().register(&mut SourceFd(&fd), token, Interest::READABLE).is_err()
        {
            return;
        }
    }
    let (mut window_us, mut busy_us) = (0, 0);
    while !guests.is_empty() {
        let deadline = guests.iter().flatten().filter_map(Worker::next_deadline).min();
        if !own.step(deadline, &mut guests) {
            // They are being told the same.
            return guests.into_iter().flatten().for_each(Worker::run_alone);
        }
        let now_us = own.now_us();
        for guest in &mut guests {
            let is_due = |it: &Worker| it.next_deadline().is_some_and(|at_us| at_us <= now_us);
            guest.take_if(|guest| is_due(guest) && !guest.step(Some(0), &mut []));
        }
        let now_us = own.now_us();
        if now_us >= window_us + LOAD_WINDOW_US {
            (window_us, busy_us) = (own.woken_us, 0);
        }
        busy_us += (now_us - own.woken_us).min(ROUND_MAX_US);
        if busy_us >= LOAD_WINDOW_US / 2 {
            busy_us = 0;
            start_threads(&own, &mut guests, status);
        }
    }
    own.run_alone();
}

/// A worker whose thread cannot be started stays a guest.
fn start_threads(host: &Worker, guests: &mut Vec<Option<Worker>>, status: Option<&Status>) {
    while !guests.is_empty() {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let serve = move || receiver.recv().into_iter().flatten().for_each(Worker::run_alone);
        if data_plane::thread(guests.len()).spawn(serve).is_err() {
            return;
        }
        let guest: Option<Worker> = guests.pop().flatten();
        if let Some(guest) = &guest {
            let _ = host.fds.poll.registry().deregister(&mut SourceFd(&guest.fds.poll.as_raw_fd()));
        }
        status.inspect(|status| _ = status.threads.fetch_add(1, Relaxed));
        let _ = sender.send(guest);
    }
}

impl Worker {
    pub(super) fn new(
        engine: Engine<SystemRng>,
        turns: Turns,
        fds: Descriptors,
        orders: Receiver<Box<Order>>,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        let events = Events::with_capacity(EVENTS_MAX);
        Self {
            engine,
            turns,
            fds,
            events,
            orders,
            mailbox,
            busy_since_us: None,
            woken_us: 0,
            rested_us: 0,
            is_ready: true,
        }
    }

    fn run_alone(mut self) {
        while self.step(None, &mut []) {}
    }

    fn now_us(&self) -> u64 {
        self.fds.now_ns() / 1_000
    }

    fn next_deadline(&self) -> Option<u64> {
        let ready = self.is_ready.then_some(0);
        [ready, self.turns.next_deadline(), self.engine.next_deadline()].into_iter().flatten().min()
    }

    /// Waits for work, but not beyond `deadline_us`, and does one round. Returns `false` to stop.
    fn step(&mut self, deadline_us: Option<u64>, guests: &mut [Option<Worker>]) -> bool {
        let now_us = self.rested_us;
        let deadline_us = self.next_deadline().into_iter().chain(deadline_us).min();
        let timeout = deadline_us.filter(|at_us| *at_us <= now_us).map(|_| Duration::ZERO);
        if let (Some(at_us), None) = (deadline_us, timeout) {
            self.fds.wake_by(at_us);
        }
        if self.turns.next_deadline() != Some(0) || !self.turns.is_contended(now_us) {
            self.busy_since_us = None;
        } else if now_us >= *self.busy_since_us.get_or_insert(now_us) + SLICE_US {
            // A pod that this thread has woken often waits for this very CPU, and would until the
            // scheduler's next tick.
            sys::yield_after(SLICE_US * 1_000);
            self.busy_since_us = Some(self.now_us());
        }
        match self.fds.poll.poll(&mut self.events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => return true,
            // epoll itself failed: nothing can be served any more.
            Err(_) => return false,
        }
        let (mut count, mut has_orders) = (0, false);
        for event in &self.events {
            count += 1;
            match (event.token(), descriptors::input_of(event.token())) {
                (_, Some(input)) => self.turns.ready(input),
                (WAKE, _) => has_orders = true,
                (descriptors::TIMER, _) => self.fds.timer_us = None,
                (Token(number), _) => {
                    let guest = guests.get_mut(number.wrapping_sub(GUESTS));
                    guest.into_iter().flatten().for_each(|guest| guest.is_ready = true);
                }
            }
        }
        let now_ns = self.fds.now_ns();
        (self.is_ready, self.woken_us) = (count == EVENTS_MAX, now_ns / 1_000);
        self.engine.now_us = self.woken_us;
        self.engine.is_fencing = self.woken_us >= self.fds.status.fence_at_us.load(Relaxed);
        if has_orders && !self.run_orders() {
            return false;
        }
        self.round(if has_orders { self.fds.now_ns() } else { now_ns });
        true
    }

    fn round(&mut self, now_ns: u64) {
        let now_us = self.turns.round(now_ns, &mut self.engine, &mut self.fds) / 1_000;
        self.rested_us = now_us;
        if self.engine.next_deadline().is_some_and(|at| at <= now_us) {
            self.engine.timer(now_us, &mut self.fds);
        }
        self.engine.report();
        if std::mem::take(&mut self.engine.has_news) || !self.engine.messages.is_empty() {
            self.mailbox.post(&mut self.engine.messages);
        }
    }

    /// Returns `false` to stop.
    fn run_orders(&mut self) -> bool {
        let now_us = self.woken_us;
        loop {
            match self.orders.try_recv().map(|order| *order) {
                Ok(Order::Install { snapshot, devices, done }) => {
                    // A new one may hold packets already.
                    for end in self.fds.set_devices(devices) {
                        self.turns.ready(Input::Tun(end));
                    }
                    self.engine.install(snapshot, &mut self.fds);
                    drop(done);
                }
                Ok(Order::Check(done)) => _ = done.try_send(()),
                Ok(Order::Ping(peer)) => self.engine.ping(now_us, &peer, &mut self.fds),
                Ok(Order::Message(to, bytes)) => {
                    self.engine.send_message(now_us, to, &bytes, &mut self.fds);
                }
                Ok(Order::Stop(done)) => {
                    self.drain();
                    drop(done);
                    return false;
                }
                Err(TryRecvError::Disconnected) => return false,
                Err(TryRecvError::Empty) => return true,
            }
        }
    }

    /// Passes on the packets that have been read. The others wait in the kernel for a successor.
    fn drain(&mut self) {
        self.fds.is_reading = false;
        let end_us = self.now_us() + DRAIN_US;
        while (self.turns.has_arrivals() || self.engine.has_unsent()) && self.now_us() < end_us {
            self.round(self.fds.now_ns());
        }
        self.fds.close();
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
