//! The IO shell around the core: a UDP socket and the log. It makes no decisions.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Instant;

use mio::net::UdpSocket;
use mio::{Interest, Registry, Token};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use ring::rand::{SecureRandom, SystemRandom};

use crate::api::{Event, Input, Output, Persist};
use crate::config::{Config, PACKET_MAX_BYTES, PACKET_SAFE_BYTES};
use crate::core::{Gossip, PersistedState};
use crate::disk::{Disk, Worker};
use crate::error::Error;
use crate::member::Identity;

/// Datagrams read per call. If more are waiting, the next call is due at once.
const READ_MAX: usize = 512;
/// Time limit for reading in one call, because the event loop has other work.
const READ_US: u128 = 3_000;
/// Holds about 2,000 small datagrams while this process is not scheduled.
const RECEIVE_BUFFER_BYTES: i32 = 4 << 20;
/// Longest fsync delay for remote changes, of which peers have copies.
const SYNC_US: u64 = 1_000_000;
/// Interval at which an idle node logs the wall clock, from which downtime is measured.
const TOUCH_US: u64 = 3_600_000_000;
/// A longer call counts as slow.
const SLOW_US: u64 = 100_000;
/// EMSGSIZE errors reported to the core per call. Others are reported when they recur.
const TOO_LONG_MAX: usize = 16;
/// Local records awaiting an fsync. Beyond this, the oldest get no [`Event::Durable`].
const UNSYNCED_MAX: usize = 16_384;
/// Shortest time between two reports of slow calls.
const SLOW_QUIET_US: u64 = 60_000_000;

/// Configuration of a [`Driver`].
#[derive(Debug, Clone)]
pub struct DriverConfig {
    pub name: String,
    /// Local UDP address; port 0 picks one. `[::]` serves IPv4 as well.
    pub bind: SocketAddr,
    /// The address that peers use; port 0 stands for the bound port. `None` uses `bind`, which then
    /// must not be a wildcard.
    pub advertise: Option<SocketAddr>,
    /// Directory of the log; `None`: diskless, the boot counter is the wall clock.
    pub dir: Option<PathBuf>,
    pub gossip: Config,
}

/// Counters since start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DriverStats {
    /// Datagrams received, including invalid ones.
    pub received: u64,
    pub sent: u64,
    /// Bytes sent, without UDP and IP headers.
    pub sent_bytes: u64,
    /// Datagrams that the kernel refused.
    pub unsent: u64,
    /// The part of `unsent` that failed with EMSGSIZE.
    pub too_long: u64,
    /// Calls that took more than 100 ms.
    pub slow_calls: u64,
    /// The longest call in microseconds.
    pub slowest_us: u64,
}

/// Gossip on a socket. The caller owns the [`mio::Poll`] and the clock: `now_us`, monotonic
/// microseconds.
#[derive(Debug)]
pub struct Driver {
    gossip: Gossip,
    socket: UdpSocket,
    /// Bound to the discovery multicast group.
    group: Option<UdpSocket>,
    addr: SocketAddr,
    /// The socket's current "don't fragment" setting.
    dont_fragment: bool,
    too_long: Vec<(SocketAddr, usize)>,
    disk: Option<Worker>,
    /// Events that await an fsync, with its ticket.
    unsynced: VecDeque<(u64, Event)>,
    rng: Xoshiro256PlusPlus,
    out: Vec<Output>,
    /// The socket was not drained, and edge-triggered polling will not report it again.
    unread: bool,
    sync_at_us: Option<u64>,
    /// The log has failed, so nothing is acknowledged.
    is_failing: bool,
    touched_us: u64,
    slow_reported_us: Option<u64>,
    stats: DriverStats,
}

