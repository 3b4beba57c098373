//! What the API's handlers and the monitor's tasks share.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use client::opener::Opener;
use compact::{BTreeMap, BTreeSet};
use identity::tls::Peer;
use imagefs::Store;
use journal::Journal;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::calls::Core;
use crate::replicas::Memberships;

/// Blobs sent at once; more wait.
pub(crate) const UPLOADS_MAX: usize = 8;
/// Concurrent tunnels through one node; more are refused.
pub(crate) const RELAYS_MAX: usize = 64;

/// The handles of a running node.
#[derive(Clone)]
pub(crate) struct ServerState {
    pub(crate) core: Core,
    pub(crate) store: Arc<Store>,
    /// The node's state directory.
    pub(crate) state: PathBuf,
    /// Gets blobs from registries.
    pub(crate) puller: Arc<fetch::pull::Puller>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) relays: Arc<Relays>,
    /// The volumes whose files a restore or an import is replacing. A handover holds the lock, so
    /// that the two never rename the same directory.
    pub(crate) replacing: Arc<tokio::sync::Mutex<BTreeSet<sched::Owner>>>,
    /// Gives the pod that runs restic to one task at a time.
    pub(crate) backups: Arc<crate::backups::Turns>,
    pub(crate) monitor: Arc<MonitorState>,
    /// The threads of this node's memberships in replicated volumes.
    pub(crate) replicas: Arc<Memberships>,
    pub(crate) machine: Arc<crate::machine::MachineState>,
    /// The current keys and grants of nodes and operators.
    pub(crate) trust: Arc<records::Keyring>,
    /// Decrypts secrets for this node.
    pub(crate) opener: Arc<Opener>,
    pub(crate) name: Arc<str>,
    /// Writes the audit log and app history.
    pub(crate) journal: Journal,
}

impl ServerState {
    /// Bytes of the state disk: all, and free beyond the reserve.
    pub(crate) fn disk_space(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(&self.state).ok()?;
        let free =
            (disk.f_bavail * disk.f_frsize).saturating_sub(self.store.limits().reserve_bytes);
        Some((disk.f_blocks * disk.f_frsize, free))
    }

    /// The same for its inodes, if it has a fixed number.
    pub(crate) fn disk_inodes(&self) -> Option<(u64, u64)> {
        let inodes = storage::disk::file_system(&self.state).ok()?.inodes;
        (inodes.total > 0).then(|| (inodes.total, inodes.free.saturating_sub(inodes.reserve())))
    }
}

/// What the background tasks publish.
#[derive(Default)]
pub(crate) struct MonitorState {
    pub(crate) tasks: tasks::Board,
    /// The hours until the state disk is full, and until it has no inodes, if that is within a day.
    pub(crate) disk_trend: Mutex<[Option<u64>; 2]>,
    pub(crate) settings: Mutex<client::types::SettingsStatus>,
    /// By name, the nodes that this one has refused. Each has a certificate of the flock's CA.
    pub(crate) rejections: Mutex<BTreeMap<String, Rejection>>,
}

/// The last request of a node that cannot be a member.
pub(crate) struct Rejection {
    pub(crate) peer: Peer,
    /// Its own key is valid, but it has missed a rotation of the gossip key.
    pub(crate) has_old_gossip_key: bool,
    pub(crate) at: Instant,
}

impl MonitorState {
    pub(crate) fn reject(&self, peer: &Peer, has_old_gossip_key: bool) {
        let rejection = Rejection { peer: peer.clone(), has_old_gossip_key, at: Instant::now() };
        let mut all = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(peer.name.clone(), rejection);
    }
}

/// The blobs that this node sends to others.
pub(crate) struct Uploads {
    /// Enforces [`UPLOADS_MAX`].
    pub(crate) slots: Arc<Semaphore>,
    /// The chains of nodes that forward layers to each other.
    pub(crate) chains: Mutex<fetch::chain::Chains>,
}

impl Default for Uploads {
    fn default() -> Self {
        Self { slots: Arc::new(Semaphore::new(UPLOADS_MAX)), chains: Mutex::default() }
    }
}

/// The tunnels through this node.
pub(crate) struct Relays {
    /// Enforces [`RELAYS_MAX`].
    pub(crate) slots: Arc<Semaphore>,
    /// Unadopted machines that answered a search, and when.
    pub(crate) strangers: Mutex<BTreeMap<IpAddr, Instant>>,
}

impl Default for Relays {
    fn default() -> Self {
        Self { slots: Arc::new(Semaphore::new(RELAYS_MAX)), strangers: Mutex::default() }
    }
}

/// The lock that admits one operator at a time, and the connections that wait to be accepted.
pub(crate) struct NetbootSession {
    pub(crate) turn: Arc<Semaphore>,
    pending: Mutex<BTreeMap<u32, TcpStream>>,
}

impl Default for NetbootSession {
    fn default() -> Self {
        Self { turn: Arc::new(Semaphore::new(1)), pending: Mutex::default() }
    }
}

impl NetbootSession {
    pub(crate) fn pending(&self) -> MutexGuard<'_, BTreeMap<u32, TcpStream>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
