//! Path MTU discovery by probing (RFC 8899).
//!
//! ```text
//!             bulk traffic                acked
//!   Safe ──────────────────────▶ Probing ──────▶ Found(size)
//!     ▲                            │  ▲              │
//!     │    no size left; retry     │  └─ next lower ─┤  the kernel refuses that length,
//!     └──── much later ────────────┘     size        ┘  or long frames are not acked
//! ```
//!
//! There are no timers: a path is probed only during bulk traffic, and long frames periodically
//! request an ack. Until a size is confirmed, and for all other traffic, frames stay within
//! [`PACKET_SAFE_BYTES`]. Only longer frames set "don't fragment", so a very narrow path may
//! fragment safe-sized frames, while oversized ones are lost and detected.

use std::net::SocketAddr;

use compact::BTreeMap;

use crate::config::{PACKET_MAX_BYTES, PACKET_SAFE_BYTES};
use crate::member::Nid;

/// Probe sizes, largest first: jumbo frames (9,000), Ethernet (1,500) and common tunnels (1,420 and
/// 1,360), each minus 48 bytes of IPv6 and UDP.
const SIZES: [usize; 4] = [PACKET_MAX_BYTES, 1_452, 1_372, 1_312];
/// Tracked paths. The least recently used is evicted and restarts from the safe size.
const PATHS_MAX: usize = 256;
/// The ack timeout, and the minimum interval between unanswered ack requests.
const ACK_TIMEOUT_US: u64 = 500_000;
/// Probing starts after this many full frames to one peer, each within [`BULK_US`] of the previous
/// one.
const BULK_FRAMES: u32 = 16;
const BULK_US: u64 = 1_000_000;
/// Consecutive missed acks after which a size is given up.
const MISSED_MAX: u32 = 2;
/// Interval at which larger sizes are tried again.
const REPROBE_US: u64 = 600_000_000;

/// The path to one peer.
#[derive(Debug, Clone, Copy)]
struct Path {
    addr: SocketAddr,
    /// The confirmed size; initially the safe size.
    found: usize,
    /// Index of the next size in [`SIZES`]; past the end if none is left.
    next: usize,
    /// Consecutive missed acks.
    missed: u32,
    /// When the outstanding ack was requested.
    requested_us: Option<u64>,
    /// When the search restarts.
    reprobe_us: u64,
    /// Recent full frames, the last at `used_us`.
    full: u32,
    used_us: u64,
}

/// The path MTUs of peers that have received bulk traffic.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    paths: BTreeMap<Nid, Path>,
}

impl Paths {
    /// Records a full frame to a peer and returns the frame limit for its path.
    pub(crate) fn bulk_limit(&mut self, nid: Nid, addr: SocketAddr, now_us: u64) -> usize {
        if !self.paths.contains_key(&nid) && self.paths.len() >= PATHS_MAX {
            let oldest = self.paths.iter().min_by_key(|(nid, p)| (p.used_us, **nid));
            if let Some(nid) = oldest.map(|(nid, _)| *nid) {
                self.paths.remove(&nid);
            }
        }
        let path = self.paths.entry(nid).or_insert_with(|| Path::new(addr, now_us));
        if path.addr != addr || now_us >= path.reprobe_us {
            let found = if path.addr == addr { path.found } else { PACKET_SAFE_BYTES };
            *path = Path { found, ..Path::new(addr, now_us) };
        }
        let goes_on = now_us < path.used_us + BULK_US;
        path.full = if goes_on { path.full.saturating_add(1) } else { 1 };
        path.used_us = now_us;
        path.check_timeout(now_us);
        path.found
    }

    /// Returns the padded size if a long frame should request an ack. An ack for a shorter frame
    /// would not confirm the path MTU.
    pub(crate) fn ack_request_size(&mut self, nid: Nid, now_us: u64) -> Option<usize> {
        let path = self.paths.get_mut(&nid)?;
        if path.found <= PACKET_SAFE_BYTES || path.requested_us.is_some() {
            return None;
        }
        path.requested_us = Some(now_us);
        Some(path.found)
    }

    /// Returns a larger size to try now in a dedicated probe frame.
    pub(crate) fn probe(&mut self, nid: Nid, now_us: u64) -> Option<usize> {
        let path = self.paths.get_mut(&nid)?;
        let size = SIZES.get(path.next).copied().filter(|size| *size > path.found)?;
        if path.requested_us.is_some() || path.full < BULK_FRAMES {
            return None;
        }
        path.requested_us = Some(now_us);
        Some(size)
    }

    /// Handles the ack of a probe of `len` bytes.
    pub(crate) fn answered(&mut self, nid: Nid, len: usize) {
        let Some(path) = self.paths.get_mut(&nid).filter(|p| len >= p.found) else { return };
        path.requested_us = None;
        path.missed = 0;
        // Never accept more than was probed, whatever the peer claims.
        if SIZES.get(path.next).is_some_and(|size| *size <= len) {
            path.found = path.found.max(SIZES.get(path.next).copied().unwrap_or(0));
        }
    }

