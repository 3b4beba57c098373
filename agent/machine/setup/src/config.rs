//! A node's configuration. `docs/reference/node.md` describes every key.
//!
//! [`NodeFile`] is `node.toml` as written; [`NodeConfig`] adds what was detected at boot.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use compact::{BTreeMap, Sort as _};
use identity::Error;
use identity::name_is_valid;
use quelea_http::Proxy;
use records::{LABELS_MAX, check_labels, check_named, check_not_misplaced_setting, trimmed};
use sched::spec::explained;
use serde::{Deserialize, Serialize};

use crate::boot_facts::{Boot, Net};
use crate::grants::GrantsFile;
use crate::join;
use crate::units;
use crate::unknown_keys;

mod bgp;
mod clamped;
mod error;

pub use bgp::Bgp;
pub use error::{ConfigError, TiebreakerError};

/// UDP port of gossip and control.
pub const GOSSIP_PORT: u16 = 7400;
/// UDP port of the overlay.
pub const OVERLAY_PORT: u16 = 7401;

/// `node.toml`, as written.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeFile {
    /// The node's name, unique in the flock. Default: the name in the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The address at which peers reach this machine. Default: the one configured at boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Further addresses at which peers may reach it: of other interfaces, or of NAT.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertise: Vec<IpAddr>,
    /// Gossip addresses of any running nodes.
    #[serde(default, deserialize_with = "join::read")]
    pub join: Vec<SocketAddr>,
    /// Whether to discover peers by multicast. Default: the kernel argument, else `auto`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discover: Option<Discover>,
    /// The directory with this node's credentials.
    #[serde(default = "default_credentials")]
    pub credentials: PathBuf,
    /// Persistent state: images, records, the boot counter.
    #[serde(default = "default_state")]
    pub state: PathBuf,
    /// Runtime state, lost at a reboot: sockets, pods, mounts.
    #[serde(default = "default_run")]
    pub run: PathBuf,
    /// Start without pods and wait for an operator.
    #[serde(default, deserialize_with = "units::truth")]
    pub maintenance: bool,
    /// A node of `quelea dev`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dev: bool,
    /// False forbids `quelea node set` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_settings: Option<bool>,
    /// False forbids `quelea node debug` on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_debug: Option<bool>,
    /// How much the agent and the ingress log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_level: Option<LogLevel>,
    /// The longest shutdown after the power button. Default: what the pods' grace periods need.
    #[serde(default, deserialize_with = "units::seconds", skip_serializing_if = "Option::is_none")]
    pub power_button_seconds: Option<u64>,
    /// Also move replicas with volumes, and for soft spreads, when an app's spread is broken.
    #[serde(
        default,
        deserialize_with = "units::truth",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub auto_rebalance: bool,
    /// The MTU of new pods, for jumbo frames.
    #[serde(default, deserialize_with = "units::mtu", skip_serializing_if = "Option::is_none")]
    pub pod_mtu: Option<u16>,
    /// What one half of an evenly split flock pings; the default gateway where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiebreakers: Option<Vec<Tiebreaker>>,
    /// Failure domains and other labels for placement.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub capacity: Capacity,
    #[serde(default)]
    pub ports: Ports,
    #[serde(default)]
    pub images: Images,
    #[serde(default)]
    pub registry: Registry,
    #[serde(default, skip_serializing_if = "Bgp::is_empty")]
    pub bgp: Bgp,
    /// Devices, host tools and filters that pods may have.
    #[serde(default)]
    pub grants: GrantsFile,
    /// The original TOML, including keys of newer builds: see [`unknown_keys`].
    #[serde(skip)]
    pub before: toml::Table,
}

impl Default for NodeFile {
    fn default() -> Self {
        Self {
            name: None,
            address: None,
            advertise: Vec::new(),
            join: Vec::new(),
            discover: None,
            tiebreakers: None,
            remote_settings: None,
            remote_debug: None,
            log_level: None,
            power_button_seconds: None,
            auto_rebalance: false,
            pod_mtu: None,
            credentials: default_credentials(),
            state: default_state(),
            run: default_run(),
            maintenance: false,
            dev: false,
            labels: BTreeMap::new(),
            capacity: Capacity::default(),
            ports: Ports::default(),
            images: Images::default(),
            registry: Registry::default(),
            bgp: Bgp::default(),
            grants: GrantsFile::default(),
            before: toml::Table::new(),
        }
    }
}

