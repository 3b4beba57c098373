//! Names: what a pod finds by DNS at its gateway's address, and at 127.0.0.11 as with Docker.
//!
//! ```text
//!   pod ──:53──▶ data thread ──▶ namespace of its own ──▶ server ──▶ directory (apps, replicas)
//!                                                            └─────▶ forwarder ──▶ the host's resolvers
//! ```
//!
//! The server's sockets are in a network namespace that holds nothing else: no port 53 of the host is in the way, no firewall of
//! the host drops what pods ask, and pods reach nothing of the host by asking. What goes outside is sent from the host's own namespace.
//!
//! | name | means |
//! |---|---|
//! | `web`, `web.NAMESPACE` | the app's address; where it has none as `pods.web` |
//! | `pods.web`, `pods.web.NAMESPACE` | all ready replicas; while there are none, those that run |
//! | `0.web`, `0.web.NAMESPACE` | one replica, ready or not: members of a cluster find each other before they serve |
//! | `_http._tcp.web` (SRV) | the same replicas with the port that the spec calls `http` |
//! | `web` (TXT) | the app's labels |
//! | any of them with `.quelea` behind it | the same, and never asked outside |
//!
//! A name of two or three labels that is no app's is asked outside: a namespace may be called like a top-level domain.

use std::sync::{Arc, Mutex, PoisonError};

pub mod directory;
mod forward;
pub(crate) mod fuzz;
pub mod lookup;
mod resolvers;
mod server;

pub use directory::Directory;
pub use server::{Server, Stats};

/// The newest directory, shared between who makes it and who answers from it.
#[derive(Debug, Default)]
pub struct Shelf(Mutex<Arc<Directory>>);

impl Shelf {
    pub fn put(&self, directory: Arc<Directory>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = directory;
    }

    /// The one to answer from.
    pub fn get(&self) -> Arc<Directory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
