//! The agent's thread that keeps an overlay process running, and up to date.
//!
//! ```text
//!   same build and settings ──▶ send everything ──▶ send changes, read news, check health
//!   another one, or none ──▶ start a process ──▶ send everything ──▶ retire the old one ──▶ Start
//!                                 ▲                                                           │
//!                                 └──────────────── it has exited, or does not answer ◀───────┘
//! ```

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use abi::resolv::ResolvConf;
use compact::BTreeMap;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::desired::Message;
use super::protocol::{self, Command, Fds, News, REPLY_BYTES_MAX, Reply, Request, Slot};
use super::{Config, PathSignal, SharedState};
use crate::lock::lock;
use crate::session::PEERS_MAX;
use crate::sys;

/// The interval of health checks, at which the host's resolvers are read as well.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A process is replaced after so many checks in a row without an answer.
const CHECKS_MISSED_MAX: u32 = 3;
/// The same time for a single message.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The same while an agent starts, which the other nodes do not hear meanwhile.
pub(super) const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two starts, from the third in a row. It keeps a crash loop cheap.
const START_PAUSE: Duration = Duration::from_millis(500);
const QUICK_STARTS: u32 = 2;
/// A process that has lasted this long has ended a crash loop.
const STABLE: Duration = Duration::from_secs(5);
/// The links of an earlier agent keep their port for this long, unless a gateway takes them.
const LINKS_UNCLAIMED: Duration = Duration::from_secs(10);
/// The slots that a process may claim to hold.
const SLOTS_MAX: usize = 512;

/// Starts and finds overlay processes.
pub trait Launcher: Send {
    /// The process that an earlier agent has left.
    fn connect(&mut self) -> Option<Process>;
    /// Starts one that runs [`super::serve`].
    ///
    /// # Errors
    /// It is tried again.
    fn start(&mut self) -> io::Result<Process>;
    /// From now on [`Launcher::connect`] finds the process that was started last.
    fn publish(&mut self);
}

pub struct Process {
    pub socket: UnixStream,
    /// Ends it, and waits until it has closed its descriptors.
    pub kill: Box<dyn FnOnce() + Send>,
}

impl Process {
    fn request(&self, request: &Request, fds: &[OwnedFd]) -> io::Result<()> {
        protocol::send(&self.socket, request, fds)
    }

    fn send(&self, (command, fds): Message) -> io::Result<()> {
        self.request(&Request::Command(command), fds.as_deref().unwrap_or_default())
    }

    fn receive(&self) -> io::Result<(Option<Reply>, Vec<OwnedFd>)> {
        protocol::receive(&self.socket, REPLY_BYTES_MAX)
    }