/// In the run directory of a dev node: its published ports, as a JSON list of [`DevPorts`].
pub const DEV_PORTS_FILE: &str = "ports.json";
/// The first and the last port, whether they are for TCP, and their only address.
pub type DevPorts = (u16, u16, bool, Option<Ipv4Addr>);

/// The effective configuration: `node.toml`, with gaps filled from what was detected at boot.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// A node of `quelea dev`.
    pub dev: bool,
    pub name: String,
    /// The address at which peers reach this machine.
    pub address: IpAddr,
    /// The source of the address, for display.
    pub address_from: String,
    /// Its further addresses.
    pub advertise: Vec<IpAddr>,
    /// Gossip addresses of any running nodes.
    pub join: Vec<SocketAddr>,
    pub discover: Discover,
    pub tiebreakers: Vec<Tiebreaker>,
    pub log_level: LogLevel,
    pub power_button_seconds: Option<u64>,
    pub auto_rebalance: bool,
    pub pod_mtu: Option<u16>,
    /// The directory with this node's credentials.
    pub credentials: PathBuf,
    /// Persistent state.
    pub state: PathBuf,
    pub run: PathBuf,
    pub labels: BTreeMap<String, String>,
    /// The source of each label, for display.
    pub label_from: BTreeMap<String, String>,
    /// The keys of the labels beyond the limit.
    pub dropped_labels: Vec<String>,
    pub capacity: Capacity,
    pub ports: Ports,
    pub images: Images,
    pub registry: Registry,
    pub bgp: Bgp,
    /// Host resources that pods may use.
    pub grants: GrantsFile,
}

/// The least important lines that a node logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    Error,
    Warn,
    #[default]
    Info,
    Debug,
}

/// Whether a node sends and answers multicast beacons, which only its flock can decrypt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discover {
    /// On if no seeds are configured.
    #[default]
    Auto,
    On,
    Off,
}

impl Discover {
    /// Parses the value of `quelea.discover`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "auto" => Some(Self::Auto),
            "on" => Some(Self::On),
            "off" => Some(Self::Off),
            _ => None,
        }
    }
}

/// An address outside of the flock: `"gateway"` or an IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Tiebreaker {
    Gateway,
    Address(IpAddr),
}

impl TryFrom<String> for Tiebreaker {
    type Error = TiebreakerError;

    fn try_from(text: String) -> Result<Self, TiebreakerError> {
        match text.parse::<IpAddr>() {
            _ if text == "gateway" => Ok(Self::Gateway),
            Ok(ip) if !ip.is_loopback() && !ip.is_unspecified() => Ok(Self::Address(ip)),
            _ => Err(TiebreakerError { text }),
        }
    }
}

impl From<Tiebreaker> for String {
    fn from(tiebreaker: Tiebreaker) -> Self {
        match tiebreaker {
            Tiebreaker::Gateway => "gateway".into(),
            Tiebreaker::Address(ip) => ip.to_string(),
        }
    }
}

/// Resources available to pods; measured if absent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Capacity {
    #[serde(default, deserialize_with = "units::cpus")]
    pub cpu: Option<f64>,
    #[serde(default, deserialize_with = "units::mib")]
    pub memory_mib: Option<u64>,
    #[serde(default, deserialize_with = "units::count")]
    pub pods: Option<u32>,
    /// The class of the state disk, such as `ssd`, for volumes that request one.
    pub disk_class: Option<String>,
}

/// How a node reaches registries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Registry {
    /// An HTTP proxy that takes CONNECT: `http://HOST:PORT`, `HOST:PORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Hosts, addresses and networks that are reached without it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_proxy: Vec<String>,
}

impl Registry {
    /// The proxy with its exceptions, if one is set.
    #[must_use]
    pub fn proxy(&self) -> Option<Proxy> {
        // `NodeFile::parse` has already rejected an invalid proxy.
        let proxy = Proxy::parse(self.proxy.as_deref()?).ok()?;
        Some(proxy.without(&self.no_proxy.join(",")))
    }
}

