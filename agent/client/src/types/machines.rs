//! A node's machine: its disks and boot slots, and the results of orders for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What only a node itself knows of its machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineDetail {
    pub disks: Vec<Disk>,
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
}
