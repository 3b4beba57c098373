//! The event loop of the core thread. Work is taken in short turns, so that timers, gossip and the
//! heartbeat to PID 1 never wait long, whatever the load.
//!
//! ```text
//!  poll ─▶ gossip, PID 1, signals ─▶ shims, jobs, fetches, calls in rotation ─▶ timers ─▶ poll
//! ```
//!
//! Work that is left after a turn waits for the next, which begins at once. The kinds of work are
//! served round-robin, so none can starve another.
//!
//! Most wake-ups of an idle node are SWIM probes and their acks. Those end after the first stage.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use crossbeam_channel::Receiver;
use fetch::FetchResult;
use mio::{Events, Poll, Token};
use pods::worker::JobResult;

pub(crate) const GOSSIP: Token = Token(0);
pub(crate) const WAKER: Token = Token(1);
pub(crate) const INIT: Token = Token(2);
pub(crate) const SIGNALS: Token = Token(3);

/// The time budget of a turn for deferrable work; the last item may overrun it.
const WORK: Duration = Duration::from_millis(5);
/// The most items in one turn, in case the clock stands still.
const ITEMS_MAX: usize = 1024;
/// The most socket events in one turn.
const READY_MAX: usize = 256;

/// How the agent ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process exits; its supervisor may start another.
    Quit,
    /// Maintenance is over: the process continues as a full agent.
    Serve,
}

/// A function to run on the core thread.
pub(crate) type Call<N> = Box<dyn FnOnce(&mut N) + Send>;

/// What the loop drives: a [`crate::node::Node`], or a stub in tests.
pub(crate) trait Handler: Sized {
    /// The current time on the clock of [`Handler::next_deadline`].
    fn now_us(&self) -> u64;
    /// When [`Handler::tick`] is due. It changes only in a whole turn.
    fn next_deadline(&self) -> Option<u64>;
    /// When [`Handler::tick_gossip`] is due.
    fn gossip_deadline(&self) -> Option<u64>;
    /// Runs gossip's timers. Returns true if the rest of the turn has anything to do.
    fn tick_gossip(&mut self) -> bool;
    /// [`GOSSIP`] or [`INIT`] is readable. These are served before any other work.
    fn urgent_readable(&mut self, socket: Token);
    fn shim_readable(&mut self, socket: Token);
    /// SIGTERM or SIGINT has arrived.
    fn quit(&mut self);
    fn job_done(&mut self, done: JobResult);
    fn fetch_done(&mut self, fetched: FetchResult);
    /// Dispatches queued outputs until the deadline. Returns true if none are left.
    fn dispatch(&mut self, until: Instant) -> bool;
    /// Runs the timers that are due.
    fn tick(&mut self);
    /// Reports the CPU time of a turn.
    fn turn_ended(&mut self, cpu: Duration);
    /// Set when the loop has to end; the state is flushed to disk by then.
    fn exit(&mut self) -> Option<Exit>;
}

/// What other threads send to the core thread.
pub(crate) struct Inbox<'a, N> {
    pub(crate) signals: &'a OwnedFd,
    pub(crate) done: Receiver<JobResult>,
    pub(crate) fetched: Receiver<FetchResult>,
    pub(crate) calls: Receiver<Call<N>>,
}

/// Deferrable work, by kind.
struct Work<'a, N> {
    inbox: &'a Inbox<'a, N>,
    /// Readable shim sockets. Polling is edge-triggered, so they are remembered.
    shims: VecDeque<Token>,
    /// The next kind in the round-robin.
    next: usize,
}

impl<N: Handler> Work<'_, N> {
    const KINDS: usize = 4;

    fn is_empty(&self) -> bool {
        let Inbox { done, fetched, calls, .. } = self.inbox;
        self.shims.is_empty() && done.is_empty() && fetched.is_empty() && calls.is_empty()
    }

    /// Handles one item of the next kind that has any. Returns false if there is none.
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

    /// Handles items until none are left or the turn is over. The outputs of one item are
    /// dispatched before the next is taken, which bounds the queue between the cores.
    fn turn(&mut self, node: &mut N) {
        let until = Instant::now() + WORK;
        for _ in 0..ITEMS_MAX {
            if !node.dispatch(until) || !self.take(node) || Instant::now() >= until {
                return;
            }
        }
    }
}

