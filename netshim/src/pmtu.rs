//! Path MTU discovery by probing (RFC 8899), because ICMP is often dropped and never authenticated.
//! No IO.
//!
//! ```text
//! session up ─▶ DetectSupport ── full size answered ───────────────────▶ Idle(found)
//!                │ └── only the short probe ─▶ Search ── converged ─────▶ │  ▲
//!                │                              ▲            every second │  │ answered
//!                │                              └── no answer ── Check ◀──┘──┘
//!                └─ no answer, SUPPORT_PROBES_MAX times: an older build
//! ```
//!
//! A probe is a separate datagram without payload, so a search loses no pod traffic and can try
//! many sizes at once. Each round narrows the range to a tenth. Idle peers are not probed.
//!
//! Until a size is confirmed, and permanently if not even that size passes, datagrams are limited
//! to [`SAFE_BYTES`]. A peer that answers no probe runs an earlier build; its path counts as
//! full-size until this machine's kernel rejects a datagram.

use std::net::SocketAddr;

use compact::BTreeSet;
use heapless::Vec as FixedVec;
use serde::{Deserialize, Serialize};

use crate::session::PeerId;
use crate::wire::DATA_OVERHEAD;

/// The size that passes any IPv6-capable underlay (MTU 1,280): BASE_PLPMTU of RFC 8899, less 48
/// bytes of IPv6 and UDP.
pub(crate) const SAFE_BYTES: usize = 1_232;
/// A probe small enough to pass wherever a handshake does. It tests whether the peer answers
/// probes.
const SUPPORT_PROBE_BYTES: usize = 64;
/// After this many unanswered support probes, the peer is assumed to run an earlier build.
const SUPPORT_PROBES_MAX: u8 = 3;
/// The assumed size for an earlier build once the kernel has rejected the full size. Pods need
/// 1,280 bytes for IPv6.
const REFUSED_BYTES: usize = 1_280 + DATA_OVERHEAD;
/// Probes of one round.
const PROBES_MAX: usize = 12;

/// The timeout of a round.
const ROUND_TIMEOUT_US: u64 = 1_000_000;
/// After the first reply, how long to wait for the others of the same round.
const SPREAD_US: u64 = 100_000;
/// If the check of the current size is not answered within this time, a new search starts.
const CHECK_TIMEOUT_US: u64 = 300_000;
/// The interval of that check. A shrinking path stalls TCP for about this long.
const CHECK_US: u64 = 1_000_000;
/// The interval for probing a larger size (PMTU_RAISE_TIMER). It is shorter than RFC 8899's 600 s,
/// as probes carry no data.
const RAISE_US: u64 = 10_000_000;
/// A probe that found the socket full is sent again after this.
const FULL_SOCKET_US: u64 = 10_000;

/// What is known of one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PathState {
    /// The pods' largest packets pass, or nothing is known to the contrary.
    Full,
    /// Longest datagram that passes, in bytes of UDP payload.
    Narrow(usize),
    /// Not even `SAFE_BYTES` pass, though shorter ones do.
    TooNarrow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    /// Testing, for the n-th time, whether the peer answers probes.
    DetectSupport(u8),
    /// Checking that the current size still passes.
    Check,
    /// Searching for the largest size between `passes` and `fails`.
    Search,
}

#[derive(Debug, Clone)]
struct Path {
    addr: SocketAddr,
    phase: Phase,
    /// The size in use.
    found: usize,
    /// Whether `found` is confirmed, or confirmation was abandoned.
    settled: bool,
    /// Whether the peer answers probes, which implies that it reassembles pieces.
    answers: bool,
    too_narrow: bool,
    /// Longest size that this search has confirmed; 0 for none.
    passes: usize,
    /// Shortest size that is known not to pass.
    fails: usize,
    /// The sizes of the current round, ascending, and the largest that was answered.
    probed: FixedVec<usize, PROBES_MAX>,
    confirmed: usize,
    /// When the round ends.
    until_us: u64,
    /// When to check the current size again, and when to try a larger one.
    check_us: u64,
    raise_us: u64,
    armed_us: Option<u64>,
}

