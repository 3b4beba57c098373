//! Allocates pod addresses from the node's prefixes.
//!
//! Other nodes map an address to an app, for network policy and for services, and learn late that a
//! pod has ended. So a released address is quarantined, and no other app gets it meanwhile. Its own
//! app may: a stale mapping still names the right app, as when a container restarts in its pod.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr};

use compact::BTreeMap;

use super::{PodAddr, Prefix4, Prefix6};
use crate::Error;

/// Pods of one node: host numbers 2 to 254 of its /24 (0 and 255 are misread by old software, 1 is
/// the gateway).
pub const PODS_MAX: usize = 253;
/// A released address is quarantined this long.
pub const REUSE_AFTER_US: u64 = 60_000_000;
/// With this many addresses in quarantine, an app reuses them instead of taking more. A subnet has
/// that many beyond a node's 250 pods, so one app's churn leaves an address for every other pod.
const QUARANTINED_PER_APP_MAX: usize = 3;
/// With no more free addresses than this, every app reuses its own first.
const SCARCE: usize = PODS_MAX / 2;

const FIRST: u8 = 2;
const LAST: u8 = 254;

/// Allocates unused addresses first, then those released longest ago. An IPv6 address also contains
/// an allocation counter, so it is never reused.
#[derive(Debug)]
pub struct PodAddresses {
    prefix4: Prefix4,
    prefix6: Prefix6,
    in_use: BTreeMap<u8, PodAddr>,
    free: VecDeque<Free>,
    generation: u32,
    /// The replica that each of these is reserved for. Others get one only if nothing else is left.
    kept: BTreeMap<u8, Box<str>>,
}

#[derive(Debug)]
struct Free {
    host: u8,
    /// The end of its quarantine.
    from_us: u64,
    /// The app whose pod had it last.
    app: Box<str>,
}

impl PodAddresses {
    /// An empty table for the node's prefixes.
    pub fn new(prefix4: Prefix4, prefix6: Prefix6) -> Self {
        let free = (FIRST..=LAST).map(|host| Free { host, from_us: 0, app: "".into() }).collect();
        Self {
            prefix4,
            prefix6,
            in_use: BTreeMap::new(),
            free,
            generation: 0,
            kept: BTreeMap::new(),
        }
    }

    /// Marks an address that a running pod has (after a restart of the agent). `false` if it is
    /// outside of the prefixes or already in use; nothing changes then.
    pub fn restore(&mut self, addr: PodAddr) -> bool {
        let host = addr.ip4.octets()[3];
        let number = low32(addr.ip6);
        let fits = self.prefix4.contains(addr.ip4)
            && self.prefix6.contains(addr.ip6)
            && (FIRST..=LAST).contains(&host)
            && number & 0xff == u32::from(host);
        if !fits || self.in_use.contains_key(&host) {
            return false;
        }
        self.free.retain(|free| free.host != host);
        self.generation = self.generation.max(number >> 8);
        self.in_use.insert(host, addr);
        true
    }

    /// Allocates an address that is not in quarantine.
    ///
    /// # Errors
    /// [`Error::AddressesExhausted`] when all [`PODS_MAX`] are in use or in quarantine.
    pub fn allocate(&mut self, now_us: u64) -> Result<PodAddr, Error> {
        self.allocate_for(now_us, "")
    }

    /// Allocates an address for a pod of `app`, which may be one that the app has released.
    ///
    /// # Errors
    /// [`Error::AddressesExhausted`] when all are in use or in quarantine after other apps.
    pub fn allocate_for(&mut self, now_us: u64, app: &str) -> Result<PodAddr, Error> {
        let at = self.choose(now_us, app, false).or_else(|| self.choose(now_us, app, true));
        self.take(at).inspect(|addr| _ = self.kept.remove(&addr.ip4.octets()[3]))
    }

    fn choose(&self, now_us: u64, app: &str, may_be_kept: bool) -> Option<usize> {
        let is_open = |free: &Free| may_be_kept || !self.kept.contains_key(&free.host);
        let is_own = |free: &Free| free.from_us > now_us && *free.app == *app && is_open(free);
        let is_usable = |free: &Free| free.from_us <= now_us && is_open(free);
        let own = self.free.iter().filter(|free| is_own(free)).count();
        let usable = self.free.iter().filter(|free| is_usable(free)).count();
        if own == 0 || (own < QUARANTINED_PER_APP_MAX && usable > SCARCE) {
            return self.free.iter().position(is_usable);
        }
        // Taking the oldest would renew each quarantine in turn, and none would ever end.
        self.free.iter().rposition(is_own)
    }

