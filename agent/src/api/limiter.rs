//! Connection limits, in total and per client address, and which connection is evicted for a new
//! one.
//!
//! A new connection is admitted as long as an idle one can be evicted: one that has not finished
//! its TLS handshake, or serves no request. The oldest idle connection of the address with the most
//! is evicted, so a flooding client evicts itself.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use compact::BTreeMap;
use tokio::sync::{Notify, oneshot};

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) all: usize,
    /// Per client address.
    pub(super) each: usize,
}

#[derive(Debug)]
struct Entry<T> {
    /// A connection that serves a request is not evicted.
    busy: bool,
    /// Dropped to evict the connection.
    end: T,
}

/// The connections of each client, in order of arrival.
#[derive(Debug)]
struct Table<T> {
    bounds: Bounds,
    clients: BTreeMap<IpAddr, BTreeMap<u64, Entry<T>>>,
    taken: usize,
    next: u64,
}

impl<T> Table<T> {
    fn new(bounds: Bounds) -> Self {
        Self { bounds, clients: BTreeMap::new(), taken: 0, next: 0 }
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
            self.victim(client)
        } else {
            None
        };
        let full = own >= self.bounds.each || self.taken >= self.bounds.all;
        let gone = victim.and_then(|(client, id)| self.leave(client, id));
        if full && gone.is_none() {
            return Err(end);
        }
        let id = self.next;
        self.next += 1;
        self.taken += 1;
        self.clients.entry(client).or_default().insert(id, Entry { busy: false, end });
        Ok((id, gone))
    }

    /// The oldest idle connection of the address with the most. In a tie the new connection's own
    /// address loses, since it is about to have one more.
    fn victim(&self, newcomer: IpAddr) -> Option<(IpAddr, u64)> {
        let idle = self.clients.iter().filter_map(|(client, entries)| {
            let id = self.oldest_idle(*client)?;
            Some(((entries.len(), *client == newcomer, Reverse(id)), (*client, id)))
        });
        idle.max().map(|(_, victim)| victim)
    }

    fn oldest_idle(&self, client: IpAddr) -> Option<u64> {
        self.clients.get(&client)?.iter().find(|(_, entries)| !entries.busy).map(|(id, _)| *id)
    }

    /// Frees a slot; does nothing if the connection was evicted.
    fn leave(&mut self, client: IpAddr, id: u64) -> Option<T> {
        let entries = self.clients.get_mut(&client)?;
        let gone = entries.remove(&id)?;
        if entries.is_empty() {
            self.clients.remove(&client);
        }
        self.taken -= 1;
        Some(gone.end)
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

impl Limiter {
    pub(super) fn new(bounds: Bounds) -> Self {
        let table = Mutex::new(Table::new(bounds));
        Self(Arc::new(State { table, freed: Notify::new() }))
    }

    /// Admits a connection, evicting another if needed; `None` if all candidates are busy.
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
        let mut table = Table::new(BOUNDS);
        let (operator, _) = table.enter(address(1), "operator").unwrap();
        for n in 0..100 {
            let (_, gone) = table.enter(address(2), "flood").unwrap();
            assert_eq!(gone, (n >= 4).then_some("flood"), "{n}");
        }
        // With few connections per address, the oldest of the largest clients is evicted.
        for n in 3..100 {
            let (_, gone) = table.enter(address(n), "other").unwrap();
            assert_eq!(gone.is_some(), table.taken == 8 && n > 5, "{n}");
            assert!(n > 8 || gone != Some("operator"));
        }
        assert_eq!(table.leave(address(1), operator), None, "everybody has one: the oldest went");
    }

    #[test]
    fn a_busy_connection_is_not_evicted() {
        let mut table = Table::new(BOUNDS);
        let ids: Vec<u64> = (0..4).map(|n| table.enter(address(1), n).unwrap().0).collect();
        for id in &ids {
            table.set_busy(address(1), *id, true);
        }
        assert_eq!(table.enter(address(1), 9), Err(9));
        assert!(table.enter(address(2), 9).is_ok(), "other clients are not blocked by that");
        table.set_busy(address(1), ids[2], false);
        assert_eq!(table.enter(address(1), 9).unwrap().1, Some(2));
    }

    proptest! {
        #[test]
        fn bounds_hold_and_the_count_is_right(
            steps in proptest::collection::vec((0..4u8, 0..12u8, 0..64u64), 1..300),
        ) {
            let mut table = Table::new(BOUNDS);
            for (what, client, id) in steps {
                let client = address(client);
                match what {
                    0 => drop(table.leave(client, id)),
                    1 => table.set_busy(client, id, id % 3 > 0),
                    _ => {
                        let busy = |h: &BTreeMap<u64, Entry<()>>| h.values().all(|h| h.busy);
                        let stuck = table.clients.get(&client).is_some_and(|h| h.len() >= BOUNDS.each && busy(h))
                            || table.taken >= BOUNDS.all && table.clients.values().all(busy);
                        prop_assert_eq!(table.enter(client, ()).is_err(), stuck);
                    }
                }
                let all: usize = table.clients.values().map(BTreeMap::len).sum();
                prop_assert_eq!(all, table.taken);
                prop_assert!(all <= BOUNDS.all);
                prop_assert!(table.clients.values().all(|entries| (1..=BOUNDS.each).contains(&entries.len())));
            }
        }
    }
}