impl Driver {
    /// Reads the log, persists this boot's generation, binds the socket. Nothing is sent yet.
    ///
    /// # Errors
    /// [`Error::Name`], [`Error::File`], [`Error::Corrupt`], [`Error::InUse`], [`Error::Socket`],
    /// [`Error::Random`].
    pub fn open(cfg: DriverConfig, now_us: u64) -> Result<Driver, Error> {
        crate::member::check_name(&cfg.name)?;
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| Error::Random)?;
        let failed = |operation, e: &io::Error| {
            let errno = e.raw_os_error().unwrap_or(0);
            Error::Socket { operation, addr: cfg.bind, errno }
        };
        let socket = crate::sys::bind_udp(cfg.bind).map_err(|e| failed("bind", &e))?;
        let addr = socket.local_addr().map_err(|e| failed("getsockname", &e))?;
        crate::sys::set_receive_buffer(&socket, RECEIVE_BUFFER_BYTES);
        let mut public = cfg.advertise.unwrap_or(addr);
        if public.port() == 0 {
            public.set_port(addr.port());
        }
        if public.ip().is_unspecified() {
            let errno = libc::EADDRNOTAVAIL;
            return Err(Error::Socket { operation: "advertise a wildcard address", addr, errno });
        }
        let mut cfg = cfg;
        let group = match cfg.gossip.discover {
            None => None,
            Some(group) => {
                let local = if addr.ip().is_unspecified() { public.ip() } else { addr.ip() };
                let group = crate::sys::on_link(group, local);
                cfg.gossip.discover = Some(group);
                crate::sys::set_multicast_source(&socket, local);
                let joined = crate::sys::join_group(group, local);
                Some(joined.map_err(|(operation, e)| Error::Socket {
                    operation,
                    addr: group,
                    errno: e.raw_os_error().unwrap_or(0),
                })?)
            }
        };
        crate::sys::set_dont_fragment(&socket, addr, false);
        let wall_ms = crate::wall_ms();
        let (disk, restored, generation) = match &cfg.dir {
            None => (None, None, wall_ms.max(1)),
            Some(dir) => {
                let (disk, restored, generation) = Disk::open(dir, &cfg.name, wall_ms)?;
                (Some(Worker::spawn(disk)?), Some(restored), generation)
            }
        };
        let me = Identity { name: cfg.name, generation, addr: public };
        let mut gossip = Gossip::new(cfg.gossip, me)?;
        if let Some(PersistedState { mut records, roster, saved_ms }) = restored {
            let restored = PersistedState { records: records.by_ref(), roster, saved_ms };
            gossip.restore(now_us, wall_ms, restored);
            records.finish()?;
        }
        Ok(Driver {
            gossip,
            socket,
            group,
            addr,
            dont_fragment: false,
            too_long: Vec::new(),
            disk,
            unsynced: VecDeque::new(),
            rng: Xoshiro256PlusPlus::from_seed(seed),
            out: Vec::new(),
            unread: true,
            sync_at_us: None,
            is_failing: false,
            touched_us: now_us,
            slow_reported_us: None,
            stats: DriverStats::default(),
        })
    }

    /// Registers the sockets and the writer thread's wakeup pipe under one token.
    ///
    /// # Errors
    /// [`Error::Socket`].
    pub fn register(&mut self, registry: &Registry, token: Token) -> Result<(), Error> {
        let mut result = registry.register(&mut self.socket, token, Interest::READABLE);
        if let Some(group) = &mut self.group {
            result = result.and(registry.register(group, token, Interest::READABLE));
        }
        if let Some(disk) = &mut self.disk {
            let pipe = registry.register(&mut disk.done, token, Interest::READABLE);
            result = result.and(pipe);
        }
        result.map_err(|e| self.socket_error("register", &e))
    }

    /// Removes both from the poll.
    ///
    /// # Errors
    /// [`Error::Socket`].
    pub fn deregister(&mut self, registry: &Registry) -> Result<(), Error> {
        let mut result = registry.deregister(&mut self.socket);
        if let Some(group) = &mut self.group {
            result = result.and(registry.deregister(group));
        }
        if let Some(disk) = &mut self.disk {
            result = result.and(registry.deregister(&mut disk.done));
        }
        result.map_err(|e| self.socket_error("deregister", &e))
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Reads up to 512 datagrams from each socket, for at most a few milliseconds, and appends to
    /// `events`. If more are waiting, [`Driver::next_deadline`] is in the past.
    ///
    /// # Errors
    /// [`Error::File`], once for each failure of the log. Gossip continues, a new log is tried
    /// every few seconds, and [`Event::LogRestored`] reports success. Socket errors of single
    /// datagrams are only counted.
    pub fn readable(&mut self, now_us: u64, events: &mut Vec<Event>) -> Result<(), Error> {
        let start = Instant::now();
        let wall_ms = crate::wall_ms();
        let mut bytes = [0; PACKET_MAX_BYTES + 1];
        self.unread = false;
        for socket in [Some(&self.socket), self.group.as_ref()].into_iter().flatten() {
            let mut more = true;
            for _ in 0..READ_MAX {
                match socket.recv_from(&mut bytes) {
                    Ok((len, from)) => {
                        self.stats.received += 1;
                        let bytes = bytes.get(..len).unwrap_or(&[]);
                        let from = match from.ip().to_canonical() {
                            ip @ IpAddr::V4(_) => SocketAddr::new(ip, from.port()),
                            IpAddr::V6(_) => from,
                        };
                        let input = Input::Datagram { from, bytes };
                        self.gossip.step(now_us, wall_ms, input, &mut self.rng, &mut self.out);
                    }
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                        more = false;
                        break;
                    }
                    // An ICMP error for an earlier datagram. The core detects the loss by timeout.
                    Err(_) => {}
                }
                if start.elapsed().as_micros() >= READ_US {
                    break;
                }
            }
            self.unread |= more;
        }
        self.gossip.set_unread(now_us, self.unread);
        self.finish(now_us, wall_ms, start, events)
    }

    /// Runs the timers that are due at `now_us`, if any. The first call starts the core.
    ///
    /// # Errors
    /// As [`Driver::readable`].
    pub fn timer(&mut self, now_us: u64, events: &mut Vec<Event>) -> Result<(), Error> {
        if self.unread {
            self.readable(now_us, events)?;
        }
        self.input(now_us, Input::Timer, events)
    }

    /// Passes an input (put, unicast, leave..) to the core.
    ///
    /// # Errors
    /// As [`Driver::readable`]; refusals of the core are [`Event::Refused`].
    pub fn input(
        &mut self,
        now_us: u64,
        input: Input<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let start = Instant::now();
        let wall_ms = crate::wall_ms();
        self.gossip.step(now_us, wall_ms, input, &mut self.rng, &mut self.out);
        self.finish(now_us, wall_ms, start, events)
    }

    /// When [`Driver::timer`] is due next, in the caller's clock; in the past: now.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.unread {
            return Some(0);
        }
        [self.gossip.next_deadline(), self.sync_at_us].into_iter().flatten().min()
    }

    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// The core's key ring, for rotation.
    pub fn keys_mut(&mut self) -> &mut crate::frame::KeyRing {
        self.gossip.keys_mut()
    }

    pub fn stats(&self) -> DriverStats {
        self.stats
    }

    /// Waits until everything is durable, for a graceful shutdown. Nothing is persisted afterwards.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn flush(&mut self) -> Result<(), Error> {
        let Some(disk) = &mut self.disk else { return Ok(()) };
        if disk.is_failing() {
            snapshot(disk, &self.gossip, crate::wall_ms());
        }
        disk.finish()
    }

    /// Executes the core's outputs in order.
    fn finish(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        start: Instant,
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let mut local = Vec::new();
        for output in std::mem::take(&mut self.out) {
            match output {
                Output::Send { to, bytes } => self.send(to, &bytes),
                Output::Event(event) => events.push(event),
                Output::Sync { ticket } => local.push(Event::Synced { ticket }),
                Output::Persist(what) => {
                    if let Persist::Record { record, local: true } = &what {
                        let (key, version) = (record.key.to_string(), record.version());
                        local.push(Event::Durable { key, version });
                    }
                    if let Some(disk) = &mut self.disk {
                        disk.append(what);
                        self.sync_at_us.get_or_insert(now_us + SYNC_US);
                    }
                }
            }
        }
        for (to, len_bytes) in std::mem::take(&mut self.too_long) {
            // This only lowers the path MTU and produces no output.
            let input = Input::TooLong { to, len_bytes };
            self.gossip.step(now_us, wall_ms, input, &mut self.rng, &mut self.out);
        }
        let result = self.store(local, now_us, wall_ms, events);
        self.record_call_time(start.elapsed().as_micros() as u64, now_us, events);
        result
    }

    /// Counts slow calls and reports them, rate-limited.
    fn record_call_time(&mut self, took_us: u64, now_us: u64, events: &mut Vec<Event>) {
        self.stats.slowest_us = self.stats.slowest_us.max(took_us);
        if took_us < SLOW_US {
            return;
        }
        self.stats.slow_calls += 1;
        if self.slow_reported_us.is_none_or(|at| now_us >= at + SLOW_QUIET_US) {
            self.slow_reported_us = Some(now_us);
            events.push(Event::Slow { took_us, calls: self.stats.slow_calls });
        }
    }

    fn store(
        &mut self,
        local: Vec<Event>,
        now_us: u64,
        wall_ms: u64,
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let Some(disk) = &mut self.disk else {
            events.extend(local);
            return Ok(());
        };
        if now_us.saturating_sub(self.touched_us) >= TOUCH_US {
            self.touched_us = now_us;
            disk.touch();
        }
        if !local.is_empty() || self.sync_at_us.is_some_and(|at| at <= now_us) {
            self.sync_at_us = None;
            let ticket = disk.sync();
            self.unsynced.extend(local.into_iter().map(|event| (ticket, event)));
        }
        // Asking costs a system call.
        let durable = if self.unsynced.is_empty() { 0 } else { disk.durable() };
        while let Some((_, event)) = self.unsynced.pop_front_if(|p| p.0 <= durable) {
            events.push(event);
        }
        while self.unsynced.len() > UNSYNCED_MAX {
            // The disk is stuck, and the oldest writer has long timed out.
            self.unsynced.pop_front();
        }
        if std::mem::replace(&mut self.is_failing, disk.is_failing()) && !self.is_failing {
            events.push(Event::LogRestored);
        }
        if disk.wants_snapshot(now_us) {
            snapshot(disk, &self.gossip, wall_ms);
        }
        disk.check()
    }

    fn send(&mut self, to: SocketAddr, bytes: &[u8]) {
        let dont_fragment = bytes.len() > PACKET_SAFE_BYTES;
        if dont_fragment != self.dont_fragment {
            self.dont_fragment = dont_fragment;
            crate::sys::set_dont_fragment(&self.socket, self.addr, dont_fragment);
        }
        match self.socket.send_to(bytes, to) {
            Ok(_) => {
                self.stats.sent += 1;
                self.stats.sent_bytes += bytes.len() as u64;
            }
            // A full buffer or a missing route is ordinary packet loss.
            Err(e) => {
                self.stats.unsent += 1;
                if e.raw_os_error() == Some(libc::EMSGSIZE) {
                    self.stats.too_long += 1;
                    if self.too_long.len() < TOO_LONG_MAX {
                        self.too_long.push((to, bytes.len()));
                    }
                }
            }
        }
    }

    fn socket_error(&self, operation: &'static str, error: &io::Error) -> Error {
        let errno = error.raw_os_error().unwrap_or(0);
        Error::Socket { operation, addr: self.addr, errno }
    }
}