/// Limits for garbage collection of images that no pod or spec uses.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Images {
    /// Hours since the last use here.
    #[serde(deserialize_with = "units::hours")]
    pub unused_hours: u64,
    /// Total size of images in MiB; images in use may exceed it. Default: half the file system.
    #[serde(deserialize_with = "units::mib", skip_serializing_if = "Option::is_none")]
    pub max_mib: Option<u64>,
    /// Whether this node may store the second copy of an image that only one node has.
    #[serde(deserialize_with = "units::truth")]
    pub second_copies: bool,
    /// Mount layers through loop devices, as is automatic when state is in memory.
    #[serde(deserialize_with = "units::truth", skip_serializing_if = "std::ops::Not::not")]
    pub loop_devices: bool,
    /// Unpack layers into directories, as is automatic before Linux 6.12.
    #[serde(deserialize_with = "units::truth", skip_serializing_if = "std::ops::Not::not")]
    pub unpack_layers: bool,
}

impl Default for Images {
    fn default() -> Self {
        Self {
            unused_hours: 168,
            max_mib: None,
            second_copies: true,
            loop_devices: false,
            unpack_layers: false,
        }
    }
}

/// The three ports of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ports {
    /// UDP: gossip and control.
    pub gossip: u16,
    pub overlay: u16,
    /// TCP: the HTTPS API.
    pub api: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self { gossip: GOSSIP_PORT, overlay: OVERLAY_PORT, api: client::API_PORT }
    }
}

fn default_credentials() -> PathBuf {
    "/etc/quelea".into()
}

fn default_state() -> PathBuf {
    "/var/lib/quelea".into()
}

fn default_run() -> PathBuf {
    "/run/quelea".into()
}

