//! The loop of the core thread: what comes in is taken in short turns, so that timers, gossip and the sign of life to PID 1 never
//! wait for long, however much others ask.
//!
//! ```text
//!  poll ─▶ gossip, PID 1, signals ─▶ one shim, job, image, call after the other until the turn is over ─▶ timers ─▶ poll …
//! ```
//!
//! What is left when a turn is over waits for the next one, which begins at once. A kind of work that never ends takes time from
//! no other: each has its turn.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use crossbeam_channel::Receiver;
use fetch::FetchResult;
use mio::{Events, Poll, Token};
use pods::worker::JobResult;

use crate::api::core::Call;
use crate::node::Exit;

pub(crate) const GOSSIP: Token = Token(0);
pub(crate) const WAKER: Token = Token(1);
pub(crate) const INIT: Token = Token(2);
pub(crate) const SIGNALS: Token = Token(3);

/// How long one turn takes work that can wait. One piece more may be under way when it is over.
const WORK: Duration = Duration::from_millis(5);
/// Pieces of work in one turn, where the clock stands still.
const PIECES_MAX: usize = 1024;
/// Ready sockets told of in one turn.
const READY_MAX: usize = 256;

/// What the loop drives: a [`crate::node::Node`]; in tests, something smaller.
pub(crate) trait Handler: Sized {
    /// Now, in the clock of [`Handler::next_deadline`], in microseconds.
    fn now_us(&self) -> u64;
    /// When [`Handler::tick`] is due.
    fn next_deadline(&self) -> Option<u64>;
    /// One of the sockets that nobody may hold up has something: [`GOSSIP`] or [`INIT`].
    fn urgent_readable(&mut self, socket: Token);
    /// A shim's socket has something.
    fn shim_readable(&mut self, socket: Token);
    /// The agent is to end, its pods are not.
    fn quit(&mut self);
    /// A job is done.
    fn job_done(&mut self, done: JobResult);
    /// An order is done.
    fn fetch_done(&mut self, fetched: FetchResult);
    /// Carries on what follows from what was taken, until the time is over. True: nothing is left.
    fn dispatch(&mut self, until: Instant) -> bool;
    /// Does what is due.
    fn tick(&mut self);
    /// A turn took so much of this thread's CPU time.
    fn turn_ended(&mut self, cpu: Duration);
    /// The loop has to end, and how. What has to be on disk is there.
    fn exit(&mut self) -> Option<Exit>;
}

/// What other threads send to the core thread.
pub(crate) struct Inbox<'a, N> {
    pub(crate) signals: &'a OwnedFd,
    pub(crate) done: Receiver<JobResult>,
    pub(crate) fetched: Receiver<FetchResult>,
    pub(crate) calls: Receiver<Call<N>>,
}

/// Work that can wait for a turn, by kind.
struct Work<'a, N> {
    inbox: &'a Inbox<'a, N>,
    /// Their sockets tell once that they have something.
    shims: VecDeque<Token>,
    /// The kind that is looked at first next time.
    next: usize,
}

impl<N: Handler> Work<'_, N> {
    const KINDS: usize = 4;

    fn is_empty(&self) -> bool {
        let Inbox { done, fetched, calls, .. } = self.inbox;
        self.shims.is_empty() && done.is_empty() && fetched.is_empty() && calls.is_empty()
    }

    /// Gives the node one piece of the next kind that has any. False: there is none.
    fn take(&mut self, node: &mut N) -> bool {
        for _ in 0..Self::KINDS {
            let kind = self.next;
            self.next = (kind + 1) % Self::KINDS;
            let taken = match kind {
                0 => self.shims.pop_front().map(|socket| node.shim_readable(socket)),
                1 => self.inbox.done.try_recv().ok().map(|done| node.job_done(done)),
                2 => self.inbox.fetched.try_recv().ok().map(|fetched| node.fetch_done(fetched)),
                _ => self.inbox.calls.try_recv().ok().map(|call| call(node)),
            };
            if taken.is_some() {
                return true;
            }
        }
        false
    }

    /// Takes work until there is none or the turn is over. The next piece is taken only when what follows from the one before has
    /// been carried on: what waits between the cores is bounded by that.
    fn turn(&mut self, node: &mut N) {
        let until = Instant::now() + WORK;
        for _ in 0..PIECES_MAX {
            if !node.dispatch(until) || !self.take(node) || Instant::now() >= until {
                return;
            }
        }
    }
}

