//! Request rates per route and client, by the generic cell rate algorithm.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddrV4};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use compact::BTreeMap;
use limits::{Holder, Limit, Reading, client_network};

use crate::options::RateLimit;
use crate::pages::Page;
use crate::routes::Route;

/// Clients with recent requests. Beyond that, a route may still have an equal part of this number,
/// and its further clients share one allowance.
const CLIENTS_MAX: usize = 65_536;
/// A full table is searched for expired entries at most this often.
const SWEEP_US: u64 = 1_000_000;
/// Any table is searched this often, so that its reading counts few expired entries.
const IDLE_SWEEP_US: u64 = 10_000_000;

pub(crate) struct Rates {
    started: Instant,
    hasher: RandomState,
    table: Mutex<Table>,
}

struct Table {
    /// By route and client, the time at which its allowance is whole again.
    full_at_us: HashMap<(u64, Option<IpAddr>), u64>,
    /// The number of entries of each route.
    sizes: BTreeMap<u64, usize>,
    swept_us: u64,
    reading: Reading,
}

impl Default for Table {
    fn default() -> Self {
        let reading = Reading::new(Limit::IngressRateClients, CLIENTS_MAX);
        Self { full_at_us: HashMap::new(), sizes: BTreeMap::new(), swept_us: 0, reading }
    }
}

impl Default for Rates {
    fn default() -> Self {
        Self { started: Instant::now(), hasher: RandomState::new(), table: Mutex::default() }
    }
}

impl Rates {
    /// Counts a request. All host names of an app's path share one allowance.
    pub(crate) fn take(&self, route: &Route, ip: IpAddr, limit: RateLimit) -> Result<(), Page> {
        let route = (self.hasher.hash_one((&route.app, &route.path, limit.interval_us)), route.to);
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.take(self.started.elapsed().as_micros() as u64, route, client_network(ip), limit)
    }

    pub(crate) fn reading(&self) -> Reading {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.sweep(self.started.elapsed().as_micros() as u64, IDLE_SWEEP_US);
        Reading { used: table.full_at_us.len() as u64, ..table.reading.clone() }
    }
}

impl Table {
    /// Removes the expired entries, unless that was done within the interval.
    fn sweep(&mut self, now_us: u64, interval_us: u64) {
        if now_us < self.swept_us + interval_us {
            return;
        }
        self.swept_us = now_us;
        for ((route, _), _) in self.full_at_us.extract_if(|_, at_us| *at_us <= now_us) {
            self.sizes.get_mut(&route).into_iter().for_each(|size| *size -= 1);
        }
        self.sizes.retain(|_, size| *size > 0);
    }

    fn has_room(&self, route: u64, ip: IpAddr) -> bool {
        self.full_at_us.len() < CLIENTS_MAX
            || self.sizes.get(&route).is_none_or(|size| size * self.sizes.len() < CLIENTS_MAX)
            || self.full_at_us.contains_key(&(route, Some(ip)))
    }

    fn take(
        &mut self,
        now_us: u64,
        (route, port): (u64, SocketAddrV4),
        ip: IpAddr,
        limit: RateLimit,
    ) -> Result<(), Page> {
        if self.full_at_us.len() >= CLIENTS_MAX {
            self.sweep(now_us, SWEEP_US);
        }
        let has_room = self.has_room(route, ip);
        if !has_room {
            self.reading.refuse(Holder::Port { port, client: None });
        }
        let entry = self.full_at_us.entry((route, has_room.then_some(ip)));
        let full_at_us = entry.or_insert_with(|| {
            *self.sizes.entry(route).or_default() += 1;
            0
        });
        let debt_us = full_at_us.saturating_sub(now_us) + limit.interval_us;
        match debt_us.saturating_sub(limit.interval_us.saturating_mul(limit.burst.into())) {
            0 => *full_at_us = now_us + debt_us,
            wait_us => return Err(Page::TooManyRequests { wait_s: wait_us.div_ceil(1_000_000) }),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LIMIT: RateLimit = RateLimit { interval_us: 2_000_000, burst: 3 };

    fn route(n: u8) -> (u64, SocketAddrV4) {
        (n.into(), SocketAddrV4::new([10, 191, 0, n].into(), 80))
    }

    #[test]
    fn a_client_gets_its_burst_and_then_the_rate() {
        let mut table = Table::default();
        let mut take = |now_s: u64, client| {
            table.take(now_s * 1_000_000, route(1), Ipv4Addr::from_bits(client).into(), LIMIT)
        };
        assert_eq!([take(9, 1), take(9, 1), take(9, 1), take(9, 2)], [Ok(()); 4]);
        assert_eq!(take(9, 1), Err(Page::TooManyRequests { wait_s: 2 }));
        assert_eq!([take(11, 1), take(12, 1)], [Ok(()), Err(Page::TooManyRequests { wait_s: 1 })]);
    }

    #[test]
    fn a_full_table_neither_grows_nor_lets_everyone_pass() {
        let mut table = Table::default();
        let mut take =
            |now_us, n| table.take(now_us, route(1), Ipv4Addr::from_bits(n).into(), LIMIT);
        let passed = (0..70_000).filter(|client| take(0, *client).is_ok()).count();
        assert_eq!(passed, CLIENTS_MAX + 3);
        assert_eq!(take(3_000_000, 80_000), Ok(()));
        assert_eq!(table.full_at_us.len(), 2);
    }

    #[test]
    fn the_clients_of_one_route_take_no_allowance_from_those_of_another() {
        let mut table = Table::default();
        let mut passed = |n, clients| {
            let take =
                |ip: &u32| table.take(0, route(n), Ipv4Addr::from_bits(*ip).into(), LIMIT).is_ok();
            (0..clients).filter(take).count()
        };
        assert_eq!([passed(1, 70_000), passed(2, 5_000)], [CLIENTS_MAX + 3, 5_000]);
        assert_eq!(table.reading.refused, 70_000 - CLIENTS_MAX as u64);
        assert_eq!(table.reading.holder, Some(Holder::Port { port: route(1).1, client: None }));
        table.sweep(IDLE_SWEEP_US, IDLE_SWEEP_US);
        assert!(table.full_at_us.is_empty() && table.sizes.is_empty());
    }
}
