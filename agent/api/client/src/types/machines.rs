//! A node's machine: its hardware and boot slots, and the results of orders for them.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// What only a node itself knows of its machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineDetail {
    /// From SMBIOS.
    pub vendor: String,
    pub model: String,
    pub serial: String,
    /// The IPv4 address of the BMC; empty if unknown.
    pub bmc: String,
    /// Versions by `bios`, `bmc`, and the names of disks and ports.
    pub firmware: BTreeMap<String, String>,
    /// The processors' model; empty if the kernel names none.
    pub cpu: String,
    /// Of all processors.
    pub cpu_threads: u64,
    /// What the kernel can use, which is a little less than is installed.
    pub memory_bytes: u64,
    /// Network, storage and graphics controllers by PCI address, as `KIND VENDOR:DEVICE DRIVER`.
    pub cards: BTreeMap<String, String>,
    pub disks: Vec<Disk>,
    /// Its state disk is encrypted, and so are new pools.
    pub encrypted: bool,
    pub pools: Vec<Pool>,
    /// Their switches are known only if Quelea boots the machine.
    pub ports: Vec<Port>,
    /// The image in each boot slot, as `BUILD (KERNEL)`; empty unless the node is installed.
    pub slots: BTreeMap<String, String>,
    /// The slot of an ordinary boot.
    pub default_slot: String,
    /// What was added to the running boot image: `module NAME`, `file PATH` and `flag --NAME`.
    pub additions: Vec<String>,
    /// Pods that would move to other nodes before a reboot: all but daemons and those with volumes.
    pub movable_pods: u32,
    /// The next order must name this.
    pub challenge: String,
}

/// A file system for volumes, besides the node's state disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    pub id: String,
    pub class: String,
    /// `online`, `degraded`, `rebuilding`, `stalled` or `offline`.
    pub state: String,
    /// Why it is offline.
    pub error: String,
    /// Its mount point.
    pub path: String,
    pub encrypted: bool,
    pub bytes: u64,
    pub free_bytes: u64,
    /// 0 if its file system has no fixed number.
    pub inodes: u64,
    pub free_inodes: u64,
    /// What is not set aside for its volumes.
    pub available_bytes: u64,
    /// The current volumes on it, and the replicated ones that have a copy there.
    pub volumes: Vec<String>,
}

impl Pool {
    pub const ONLINE: &str = "online";
    pub const DEGRADED: &str = "degraded";
    pub const REBUILDING: &str = "rebuilding";
    pub const STALLED: &str = "stalled";
    pub const OFFLINE: &str = "offline";
    /// In the note of a volume that was current on the previous node of its pool.
    pub const IMPORTED: &str = "imported with pool";

    /// Whether pods may start on it.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.state != Self::STALLED && self.state != Self::OFFLINE
    }
}

/// A whole disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The kernel's name, which may change at a boot.
    pub name: String,
    pub model: String,
    /// Empty if the disk reports none.
    pub serial: String,
    /// `hdd`, `ssd` or `nvme`; empty from an older node.
    pub kind: String,
    pub bytes: u64,
    /// Its partition table and file systems, in words.
    pub contents: String,
    /// An installation may take it without a wipe.
    pub blank: bool,
    /// What the node uses it for: `state`, `boot`, `mirror: …`, or empty.
    pub role: String,
    /// What it reports of its own health: `ok`, a warning, or empty if nothing.
    pub health: String,
}

/// A network port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    pub name: String,
    pub mac: String,
    pub driver: String,
    /// Its PCI address; empty if it has none.
    pub pci: String,
    /// It has a link.
    pub up: bool,
    /// 0 if unknown.
    pub speed_mbit: u64,
    pub mtu: u64,
    /// Since the boot.
    pub link_losses: u64,
    /// The bond that it is a member of, or empty.
    pub bond: String,
    /// By LLDP; empty if the switch does not send it.
    pub switch: String,
    pub switch_port: String,
}

/// The result of an order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderResponse {
    pub message: String,
    /// The machine now drains and reboots.
    pub reboots: bool,
    /// The node's boot counter before that.
    pub boot: u64,
    /// The id of the pool that the order was about.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
}

/// A node's copy of `rack.toml`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RackFile {
    /// Empty if the node has none.
    pub text: String,
    /// In a response: its `network` has neither passed nor failed its trial yet.
    pub network_pending: bool,
    /// In a response: why its `network` is not in effect.
    pub network_error: String,
    /// In a response: the value that the next signed order must name.
    pub challenge: String,
    /// In a request: the signed order, which a change of `network`, `install` or `settings` needs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub order: String,
}
