//! Nodes and machines.

use std::net::{IpAddr, SocketAddr};

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::PublishedPort;

/// The flock as the answering node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Nodes {
    /// The answering node.
    pub answered_by: String,
    /// Sorted by name.
    pub nodes: Vec<Node>,
}

impl Nodes {
    /// The number of nodes that are in one of these states.
    #[must_use]
    pub fn count(&self, states: &[&str]) -> usize {
        self.nodes.iter().filter(|node| states.contains(&&*node.state)).count()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub name: String,
    /// `alive`, `suspect`, `dead` or `left`, as the answering node sees it.
    pub state: String,
    pub address: String,
    /// Failure domains and other labels.
    pub labels: BTreeMap<String, String>,
    /// Thousandths of a CPU that pods may use.
    pub cpu_milli: u64,
    /// Thousandths of a CPU not yet claimed.
    pub cpu_free_milli: u64,
    /// Bytes that pods may use.
    pub memory_bytes: u64,
    /// Bytes not yet claimed.
    pub memory_free_bytes: u64,
    /// Pods running or starting there.
    pub pods: u32,
    /// Round trip time in microseconds; 0 for the node itself or where not measured.
    pub rtt_us: u64,
    pub api: String,
    /// The further addresses of its interfaces that peers may use.
    pub other_addresses: Vec<IpAddr>,
    /// The addresses that NAT forwards to it.
    pub nat_addresses: Vec<IpAddr>,
    /// Some nodes see it at a translated address.
    pub behind_nat: bool,
    /// The pods' IPv4 prefix.
    pub prefix: String,
    pub version: String,
    /// The abbreviated git commit of its `quelead`; empty before release 0.4.
    pub commit: String,
    /// A drain has completed, or the machine is shutting down. `wish` has the operator's request.
    pub draining: bool,
    /// Node conditions, as messages.
    pub conditions: Vec<String>,
    /// The same conditions with their reason codes. Older builds send none.
    pub condition_details: Vec<NodeCondition>,
    /// The requested availability: empty, `cordon` or `drain`.
    pub wish: String,
    /// When its planned absence ends, in milliseconds since 1970; 0 without one, or after that.
    pub away_until_ms: u64,
    /// It asks disruption budgets before it reboots. Releases before 0.6 do not.
    pub has_gate: bool,
    /// It is due to go down, and all apps and replicated volumes can spare it.
    pub cleared: bool,
    /// Which app or volume cannot spare it yet, and why.
    pub waits_for: String,
    /// The boot counter of this record. A restarted node is a member before its new record arrives.
    pub boot: u64,
    /// The source of each label.
    pub label_from: BTreeMap<String, String>,
    /// The SMBIOS UUID or a substitute; empty if unknown.
    pub uuid: String,
    pub kernel: String,
    /// Where its state is stored: `disk` or `memory`; empty if unknown.
    pub boot_state: String,
    /// When the kernel started, in milliseconds since 1970 by its clock; 0 where unknown.
    pub booted_ms: u64,
    /// PID 1's phase and the reason; empty if PID 1 is not Quelea's.
    pub phase: String,
    /// The boot image that an upgrade installed; otherwise empty.
    pub image: String,
    /// The running kernel is confirmed: the node has been healthy for long enough.
    pub kept: bool,
    /// The id of the boot image's contents; empty for an older image or another init.
    pub build: String,
    /// It has a boot partition on its disk.
    pub installed: bool,
    /// The slot of that disk which runs, `a` or `b`; empty if it has booted from elsewhere.
    pub slot: String,
    /// That slot is not yet the default.
    pub on_trial: bool,
    /// It can boot the machines of `rack.toml`.
    pub boots_peers: bool,
    /// The DHCP server that it needs at a boot; empty if none.
    pub dhcp_server: String,
    /// Its firmware has no UEFI, and cannot boot its disk.
    pub bios: bool,
    /// The switches that carry its traffic, by LLDP.
    pub switches: Vec<String>,
    /// Set by `quelea`: another node that Quelea boots has a newer kernel or `quelead`.
    pub behind: bool,
    /// Counted devices by kind.
    pub devices: BTreeMap<String, u32>,
    /// How many of them pods hold.
    pub devices_used: BTreeMap<String, u32>,
    /// It runs no pods: `[capacity] pods = 0`.
    pub tiebreaker: bool,
    /// The cargo features that its build lacks, such as `storage`.
    pub built_without: Vec<String>,
    /// Its part in each floating address: `holder`, `standby`, `off-link` or `in-use`.
    pub floating: BTreeMap<String, String>,
    /// The names under which it grants network interfaces to pods.
    pub interfaces: Vec<String>,
}

impl Node {
    /// The addresses of its API, with the most likely one from outside its network first.
    #[must_use]
    pub fn api_addresses(&self) -> Vec<SocketAddr> {
        let Ok(own) = self.api.parse::<SocketAddr>() else { return Vec::new() };
        let all = self.nat_addresses.iter().copied().chain([own.ip()]);
        let all = all.chain(self.other_addresses.iter().copied());
        all.map(|ip| SocketAddr::new(ip, own.port())).collect()
    }

    /// Whether only its own network can connect to it.
    #[must_use]
    pub fn is_outbound_only(&self) -> bool {
        self.behind_nat && self.nat_addresses.is_empty()
    }
}

/// A current problem of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCondition {
    /// A stable code, listed in [events.md](events.md). Empty if an older node reports it.
    pub reason: String,
    pub message: String,
}

