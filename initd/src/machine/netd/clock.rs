//! Drives the [`sntp`] client: sends its packets and adjusts the clock with adjtimex(2).

use super::super::{
    console::log,
    sntp::{Adjustment, Client, PACKET_BYTES, Refusal},
    sys,
};
use rustix::{
    fd::{AsFd as _, BorrowedFd},
    time::{ClockId, Timespec, clock_gettime, clock_settime},
};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The clock's source and state, for operators: `key=value` lines.
pub(crate) const CLOCK_FILE: &str = "/run/quelea/clock";
/// The most datagrams read in one poll; the rest stay in the socket.
const BURST_MAX: usize = 16;

/// Peers are not a time source, because a cluster that follows itself drifts as a whole.
#[derive(Debug)]
pub(super) struct Clock {
    servers: Vec<SocketAddr>,
    floor_s: i64,
    client: Client,
    /// Connected to the server that was queried last.
    socket: Option<(SocketAddr, UdpSocket)>,
    told: Option<(SocketAddr, Refusal)>,
}

impl Clock {
    /// Any time before `floor_s` is rejected.
    pub(super) fn new(floor_s: i64) -> Self {
        let client = Client::new(&[], floor_s, 0);
        Self { servers: Vec::new(), floor_s, client, socket: None, told: None }
    }

    /// Replaces the list of servers.
    pub(super) fn follow(&mut self, now_us: u64, servers: Vec<SocketAddr>) {
        if servers != self.servers {
            self.client = Client::new(&servers, self.floor_s, now_us);
            self.servers = servers;
            self.socket = None;
        }
    }

    pub(super) fn has_servers(&self) -> bool {
        !self.servers.is_empty()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.client.is_synced()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.client.next_deadline()
    }

    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.socket.as_ref().map(|(_, socket)| socket.as_fd())
    }

    /// Reads replies and sends a query if one is due. `before_running` means that nothing depends
    /// on the clock yet.
    pub(super) fn poll(&mut self, now_us: u64, before_running: bool) {
        for _ in 0..BURST_MAX {
            let Some((server, socket)) = &self.socket else { break };
            let mut bytes = [0; 4 * PACKET_BYTES];
            let Ok(len) = socket.recv(&mut bytes) else { break };
            let server = *server;
            let bytes = bytes.get(..len).unwrap_or_default();
            match self.client.answer(super::now_us(), server, bytes, before_running) {
                Ok(deed) => self.apply(server, deed),
                Err(why) => self.log_refusal(server, why),
            }
        }
        if let Some(query) = self.client.timer(now_us, wall_us(), super::seed()) {
            // Each query uses a new port, which a spoofer has to guess too.
            self.socket = connect(query.server).ok().map(|socket| (query.server, socket));
            if let Some((_, socket)) = &self.socket {
                let _ = socket.send(&query.packet);
            }
        }
    }

    /// Logs a rejected reply, unless it repeats the previous rejection.
    fn log_refusal(&mut self, server: SocketAddr, why: Refusal) {
        if why != Refusal::Unsolicited && self.told != Some((server, why)) {
            self.told = Some((server, why));
            log!("clock: ignored a response from NTP server {server}: {}", why.reason());
        }
    }

    fn apply(&mut self, server: SocketAddr, deed: Adjustment) {
        let first = self.told.take().is_some() || !std::path::Path::new(CLOCK_FILE).exists();
        let (offset_us, done) = match deed {
            Adjustment::Slew { offset_us, poll_exp } => (offset_us, sys::slew(offset_us, poll_exp)),
            Adjustment::Step { offset_us } => {
                let done = step(offset_us).and_then(|()| sys::slew(0, 6));
                log!("clock: stepped by {} ms, according to {server}", offset_us / 1000);
                (offset_us, done)
            }
            Adjustment::Unconfirmed { offset_us } => {
                let ms = offset_us / 1000;
                log!(
                    "clock: NTP server {server} reports an offset of {ms} ms; querying again \
                     before setting the clock"
                );
                return;
            }
        };
        match done {
            Ok(synchronised) => {
                if first && matches!(deed, Adjustment::Slew { .. }) {
                    log!("clock: synchronizing with {server}, offset {} ms", offset_us / 1000);
                }
                let text = format!(
                    "server={server}\noffset_us={offset_us}\nsynchronised={}\n",
                    if synchronised { "yes" } else { "no" }
                );
                let _ = super::replace(std::path::Path::new(CLOCK_FILE), &text);
            }
            Err(e) => log!("clock: cannot set the system clock: {e}"),
        }
    }
}

fn connect(server: SocketAddr) -> std::io::Result<UdpSocket> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any)?;
    socket.set_nonblocking(true)?;
    socket.connect(server)?;
    Ok(socket)
}

fn step(offset_us: i64) -> Result<(), rustix::io::Errno> {
    let at = wall_us().saturating_add(offset_us);
    let time =
        Timespec { tv_sec: at.div_euclid(1_000_000), tv_nsec: at.rem_euclid(1_000_000) * 1000 };
    clock_settime(ClockId::Realtime, time)
}

fn wall_us() -> i64 {
    let now = clock_gettime(ClockId::Realtime);
    now.tv_sec.saturating_mul(1_000_000).saturating_add(now.tv_nsec / 1000)
}
