//! The DNS server for pods. It listens at their gateway address and, as in Docker, at 127.0.0.11.
//!
//! ```text
//!   pod ──:53──▶ a worker ─────▶ namespace of its own ──▶ server ──▶ directory (apps, replicas)
//!                                                            └─────▶ forwarder ──▶ upstreams
//! ```
//!
//! The server's sockets are in a network namespace of their own. So port 53 on the host does not
//! conflict, the host's firewall cannot drop queries, and pods cannot reach the host through it.
//! Upstream queries are sent from the host's namespace.
//!
//! | name | resolves to |
//! |---|---|
//! | `web`, `web.NAMESPACE` | the app's service address; without one, like `pods.web` |
//! | `pods.web`, `pods.web.NAMESPACE` | all ready replicas; if there are none, the running ones |
//! | `0.web`, `0.web.NAMESPACE` | one replica, even if not ready, so peers can find each other |
//! | `_http._tcp.web` (SRV) | the same replicas with the port that the spec calls `http` |
//! | `web` (TXT) | the app's labels |
//! | `web.NAMESPACE.SITE` | the app in that site; see [`SiteNames`] |
//! | any of them with the suffix `.quelea` | the same, and never forwarded |
//!
//! A name of two or three labels that matches no app is forwarded, because a namespace may have the
//! name of a top-level domain.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use abi::resolv::ResolvConf;

use crate::lock::lock;

mod backlog;
mod connections;
pub mod directory;
mod forward;
pub(crate) mod fuzz;
pub mod lookup;
mod server;
mod sites;
mod update;

pub use directory::Directory;
pub use server::Stats;
pub(crate) use server::{LIMITS, Server, open};
pub use sites::{RemoteApp, SiteNames};
pub(crate) use update::DirectoryUpdate;

/// The latest directory. The agent has one, and the overlay process a copy for the DNS server.
#[derive(Debug, Default)]
pub struct SharedDirectory {
    directory: Mutex<Arc<Directory>>,
    /// Pods use the same servers and search domains as their node.
    resolvers: Mutex<Arc<ResolvConf>>,
}

impl SharedDirectory {
    /// Changes the directory in place, or a copy of it while a reader holds the snapshot.
    pub fn update(&self, change: impl FnOnce(&mut Directory)) {
        change(Arc::make_mut(&mut lock(&self.directory)));
    }

    /// The current snapshot.
    pub fn get(&self) -> Arc<Directory> {
        lock(&self.directory).clone()
    }

    /// Without a server it asks localhost, like libc.
    pub(crate) fn set_resolvers(&self, mut servers: Vec<SocketAddr>, search: Vec<String>) {
        servers.extend(servers.is_empty().then_some(SocketAddr::from((Ipv4Addr::LOCALHOST, 53))));
        *lock(&self.resolvers) = Arc::new(ResolvConf { servers, search, ..ResolvConf::default() });
    }

    fn resolvers(&self) -> Arc<ResolvConf> {
        lock(&self.resolvers).clone()
    }
}