/// The requested availability of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Availability {
    /// Empty, `cordon`, `drain`, or `reboot`: a drain that leaves volumes and ends with the agent.
    pub wish: String,
    /// Plans an absence of this many seconds. A drain then stops pods with volumes in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_s: Option<u64>,
    /// With `reboot`: it is withdrawn after this many seconds unless it is repeated; 0 does so now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_s: Option<u64>,
    /// Disruption budgets are ignored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// With `drain`: the node will be removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retire: bool,
    /// In the response: the node has begun a shutdown, which no wish stops.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shutting_down: bool,
}

/// How to stop a machine. A node that is not cleared yet waits for that for five minutes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PowerOrder {
    /// `off`, `reboot` or `halt`.
    pub power: String,
    /// Disruption budgets are ignored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// In the response: the node is not cleared, and the order waits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
}

/// The tail of the agent's log, or of the kernel's, which includes PID 1's messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Console {
    /// Lines, the oldest first. Those of the kernel are `[SECONDS] TEXT`.
    pub text: String,
    /// Older lines were left out.
    pub cut: bool,
    /// With the agent's log: where it or a helper has crashed, also before a reboot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<String>,
}

/// The identity that a machine is given.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adopt {
    pub name: String,
    /// Labels, added to those of its `node.toml`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Seed addresses; if empty, the machine keeps its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<SocketAddr>,
    /// Its credentials, by file name.
    pub files: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdoptAnswer {
    /// A message on where the identity was stored, and whether it survives a reboot.
    pub kept: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpgradeResponse {
    /// The name that the node reports as `image` once it runs this boot image.
    pub image: String,
    /// The boot counter before the upgrade.
    pub boot: u64,
}

/// The answering node itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub name: String,
    pub version: String,
    pub flock: String,
    /// Boot counter.
    pub boot: u64,
    /// Whether it has joined: it knows at least one peer, or is the first.
    pub joined: bool,
    /// Whether its pods have addresses: the IPv4 prefix is claimed.
    pub network_ready: bool,
    /// Members alive, itself included.
    pub alive: u32,
    /// Records in the map, tombstones included.
    pub records: u64,
    /// The hash of the map; equal on nodes that are in sync.
    pub map_root: String,
    /// Resident memory of the agent, in bytes.
    pub rss_bytes: u64,
    /// The private part of that; the rest is program text, which is shared and reclaimable.
    #[serde(default)]
    pub own_bytes: u64,
    /// Milliseconds since the agent started.
    pub uptime_ms: u64,
    /// CPU time of the event loop's longest turn: the longest that timers and gossip have waited.
    pub longest_turn_us: u64,
    /// Where writable layers are stored and how they are limited; empty in maintenance.
    pub layers: String,
    /// Node conditions, as messages.
    pub conditions: Vec<String>,
    /// The same conditions with their reason codes. Older builds send none.
    pub condition_details: Vec<NodeCondition>,
    /// Packet counters of the overlay.
    pub overlay: BTreeMap<String, u64>,
    /// The ports that are open on this node.
    pub published: Vec<PublishedPort>,
    /// The agent's background tasks. Older builds send none.
    pub tasks: Vec<TaskStatus>,
}

/// A background task of an agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskStatus {
    pub name: String,
    /// `starting`, `ok`, `retrying`, `failing`, `stuck`, or `off` while its feature is not in use.
    pub state: String,
    /// The node's clock, milliseconds since 1970; 0 if there was none since the agent started.
    pub last_success_ms: u64,
    /// Failed runs since then.
    pub failures: u32,
    /// Why its last run failed. Empty for an operator who is bound to namespaces.
    pub error: String,
}

/// An event on the answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Counts up by one on each node.
    pub cursor: u64,
    /// The node's clock, milliseconds since 1970.
    pub at_ms: u64,
    /// The subject, such as `node/n2`, `app/default/hello` or `pod/hello.3`.
    pub about: String,
    /// The text for people. Its wording may change; match `reason` instead.
    pub message: String,
    /// A stable code, listed in [events.md](events.md). Empty if an older build recorded it.
    #[serde(default)]
    pub reason: String,
    /// `Normal` or `Warning`. Empty if an older build recorded it.
    #[serde(default, rename = "type")]
    pub kind: String,
    /// The values in the message, by name.
    #[serde(default)]
    pub fields: BTreeMap<String, String>,
}

/// The settings that a node has from `rack.toml` and from `quelea node set`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsStatus {
    /// A later one overrides an earlier one.
    pub sources: Vec<SettingsSource>,
    /// The node has yet to apply them, or to reach its flock with them.
    pub pending: bool,
    /// Why some are not in effect; empty if all are.
    pub error: String,
    /// Grants that this machine lacks, as messages.
    pub missing: Vec<String>,
    /// Settings of which another value is in effect, as messages. Older builds send none.
    pub clamped: Option<Vec<String>>,
}

/// The node settings of one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsSource {
    /// `rack.toml`, `all`, or a label such as `rack=a3` or `node=n1`.
    pub target: String,
    /// The revision of its record; 0 for `rack.toml`.
    pub rev: u64,
    /// TOML values by dotted key.
    pub values: BTreeMap<String, String>,
}

/// What a node compares with its peers.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    /// The machine's own clock, milliseconds since 1970.
    pub time_ms: u64,
    /// The rotations of the gossip key that it has finished.
    pub key_epoch: u64,
}

/// The flock's gossip keys, as the files of a bundle have them.
#[derive(Clone, Serialize, Deserialize)]
pub struct GossipKeys {
    /// `gossip.key`.
    pub key: String,
    /// `gossip.ring`.
    pub ring: String,
}