/// The paths to all peers that had a session.
#[derive(Debug)]
pub(crate) struct Paths {
    full: usize,
    /// By [`PeerId`].
    paths: Vec<Option<Path>>,
    timers: BTreeSet<(u64, PeerId)>,
    changed: bool,
}

impl Paths {
    /// `full`: the datagram of a pod's largest packet.
    pub(crate) fn new(full: usize) -> Self {
        Self { full, paths: Vec::new(), timers: BTreeSet::new(), changed: false }
    }

    /// Drops the paths of removed or moved peers, because their ids are reused.
    pub(crate) fn set_peers(&mut self, endpoint: impl Fn(PeerId) -> Option<SocketAddr>) {
        for (n, slot) in (0..).zip(&mut self.paths) {
            if let Some(path) = slot.take_if(|path| endpoint(PeerId(n)) != Some(path.addr)) {
                path.armed_us.map(|at| self.timers.remove(&(at, PeerId(n))));
                self.changed = true;
            }
        }
    }

    /// Call this when a session is opened or renewed, as the peer may now run a different build.
    pub(crate) fn up(&mut self, now_us: u64, id: PeerId, addr: SocketAddr) {
        let at = usize::from(id.0);
        if self.paths.len() <= at {
            // At most PEERS_MAX.
            self.paths.resize(at + 1, None);
        }
        let Some(slot) = self.paths.get_mut(at) else { return };
        let full = self.full;
        let path = slot.get_or_insert_with(|| Path::new(addr, full));
        if matches!(path.phase, Phase::Idle | Phase::Check) {
            path.begin(Phase::DetectSupport(1));
            self.arm(id, now_us);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// The peers whose paths [`Paths::timer`] may change.
    pub(crate) fn due(&self, now_us: u64) -> impl Iterator<Item = PeerId> {
        self.timers.iter().take_while(move |(at, _)| *at <= now_us).map(|(_, id)| *id)
    }

    /// Ends the rounds that are due and begins the next ones: `probe` is called with each
    /// datagram's size.
    pub(crate) fn timer(&mut self, now_us: u64, probes: &mut Vec<(PeerId, usize)>) {
        while let Some((at, id)) = self.timers.first().copied()
            && at <= now_us
        {
            self.timers.remove(&(at, id));
            let full = self.full;
            let Some(path) = self.get_mut(id) else { continue };
            path.armed_us = None;
            let before = path.state(full);
            if !path.probed.is_empty() && now_us >= path.until_us {
                path.conclude(now_us, full);
            }
            if path.probed.is_empty() {
                path.send_probes(now_us, full);
                probes.extend(path.probed.iter().map(|size| (id, *size)));
            }
            let until_us = (!path.probed.is_empty()).then_some(path.until_us);
            let changed = path.state(full) != before;
            self.changed |= changed;
            if let Some(until_us) = until_us {
                self.arm(id, until_us);
            }
        }
    }

    /// A peer has received a probe of this length.
    pub(crate) fn answered(&mut self, now_us: u64, id: PeerId, len: usize) {
        let Some(path) = self.get_mut(id) else { return };
        // The peer cannot confirm more than was probed.
        let Some(longest) = path.probed.last().copied() else { return };
        path.answers = true;
        path.confirmed = path.confirmed.max(len.min(longest));
        let wait_us = if path.confirmed == longest { 0 } else { SPREAD_US };
        path.until_us = path.until_us.min(now_us + wait_us);
        let until_us = path.until_us;
        self.arm(id, until_us);
    }

    /// Records that the local kernel rejected a datagram of this length, because its own link is
    /// narrower.
    pub(crate) fn refused(&mut self, now_us: u64, id: PeerId, len: usize) {
        let full = self.full;
        let Some(path) = self.get_mut(id) else { return };
        let before = path.state(full);
        path.fails = path.fails.min(len);
        path.probed.retain(|size| *size < len);
        if path.found >= len {
            path.passes = 0;
            path.found = if path.answers { SAFE_BYTES } else { path.assumed(full) };
            if path.answers && !matches!(path.phase, Phase::DetectSupport(_)) {
                path.begin(Phase::Search);
            }
        }
        let again = path.probed.is_empty() && path.phase != Phase::Idle;
        let changed = path.state(full) != before;
        self.changed |= changed;
        if again {
            self.arm(id, now_us);
        }
    }

    /// The probes of a round could not be sent now.
    pub(crate) fn delayed(&mut self, now_us: u64, id: PeerId) {
        let Some(path) = self.get_mut(id) else { return };
        path.probed.clear();
        self.arm(id, now_us + FULL_SOCKET_US);
    }

    /// The largest datagram for a peer. Calling this, for datagrams of [`SAFE_BYTES`] or more,
    /// keeps the path's periodic probing active.
    pub(crate) fn room(&mut self, now_us: u64, id: PeerId) -> usize {
        let Some(path) = self.get_mut(id) else { return SAFE_BYTES };
        let found = path.found;
        if path.phase == Phase::Idle && now_us >= path.check_us {
            path.begin(if path.answers {
                Phase::Check
            } else {
                Phase::DetectSupport(SUPPORT_PROBES_MAX)
            });
            self.arm(id, now_us);
        }
        found
    }

    /// Longest datagram for a peer whose path is known to be narrower than usual.
    pub(crate) fn narrow(&self, id: PeerId) -> Option<usize> {
        let path = self.paths.get(usize::from(id.0))?.as_ref()?;
        (path.state(self.full) != PathState::Full).then_some(path.found)
    }

    /// Whether the peer reassembles pieces.
    pub(crate) fn takes_pieces(&self, id: PeerId) -> bool {
        let path = self.paths.get(usize::from(id.0)).and_then(Option::as_ref);
        path.is_some_and(|path| path.answers)
    }

    /// All paths that are narrower than usual.
    pub(crate) fn states(&self) -> impl Iterator<Item = (SocketAddr, PathState)> {
        let all = self.paths.iter().flatten().map(|path| (path.addr, path.state(self.full)));
        all.filter(|(_, state)| *state != PathState::Full)
    }

    /// Whether [`Paths::states`] has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    fn get_mut(&mut self, id: PeerId) -> Option<&mut Path> {
        self.paths.get_mut(usize::from(id.0))?.as_mut()
    }

    fn arm(&mut self, id: PeerId, at_us: u64) {
        let Some(path) = self.paths.get_mut(usize::from(id.0)).and_then(Option::as_mut) else {
            return;
        };
        if let Some(former) = path.armed_us.replace(at_us) {
            self.timers.remove(&(former, id));
        }
        self.timers.insert((at_us, id));
    }
}

impl Path {
    fn new(addr: SocketAddr, full: usize) -> Self {
        Self {
            addr,
            phase: Phase::Idle,
            found: SAFE_BYTES,
            settled: false,
            answers: false,
            too_narrow: false,
            passes: 0,
            fails: full + 1,
            probed: FixedVec::new(),
            confirmed: 0,
            until_us: 0,
            check_us: 0,
            raise_us: 0,
            armed_us: None,
        }
    }