impl NodeFile {
    /// Reads and checks `node.toml`.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let text = identity::read_text(path)?;
        Self::parse(&text).map_err(|e| Error::Config { path: path.into(), reason: e.to_string() })
    }

    /// Reads and checks a configuration text; the error names line and column where it can.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let invalid = |e: toml::de::Error| ConfigError::Toml { report: explained(text, &e) };
        let by_machine = text.starts_with(unknown_keys::WRITTEN);
        let read = if by_machine { unknown_keys::read(text) } else { toml::from_str(text) };
        let mut config: Self = read.map_err(invalid)?;
        config.before = toml::from_str(text).map_err(invalid)?;
        if let Some(name) = config.name.as_ref().filter(|name| !name_is_valid(name)) {
            return Err(ConfigError::Name { name: name.clone() });
        }
        if config.address.is_some_and(|address| address.is_unspecified()) {
            return Err(ConfigError::WildcardAddress);
        }
        let is_usable = |ip: &IpAddr| match ip {
            IpAddr::V4(ip) if ip.is_broadcast() => false,
            IpAddr::V6(ip) if ip.is_unicast_link_local() => false,
            ip => !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast()),
        };
        if config.advertise.len() > gossip::ADDRESSES_MAX || !config.advertise.iter().all(is_usable)
        {
            return Err(ConfigError::Advertise);
        }
        join::fill(&mut config.join, config.ports.gossip);
        config.labels = trimmed(&config.labels);
        check_labels(&config.labels)?;
        if let Some(proxy) = &config.registry.proxy {
            Proxy::parse(proxy).map_err(ConfigError::Proxy)?;
        }
        // Specs name classes in lower case.
        if let Some(class) = &mut config.capacity.disk_class {
            *class = class.trim().to_ascii_lowercase();
        }
        if let Some(cpu) = config.capacity.cpu
            && !(cpu > 0.0 && cpu <= 4096.0)
        {
            return Err(ConfigError::Cpu { cpu });
        }
        config.grants.check()?;
        config.bgp.check()?;
        Ok(config)
    }

    /// Serialises the file as an adoption writes it.
    ///
    /// # Errors
    /// A number is too large for TOML.
    pub fn to_text(&self) -> Result<String, toml::ser::Error> {
        let table = unknown_keys::keep(toml::Table::try_from(self)?, &self.before);
        Ok(unknown_keys::WRITTEN.to_owned() + &toml::to_string(&table)?)
    }

    /// Fills in what the file leaves out. `name` is the name in the credentials, `image` the boot
    /// image's labels. Returns `None` while the machine has no address.
    pub fn resolve(
        &self,
        name: &str,
        image: &[(String, String)],
        boot: &Boot,
        net: &Net,
    ) -> Option<NodeConfig> {
        let (address, address_from) =
            match (self.address.filter(|_| !net.has_settings), net.address) {
                (Some(address), _) => (address, "node.toml".to_owned()),
                (None, Some(address)) => (address, format!("the network, {}", net.device)),
                (None, None) => return None,
            };
        let own: Vec<(String, String)> = self.labels.clone().into_iter().collect();
        let mut labels = BTreeMap::new();
        let mut label_from = BTreeMap::new();
        let mut dropped_labels = Vec::new();
        // The first source that sets a label wins. Beyond `LABELS_MAX`, later labels are dropped.
        for (from, source) in [
            ("node.toml", own.as_slice()),
            ("labels file", image),
            ("kernel command line", &boot.labels),
            ("network", &net.labels),
        ] {
            for (key, value) in source {
                if !labels.contains_key(key) && labels.len() < LABELS_MAX {
                    labels.insert(key.clone(), value.clone());
                    label_from.insert(key.clone(), from.to_owned());
                } else if !labels.contains_key(key) && !dropped_labels.contains(key) {
                    dropped_labels.push(key.clone());
                }
            }
        }
        let mut join = self.join.clone();
        join.extend(net.seeds.iter().filter(|seed| seed.ip() != address));
        join.stable_sort();
        join.dedup();
        Some(NodeConfig {
            name: self.name.clone().unwrap_or_else(|| name.to_owned()),
            address,
            address_from,
            advertise: self.advertise.iter().copied().filter(|ip| *ip != address).collect(),
            join,
            discover: self.discover.or(boot.discover).unwrap_or_default(),
            tiebreakers: self.tiebreakers.clone().unwrap_or_else(|| vec![Tiebreaker::Gateway]),
            log_level: self.log_level.unwrap_or_default(),
            power_button_seconds: self.power_button_seconds,
            auto_rebalance: self.auto_rebalance,
            pod_mtu: self.pod_mtu,
            credentials: self.credentials.clone(),
            state: self.state.clone(),
            run: self.run.clone(),
            labels,
            label_from,
            dropped_labels,
            capacity: self.capacity.clone(),
            ports: self.ports.clone(),
            images: self.images.clone(),
            registry: self.registry.clone(),
            bgp: self.bgp.clone(),
            dev: self.dev,
            grants: self.grants.clone(),
        })
    }
}

impl NodeConfig {
    /// Takes over the keys that can change while the node runs.
    pub fn update(&mut self, file: NodeFile) {
        self.tiebreakers = file.tiebreakers.unwrap_or_else(|| vec![Tiebreaker::Gateway]);
        self.log_level = file.log_level.unwrap_or_default();
        self.power_button_seconds = file.power_button_seconds;
        self.auto_rebalance = file.auto_rebalance;
        self.pod_mtu = file.pod_mtu;
        (self.capacity, self.images) = (file.capacity, file.images);
        (self.registry, self.grants, self.bgp) = (file.registry, file.grants, file.bgp);
    }

    /// Warnings about likely mistakes: names that no spec or expression can refer to, and top-level
    /// keys that ended up below `[labels]`.
    #[must_use]
    pub fn unnamed(&self) -> Vec<String> {
        let label = |(key, value): (&String, &String)| {
            check_named(key, value).and_then(|()| check_not_misplaced_setting(key, value)).err()
        };
        let labels = self.labels.iter().filter_map(label).map(|error| error.to_string());
        let class = self.capacity.disk_class.as_deref();
        let class = class.filter(|class| !name_is_valid(class)).map(|class| {
            format!("invalid disk_class {class:?} in node.toml: use only a-z, 0-9 and -, or no volume can request it")
        });
        let devices = self.grants.devices.keys().filter(|name| !name_is_valid(name));
        let devices = devices.map(|name| {
            format!("invalid device name {name:?} in [grants]: use only a-z, 0-9 and -, or no app can request it")
        });
        labels.chain(class).chain(devices).collect()
    }

