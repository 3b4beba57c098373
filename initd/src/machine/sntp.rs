//! An SNTP client without IO: schedules queries, validates replies and decides how to adjust the
//! clock.
//!
//! - A reply counts only if it echoes the query's 64 random bits, comes from a synchronised server,
//!   and is plausible. The random bits replace the transmit time, so the local time is not
//!   disclosed.
//! - During boot, a clock that is off by more than [`STEP_US`] is stepped at the first reply. Later
//!   that takes two agreeing replies in a row, from two servers if there are two. The kernel slews
//!   smaller offsets.
//! - SNTP is not authenticated, so an attacker on the path can lie. The lie is bounded by
//!   [`Client::new`]'s floor (the image's build time), by [`HORIZON_US`] after it, and by the
//!   second reply.
//!
//! Source: RFC 5905 §7.3 and §14, RFC 4330 §5.

use std::net::SocketAddr;

/// An offset larger than this is stepped, a smaller one slewed; also the kernel's own limit
/// (adjtimex(2)).
pub(super) const STEP_US: i64 = 500_000;
/// Bytes of a packet without extensions.
pub(super) const PACKET_BYTES: usize = 48;
/// The bounds of the poll interval, as powers of two seconds.
const POLL_EXP_MIN: u32 = 6;
const POLL_EXP_MAX: u32 = 10;
/// A slower reply is too imprecise to use.
const REPLY_TIMEOUT_US: u64 = 1_000_000;
/// The delay before the query that confirms a large offset.
const CONFIRM_US: u64 = 16_000_000;
/// Two offsets agree if they differ by less.
const AGREE_US: i64 = 100_000;
/// Below this offset the clock is stable, and the poll interval grows.
const GOOD_US: i64 = 10_000;
/// The largest acceptable root distance: half the server's root delay plus its root dispersion.
const DISTANCE_US_MAX: i64 = 1_000_000;
/// A time more than 20 years after the image's build time is rejected.
const HORIZON_US: i64 = 20 * 366 * 86_400 * 1_000_000;
/// Seconds between 1900 and 1970.
const NTP_EPOCH_S: i64 = 2_208_988_800;

/// A query to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) server: SocketAddr,
    pub(super) packet: [u8; PACKET_BYTES],
}

/// How to adjust the clock after a reply. Offsets are added to the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Adjustment {
    /// Let the kernel slew the clock; `poll_exp` tells it the update interval.
    Slew {
        offset_us: i64,
        poll_exp: u32,
    },
    Step {
        offset_us: i64,
    },
    /// Do nothing yet: an offset this large needs a second reply.
    Unconfirmed {
        offset_us: i64,
    },
}

/// Why a reply is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The reply does not match the pending query, if there is one. The query stays pending.
    Unsolicited,
    /// Not a server's packet of version 3 or 4.
    Malformed,
    /// The server reports that it is not synchronised.
    Unsynchronised,
    /// A kiss-o'-death (DENY, RSTR). The server is not queried again.
    Denied,
    Rate,
    /// The server's root distance is too large.
    Distance,
    /// The timestamps contradict each other, or the reply took too long.
    Delay,
    /// A time before this image was made, or decades after.
    Implausible,
}

