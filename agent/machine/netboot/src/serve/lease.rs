//! The addresses and options of a full DHCP server. No IO.
//!
//! The server usually runs only while machines boot, so nodes get infinite leases (RFC 2131's
//! "automatic allocation"). These are stored, and survive a restart of the server.

use super::dhcp::Mac;
use std::{net::Ipv4Addr, time::Duration};

use compact::BTreeMap;

/// Addresses one range may have. Larger ranges are refused.
pub const POOL_MAX: usize = 4096;
/// Beyond this many leases, none is renewed that the server has no record of.
const LEASES_MAX: usize = 2 * POOL_MAX;
/// The default lease time.
pub const LEASE: Duration = Duration::from_secs(3600);
/// The lease time of a node.
pub const INFINITE: Duration = Duration::MAX;
/// How long an offered address stays reserved.
pub const OFFER: Duration = Duration::from_secs(60);
/// How long an address that was found in use is not offered.
const CONFLICT: Duration = Duration::from_secs(3600);

/// What clients get beside an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    pub router: Option<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    pub ntp: Vec<Ipv4Addr>,
    /// The lease time of other clients than nodes. All clients renew after half of it.
    pub lease: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self { router: None, dns: Vec::new(), ntp: Vec::new(), lease: LEASE }
    }
}

impl Options {
    /// Options 3, 6 and 42 of RFC 2132, unless they are empty.
    pub(super) fn servers(&self) -> impl Iterator<Item = (u8, Vec<u8>)> {
        [(3, self.router.as_slice()), (6, &self.dns), (42, &self.ntp)]
            .into_iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(code, list)| (code, list.iter().flat_map(Ipv4Addr::octets).collect()))
    }

    /// The lease time, T1 and T2. An infinite lease is renewed too: that brings changed options to
    /// the node, and tells a server without its records which addresses are taken.
    pub(super) fn times(&self, length: Duration) -> [(u8, Vec<u8>); 3] {
        // The largest number means infinity (RFC 2131, 3.3).
        let seconds = |time: Duration| u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
        [(51, length), (58, self.lease / 2), (59, self.lease * 7 / 8)]
            .map(|(code, time)| (code, seconds(time).to_be_bytes().to_vec()))
    }
}

/// An address range and its leases.
#[derive(Debug, Clone)]
pub struct Pool {
    first: u32,
    last: u32,
    /// Fixed addresses with their machines; `None` for those that nobody gets.
    reserved: BTreeMap<Ipv4Addr, Option<Mac>>,
    /// The client and the end of each offer or lease; no client for an address found in use.
    lent: BTreeMap<Ipv4Addr, (Option<Mac>, Duration)>,
}

/// An address range that cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PoolError {
    /// The text is not two IPv4 addresses with a dash between them.
    #[error("{text:?} is not an address range such as 10.0.0.100-10.0.0.199")]
    Form { text: String },
    /// The range is reversed or too large.
    #[error("{text:?} must have 1 to {} addresses, with the lower address first", POOL_MAX)]
    Size { text: String },
}

impl Pool {
    /// `10.0.0.100-10.0.0.199`.
    ///
    /// # Errors
    /// The text is not a range, or has more than [`POOL_MAX`] addresses.
    pub fn parse(text: &str) -> Result<Self, PoolError> {
        let (first, last) = text
            .split_once('-')
            .and_then(|(a, b)| {
                Some((a.trim().parse::<Ipv4Addr>().ok()?, b.trim().parse::<Ipv4Addr>().ok()?))
            })
            .ok_or_else(|| PoolError::Form { text: text.to_owned() })?;
        let (first, last) = (u32::from(first), u32::from(last));
        if first > last || (last - first) as usize >= POOL_MAX {
            return Err(PoolError::Size { text: text.to_owned() });
        }
        Ok(Self { first, last, reserved: BTreeMap::new(), lent: BTreeMap::new() })
    }

    /// First and last address.
    #[must_use]
    pub fn ends(&self) -> (Ipv4Addr, Ipv4Addr) {
        (self.first.into(), self.last.into())
    }

