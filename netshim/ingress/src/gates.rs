//! Queues in which the requests of one app, or of one of its clients, pass one at a time.

use std::net::{IpAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use compact::BTreeMap;
use tokio::sync::Semaphore;

type Key = (SocketAddrV4, Option<IpAddr>);

/// A gate lasts while a request holds it, or until it is closed.
#[derive(Default)]
pub(crate) struct Gates(Mutex<BTreeMap<Key, Weak<Semaphore>>>);

impl Gates {
    pub(crate) fn of(&self, app: SocketAddrV4, client: Option<IpAddr>) -> Arc<Semaphore> {
        let mut gates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let open = gates.get(&(app, client)).and_then(Weak::upgrade).filter(|it| !it.is_closed());
        open.unwrap_or_else(|| {
            let gate = Arc::new(Semaphore::new(1));
            gates.retain(|_, other| other.strong_count() > 0);
            gates.insert((app, client), Arc::downgrade(&gate));
            gate
        })
    }
}