    pub fn gossip_addr(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.ports.gossip)
    }

    /// The multicast group for discovery, if discovery is on and the address is not loopback.
    pub fn discover_group(&self) -> Option<SocketAddr> {
        let discovers = match self.discover {
            Discover::On => true,
            Discover::Auto => self.join.is_empty(),
            Discover::Off => false,
        };
        let group = gossip::group_for(self.address, self.ports.gossip);
        group.filter(|_| discovers)
    }

    /// Whether this node has no peers to wait for, and so may be the first of its flock.
    pub fn is_first(&self) -> bool {
        self.join.is_empty() && self.discover != Discover::On
    }

    /// What a socket for this address binds: all of the machine's, if the node has several.
    pub fn listen_addr(&self, own: SocketAddr) -> SocketAddr {
        let ip = match self.advertise.iter().chain([&self.address]).all(IpAddr::is_ipv4) {
            _ if self.advertise.is_empty() => own.ip(),
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => Ipv6Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, own.port())
    }

    pub fn overlay_addr(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.ports.overlay)
    }

    pub fn api_addr(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.ports.api)
    }

    /// The unix socket of the API, for root on this machine.
    pub fn socket_path(&self) -> PathBuf {
        self.run.join("api.sock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(text: &str, boot: &str, net: &str) -> Option<NodeConfig> {
        let image = [("power".to_owned(), "p9".to_owned()), ("rack".to_owned(), "i".to_owned())];
        NodeFile::parse(text).unwrap().resolve("n7", &image, &Boot::parse(boot), &Net::parse(net))
    }

    /// The keys that a table accepts, taken from serde's error for an unknown one.
    fn keys_of(table: &str) -> Vec<String> {
        let header = if table.is_empty() { String::new() } else { format!("[{table}]\n") };
        let error = toml::from_str::<NodeFile>(&(header + "bogus = 1")).unwrap_err();
        let (_, expected) = error.message().split_once("expected").unwrap();
        expected.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn the_reference_page_has_every_key_and_its_default() {
        let page = include_str!("../../../../docs/reference/node.md");
        let (reference, ports) = page.split_once("\n## Ports").unwrap();
        let rows: BTreeMap<&str, &str> = reference
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "))
            .collect();
        let defaults = toml::Value::try_from(NodeFile::default()).unwrap();
        let mut keys = Vec::new();
        for key in keys_of("") {
            // An empty `bgp` is not written, for earlier builds.
            let is_table = key == "bgp" || defaults.get(&key).is_some_and(toml::Value::is_table);
            if key != "labels" && is_table {
                keys.extend(keys_of(&key).iter().map(|inner| format!("{key}.{inner}")));
            } else {
                keys.push(key);
            }
        }
        keys.sort();
        assert_eq!(rows.keys().collect::<Vec<_>>(), keys.iter().collect::<Vec<_>>());
        for (key, row) in rows {
            if let Some(value) = key.split('.').try_fold(&defaults, |table, key| table.get(key)) {
                assert!(row.starts_with(&format!("`{value}`")), "{key} defaults to {value}");
            }
        }
        let Ports { gossip, overlay, api } = Ports::default();
        for port in [format!("UDP {gossip}"), format!("UDP {overlay}"), format!("TCP {api}")] {
            assert!(ports.contains(&port), "{port}");
        }
        for example in page.split("```toml\n").skip(1) {
            NodeFile::parse(example.split_once("```").unwrap().0).unwrap();
        }
    }

    #[test]
    fn defaults_and_a_round_trip() {
        let file = NodeFile::parse("name = \"n1\"\naddress = \"10.0.0.1\"").unwrap();
        let text = toml::to_string(&file).unwrap();
        let file = NodeFile::parse(&text).unwrap();
        let config = file.resolve("n7", &[], &Boot::default(), &Net::default()).unwrap();
        assert_eq!(config.api_addr(), "10.0.0.1:7402".parse().unwrap());
        assert_eq!((config.name.as_str(), config.address_from.as_str()), ("n1", "node.toml"));
        assert!(!file.maintenance);
    }

    #[test]
    fn values_accept_the_units_of_specs() {
        let text = "maintenance = \"no\"\n[capacity]\ncpu = \"7500m\"\nmemory_mib = \"30Gi\"\npods = \"100\"\n[images]\nunused_hours = \"7d\"\nmax_mib = \"20000\"\nsecond_copies = \"off\"";
        let NodeFile { maintenance, capacity, images, .. } = NodeFile::parse(text).unwrap();
        assert!(!maintenance && !images.second_copies);
        let Capacity { cpu, memory_mib, pods, .. } = capacity;
        assert_eq!((cpu, memory_mib, pods), (Some(7.5), Some(30_720), Some(100)));
        assert_eq!((images.unused_hours, images.max_mib), (168, Some(20_000)));
        for (text, message) in [
            ("maintenance = \"perhaps\"", "expected true or false"),
            ("[capacity]\nmemory_mib = \"much\"", "`much` is not a valid size"),
            ("[capacity]\ncpu = \"two\"", "`7500m`"),
        ] {
            let error = NodeFile::parse(text).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn address_and_seeds_default_to_those_of_the_network() {
        assert!(resolved("", "", "").is_none(), "no address yet");
        let net = "device=eth0\naddress=10.0.0.9\nseed=10.0.0.2:7400\nseed=10.0.0.9:7400\n";
        let config = resolved("join = [\"10.0.0.2:7400\"]", "", net).unwrap();
        assert_eq!((config.name.as_str(), config.address), ("n7", [10, 0, 0, 9].into()));
        assert_eq!(config.address_from, "the network, eth0");
        assert_eq!(config.join, ["10.0.0.2:7400".parse().unwrap()], "not itself, nobody twice");
    }

    #[test]
    fn discovery_follows_the_file_then_the_kernel_argument_then_the_seeds() {
        let discovers = |text: &str, boot: &str| {
            let text = format!("address = \"10.0.0.1\"\n{text}");
            let config = resolved(&text, boot, "").unwrap();
            (config.discover_group().is_some(), config.is_first())
        };
        let join = "join = [\"10.0.0.2:7400\"]";
        assert_eq!(discovers("", ""), (true, true));
        assert_eq!(discovers(join, ""), (false, false));
        assert_eq!(discovers(join, "discover=on"), (true, false));
        assert_eq!(discovers("discover = \"off\"", "discover=on"), (false, true));
        assert_eq!(discovers("discover = \"on\"", "discover=off"), (true, false));
        let own = resolved("address = \"127.0.0.1\"\ndiscover = \"on\"", "", "").unwrap();
        assert_eq!(own.discover_group(), None, "on no link");
    }

    #[test]
    fn label_sources_have_a_precedence() {
        let config = resolved(
            "address = \"10.0.0.1\"\n[labels]\nrow = \"file\"",
            "label=row=kernel\nlabel=rack=kernel\nlabel=site=kernel",
            "label=site=dhcp\nlabel=zone=dhcp\nlabel=row=dhcp",
        )
        .unwrap();
        let message: Vec<(&str, &str, &str)> = config
            .labels
            .iter()
            .map(|(k, v)| (k.as_str(), v.as_str(), config.label_from[k].as_str()))
            .collect();
        assert_eq!(
            message,
            [
                ("power", "p9", "labels file"),
                ("rack", "i", "labels file"),
                ("row", "file", "node.toml"),
                ("site", "kernel", "kernel command line"),
                ("zone", "dhcp", "network"),
            ]
        );
    }

    #[test]
    fn unknown_keys_are_refused_unless_an_adoption_wrote_the_file() {
        let text = "name = \"n1\"\naddress = \"10.0.0.1\"\ncolour = \"red\"\n[capacity]\ncpu = 2.0\ngpu = 1\n[power]\nmeter = 3\n";
        let refused = NodeFile::parse(text).unwrap_err().to_string();
        assert!(refused.contains("line 6") && refused.contains("gpu"), "{refused}");
        let file = NodeFile::parse(&(unknown_keys::WRITTEN.to_owned() + text)).unwrap();
        assert_eq!((file.name.as_deref(), file.capacity.cpu), (Some("n1"), Some(2.0)));
        let again = NodeFile { name: Some("n2".into()), ..file }.to_text().unwrap();
        let again = NodeFile::parse(&again).unwrap();
        assert_eq!(again.name.as_deref(), Some("n2"));
        assert_eq!(again.before["capacity"]["gpu"].as_integer(), Some(1));
        assert_eq!(again.before["power"]["meter"].as_integer(), Some(3));
        let bad = format!("{}{text}[images]\nunused_hours = \"x\"", unknown_keys::WRITTEN);
        assert!(
            NodeFile::parse(&bad).unwrap_err().to_string().contains("line 11"),
            "damage is none"
        );
    }

    #[test]
    fn seeds_default_to_the_gossip_port() {
        let file =
            NodeFile::parse("join = [\"10.0.0.2\", \"10.0.0.3:7500\", \"fd00::1\"]").unwrap();
        let join: Vec<String> = file.join.iter().map(ToString::to_string).collect();
        assert_eq!(join, ["10.0.0.2:7400", "10.0.0.3:7500", "[fd00::1]:7400"]);
        let file = NodeFile::parse("join = [\"10.0.0.2\"]\n[ports]\ngossip = 7410").unwrap();
        assert_eq!(file.join, ["10.0.0.2:7410".parse().unwrap()]);
    }

    #[test]
    fn a_proxy_url_is_accepted() {
        let text = "[registry]\nproxy = \"http://10.0.0.2:3128\"\nno_proxy = [\"registry.lan\"]";
        let proxy = NodeFile::parse(text).unwrap().registry.proxy();
        assert_eq!(proxy.unwrap().to_string(), "10.0.0.2:3128");
    }

    #[test]
    fn unusable_names_cause_warnings() {
        let text = "[labels]\n\"disk \" = \" ssd\"\n\"a b\" = \"c\"\n[capacity]\ndisk_class = \"SSD\"\n[grants.devices]\nmy_gpu = [\"/dev/null\"]\nkvm = [\"/dev/kvm\"]";
        let file = NodeFile::parse(text).unwrap();
        assert_eq!(file.labels["disk"], "ssd");
        assert_eq!(file.capacity.disk_class.as_deref(), Some("ssd"));
        let config = resolved(&format!("address = \"10.0.0.1\"\n{text}"), "", "").unwrap();
        let message = config.unnamed().join("\n");
        assert!(message.contains("\"a b\"") && message.contains("my_gpu"), "{message}");
        assert_eq!(config.unnamed().len(), 2, "{message}");
        // The node still starts, and reports the mistake as a condition.
        let slipped = "address = \"10.0.0.1\"\n[labels]\nrack = \"a3\"\nstate = \"/srv/quelea\"";
        let message = resolved(slipped, "", "").unwrap().unnamed();
        assert!(message.len() == 1 && message[0].contains("move the line above it"), "{message:?}");
    }

    #[test]
    fn errors_name_the_mistake() {
        let cases = [
            ("name = \"n1\"\naddress = \"10.0.0.1\"\njoined = []", "line 3"),
            ("discover = \"yes\"", "expected one of `auto`, `on`, `off`"),
            ("```toml", "Markdown code fence, not TOML: delete"),
            ("name = n1", "TOML strings must be quoted"),
            ("join = [\"n2.lan\"]", "write 10.0.0.12 or 10.0.0.12:7400"),
            (
                "[registry]\nproxy = \"socks5://10.0.0.2:1080\"",
                "[registry] proxy: socks5 proxies are not supported",
            ),
            ("name = \"N 1\"\naddress = \"10.0.0.1\"", "invalid node name"),
            ("name = \"n1\"\naddress = \"0.0.0.0\"", "peers can reach"),
            ("name = \"n1\"\naddress = \"10.0.0.1\"\n[capacity]\ncpu = -1.0", "capacity.cpu"),
        ];
        for (text, expected) in cases {
            let error = NodeFile::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