    /// Keeps an address, within the range or not, for one machine.
    pub fn reserve(&mut self, address: Ipv4Addr, mac: Mac) {
        self.reserved.insert(address, Some(mac));
    }

    /// Keeps an address from all machines, unless it is reserved for one.
    pub fn exclude(&mut self, address: Ipv4Addr) {
        self.reserved.entry(address).or_insert(None);
    }

    /// The infinite leases, in order of their addresses.
    pub fn permanent(&self) -> impl Iterator<Item = (Ipv4Addr, Mac)> + '_ {
        let infinite = self.lent.iter().filter(|(_, (_, until))| *until == INFINITE);
        infinite.filter_map(|(address, (mac, _))| Some((*address, (*mac)?)))
    }

    /// Adds an infinite lease of an earlier run. It may lie outside today's range.
    pub fn restore(&mut self, address: Ipv4Addr, mac: Mac) {
        self.lent.insert(address, (Some(mac), INFINITE));
    }

    /// The machine's fixed address.
    #[must_use]
    pub fn fixed(&self, mac: Mac) -> Option<Ipv4Addr> {
        self.reserved.iter().find(|(_, own)| **own == Some(mac)).map(|(address, _)| *address)
    }

    /// The address to offer a machine: its fixed one, the one it has or had, the one it wants, or a
    /// free one. The choice among free ones starts at a hash of the hardware address, so that a
    /// server without its records mostly chooses the same again.
    #[must_use]
    pub fn choose(&self, now: Duration, mac: Mac, wanted: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        let is_free = |address: &Ipv4Addr| self.is_free(now, *address, mac);
        let had = self.lent.iter().filter(|(_, (own, _))| *own == Some(mac)).map(|(a, _)| *a);
        let size = self.last - self.first + 1;
        let start = hash(mac) % size;
        let range = (0..size).map(|n| Ipv4Addr::from(self.first + (start + n) % size));
        self.fixed(mac).or_else(|| had.chain(wanted).chain(range).find(is_free))
    }

    /// Reserves the address of [`Pool::choose`] for a while.
    pub fn offer(&mut self, now: Duration, mac: Mac, wanted: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        let chosen = self.choose(now, mac, wanted)?;
        let own = self.lent.get(&chosen).filter(|(own, _)| *own == Some(mac));
        let until = own.map_or(now, |(_, until)| *until).max(now + OFFER);
        self.lent.insert(chosen, (Some(mac), until));
        Some(chosen)
    }

    /// The machine that has a current offer or lease of this address.
    #[must_use]
    pub fn holder(&self, now: Duration, address: Ipv4Addr) -> Option<Mac> {
        self.lent.get(&address).filter(|(_, until)| *until >= now)?.0
    }

    /// Leases a requested address; `false` if it is in use or outside the pool.
    pub fn take(&mut self, now: Duration, mac: Mac, address: Ipv4Addr, length: Duration) -> bool {
        let other = self.holder(now, address).is_some_and(|holder| holder != mac);
        let fits = !other && self.is_free(now, address, mac);
        if fits {
            self.lend(mac, address, now.saturating_add(length));
        }
        fits
    }

    /// Renews a node's lease, unless another machine has one of that address. A running node cannot
    /// change its address, so neither a new range nor lost records take it away.
    pub fn renew_node(&mut self, now: Duration, mac: Mac, address: Ipv4Addr) -> bool {
        let has_room = self.lent.len() < LEASES_MAX;
        let fits = self.holder(now, address).map_or(has_room, |holder| holder == mac);
        if fits {
            self.lend(mac, address, INFINITE);
        }
        fits
    }

    fn lend(&mut self, mac: Mac, address: Ipv4Addr, until: Duration) {
        // The short lease of a node's firmware does not replace the node's own.
        if self.lent.get(&address) != Some(&(Some(mac), INFINITE)) {
            self.release(mac);
            self.lent.insert(address, (Some(mac), until));
        }
    }

    pub fn release(&mut self, mac: Mac) {
        self.lent.retain(|_, (m, _)| *m != Some(mac));
    }

    /// Withholds an address meant for `mac` for a while, because it was found in use.
    pub fn decline(&mut self, now: Duration, mac: Mac, address: Ipv4Addr) {
        if self.is_free(now, address, mac) {
            self.lent.insert(address, (None, now + CONFLICT));
        }
    }

    fn is_free(&self, now: Duration, address: Ipv4Addr, mac: Mac) -> bool {
        let lent = self.lent.get(&address);
        let is_kept = lent == Some(&(Some(mac), INFINITE));
        match self.reserved.get(&address) {
            Some(Some(own)) => *own == mac,
            _ if is_kept => true,
            Some(None) => false,
            None => {
                (self.first..=self.last).contains(&u32::from(address))
                    && lent.is_none_or(|(holder, until)| *holder == Some(mac) || *until < now)
            }
        }
    }
}