/// Runs until the node exits.
pub(crate) fn run<N: Handler>(
    poll: &mut Poll,
    node: &mut N,
    inbox: &Inbox<'_, N>,
) -> anyhow::Result<Exit> {
    let mut ready = Events::with_capacity(READY_MAX);
    let mut work = Work { inbox, shims: VecDeque::new(), next: 0 };
    let (mut turn_due_us, mut ended) = (Some(0), thread_cpu());
    loop {
        let due_us = turn_due_us.into_iter().chain(node.gossip_deadline()).min();
        let timeout = due_us.map(|at| Duration::from_micros(at.saturating_sub(node.now_us())));
        match poll.poll(&mut ready, timeout) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            result => result.context("the agent cannot wait for events: epoll_wait failed")?,
        }
        let woke = Instant::now();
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
        let has_work = node.tick_gossip() || ready.iter().any(|event| event.token() != GOSSIP);
        if !has_work && turn_due_us.is_none_or(|at| at > node.now_us()) {
            continue;
        }
        // Reading the CPU time is a system call, which wake-ups without a turn are spared. The
        // first stage has taken at most the time since the wake-up.
        let began = thread_cpu().saturating_sub(woke.elapsed()).max(ended);
        work.turn(node);
        node.tick();
        ended = thread_cpu();
        node.turn_ended(ended.saturating_sub(began));
        if let Some(exit) = node.exit() {
            return Ok(exit);
        }
        turn_due_us = if work.is_empty() { node.next_deadline() } else { Some(0) };
    }
}

/// Whether SIGTERM or SIGINT has arrived since the last call.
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

    /// A handler that queues a new call for each call that it handles.
    struct BusyHandler {
        start: Instant,
        calls: Sender<Call<BusyHandler>>,
        /// Outputs per call, and those still to dispatch.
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

    fn ask(node: &mut BusyHandler) {
        node.asked += 1;
        node.left += node.follow;
        std::thread::sleep(Duration::from_micros(200));
        node.calls.try_send(Box::new(ask)).unwrap();
    }

    impl Handler for BusyHandler {
        fn now_us(&self) -> u64 {
            self.start.elapsed().as_micros() as u64
        }
        fn next_deadline(&self) -> Option<u64> {
            Some(if self.left > 0 { 0 } else { self.due_us })
        }
        fn gossip_deadline(&self) -> Option<u64> {
            None
        }
        fn tick_gossip(&mut self) -> bool {
            false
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

    /// Runs for half a second with a call always pending.
    fn run_busy(follow: usize) -> BusyHandler {
        let mut poll = Poll::new().unwrap();
        let waker = Arc::new(mio::Waker::new(poll.registry(), GOSSIP).unwrap());
        let signals = OwnedFd::from(std::fs::File::open("/dev/null").unwrap());
        let (calls, asked) = bounded(4);
        let (jobs, done) = bounded(4);
        let (_, fetched) = bounded(1);
        let start = Instant::now();
        let mut node = BusyHandler {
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
                jobs.send(JobResult::PeerFilesWritten { failed: Vec::new() }).unwrap();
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
            // A loop that drained all calls first would never get here. The bounds allow for a busy
            // machine.
            assert!(node.ticks >= 10, "{} ticks in 500 ms, one is due each 10 ms", node.ticks);
            assert!(node.urgent >= 10, "gossip was read {} times", node.urgent);
            assert!(node.jobs >= 10, "{} jobs were taken", node.jobs);
            assert!(node.asked >= 10, "{} calls were served", node.asked);
        }
    }
}