/// Turns until the node wants to end.
pub(crate) fn run<N: Handler>(
    poll: &mut Poll,
    node: &mut N,
    inbox: &Inbox<'_, N>,
) -> anyhow::Result<Exit> {
    let mut ready = Events::with_capacity(READY_MAX);
    let mut work = Work { inbox, shims: VecDeque::new(), next: 0 };
    loop {
        let now_us = node.now_us();
        let due = node.next_deadline().map(|at| Duration::from_micros(at.saturating_sub(now_us)));
        let timeout = if work.is_empty() { due } else { Some(Duration::ZERO) };
        match poll.poll(&mut ready, timeout) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            result => result.context("epoll_wait failed")?,
        }
        let began = thread_cpu();
        for event in &ready {
            match event.token() {
                WAKER => {}
                socket @ (GOSSIP | INIT) => node.urgent_readable(socket),
                SIGNALS => {
                    if signalled(inbox.signals) {
                        node.quit();
                    }
                }
                shim if work.shims.contains(&shim) => {}
                shim => work.shims.push_back(shim),
            }
        }
        work.turn(node);
        node.tick();
        node.turn_ended(thread_cpu().saturating_sub(began));
        if let Some(exit) = node.exit() {
            return Ok(exit);
        }
    }
}

/// Whether SIGTERM or SIGINT came since it was asked last.
pub(crate) fn signalled(signals: &OwnedFd) -> bool {
    let mut bytes = [0; 16];
    let mut any = false;
    while nix::unistd::read(signals, &mut bytes).is_ok_and(|n| n > 0) {
        any = true;
    }
    any
}

/// CPU time that this thread has used.
pub(crate) fn thread_cpu() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(now).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crossbeam_channel::{Sender, bounded};

    use super::*;

    /// A core that is asked something new by each thing that it is asked.
    struct Busy {
        start: Instant,
        calls: Sender<Call<Busy>>,
        /// Pieces that follow from each call, and those that are left to carry on.
        follow: usize,
        left: usize,
        due_us: u64,
        ticks: u32,
        urgent: u32,
        jobs: u32,
        asked: u32,
        longest: Duration,
    }

    const TICK_US: u64 = 10_000;

    fn ask(node: &mut Busy) {
        node.asked += 1;
        node.left += node.follow;
        std::thread::sleep(Duration::from_micros(200));
        node.calls.try_send(Box::new(ask)).unwrap();
    }

    impl Handler for Busy {
        fn now_us(&self) -> u64 {
            self.start.elapsed().as_micros() as u64
        }
        fn next_deadline(&self) -> Option<u64> {
            Some(if self.left > 0 { 0 } else { self.due_us })
        }
        fn urgent_readable(&mut self, _: Token) {
            self.urgent += 1;
        }
        fn shim_readable(&mut self, _: Token) {}
        fn quit(&mut self) {}
        fn job_done(&mut self, _: JobResult) {
            self.jobs += 1;
        }
        fn fetch_done(&mut self, _: FetchResult) {}
        fn dispatch(&mut self, until: Instant) -> bool {
            while self.left > 0 {
                self.left -= 1;
                std::thread::sleep(Duration::from_micros(100));
                if Instant::now() >= until {
                    break;
                }
            }
            self.left == 0
        }
        fn tick(&mut self) {
            if self.now_us() >= self.due_us {
                self.ticks += 1;
                self.due_us = self.now_us() + TICK_US;
            }
        }
        fn turn_ended(&mut self, cpu: Duration) {
            self.longest = self.longest.max(cpu);
        }
        fn exit(&mut self) -> Option<Exit> {
            (self.start.elapsed() >= Duration::from_millis(500)).then_some(Exit::Quit)
        }
    }

    /// Runs for half a second beside a caller who always has one more question.
    fn run_busy(follow: usize) -> Busy {
        let mut poll = Poll::new().unwrap();
        let waker = Arc::new(mio::Waker::new(poll.registry(), GOSSIP).unwrap());
        let signals = OwnedFd::from(std::fs::File::open("/dev/null").unwrap());
        let (calls, asked) = bounded(4);
        let (jobs, done) = bounded(4);
        let (_, fetched) = bounded(1);
        let start = Instant::now();
        let mut node = Busy {
            start,
            calls,
            follow,
            left: 0,
            due_us: 0,
            ticks: 0,
            urgent: 0,
            jobs: 0,
            asked: 0,
            longest: Duration::ZERO,
        };
        ask(&mut node);
        let peers = std::thread::spawn(move || {
            while start.elapsed() < Duration::from_millis(400) {
                waker.wake().unwrap();
                jobs.send(JobResult::Told { failed: Vec::new() }).unwrap();
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        let inbox = Inbox { signals: &signals, done, fetched, calls: asked };
        run(&mut poll, &mut node, &inbox).unwrap();
        peers.join().unwrap();
        node
    }

    #[test]
    fn timers_and_peers_are_served_while_callers_never_end() {
        for follow in [0, 10] {
            let node = run_busy(follow);
            // A loop that takes calls until there are none never comes here. The bounds leave room for a busy machine.
            assert!(node.ticks >= 10, "{} ticks in 500 ms, one is due each 10 ms", node.ticks);
            assert!(node.urgent >= 10, "gossip was read {} times", node.urgent);
            assert!(node.jobs >= 10, "{} jobs were taken", node.jobs);
            assert!(node.asked >= 10, "{} calls: who asks is served, too", node.asked);
        }
    }
}
