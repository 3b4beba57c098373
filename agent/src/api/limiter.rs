//! Connection limits, in total and per client address, and which connection is evicted for a new
//! one.
//!
//! A new connection is admitted as long as an idle one can be evicted: one that has not finished
//! its TLS handshake, or serves no request. The oldest idle connection of the address with the most
//! is evicted, so a flooding client evicts itself. If all are busy, that address loses its oldest
//! to one that has fewer.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use compact::{BTreeMap, BTreeSet};
use limits::{Holder, Limit, Reading, Source};
use tokio::sync::{Notify, oneshot};

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) all: usize,
    /// Per client address.
    pub(super) each: usize,
}

#[derive(Debug)]
struct Entry<T> {
    /// A connection that serves a request is evicted last.
    busy: bool,
    /// Dropped to evict the connection.
    end: T,
}

type Entries<T> = BTreeMap<u64, Entry<T>>;

/// The connections of each client, in order of arrival.
#[derive(Debug)]
struct Table<T> {
    bounds: Bounds,
    clients: BTreeMap<IpAddr, Entries<T>>,
    /// The size, the oldest connection and the address of each client; the largest is last.
    ranks: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    taken: usize,
    next: u64,
    reading: Reading,
}

impl<T> Table<T> {
    fn new(limit: Limit, bounds: Bounds) -> Self {
        let (clients, ranks) = Default::default();
        Self { bounds, clients, ranks, taken: 0, next: 0, reading: Reading::new(limit, bounds.all) }
    }

    /// Changes the connections of a client, and its rank with them.
    fn change<R>(&mut self, client: IpAddr, change: impl FnOnce(&mut Entries<T>) -> R) -> R {
        let rank = |all: &Entries<T>| Some((all.len(), Reverse(*all.first_key_value()?.0), client));
        let mut entries = self.clients.remove(&client).unwrap_or_default();
        if let Some(old) = rank(&entries) {
            self.ranks.remove(&old);
        }
        self.taken -= entries.len();
        let result = change(&mut entries);
        self.taken += entries.len();
        if let Some(new) = rank(&entries) {
            self.ranks.insert(new);
            self.clients.insert(client, entries);
        }
        result
    }

    /// Admits a connection. Returns its id, and the `end` of the connection evicted for it.
    ///
    /// # Errors
    /// No connection can be evicted; `end` is handed back.
    fn enter(&mut self, client: IpAddr, end: T) -> Result<(u64, Option<T>), T> {
        let own = self.clients.get(&client).map_or(0, BTreeMap::len);
        let victim = if own >= self.bounds.each {
            self.oldest_idle(client).map(|id| (client, id))
        } else if self.taken >= self.bounds.all {
            self.victim(client, own)
        } else {
            None
        };
        let full = own >= self.bounds.each || self.taken >= self.bounds.all;
        let gone = victim.and_then(|(client, id)| self.evict(client, id));
        if full && gone.is_none() {
            return Err(end);
        }
        let id = self.next;
        self.next += 1;
        self.change(client, |entries| entries.insert(id, Entry { busy: false, end }));
        Ok((id, gone))
    }

    /// The oldest idle connection of the address with the most. In a tie the new connection's own
    /// address loses, since it is about to have one more.
    fn victim(&self, newcomer: IpAddr, own: usize) -> Option<(IpAddr, u64)> {
        let idle = |client: IpAddr| Some((client, self.oldest_idle(client)?));
        // Handshakes are never busy, so a flood of them stops this search at its first step.
        let largest_idle = self.ranks.iter().rev().find_map(|&(count, _, client)| {
            idle(newcomer).filter(|_| count <= own).or_else(|| idle(client))
        });
        largest_idle.or_else(|| {
            let &(count, Reverse(oldest), client) = self.ranks.last()?;
            (count > own + 1).then_some((client, oldest))
        })
    }

    /// Closing a connection between its requests is normal, so that is not counted.
    fn evict(&mut self, client: IpAddr, id: u64) -> Option<T> {
        let is_busy = self.clients.get(&client)?.get(&id)?.busy;
        if is_busy || self.reading.limit == Limit::ApiHandshakes {
            self.reading.refuse(Holder::Address(client));
        }
        self.leave(client, id)
    }