    /// Allocates the address that is [kept](Self::keep) for a replica, if it is free.
    pub fn allocate_kept(&mut self, replica: &str) -> Option<PodAddr> {
        let (host, _) = self.kept.iter().find(|(_, name)| ***name == *replica)?;
        self.take(self.free.iter().position(|free| free.host == *host)).ok()
    }

    /// Reserves an address for a replica, instead of any other. Returns whether that is new.
    pub fn keep(&mut self, ip4: Ipv4Addr, replica: &str) -> bool {
        let host = ip4.octets()[3];
        let is_new = self.prefix4.contains(ip4)
            && self.kept.get(&host).is_none_or(|name| **name != *replica);
        if is_new {
            self.retain_kept(&|name| name != replica);
            self.kept.insert(host, replica.into());
        }
        is_new
    }

    pub fn retain_kept(&mut self, is_wanted: &dyn Fn(&str) -> bool) {
        self.kept.retain(|_, replica| is_wanted(replica));
    }

    pub fn kept(&self) -> impl Iterator<Item = (Ipv4Addr, &str)> {
        self.kept.iter().map(|(host, replica)| (self.address4(*host), &**replica))
    }

    /// When [`allocate_for`](Self::allocate_for) will succeed, unless an address is released or
    /// taken first. `None` if all are in use.
    pub fn available_at_us(&self, app: &str) -> Option<u64> {
        self.free.iter().map(|free| if *free.app == *app { 0 } else { free.from_us }).min()
    }

    fn take(&mut self, at: Option<usize>) -> Result<PodAddr, Error> {
        let Some(free) = at.and_then(|at| self.free.remove(at)) else {
            let free_at_us = self.free.iter().map(|free| free.from_us).min();
            return Err(Error::AddressesExhausted { free_at_us });
        };
        // 24 bits: wraps after 16 million pods on one node, to addresses long forgotten.
        self.generation = (self.generation + 1) & 0x00ff_ffff;
        let number = self.generation << 8 | u32::from(free.host);
        let addr = PodAddr {
            ip4: self.address4(free.host),
            ip6: Ipv6Addr::from_bits(self.prefix6.network().to_bits() | u128::from(number)),
        };
        self.in_use.insert(free.host, addr);
        Ok(addr)
    }

    /// Releases the address of a pod of `app`. Returns `false` if it was not in use.
    pub fn release(&mut self, now_us: u64, addr: PodAddr, app: &str) -> bool {
        let host = addr.ip4.octets()[3];
        if self.in_use.get(&host) != Some(&addr) {
            return false;
        }
        self.in_use.remove(&host);
        let from_us = now_us.saturating_add(REUSE_AFTER_US);
        self.free.push_back(Free { host, from_us, app: app.into() });
        true
    }

    /// Moves an address that was used before this table existed to the end of the free list.
    pub fn give_last(&mut self, ip4: Ipv4Addr) {
        if let Some(free) = self.remove_free(ip4) {
            self.free.push_back(free);
        }
    }

    /// The same, and keeps it from other apps than `app` until that time.
    pub fn quarantine(&mut self, ip4: Ipv4Addr, app: &str, until_us: u64) {
        if let Some(free) = self.remove_free(ip4) {
            self.free.push_back(Free { from_us: until_us, app: app.into(), ..free });
        }
    }

    fn remove_free(&mut self, ip4: Ipv4Addr) -> Option<Free> {
        let at = self.free.iter().position(|free| self.address4(free.host) == ip4)?;
        self.free.remove(at)
    }

    /// The free addresses in allocation order.
    pub fn free(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.free.iter().map(|free| self.address4(free.host))
    }

    /// The addresses in quarantine, each with its app and the end of that.
    pub fn quarantined(&self, now_us: u64) -> impl Iterator<Item = (Ipv4Addr, &str, u64)> {
        let quarantined = self.free.iter().filter(move |free| free.from_us > now_us);
        quarantined.map(|free| (self.address4(free.host), &*free.app, free.from_us))
    }

    fn address4(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.prefix4.network().to_bits() | u32::from(host))
    }

    /// The addresses in use, by host number.
    pub fn in_use(&self) -> impl Iterator<Item = PodAddr> + '_ {
        self.in_use.values().copied()
    }
}

fn low32(addr: Ipv6Addr) -> u32 {
    let o = addr.octets();
    u32::from_be_bytes([o[12], o[13], o[14], o[15]])
}
