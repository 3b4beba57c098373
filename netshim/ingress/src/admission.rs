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

impl Default for Sizes {
    fn default() -> Self {
        Self { connections: 16_384, client_connections: 1_024, streams: 16_384 }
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

    /// Counts a request for the app at this address.
    pub(crate) fn open_request(&self, app: SocketAddrV4) -> OpenRequest {
        let owner = Owner::new(Some(app), self.client);
        if self.group.load(Relaxed) != owner.group {
            self.group.store(owner.group, Relaxed);
            self.lease.set_owner(owner);
        }
        let (_work, has_others) = self.lease.work();
        let _stream = has_others.then(|| self.admission.streams.enter_within(&self.lease, owner));
        OpenRequest { _work, _stream }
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
