//! A node's machine: its hardware and boot slots, and the results of orders for them.

use std::collections::BTreeMap;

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
    pub disks: Vec<Disk>,
    /// Empty unless Quelea boots the machine.
    pub ports: Vec<Port>,
    /// The image in each boot slot, as `BUILD (KERNEL)`; empty unless the node is installed.
    pub slots: BTreeMap<String, String>,
    /// The slot of an ordinary boot.
    pub default_slot: String,
    /// Pods that would move to other nodes before a reboot: all but daemons and those with volumes.
    pub movable_pods: u32,
    /// The next order must name this.
    pub challenge: String,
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