    fn set_timeouts(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))?;
        self.socket.set_write_timeout(Some(timeout))
    }

    /// Returns its id and its descriptors.
    pub(super) fn describe(&self, timeout: Duration) -> io::Result<(String, BTreeMap<Slot, Fds>)> {
        self.set_timeouts(timeout)?;
        self.request(&Request::Describe, &[])?;
        let mut held = BTreeMap::new();
        for _ in 0..SLOTS_MAX {
            match self.receive()? {
                (Some(Reply::Holds(slot)), fds) => _ = held.insert(slot, fds.into()),
                (Some(Reply::Described(id)), _) => {
                    return self.set_timeouts(TIMEOUT).map(|()| (id, held));
                }
                _ => {}
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Ends it without a successor.
    pub(super) fn end(self) {
        let _ = self.retire();
        (self.kill)();
    }

    /// Has it stop carrying packets, and returns its sessions.
    fn retire(&self) -> io::Result<Vec<u8>> {
        self.request(&Request::Retire, &[])?;
        // News may be on its way.
        for _ in 0..2 {
            if let (Some(Reply::Retired(sessions)), _) = self.receive()? {
                return Ok(sessions);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }
}

pub(super) struct Supervisor {
    pub(super) shared: Arc<SharedState>,
    pub(super) launcher: Box<dyn Launcher>,
    /// What a process of this build and these settings answers with.
    pub(super) id: String,
    pub(super) config: Config,
    pub(super) flows: Option<File>,
    /// The process of an earlier agent, and whether it has this id.
    pub(super) earlier: Option<(Process, bool)>,
    pub(super) began: Instant,
}

impl Supervisor {
    /// Runs until the agent stops, and returns the process that it leaves.
    pub(super) fn run(mut self) -> Option<Process> {
        let mut starts = 0;
        loop {
            let began = Instant::now();
            let process = match self.earlier.take_if(|(_, is_same)| *is_same) {
                Some((process, _)) => Ok(process),
                None => self.start(),
            };
            let error = match process.map(|process| (self.serve(&process), process)) {
                Ok((Ok(()), process)) => return Some(process),
                Ok((Err(error), process)) => {
                    (process.kill)();
                    error
                }
                Err(error) => error,
            };
            lock(&self.shared.news).fail(&error);
            starts = if began.elapsed() < STABLE { starts + 1 } else { 0 };
            if starts >= QUICK_STARTS {
                self.wait(None, START_PAUSE.saturating_sub(began.elapsed()));
            }
            // A process would exit at once while the rest of the agent hangs.
            while !self.shared.is_stopped.load(Relaxed)
                && self.shared.status.exit_at_us.load(Relaxed) <= sys::monotonic_us()
            {
                self.wait(None, START_PAUSE);
            }
            if self.shared.is_stopped.load(Relaxed) {
                return None;
            }
        }
    }

    fn start(&mut self) -> io::Result<Process> {
        let process = self.launcher.start()?;
        match self.set_up(&process) {
            Ok(()) => Ok(process),
            Err(error) => {
                (process.kill)();
                Err(error)
            }
        }
    }

    /// The earlier process carries the packets until the new one has all tables.
    fn set_up(&mut self, process: &Process) -> io::Result<()> {
        process.set_timeouts(TIMEOUT)?;
        for slot in [Slot::Status, Slot::Sockets] {
            let fds = lock(&self.shared.desired).held(slot).cloned();
            process.send((Command::Hold(slot), fds))?;
        }
        let config = Box::new(self.config.clone());
        process.send((Command::Setup { id: self.id.clone(), config }, None))?;
        self.read_resolvers();
        lock(&self.shared.desired).resend();
        self.flush(process)?;
        let flows = self.flows.as_ref().map(File::try_clone).transpose()?;
        let mut sessions = Vec::new();
        if self.earlier.is_some() {
            // The answer shows that it has read all that.
            process.describe(TIMEOUT)?;
        }
        let mut earlier = self.earlier.take().map(|(earlier, _)| earlier);
        match earlier.as_ref().map(Process::retire) {
            Some(Ok(handed_over)) => sessions = handed_over,
            _ => earlier.take().into_iter().for_each(|earlier| (earlier.kill)()),
        }
        self.launcher.publish();
        let flows = flows.map(|file| Fds::from([file.into()]));
        let started = process.send((Command::Start(sessions), flows));
        earlier.into_iter().for_each(|earlier| (earlier.kill)());
        started
    }

    /// Returns `Ok` when the agent stops.
    fn serve(&mut self, process: &Process) -> io::Result<()> {
        let (mut check_at, mut checks, mut missed) = (Instant::now(), None, 0);
        process.send((Command::Poll, None))?;
        loop {
            if Instant::now() >= check_at {
                check_at = Instant::now() + CHECK_INTERVAL;
                let answered = self.shared.status.checks.load(Relaxed);
                missed = if checks.replace(answered) == Some(answered) { missed + 1 } else { 0 };
                if missed >= CHECKS_MISSED_MAX {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                self.read_resolvers();
                self.release_unclaimed_links();
                lock(&self.shared.desired).check();
            }
            let is_stopped = self.shared.is_stopped.load(Relaxed);
            self.flush(process)?;
            if is_stopped {
                return Ok(());
            }
            if self.wait(Some(process), check_at.saturating_duration_since(Instant::now())) {
                let (Some(Reply::News(news)), _) = process.receive()? else {
                    return Err(io::ErrorKind::InvalidData.into());
                };
                self.take_news(news);
                process.send((Command::Poll, None))?;
            }
        }
    }

    fn flush(&self, process: &Process) -> io::Result<()> {
        let messages = lock(&self.shared.desired).take();
        let (last, changes): (Vec<_>, Vec<_>) = messages.into_iter().partition(|(command, _)| {
            matches!(command, Command::Ping(_) | Command::Message(..) | Command::Check(_))
        });
        let apply = (!changes.is_empty()).then_some((Command::Apply, None));
        changes.into_iter().chain(apply).chain(last).try_for_each(|message| process.send(message))
    }

    /// Waits for a change. Returns whether the process has sent something, or has exited.
    fn wait(&self, process: Option<&Process>, time: Duration) -> bool {
        let mut fds = vec![PollFd::new(&self.shared.waker, PollFlags::IN)];
        fds.extend(process.map(|process| PollFd::new(&process.socket, PollFlags::IN)));
        // EINTR only ends the wait early.
        let _ = poll(&mut fds, Some(&Timespec::try_from(time).unwrap_or_default()));
        let is_ready = |at: usize| fds.get(at).is_some_and(|fd| !fd.revents().is_empty());
        if is_ready(0) {
            let _ = rustix::io::read(&self.shared.waker, &mut [0; 8]);
        }
        is_ready(1)
    }

    /// The process can open no file.
    fn read_resolvers(&self) {
        let ResolvConf { servers, search, .. } = ResolvConf::read();
        lock(&self.shared.desired).set_resolvers(servers, search);
    }

    fn release_unclaimed_links(&self) {
        let mut desired = lock(&self.shared.desired);
        if self.began.elapsed() >= LINKS_UNCLAIMED && !desired.has_links() {
            desired.release(|slot| slot == Slot::Links);
        }
    }

    fn take_news(&self, News { up, narrow, signals, messages }: News) {
        let mut news = lock(&self.shared.news);
        (news.up, news.narrow, news.failure) = (up, narrow, None);
        for (key, signal) in signals {
            // The process is not trusted to name only peers.
            if signal == PathSignal::Answered && news.answered.len() < PEERS_MAX {
                news.answered.insert(key);
            }
            if news.signals.len() < 3 * PEERS_MAX {
                news.signals.insert((key, signal));
            }
        }
        if let Some(deliver) = &news.on_message {
            messages.into_iter().for_each(|(key, bytes)| deliver(key, bytes));
        }
    }
}