    fn state(&self, full: usize) -> PathState {
        match self.settled && self.found < full {
            true if self.too_narrow => PathState::TooNarrow,
            true => PathState::Narrow(self.found),
            false => PathState::Full,
        }
    }

    /// Enters a phase and discards outstanding probes.
    fn begin(&mut self, phase: Phase) {
        self.phase = phase;
        self.probed.clear();
    }

    /// Starts a round, if there is anything to probe.
    fn send_probes(&mut self, now_us: u64, full: usize) {
        // There is room for [`PROBES_MAX`].
        let mut send_probes = |size| {
            let _ = self.probed.push(size);
        };
        let mut wait_us = ROUND_TIMEOUT_US;
        match self.phase {
            Phase::Idle => return,
            Phase::DetectSupport(_) => {
                send_probes(SUPPORT_PROBE_BYTES);
                if self.answers {
                    send_probes(self.found);
                } else {
                    // For an earlier build, the local kernel's verdict on these two sizes decides.
                    self.fails = full + 1;
                    send_probes(REFUSED_BYTES);
                    send_probes(full);
                }
            }
            Phase::Check => {
                send_probes(self.found);
                wait_us = CHECK_TIMEOUT_US;
                if self.found < full && now_us >= self.raise_us {
                    self.raise_us = now_us + RAISE_US;
                    self.fails = full + 1;
                    send_probes(self.found + 1);
                }
            }
            Phase::Search if self.passes == 0 => {
                send_probes(SUPPORT_PROBE_BYTES);
                let last = self.fails.saturating_sub(1).max(SAFE_BYTES);
                let step = (last - SAFE_BYTES).div_ceil(PROBES_MAX - 2).max(1);
                (SAFE_BYTES..last).step_by(step).for_each(&mut send_probes);
                send_probes(last);
            }
            Phase::Search => {
                let step = (self.fails - self.passes).div_ceil(PROBES_MAX).max(1);
                // A size known to pass goes first; its reply shows when the others are overdue.
                (self.passes..self.fails).step_by(step).for_each(send_probes);
            }
        }
        self.confirmed = 0;
        self.until_us = now_us + wait_us;
    }