    fn oldest_idle(&self, client: IpAddr) -> Option<u64> {
        self.clients.get(&client)?.iter().find(|(_, entries)| !entries.busy).map(|(id, _)| *id)
    }

    /// Frees a slot; does nothing if the connection was evicted.
    fn leave(&mut self, client: IpAddr, id: u64) -> Option<T> {
        self.change(client, |entries| entries.remove(&id)).map(|entry| entry.end)
    }

    fn set_busy(&mut self, client: IpAddr, id: u64, busy: bool) {
        let entries = self.clients.get_mut(&client).and_then(|entries| entries.get_mut(&id));
        if let Some(entries) = entries {
            entries.busy = busy;
        }
    }
}

/// The connection limiter of one listener.
#[derive(Clone, Debug)]
pub(super) struct Limiter(Arc<State>);

#[derive(Debug)]
struct State {
    /// Dropping a sender ends its connection.
    table: Mutex<Table<oneshot::Sender<()>>>,
    /// Notified when a connection closes or becomes idle.
    freed: Notify,
}

impl State {
    fn table(&self) -> MutexGuard<'_, Table<oneshot::Sender<()>>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source for State {
    fn reading(&self) -> Reading {
        let table = self.table();
        Reading { used: table.taken as u64, ..table.reading.clone() }
    }
}

impl Limiter {
    pub(super) fn new(limit: Limit, bounds: Bounds) -> Self {
        let table = Mutex::new(Table::new(limit, bounds));
        Self(Arc::new(State { table, freed: Notify::new() }))
    }

    /// `instance` tells it from other limiters of the same limit.
    pub(super) fn source(&self, instance: u32) -> Arc<dyn Source> {
        self.0.table().reading.instance = instance;
        self.0.clone()
    }

    /// Counts a connection that has waited in vain, for the largest client.
    pub(super) fn count_refusal(&self) {
        let mut table = self.0.table();
        if let Some(&(.., largest)) = table.ranks.last() {
            table.reading.refuse(Holder::Address(largest));
        }
    }

    /// Admits a connection, evicting another if needed; `None` if none can be evicted.
    pub(super) fn enter(&self, client: IpAddr) -> Option<Permit> {
        let (end, evicted) = oneshot::channel();
        let entered = self.0.table().enter(client, end);
        let (id, _gone) = entered.ok()?;
        Some(Permit { evicted, slot: Slot { limiter: self.0.clone(), client, id } })
    }

    /// Like [`Limiter::enter`], but waits for a slot.
    pub(super) async fn wait(&self, client: IpAddr) -> Permit {
        loop {
            let freed = self.0.freed.notified();
            let mut freed = std::pin::pin!(freed);
            // Enabled before the attempt, so that no notification is missed.
            freed.as_mut().enable();
            if let Some(permit) = self.enter(client) {
                return permit;
            }
            freed.await;
        }
    }
}

/// The admission of a connection.
#[derive(Debug)]
pub(super) struct Permit {
    /// Resolves when the connection is evicted.
    pub(super) evicted: oneshot::Receiver<()>,
    pub(super) slot: Slot,
}

/// A connection's slot, freed on drop.
#[derive(Debug)]
pub(super) struct Slot {
    limiter: Arc<State>,
    client: IpAddr,
    id: u64,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.table().leave(self.client, self.id);
        self.limiter.freed.notify_waiters();
    }
}

/// Marks a connection as serving a request until it is dropped.
#[derive(Debug)]
pub(super) struct BusyGuard(Arc<Slot>);