/// FNV-1a.
fn hash(mac: Mac) -> u32 {
    mac.0.iter().fold(0x811c_9dc5, |h, byte| (h ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mac(n: u8) -> Mac {
        Mac([2, 0, 0, 0, 0, n])
    }

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn each_machine_keeps_its_address() {
        let mut pool = Pool::parse("10.0.0.10-10.0.0.12").unwrap();
        let three: Vec<_> = (1..=3).map(|n| pool.offer(s(0), mac(n), None).unwrap()).collect();
        assert!(three[0] != three[1] && three[1] != three[2] && three[0] != three[2]);
        assert_eq!(pool.offer(s(1), mac(4), None), None, "a full range offers nothing");
        assert!(pool.take(s(1), mac(1), three[0], LEASE));
        assert!(!pool.take(s(1), mac(4), three[0], LEASE), "another's");
        assert!(!pool.take(s(1), mac(4), Ipv4Addr::new(10, 0, 0, 13), LEASE), "not ours");
        // Offers that were not taken end; leases do not yet.
        let late = pool.offer(s(62), mac(4), None).unwrap();
        assert_ne!(late, three[0]);
        assert_eq!(pool.offer(s(3000), mac(1), None), Some(three[0]));
        pool.release(mac(1));
        assert!(pool.take(s(3000), mac(5), three[0], LEASE));
    }

    #[test]
    fn reserved_and_declined_addresses_are_not_offered() {
        let mut pool = Pool::parse("10.0.0.10-10.0.0.11").unwrap();
        pool.reserve(Ipv4Addr::new(10, 0, 0, 10), mac(9));
        pool.reserve(Ipv4Addr::new(10, 0, 0, 50), mac(8));
        assert_eq!(pool.offer(s(0), mac(8), None), Some(Ipv4Addr::new(10, 0, 0, 50)));
        let eleven = Ipv4Addr::new(10, 0, 0, 11);
        assert_eq!(pool.offer(s(0), mac(1), Some(Ipv4Addr::new(10, 0, 0, 10))), Some(eleven));
        pool.decline(s(1), mac(1), eleven);
        assert_eq!(pool.offer(s(2), mac(1), None), None);
        assert_eq!(pool.offer(s(4000), mac(1), None), Some(eleven));
    }

    #[test]
    fn bad_ranges_are_named() {
        for bad in ["", "10.0.0.1", "10.0.0.9-10.0.0.1", "10.0.0.0-10.1.0.0", "a-b"] {
            assert!(Pool::parse(bad).is_err(), "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_address_is_leased_twice(steps in proptest::collection::vec((0u8..6, 0u8..8, 0u64..100), 1..200)) {
            let mut pool = Pool::parse("10.0.0.10-10.0.0.13").unwrap();
            let mut held = compact::BTreeMap::<Ipv4Addr, (Mac, Duration)>::new();
            let mut now = Duration::ZERO;
            for (what, who, later) in steps {
                now += s(later);
                let who = mac(who);
                match what {
                    0 => { pool.release(who); held.retain(|_, (m, _)| *m != who); }
                    _ => if let Some(address) = pool.offer(now, who, None)
                        && pool.take(now, who, address, LEASE) {
                        if let Some((other, until)) = held.get(&address) {
                            proptest::prop_assert!(*other == who || *until < now);
                        }
                        held.retain(|_, (m, _)| *m != who);
                        held.insert(address, (who, now + LEASE));
                    }
                }
            }
        }
    }
}