    /// Ends a round; the sizes answered so far pass.
    fn conclude(&mut self, now_us: u64, full: usize) {
        let confirmed = std::mem::take(&mut self.confirmed);
        let lost = self.probed.iter().copied().find(|size| *size > confirmed);
        self.probed.clear();
        match self.phase {
            Phase::Idle => {}
            Phase::DetectSupport(SUPPORT_PROBES_MAX..) if confirmed == 0 => {
                // A peer that used to answer may be unreachable for now, so its size is kept until
                // the next support probe.
                if !std::mem::take(&mut self.answers) {
                    self.found = self.assumed(full);
                }
                self.rest(now_us, RAISE_US);
            }
            Phase::DetectSupport(n) if confirmed == 0 => self.phase = Phase::DetectSupport(n + 1),
            Phase::DetectSupport(_) | Phase::Check if confirmed < self.found.max(SAFE_BYTES) => {
                self.passes = 0;
                self.fails = self.fails.min(lost.unwrap_or(self.fails).max(SAFE_BYTES) + 1);
                self.phase = Phase::Search;
            }
            // No reply at all is an outage, which says nothing about sizes.
            Phase::Search if confirmed == 0 => self.rest(now_us, CHECK_US),
            Phase::Search if confirmed < SAFE_BYTES => {
                (self.found, self.too_narrow) = (SAFE_BYTES, true);
                self.rest(now_us, CHECK_US);
            }
            Phase::DetectSupport(_) | Phase::Check | Phase::Search => {
                self.passes = self.passes.max(confirmed);
                self.fails = lost.unwrap_or(self.fails).max(self.passes + 1);
                (self.found, self.too_narrow) = (self.passes, false);
                self.phase = Phase::Search;
                if self.fails == self.passes + 1 || self.found == full {
                    self.rest(now_us, CHECK_US);
                }
            }
        }
    }

    /// The size for a peer that answers no probe.
    fn assumed(&self, full: usize) -> usize {
        match self.fails {
            fails if fails > full => full,
            fails if fails > REFUSED_BYTES => REFUSED_BYTES,
            _ => SAFE_BYTES,
        }
    }

    fn rest(&mut self, now_us: u64, check_us: u64) {
        self.phase = Phase::Idle;
        self.settled = true;
        self.check_us = now_us + check_us;
    }
}

#[cfg(test)]
mod tests;
