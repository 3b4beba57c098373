//! Which TCP connections the name server admits. No IO.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use limits::{Holder, Limit, Reading};

use super::backlog::has_share;

/// Further TCP connections are closed. One pod gets half of them.
const CONNECTIONS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Connections {
    /// The client of each connection, which the connection's thread holds.
    open: Vec<Weak<IpAddr>>,
    reading: Reading,
}

impl Default for Connections {
    fn default() -> Self {
        Self { open: Vec::new(), reading: Reading::new(Limit::DnsConnections, CONNECTIONS_MAX) }
    }
}

impl Connections {
    /// The connection counts until the result is dropped. `None` if the pod has its share.
    pub(super) fn admit(&mut self, pod: IpAddr) -> Option<Arc<IpAddr>> {
        self.open.retain(|other| other.strong_count() > 0);
        let own = self.open.iter().filter_map(Weak::upgrade).filter(|it| **it == pod).count();
        if !has_share(own, self.open.len(), CONNECTIONS_MAX) {
            self.reading.refuse(Holder::Address(pod));
            return None;
        }
        let client = Arc::new(pod);
        self.open.push(Arc::downgrade(&client));
        Some(client)
    }

    pub(super) fn reading(&self) -> Reading {
        let used = self.open.iter().filter(|it| it.strong_count() > 0).count() as u64;
        Reading { used, ..self.reading.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_that_hold_their_connections_leave_some_for_another() {
        let (mut connections, pod) = (Connections::default(), |n| IpAddr::from([10, 1, 0, n]));
        let attempts = (2..12).flat_map(|n| [pod(n); 40]);
        let held = Vec::from_iter(attempts.filter_map(|pod| connections.admit(pod)));
        let Reading { used, refused, holder, .. } = connections.reading();
        assert!(used >= 64 && used + refused == 400);
        assert_eq!(holder, Some(Holder::Address(pod(11))));
        let neighbour = [(); 2].map(|()| connections.admit(pod(99)));
        assert!(neighbour.iter().all(Option::is_some));
        drop(held);
        assert_eq!(connections.reading().used, 2);
        assert!(connections.admit(pod(2)).is_some());
    }
}
