//! Request rates per route and client, by the generic cell rate algorithm.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::options::{RateLimit, client_network};
use crate::pages::Page;
use crate::routes::Route;

/// Clients with recent requests. Further ones share one allowance per route.
const CLIENTS_MAX: usize = 65_536;
/// A full table is searched for expired entries at most this often.
const SWEEP_US: u64 = 1_000_000;

pub(crate) struct Rates {
    started: Instant,
    hasher: RandomState,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// By route and client, the time at which its allowance is whole again.
    full_at_us: HashMap<(u64, Option<IpAddr>), u64>,
    swept_us: u64,
}

impl Default for Rates {
    fn default() -> Self {
        Self { started: Instant::now(), hasher: RandomState::new(), table: Mutex::default() }
    }
}

impl Rates {
    /// Counts a request. All host names of an app's path share one allowance.
    pub(crate) fn take(&self, route: &Route, ip: IpAddr, limit: RateLimit) -> Result<(), Page> {
        let route = self.hasher.hash_one((&route.app, &route.path, limit.interval_us));
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.take(self.started.elapsed().as_micros() as u64, route, client_network(ip), limit)
    }
}

impl Table {
    fn take(&mut self, now_us: u64, route: u64, ip: IpAddr, limit: RateLimit) -> Result<(), Page> {
        if self.full_at_us.len() >= CLIENTS_MAX && now_us >= self.swept_us + SWEEP_US {
            self.swept_us = now_us;
            self.full_at_us.retain(|_, at_us| *at_us > now_us);
        }
        let has_room =
            self.full_at_us.len() < CLIENTS_MAX || self.full_at_us.contains_key(&(route, Some(ip)));
        let full_at_us = self.full_at_us.entry((route, has_room.then_some(ip))).or_default();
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

    #[test]
    fn a_client_gets_its_burst_and_then_the_rate() {
        let mut table = Table::default();
        let mut take = |now_s: u64, client| {
            table.take(now_s * 1_000_000, 1, Ipv4Addr::from_bits(client).into(), LIMIT)
        };
        assert_eq!([take(9, 1), take(9, 1), take(9, 1), take(9, 2)], [Ok(()); 4]);
        assert_eq!(take(9, 1), Err(Page::TooManyRequests { wait_s: 2 }));
        assert_eq!([take(11, 1), take(12, 1)], [Ok(()), Err(Page::TooManyRequests { wait_s: 1 })]);
    }

    #[test]
    fn a_full_table_neither_grows_nor_lets_everyone_pass() {
        let mut table = Table::default();
        let mut take = |now_us, n| table.take(now_us, 1, Ipv4Addr::from_bits(n).into(), LIMIT);
        let passed = (0..70_000).filter(|client| take(0, *client).is_ok()).count();
        assert_eq!(passed, CLIENTS_MAX + 3);
        assert_eq!(take(3_000_000, 80_000), Ok(()));
        assert_eq!(table.full_at_us.len(), 2);
    }
}