impl BusyGuard {
    pub(super) fn new(slot: Arc<Slot>) -> Self {
        slot.limiter.table().set_busy(slot.client, slot.id, true);
        Self(slot)
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let Slot { limiter, client, id } = &*self.0;
        limiter.table().set_busy(*client, *id, false);
        limiter.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    const BOUNDS: Bounds = Bounds { all: 8, each: 4 };

    #[test]
    fn a_flooding_client_evicts_its_own_connections() {
        let mut table = Table::new(Limit::ApiHandshakes, BOUNDS);
        let (operator, _) = table.enter(address(1), "operator").unwrap();
        for n in 0..100 {
            let (_, gone) = table.enter(address(2), "flood").unwrap();
            assert_eq!(gone, (n >= 4).then_some("flood"), "{n}");
        }
        assert_eq!(table.reading.refused, 96);
        assert_eq!(table.reading.holder, Some(Holder::Address(address(2))));
        // With few connections per address, the oldest of the largest clients is evicted.
        for n in 3..100 {
            let (_, gone) = table.enter(address(n), "other").unwrap();
            assert_eq!(gone.is_some(), table.taken == 8 && n > 5, "{n}");
            assert!(n > 8 || gone != Some("operator"));
        }
        assert_eq!(table.leave(address(1), operator), None, "everybody has one: the oldest went");
    }

    #[test]
    fn a_client_does_not_evict_its_own_busy_connections() {
        let mut table = Table::new(Limit::ApiHandshakes, BOUNDS);
        let ids: Vec<u64> = (0..4).map(|n| table.enter(address(1), n).unwrap().0).collect();
        for id in &ids {
            table.set_busy(address(1), *id, true);
        }
        assert_eq!(table.enter(address(1), 9), Err(9));
        assert!(table.enter(address(2), 9).is_ok(), "other clients are not blocked by that");
        table.set_busy(address(1), ids[2], false);
        assert_eq!(table.enter(address(1), 9).unwrap().1, Some(2));
    }

    #[test]
    fn busy_clients_that_hold_all_connections_yield_to_a_smaller_one() {
        let mut table = Table::new(Limit::ApiInviteConnections, BOUNDS);
        let flood = [1, 1, 1, 1, 2, 2, 2, 3].map(|n| {
            let (id, _) = table.enter(address(n), n).unwrap();
            table.set_busy(address(n), id, true);
            (address(n), id)
        });
        assert_eq!(table.enter(address(2), 2), Err(2), "it would be the largest");
        assert_eq!(table.enter(address(9), 9).unwrap().1, Some(1));
        assert_eq!(table.reading.refused, 1);
        assert_eq!(table.reading.holder, Some(Holder::Address(address(1))));
        assert_eq!(table.enter(address(9), 9).unwrap().1, Some(9), "an idle one goes first");
        assert_eq!(table.reading.refused, 1, "which is no refusal");
        assert_eq!(flood.into_iter().filter_map(|(client, id)| table.leave(client, id)).count(), 7);
        assert_eq!(table.enter(address(1), 1).unwrap().1, None);
    }

    proptest! {
        #[test]
        fn bounds_hold_and_the_count_is_right(
            steps in proptest::collection::vec((0..4u8, 0..12u8, 0..64u64), 1..300),
        ) {
            let mut table = Table::new(Limit::ApiHandshakes, BOUNDS);
            for (what, client, id) in steps {
                let client = address(client);
                match what {
                    0 => drop(table.leave(client, id)),
                    1 => table.set_busy(client, id, id % 3 > 0),
                    _ => {
                        let busy = |h: &BTreeMap<u64, Entry<()>>| h.values().all(|h| h.busy);
                        let own = table.clients.get(&client).map_or(0, BTreeMap::len);
                        let stuck = table.clients.get(&client).is_some_and(|h| h.len() >= BOUNDS.each && busy(h))
                            || table.taken >= BOUNDS.all && table.clients.values().all(|h| busy(h) && h.len() <= own + 1);
                        prop_assert_eq!(table.enter(client, ()).is_err(), stuck);
                    }
                }
                let all: usize = table.clients.values().map(BTreeMap::len).sum();
                prop_assert_eq!((all, table.clients.len()), (table.taken, table.ranks.len()));
                prop_assert!(all <= BOUNDS.all);
                prop_assert!(table.clients.values().all(|entries| (1..=BOUNDS.each).contains(&entries.len())));
            }
        }
    }
}