impl Refusal {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Unsolicited => "the NTP response does not match the request",
            Self::Malformed => "the packet is not a valid NTP server response",
            Self::Unsynchronised => "the NTP server is not synchronized",
            Self::Denied => "the NTP server denies access",
            Self::Rate => "the NTP server is rate-limiting this client",
            Self::Distance => "the NTP server is too inaccurate (root distance too large)",
            Self::Delay => "the NTP response is late or has inconsistent timestamps",
            Self::Implausible => {
                "the time is before the boot image was built, or decades later; check that \
                 server's clock"
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct PendingQuery {
    server: usize,
    nonce: u64,
    wall_us: i64,
    sent_us: u64,
}

/// The client. `now_us` is monotonic; `wall_us` is the Unix time of the clock being set.
#[derive(Debug)]
pub(super) struct Client {
    /// Each with a flag for whether it has denied access.
    servers: Vec<(SocketAddr, bool)>,
    at: usize,
    floor_us: i64,
    poll_exp: u32,
    next_us: u64,
    pending: Option<PendingQuery>,
    suspect_us: Option<i64>,
    misses: u32,
    synced: bool,
}

impl Client {
    /// Queries these servers, moving on when one does not reply. A Unix time before `floor_s` is
    /// rejected.
    pub(super) fn new(servers: &[SocketAddr], floor_s: i64, now_us: u64) -> Self {
        Self {
            servers: servers.iter().map(|at| (*at, false)).collect(),
            at: 0,
            floor_us: floor_s.clamp(0, i64::from(u32::MAX)) * 1_000_000,
            poll_exp: POLL_EXP_MIN,
            next_us: now_us,
            pending: None,
            suspect_us: None,
            misses: 0,
            synced: false,
        }
    }

    /// Whether any reply has been accepted.
    pub(super) fn is_synced(&self) -> bool {
        self.synced
    }

    /// When [`Client::timer`] is due; `None` without a usable server.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.servers.iter().any(|(_, denied)| !denied).then_some(self.next_us)
    }

    /// Gives up on an unanswered query and returns the next one. `nonce` must be random.
    pub(super) fn timer(&mut self, now_us: u64, wall_us: i64, nonce: u64) -> Option<Query> {
        if self.next_deadline().is_none_or(|at| now_us < at) {
            return None;
        }
        if self.pending.take().is_some() {
            self.miss(now_us);
            if self.next_us > now_us {
                return None;
            }
        }
        let count = self.servers.len();
        let server = (0..count).map(|n| (self.at + n) % count).find(|n| !self.servers[*n].1)?;
        self.at = server;
        self.pending = Some(PendingQuery { server, nonce, wall_us, sent_us: now_us });
        self.next_us = now_us + REPLY_TIMEOUT_US;
        let mut packet = [0; PACKET_BYTES];
        // Leap 0, version 4, mode 3 (client).
        packet[0] = 4 << 3 | 3;
        packet[40..].copy_from_slice(&nonce.to_be_bytes());
        Some(Query { server: self.servers[server].0, packet })
    }

    /// Handles a packet from `from`. `before_running` means that nothing depends on the clock yet.
    pub(super) fn answer(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        bytes: &[u8],
        before_running: bool,
    ) -> Result<Adjustment, Refusal> {
        let pending = self.pending.ok_or(Refusal::Unsolicited)?;
        let server = self.servers.get(pending.server).map(|(at, _)| *at);
        let packet = Packet::read(bytes).ok_or(Refusal::Unsolicited)?;
        if server != Some(from) || packet.originate != pending.nonce {
            return Err(Refusal::Unsolicited);
        }
        // The sender is the queried server, or can see its packets.
        self.pending = None;
        match self.offset(now_us, &pending, &packet) {
            Ok(offset_us) => Ok(self.decide(now_us, offset_us, before_running)),
            Err(why) => {
                match why {
                    Refusal::Denied => self.servers[pending.server].1 = true,
                    Refusal::Rate => self.poll_exp = POLL_EXP_MAX,
                    _ => {}
                }
                self.miss(now_us);
                if why == Refusal::Rate {
                    self.next_us = now_us + self.poll_us();
                }
                Err(why)
            }
        }
    }

    fn offset(&self, now_us: u64, pending: &PendingQuery, packet: &Packet) -> Result<i64, Refusal> {
        if packet.mode != 4 || !(3..=4).contains(&packet.version) {
            return Err(Refusal::Malformed);
        }
        if packet.stratum == 0 {
            return Err(match &packet.reference {
                b"DENY" | b"RSTR" => Refusal::Denied,
                b"RATE" => Refusal::Rate,
                _ => Refusal::Unsynchronised,
            });
        }
        if packet.leap == 3 || packet.stratum > 15 || packet.transmit == 0 || packet.receive == 0 {
            return Err(Refusal::Unsynchronised);
        }
        if packet.distance_us > DISTANCE_US_MAX {
            return Err(Refusal::Distance);
        }
        let received = unix_us(packet.receive, self.floor_us);
        let transmitted = unix_us(packet.transmit, self.floor_us);
        if transmitted < self.floor_us || transmitted > self.floor_us.saturating_add(HORIZON_US) {
            return Err(Refusal::Implausible);
        }
        let took = i64::try_from(now_us.saturating_sub(pending.sent_us)).unwrap_or(i64::MAX);
        let held = transmitted.saturating_sub(received);
        // Both clocks have limited resolution, so a millisecond of contradiction is tolerated.
        if held < 0
            || held > took.saturating_add(1000)
            || now_us > pending.sent_us + REPLY_TIMEOUT_US
        {
            return Err(Refusal::Delay);
        }
        // ((T2 - T1) + (T3 - T4)) / 2, with T4 = T1 + what passed on the monotonic clock.
        let there = received.saturating_sub(pending.wall_us);
        let back = transmitted.saturating_sub(pending.wall_us.saturating_add(took));
        Ok(there / 2 + back / 2)
    }

    fn decide(&mut self, now_us: u64, offset_us: i64, before_running: bool) -> Adjustment {
        self.misses = 0;
        let small = offset_us.saturating_abs() <= STEP_US;
        let agrees =
            self.suspect_us.is_some_and(|other| other.saturating_sub(offset_us).abs() < AGREE_US);
        if !small && !agrees && (!before_running || self.synced) {
            self.suspect_us = Some(offset_us);
            self.next_us = now_us + CONFIRM_US;
            self.turn();
            return Adjustment::Unconfirmed { offset_us };
        }
        self.suspect_us = None;
        self.synced = true;
        self.poll_exp = if offset_us.saturating_abs() < GOOD_US {
            (self.poll_exp + 1).min(POLL_EXP_MAX)
        } else {
            POLL_EXP_MIN
        };
        self.next_us = now_us + self.poll_us();
        if small {
            Adjustment::Slew { offset_us, poll_exp: self.poll_exp }
        } else {
            Adjustment::Step { offset_us }
        }
    }

    /// After a missing or rejected reply, moves to the next server, at once if that one has not
    /// been tried.
    fn miss(&mut self, now_us: u64) {
        self.misses = self.misses.saturating_add(1);
        self.turn();
        let round = u32::try_from(self.servers.len().max(1)).unwrap_or(1);
        let pause = if !self.misses.is_multiple_of(round) {
            0
        } else {
            (1_000_000u64 << (self.misses / round).min(POLL_EXP_MIN)).min(self.poll_us())
        };
        self.next_us = now_us + pause;
    }

    fn turn(&mut self) {
        self.at = (self.at + 1) % self.servers.len().max(1);
    }

    fn poll_us(&self) -> u64 {
        1_000_000 << self.poll_exp
    }
}

struct Packet {
    leap: u8,
    version: u8,
    mode: u8,
    stratum: u8,
    distance_us: i64,
    reference: [u8; 4],
    originate: u64,
    receive: u64,
    transmit: u64,
}

impl Packet {
    fn read(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; PACKET_BYTES] = bytes.get(..PACKET_BYTES)?.try_into().ok()?;
        let word = |at: usize| {
            let mut b = [0; 4];
            b.copy_from_slice(&bytes[at..at + 4]);
            u32::from_be_bytes(b)
        };
        let time = |at: usize| u64::from(word(at)) << 32 | u64::from(word(at + 4));
        // 16.16 fixed point seconds.
        let short_us = |at: usize| (i64::from(word(at)) * 1_000_000) >> 16;
        Some(Self {
            leap: bytes[0] >> 6,
            version: bytes[0] >> 3 & 7,
            mode: bytes[0] & 7,
            stratum: bytes[1],
            distance_us: short_us(4) / 2 + short_us(8),
            reference: word(12).to_be_bytes(),
            originate: time(24),
            receive: time(32),
            transmit: time(40),
        })
    }
}

/// Microseconds since 1970. The 32 bits of seconds wrap in 2036: the era is the one that starts at
/// the floor.
fn unix_us(ntp: u64, floor_us: i64) -> i64 {
    let mut seconds = i64::try_from(ntp >> 32).unwrap_or(0) - NTP_EPOCH_S;
    // One day of tolerance keeps a time shortly before the floor in the same era.
    while seconds < floor_us / 1_000_000 - 86_400 {
        seconds += 1 << 32;
    }
    let fraction = ((ntp & 0xffff_ffff) * 1_000_000) >> 32;
    seconds * 1_000_000 + i64::try_from(fraction).unwrap_or(0)
}

#[cfg(test)]
mod tests;