/// Replaces the log with a snapshot of the current state.
fn snapshot(disk: &mut Worker, gossip: &Gossip, wall_ms: u64) {
    disk.snapshot(wall_ms, gossip.records(), gossip.roster().collect());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Profile;
    use crate::frame::{KeyRing, SecretKey};

    #[test]
    fn slow_calls_are_counted_and_reported_once_a_minute() {
        let keys = KeyRing::new(&SecretKey::new(1, [3; 32]));
        let gossip = Config::new(keys, Profile::Lan);
        let bind = SocketAddr::from(([127, 0, 0, 1], 0));
        let cfg = DriverConfig { name: "n1".into(), bind, advertise: None, dir: None, gossip };
        let mut driver = Driver::open(cfg, 0).expect("opens");
        let mut events = Vec::new();
        for (took_us, now_us) in
            [(99_999, 0), (150_000, 1), (300_000, 59_999_999), (200_000, 60_000_001)]
        {
            driver.record_call_time(took_us, now_us, &mut events);
        }
        let slow = |took_us, calls| Event::Slow { took_us, calls };
        assert_eq!(events, [slow(150_000, 1), slow(200_000, 3)]);
        assert_eq!((driver.stats().slow_calls, driver.stats().slowest_us), (3, 300_000));
    }
}
