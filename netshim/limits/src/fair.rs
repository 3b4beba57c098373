//! A table in which whoever holds most loses first. No IO.
//!
//! Entries belong to a group, such as an app, and to a client in it. A full table evicts from the
//! largest client of the largest group. So a group with at most an equal part of the table loses
//! nothing, and neither does a client with at most half as much as the largest of its group.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use compact::{BTreeMap, BTreeSet};

use crate::{Holder, Limit, Reading};

/// An eviction looks at this many entries for an idle one.
const CANDIDATES_MAX: usize = 32;
/// A client with this fraction (1/n) of a table, and with at least so many entries, is named
/// beside its app.
const NAMED_PART: usize = 64;
const NAMED_ENTRIES_MIN: usize = 8;
/// It sorts before all other addresses.
const FIRST_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// What counts as one client for limits: an IPv4 address, or an IPv6 /64.
#[must_use]
pub fn client_network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

/// Whom an entry is counted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub group: u64,
    pub client: IpAddr,
    /// The app's port, for reports.
    pub port: Option<SocketAddrV4>,
}

impl Owner {
    /// Each app is a group, by its address. Entries without one are the group 0.
    #[must_use]
    pub fn new(port: Option<SocketAddrV4>, client: IpAddr) -> Self {
        let group = port.map_or(0, |port| port.ip().to_bits().into());
        Self { group, client: client_network(client), port }
    }
}

/// Orders the entries for eviction.
#[derive(Debug, Default)]
struct Index {
    /// Group, client and id.
    ids: BTreeSet<(u64, IpAddr, u64)>,
    client_sizes: BTreeMap<(u64, IpAddr), usize>,
    /// Group, size, oldest id and client.
    clients: BTreeSet<(u64, Reverse<usize>, u64, IpAddr)>,
    group_sizes: BTreeMap<u64, usize>,
    /// Size and group.
    groups: BTreeSet<(usize, u64)>,
}

impl Index {
    /// Oldest first.
    fn ids_of(&self, group: u64, client: IpAddr) -> impl Iterator<Item = u64> {
        self.ids.range((group, client, 0)..=(group, client, u64::MAX)).map(|(.., id)| *id)
    }

    /// Adds or removes an entry.
    fn set(&mut self, Owner { group, client, .. }: Owner, id: u64, is_present: bool) {
        let resize = |size: usize| if is_present { size + 1 } else { size - 1 };
        let size = self.client_sizes.remove(&(group, client)).unwrap_or(0);
        let oldest = self.ids_of(group, client).next();
        if let Some(oldest) = oldest {
            self.clients.remove(&(group, Reverse(size), oldest, client));
        }
        match is_present {
            true => self.ids.insert((group, client, id)),
            false => self.ids.remove(&(group, client, id)),
        };
        let oldest = self.ids_of(group, client).next();
        if let Some(oldest) = oldest {
            self.client_sizes.insert((group, client), resize(size));
            self.clients.insert((group, Reverse(resize(size)), oldest, client));
        }
        let size = self.group_sizes.remove(&group).unwrap_or(0);
        self.groups.remove(&(size, group));
        if resize(size) > 0 {
            self.group_sizes.insert(group, resize(size));
            self.groups.insert((resize(size), group));
        }
    }

    /// The entry to evict, and the size of its client.
    fn victim(&self, is_busy: &dyn Fn(u64) -> bool) -> Option<(u64, usize)> {
        let (_, group) = *self.groups.last()?;
        let clients = || self.clients.range((group, Reverse(usize::MAX), 0, FIRST_CLIENT)..);
        let (_, Reverse(largest), oldest, _) = *clients().next()?;
        let large = clients().take_while(|it| it.0 == group && 2 * it.1.0 > largest);
        let candidates = large.flat_map(|(_, Reverse(size), _, client)| {
            self.ids_of(group, *client).map(|id| (id, *size))
        });
        candidates.take(CANDIDATES_MAX).find(|(id, _)| !is_busy(*id)).or(Some((oldest, largest)))
    }
}

/// A table of bounded size. Its operations take logarithmic time, amortised.
#[derive(Debug)]
pub struct FairTable<V> {
    entries: BTreeMap<u64, (Owner, V)>,
    next_id: u64,
    max: usize,
    /// It exists from an eviction until the table is half empty, so that normal use is cheap.
    index: Option<Index>,
    reading: Reading,
}

impl<V> FairTable<V> {
    #[must_use]
    pub fn new(limit: Limit, max: usize) -> Self {
        let reading = Reading::new(limit, max);
        Self { entries: BTreeMap::new(), next_id: 0, max, index: None, reading }
    }

    /// Adds an entry. Returns its id, and the value that was evicted, which may be this one.
    pub fn insert(&mut self, owner: Owner, value: V, is_busy: fn(&V) -> bool) -> (u64, Option<V>) {
        let id = self.next_id;
        self.next_id += 1;
        self.entries.insert(id, (owner, value));
        self.index.iter_mut().for_each(|index| index.set(owner, id, true));
        (id, if self.entries.len() > self.max { self.evict(is_busy) } else { None })
    }

