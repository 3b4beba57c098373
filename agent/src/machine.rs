//! What the agent does on a machine that Quelea boots: operators' orders for its disks, its network
//! and hardware, and network boot for its peers.
//!
//! On any other machine none of this runs. What blocks on disks runs on threads of its own, one
//! task at a time.

mod boot_files;
mod cabling;
pub(crate) mod disk_upkeep;
pub(crate) mod health;
pub(crate) mod network;
pub(crate) mod orders;
pub mod peer_server;
pub mod rescue;
pub(crate) mod watch;

use crate::node::rack_file::own_settings;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bootdisk::Slot;
use client::ErrorCode;
use netboot::serve::{Rack, rack};
use setup::boot_facts::{self, Boot};
use tasks::Trigger;
use tokio::sync::OwnedMutexGuard;

use crate::boxed;
use crate::error::ApiError;

/// What the API and the monitor share of the machine.
#[derive(Default)]
pub(crate) struct MachineState {
    /// The node's `/etc/quelea`.
    pub(crate) config_dir: PathBuf,
    pub(crate) run: PathBuf,
    /// Held while disks are changed.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Empty until it is asked for, and after each order.
    challenge: Mutex<String>,
    /// Wakes the monitor's task after an order or a new `rack.toml`.
    pub(crate) changed: Trigger,
    /// The provisioning network, for one operator at a time.
    pub(crate) netboot: Arc<crate::state::NetbootSession>,
    /// The boot server for other machines, while this node runs one.
    pub(crate) peer_server: Mutex<Option<peer_server::Process>>,
    hardware: Mutex<hardware::Sample>,
    pub(crate) pools: crate::pools::PoolTurns,
    /// When an operator last asked for `rack.toml` or the settings.
    asked: Mutex<Option<Instant>>,
}

/// The permission to change disks.
pub(crate) type Turn = OwnedMutexGuard<()>;

impl MachineState {
    pub(crate) fn new(config_path: &Path, run: &Path) -> Self {
        let config_dir = config_path.parent().unwrap_or(Path::new("/")).to_owned();
        Self { config_dir, run: run.to_owned(), ..Self::default() }
    }

    pub(crate) fn boot(&self) -> Boot {
        Boot::read(&self.run)
    }

    pub(crate) async fn turn(&self) -> Turn {
        self.turn.clone().lock_owned().await
    }

    pub(crate) fn challenge(&self) -> String {
        let mut challenge = self.challenge.lock().unwrap_or_else(PoisonError::into_inner);
        if challenge.is_empty() {
            *challenge = identity::hex::encode(&rand::random::<[u8; 16]>());
        }
        challenge.clone()
    }

    pub(crate) fn end_challenge(&self) {
        self.challenge.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Frees the ports of network boot.
    pub(crate) fn stop_peer_server(&self) {
        self.peer_server.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    pub(crate) fn network(&self) -> network::Files<'_> {
        network::Files { dir: &self.config_dir, run: &self.run }
    }

    pub(crate) fn note_request(&self) {
        *self.asked.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn was_asked(&self, since: Instant) -> bool {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at > since)
    }

    pub(crate) fn rack_text(&self) -> String {
        boot_facts::read(&self.config_dir.join(rack::FILE))
    }
}

/// The settings that a `rack.toml` has for this machine's network; `None` if it is invalid.
pub(crate) fn wanted_network(rack: &str, node: &str) -> Option<String> {
    Some(own_settings(&Rack::parse(rack).ok()?, node)?.network.to_text())
}

/// Whether this machine's network, disks or settings would follow a change of its `rack.toml`.
pub(crate) fn changes_machine(old: &str, new: &Rack, node: &str) -> bool {
    let effect = |rack: &Rack| {
        own_settings(rack, node).map(|it| (it.network.to_text(), it.install, it.settings, it.pools))
    };
    effect(&Rack::parse(old).unwrap_or_default()) != effect(new)
}

/// The pools that `rack.toml` has for this machine.
pub(crate) fn rack_pools(shared: &crate::state::ServerState) -> Vec<rack::Pool> {
    let rack = Rack::parse(&shared.machine.rack_text()).ok();
    rack.and_then(|rack| own_settings(&rack, &shared.name)).map(|it| it.pools).unwrap_or_default()
}

/// The machine's own disks. One that was pulled and put back has another entry than before.
pub(crate) fn block_devices() -> Vec<u64> {
    use std::os::unix::fs::DirEntryExt as _;

    let entries = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let local = entries.filter(|it| !blockdev::is_remote(&it.file_name().to_string_lossy()));
    local.filter(|it| it.path().join("device").exists()).map(|it| it.ino()).collect()
}

/// The slot that the machine has booted.
fn booted_slot(boot: &Boot) -> Option<Slot> {
    Slot::parse(&boot.slot)
}

/// Runs work that blocks on disks. It goes on if its caller disconnects.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> installer::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    boxed::spawn_blocking(work).await.map_err(ApiError::interrupted)?.map_err(|error| {
        use installer::Error::{Disk, Io, NoSuchDisk, State, Unrepaired};
        let code = match error {
            Disk { .. } | Io { .. } | State(_) | Unrepaired { .. } => ErrorCode::Internal,
            NoSuchDisk { .. } => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        };
        ApiError::new(code, error)
    })
}