    /// Handles EMSGSIZE: the local link is too narrow for this length.
    pub(crate) fn refused(&mut self, addr: SocketAddr, len: usize) {
        for path in self.paths.values_mut().filter(|p| p.addr == addr) {
            path.requested_us = None;
            while SIZES.get(path.next).is_some_and(|size| *size >= len) {
                path.step_down();
            }
        }
    }
}

impl Path {
    fn new(addr: SocketAddr, now_us: u64) -> Path {
        let reprobe_us = now_us + REPROBE_US;
        let found = PACKET_SAFE_BYTES;
        let (next, missed, requested_us, full) = (0, 0, None, 0);
        Path { addr, found, next, missed, requested_us, reprobe_us, full, used_us: now_us }
    }

    /// Counts an overdue ack as missed.
    fn check_timeout(&mut self, now_us: u64) {
        if self.requested_us.is_none_or(|at| now_us < at + ACK_TIMEOUT_US) {
            return;
        }
        self.requested_us = None;
        self.missed += 1;
        if self.missed >= MISSED_MAX {
            self.step_down();
        }
    }

    fn step_down(&mut self) {
        self.found = PACKET_SAFE_BYTES;
        self.next = (self.next + 1).min(SIZES.len());
        self.missed = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    /// Uses a path of MTU `carries` every 100 ms. Returns the final size and the number of lost
    /// frames.
    fn settle(paths: &mut Paths, from_us: u64, carries: usize, time_us: u64) -> (usize, usize) {
        let (nid, mut lost, mut found) = (Nid(7), 0, 0);
        for now_us in (from_us..from_us + time_us).step_by(100_000) {
            for _ in 0..BULK_FRAMES {
                found = paths.bulk_limit(nid, addr(1), now_us);
            }
            let asked = paths.ack_request_size(nid, now_us).or_else(|| paths.probe(nid, now_us));
            lost += usize::from(found > carries);
            if let Some(size) = asked {
                lost += usize::from(size > carries && size != found);
                if size <= carries {
                    paths.answered(nid, size);
                }
            }
        }
        (found, lost)
    }

    #[test]
    fn the_longest_size_that_passes_is_found_with_few_losses() {
        for (carries, expected) in
            [(9_000, 8_952), (1_472, 1_452), (1_400, 1_372), (1_320, 1_312), (1_280, 1_232)]
        {
            let (found, lost) = settle(&mut Paths::default(), 0, carries, 10 * S);
            assert_eq!(found, expected, "over {carries}");
            assert!(lost <= SIZES.len() * 2, "{lost} lost over {carries}");
        }
    }

    #[test]
    fn a_path_that_becomes_a_black_hole_is_left_within_two_seconds() {
        let mut paths = Paths::default();
        assert_eq!(settle(&mut paths, 0, 9_000, S).0, 8_952);
        let (found, _) = settle(&mut paths, S, 1_300, 2 * S);
        assert_eq!(found, PACKET_SAFE_BYTES);
        // Larger sizes are not retried for ten minutes.
        settle(&mut paths, 3 * S, 1_300, 6 * S);
        assert_eq!(settle(&mut paths, 9 * S, 1_300, 60 * S), (PACKET_SAFE_BYTES, 0));
        assert_eq!(settle(&mut paths, 602 * S, 9_000, S).0, 8_952, "then it is");
    }

    #[test]
    fn emsgsize_skips_a_size_at_once() {
        let mut paths = Paths::default();
        for _ in 1..BULK_FRAMES {
            paths.bulk_limit(Nid(7), addr(1), 0);
        }
        assert_eq!(paths.probe(Nid(7), 0), None, "that little is not worth it");
        paths.bulk_limit(Nid(7), addr(1), 0);
        assert_eq!(paths.probe(Nid(7), 0), Some(8_952));
        assert_eq!(paths.probe(Nid(7), 1), None, "one at a time");
        paths.refused(addr(1), 8_952);
        paths.refused(addr(2), 100);
        assert_eq!(paths.probe(Nid(7), 2), Some(1_452));
        paths.answered(Nid(7), 65_000);
        assert_eq!(paths.bulk_limit(Nid(7), addr(1), 3), 1_452, "not what was only claimed");
        paths.refused(addr(1), 1_452);
        assert_eq!(paths.bulk_limit(Nid(7), addr(1), 4), PACKET_SAFE_BYTES);
        // Another address is another path.
        for _ in 0..BULK_FRAMES {
            assert_eq!(paths.bulk_limit(Nid(7), addr(9), 5), PACKET_SAFE_BYTES);
        }
        assert_eq!(paths.probe(Nid(7), 5), Some(8_952));
    }

    #[test]
    fn table_is_bounded_and_unsolicited_acks_are_ignored() {
        let mut paths = Paths::default();
        for n in 0..1_000u64 {
            paths.bulk_limit(Nid(n), addr(1), n);
        }
        assert_eq!(paths.paths.len(), PATHS_MAX);
        assert!(paths.paths.contains_key(&Nid(999)) && !paths.paths.contains_key(&Nid(0)));
        paths.answered(Nid(5_000), 9_000);
        paths.answered(Nid(999), 1_300);
        assert_eq!(paths.bulk_limit(Nid(999), addr(1), 2_000), PACKET_SAFE_BYTES);
    }
}