    fn evict(&mut self, is_busy: fn(&V) -> bool) -> Option<V> {
        let entries = &self.entries;
        let index = self.index.get_or_insert_with(|| {
            let mut index = Index::default();
            entries.iter().for_each(|(id, (owner, _))| index.set(*owner, *id, true));
            index
        });
        let (id, size) = index.victim(&|id| entries.get(&id).is_some_and(|it| is_busy(&it.1)))?;
        let Owner { client, port, .. } = entries.get(&id)?.0;
        let is_named = size >= NAMED_ENTRIES_MIN.max(self.max / NAMED_PART);
        self.reading.refuse(match port {
            Some(port) => Holder::Port { port, client: is_named.then_some(client) },
            None => Holder::Address(client),
        });
        self.remove(id)
    }

    /// Returns `None` if the entry was evicted.
    pub fn remove(&mut self, id: u64) -> Option<V> {
        let (owner, value) = self.entries.remove(&id)?;
        self.index.take_if(|_| self.entries.len() < self.max / 2);
        self.index.iter_mut().for_each(|index| index.set(owner, id, false));
        Some(value)
    }

    /// Counts an entry for another owner. It keeps its age.
    pub fn set_owner(&mut self, id: u64, new: Owner) {
        let Some((owner, _)) = self.entries.get_mut(&id) else { return };
        if let Some(index) = &mut self.index {
            index.set(*owner, id, false);
            index.set(new, id, true);
        }
        *owner = new;
    }

    #[must_use]
    pub fn reading(&self) -> Reading {
        Reading { used: self.entries.len() as u64, ..self.reading.clone() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn port(app: u8) -> SocketAddrV4 {
        SocketAddrV4::new([10, 191, 0, app].into(), 80)
    }

    fn owner(app: u8, client: u32) -> Owner {
        Owner::new(Some(port(app)), Ipv4Addr::from_bits(client).into())
    }

    #[test]
    fn large_clients_lose_before_a_small_one_of_the_same_app() {
        let mut table = FairTable::new(Limit::IngressConnections, 16_384);
        let (own, _) = table.insert(owner(1, 99), "neighbour", |_| false);
        for n in 0..40_000 {
            let (_, evicted) = table.insert(owner(1, n % 16), "flood", |it| *it == "flood");
            assert_eq!(evicted, (n >= 16_383).then_some("flood"));
        }
        let Reading { used, refused, holder, .. } = table.reading();
        assert_eq!((used, refused), (16_384, 40_000 - 16_383));
        assert!(matches!(holder, Some(Holder::Port { client: Some(_), .. })), "{holder:?}");
        assert_eq!(table.remove(own), Some("neighbour"));
    }

    #[test]
    fn an_app_with_many_small_clients_loses_before_another_with_a_large_one() {
        let mut table = FairTable::new(Limit::IngressConnections, 100);
        (0..50).for_each(|_| assert_eq!(table.insert(owner(2, 0), 0, |_| false).1, None));
        let evicted = (1..=200).filter_map(|n| table.insert(owner(1, n), n, |_| false).1);
        assert!(evicted.eq(1..=150), "its oldest");
        assert_eq!(table.reading().holder, Some(Holder::Port { port: port(1), client: None }));
    }

    #[test]
    fn an_idle_entry_is_evicted_before_an_older_busy_one() {
        let mut table = FairTable::new(Limit::IngressConnections, 3);
        let mut insert = |value| table.insert(owner(1, 1), value, |it: &i32| *it > 0).1;
        let evicted = [1, -2, 3, 4, 5].map(&mut insert);
        assert_eq!(evicted, [None, None, None, Some(-2), Some(1)]);
    }

    proptest! {
        #[test]
        fn only_a_large_client_of_the_largest_group_loses(
            steps in proptest::collection::vec((0..6u8, 0..3u8, 0..4u32, any::<u16>()), 1..400),
        ) {
            let mut table = FairTable::new(Limit::IngressConnections, 10);
            let mut model: Vec<(u64, Owner)> = Vec::new();
            for (action, app, client, pick) in steps {
                let (new, at) = (owner(app, client), usize::from(pick) % model.len().max(1));
                match action {
                    0 | 1 if at < model.len() => {
                        let (id, _) = model.remove(at);
                        prop_assert_eq!(table.remove(id), Some(id));
                    }
                    2 if at < model.len() => {
                        model[at].1 = new;
                        table.set_owner(model[at].0, new);
                    }
                    _ => {
                        let (id, evicted) = table.insert(new, table.next_id, |id| id % 3 > 0);
                        model.push((id, new));
                        prop_assert_eq!(evicted.is_some(), model.len() > 10);
                        let Some(at) = model.iter().position(|it| Some(it.0) == evicted) else { continue };
                        let (loser, owners) = (model[at].1, || model.iter().map(|it| it.1));
                        let group = |of: Owner| owners().filter(|it| it.group == of.group).count();
                        let size = |of: Owner| owners().filter(|it| *it == of).count();
                        for other in owners() {
                            prop_assert!(group(other) <= group(loser));
                            prop_assert!(other.group != loser.group || size(other) < 2 * size(loser));
                        }
                        model.remove(at);
                    }
                }
                prop_assert_eq!(table.reading().used, model.len() as u64);
            }
        }
    }
}
