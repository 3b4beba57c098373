//! The limits on connections and on concurrent requests.
//!
//! A connection counts for its client, and for the app of its latest request. So a crowd at one app
//! costs no other app a connection, and a flood from few addresses costs no other client one.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use limits::{Eviction, Holder, Lease, Limit, Limiter, Owner, Reading, Work, client_network};

const CONNECTIONS_MIN: usize = 16_384;
/// An idle connection takes up to 32 KiB, so a full ingress takes about a sixteenth of the memory.
const MEMORY_PER_CONNECTION_BYTES: u64 = 512 << 10;
/// Its socket, one to a replica, one for a further stream, and one for idle upstream connections.
/// Without a free descriptor the process could not accept a client, and would evict nobody for it.
const FILES_PER_CONNECTION: u64 = 4;
/// One client needs no more of a larger machine.
const CLIENT_CONNECTIONS_MAX: usize = 1_024;

/// The sizes of the limits.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Beyond it, a connection is evicted for each new one.
    pub connections: usize,
    /// Further connections of one client are closed.
    pub client_connections: usize,
    /// Concurrent requests besides the first of each connection. Beyond it, one is evicted with
    /// its connection.
    pub streams: usize,
}

impl Sizes {
    /// The limits on a machine with this memory, for a process that may open so many files.
    #[must_use]
    pub fn for_machine(memory_bytes: u64, open_files: u64) -> Self {
        let room =
            (memory_bytes / MEMORY_PER_CONNECTION_BYTES).min(open_files / FILES_PER_CONNECTION);
        let connections = (room as usize).max(CONNECTIONS_MIN);
        Self { connections, client_connections: CLIENT_CONNECTIONS_MAX, streams: connections }
    }
}

/// The limits on a small machine.
impl Default for Sizes {
    fn default() -> Self {
        Self::for_machine(0, 0)
    }
}

struct Clients {
    connections: HashMap<IpAddr, u64>,
    reading: Reading,
}

pub(crate) struct Admission {
    /// Includes the evicted connections that have not ended yet.
    open: AtomicU64,
    connections: Limiter,
    streams: Limiter,
    clients: Mutex<Clients>,
}

impl Admission {
    pub(crate) fn new(sizes: Sizes) -> Arc<Self> {
        let reading = Reading::new(Limit::IngressClientConnections, sizes.client_connections);
        Arc::new(Self {
            open: AtomicU64::new(0),
            connections: Limiter::new(Limit::IngressConnections, sizes.connections),
            streams: Limiter::new(Limit::IngressStreams, sizes.streams),
            clients: Mutex::new(Clients { connections: HashMap::new(), reading }),
        })
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn open_connections(&self) -> u64 {
        self.open.load(Relaxed)
    }

    pub(crate) fn permit(self: &Arc<Self>, peer: IpAddr) -> Permit {
        self.open.fetch_add(1, Relaxed);
        let lease = self.connections.enter(Owner::new(None, peer));
        let (client, group) = (client_network(peer), AtomicU64::new(0));
        Permit { admission: self.clone(), lease, client, is_counted: false, group }
    }

    pub(crate) fn readings(&self) -> [Reading; 3] {
        let clients = self.clients();
        let used = clients.connections.values().copied().max().unwrap_or(0);
        let largest = Reading { used, ..clients.reading.clone() };
        drop(clients);
        [self.connections.reading(), largest, self.streams.reading()]
    }
}

/// Counts a connection against the limits until it is dropped.
pub(crate) struct Permit {
    admission: Arc<Admission>,
    lease: Lease,
    client: IpAddr,
    /// It counts against its client's own limit.
    is_counted: bool,
    /// The lease's group, to spare most requests the limiter's lock.
    group: AtomicU64,
}

/// Counts a request until its response has ended.
pub(crate) struct OpenRequest {
    _work: Work,
    _stream: Option<Lease>,
    /// Set if it is evicted without its connection.
    pub(crate) eviction: Option<Eviction>,
}

impl Permit {
    /// Counts it for its client, who may be behind a load balancer. `None` at that client's limit.
    pub(crate) fn of_client(mut self, ip: IpAddr) -> Option<Self> {
        let client = client_network(ip);
        if std::mem::replace(&mut self.client, client) != client {
            self.lease.set_owner(Owner::new(None, client));
        }
        let mut clients = self.admission.clients();
        let Clients { connections, reading } = &mut *clients;
        let count = connections.entry(client).or_default();
        let has_room = *count < reading.max;
        match has_room {
            true => *count += 1,
            false => reading.refuse(Holder::Address(client)),
        }
        drop(clients);
        self.is_counted = has_room;
        has_room.then_some(self)
    }

    /// Counts a request for the app at this address. A connection that `is_shared` carries the
    /// requests of many clients and apps, so it belongs to none and does not end with one.
    pub(crate) fn open_request(&self, app: SocketAddrV4, is_shared: bool) -> OpenRequest {
        let owner = Owner::new(Some(app), self.client);
        if is_shared {
            let stream = self.admission.streams.enter(owner);
            let eviction = Some(stream.eviction());
            return OpenRequest { _work: self.lease.work().0, _stream: Some(stream), eviction };
        }
        if self.group.load(Relaxed) != owner.group {
            self.group.store(owner.group, Relaxed);
            self.lease.set_owner(owner);
        }
        let (_work, has_others) = self.lease.work();
        let _stream = has_others.then(|| self.admission.streams.enter_within(&self.lease, owner));
        OpenRequest { _work, _stream, eviction: None }
    }

    pub(crate) fn eviction(&self) -> Eviction {
        self.lease.eviction()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.admission.open.fetch_sub(1, Relaxed);
        if !self.is_counted {
            return;
        }
        let mut clients = self.admission.clients();
        if let Some(count) = clients.connections.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                clients.connections.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_the_memory_as_far_as_files_can_be_opened() {
        for (memory_mib, open_files, expected) in [
            (128, 1 << 20, 16_384),
            (8 << 10, 1 << 20, 16_384),
            (32 << 10, 1 << 20, 65_536),
            (1 << 20, 1 << 20, 262_144),
            (1 << 20, 1 << 19, 131_072),
            (1 << 20, 4096, 16_384),
        ] {
            let Sizes { connections, client_connections, streams } =
                Sizes::for_machine(memory_mib << 20, open_files);
            assert_eq!((connections, client_connections, streams), (expected, 1_024, expected));
        }
    }
}
