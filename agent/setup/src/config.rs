//! A node's configuration: `node.toml`, and what the machine found out where it is silent.
//!
//! ```toml
//! name = "n1"                        # [a-z0-9-]{1,63}, unique in the flock; default: whom the credentials name
//! address = "10.0.0.11"              # where peers reach this machine; default: what the network gave it
//! join = ["10.0.0.12:7400"]          # any running nodes; none for the first
//! discover = "auto"                  # look for nodes on the link: "on", "off", or where `join` and the network name none
//! credentials = "/etc/quelea"        # what `quelea init node` wrote for this node
//! state = "/var/lib/quelea"          # images, records, boot counter
//! run = "/run/quelea"                # sockets, pods, mounts; PID 1 leaves there what it found
//! maintenance = false                # start without pods and wait for an operator
//! dev = false                        # of `quelea dev`: no public CA reaches it, so certificates are internal
//! [labels]                           # over those of `labels`, the kernel command line, the network, in this order
//! row = "a"
//! rack = "a3"
//! power = "p1"
//! [capacity]                         # for pods; measured where absent
//! cpu = 7.5
//! memory_mib = 30000                 # or as specs have it: "30Gi"; the same goes for times and numbers
//! disk_class = "ssd"                 # for volumes with `class = "ssd"`
//! [images]                           # how long and how much is kept of images that nothing needs
//! unused_hours = 168
//! max_mib = 20000                    # all images together; default: half of the file system
//! loop_devices = false               # layers go through loop devices, as they do by themselves where the state is in memory
//! unpack_layers = false              # layers are unpacked into directories, as they are by themselves on kernels before 6.12
//! second_copies = true               # this node may keep the second copy of an image that only one other has
//! [registry]                         # how this node reaches registries, see [`fetch::registry`]
//! proxy = "http://10.0.0.2:3128"     # an HTTP proxy that takes CONNECT; with a login: http://USER:PASSWORD@HOST:PORT
//! no_proxy = ["registry.lan", "10.0.0.0/8"]       # reached without it
//! [grants]                           # what pods may have besides what is theirs, see [`pods::grants`]
//! host_tools = ["/usr/sbin/smartd", "/usr/lib/"]
//! host_paths = ["/srv/media", "/mnt/backup"]      # directories that pods may mount, and copies of volumes go to
//! ```
//!
//! [`NodeFile`] is the file as written, [`NodeConfig`] what the node goes by.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use fetch::registry::Proxy;
use identity::Error;
use identity::name_is_valid;
use records::{LABELS_MAX, check_labels, check_named, check_not_swallowed, trimmed};
use sched::spec::explained;
use serde::{Deserialize, Serialize};

use crate::boot_facts::{Boot, Net};
use crate::join;
use crate::spellings;
use crate::unknown_keys;

/// UDP port of gossip and control.
pub const GOSSIP_PORT: u16 = 7400;
/// UDP port of the overlay.
pub const OVERLAY_PORT: u16 = 7401;

/// `node.toml`, as written.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeFile {
    /// The node's name, unique in the flock; whom the credentials name where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The address at which peers reach this machine; what the network gave it where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Gossip addresses of any running nodes.
    #[serde(default, deserialize_with = "join::read")]
    pub join: Vec<SocketAddr>,
    /// Whether to look for nodes on the link; what the kernel command line says where absent, else "auto".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discover: Option<Discover>,
    /// The directory with this node's credentials.
    #[serde(default = "default_credentials")]
    pub credentials: PathBuf,
    /// What outlives a reboot: images, records, the boot counter.
    #[serde(default = "default_state")]
    pub state: PathBuf,
    /// What does not: sockets, pods, mounts.
    #[serde(default = "default_run")]
    pub run: PathBuf,
    /// Start without pods and wait for an operator.
    #[serde(default, deserialize_with = "spellings::truth")]
    pub maintenance: bool,
    /// A node of `quelea dev`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dev: bool,
    /// Failure domains and whatever else placement may ask for.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// What pods may use.
    #[serde(default)]
    pub capacity: Capacity,
    /// Ports, where the defaults do not suit.
    #[serde(default)]
    pub ports: Ports,
    /// How long images that nothing needs are kept.
    #[serde(default)]
    pub images: Images,
    /// How registries are reached.
    #[serde(default)]
    pub registry: Registry,
    /// Devices, host tools and filters that pods may have.
    #[serde(default)]
    pub grants: pods::grants::GrantsFile,
    /// The file as it was read, with the keys of a later build: see [`unknown_keys`].
    #[serde(skip)]
    pub before: toml::Table,
}

impl Default for NodeFile {
    fn default() -> Self {
        Self {
            name: None,
            address: None,
            join: Vec::new(),
            discover: None,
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
            grants: pods::grants::GrantsFile::default(),
            before: toml::Table::new(),
        }
    }
}

/// What a node goes by: its file, and what the machine found out where that is silent.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// A node of `quelea dev`.
    pub dev: bool,
    pub name: String,
    /// The address at which peers reach this machine.
    pub address: IpAddr,
    /// Where the address came from, in words.
    pub address_from: String,
    /// Gossip addresses of any running nodes.
    pub join: Vec<SocketAddr>,
    /// Whether to look for nodes on the link.
    pub discover: Discover,
    /// The directory with this node's credentials.
    pub credentials: PathBuf,
    /// What outlives a reboot.
    pub state: PathBuf,
    pub run: PathBuf,
    pub labels: BTreeMap<String, String>,
    /// Where each label came from, in words.
    pub label_from: BTreeMap<String, String>,
    /// What pods may use.
    pub capacity: Capacity,
    pub ports: Ports,
    /// How long images that nothing needs are kept.
    pub images: Images,
    /// How registries are reached.
    pub registry: Registry,
    /// What pods may have besides what is theirs.
    pub grants: pods::grants::GrantsFile,
}

/// Whether a node looks for others on its link, by beacons that only its flock can read, and answers theirs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discover {
    /// Where nobody names it a node to join.
    #[default]
    Auto,
    On,
    Off,
}

impl Discover {
    /// As the kernel command line has it.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "auto" => Some(Self::Auto),
            "on" => Some(Self::On),
            "off" => Some(Self::Off),
            _ => None,
        }
    }
}

/// What pods may use; measured where absent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Capacity {
    #[serde(default, deserialize_with = "spellings::cpus")]
    pub cpu: Option<f64>,
    #[serde(default, deserialize_with = "spellings::mib")]
    pub memory_mib: Option<u64>,
    #[serde(default, deserialize_with = "spellings::count")]
    pub pods: Option<u32>,
    /// What the disk of `state` is, for volumes that want one of a class: `ssd`.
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
    /// The same for the client. `localhost` is no place that all nodes share, so it is meant as the proxy sees it.
    #[must_use]
    pub fn settings(&self) -> fetch::registry::Settings {
        // One that cannot be read was refused with the file.
        let proxy = self.proxy.as_deref().and_then(|proxy| Proxy::parse(proxy).ok());
        let proxy = proxy.map(|proxy| proxy.without(&self.no_proxy.join(",")));
        fetch::registry::Settings { proxy, proxy_loopback: true, ..Default::default() }
    }
}

/// How long and how much is kept of images that no pod and no spec needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Images {
    /// Hours since the last use here.
    #[serde(deserialize_with = "spellings::hours")]
    pub unused_hours: u64,
    /// All images together, in MiB; half of their file system where absent. What is needed may take more.
    #[serde(deserialize_with = "spellings::mib", skip_serializing_if = "Option::is_none")]
    pub max_mib: Option<u64>,
    /// This node may be the one that keeps a second copy of an image which only one other has.
    #[serde(deserialize_with = "spellings::truth")]
    pub second_copies: bool,
    /// Layers go through loop devices, as where the state is in memory.
    #[serde(deserialize_with = "spellings::truth", skip_serializing_if = "std::ops::Not::not")]
    pub loop_devices: bool,
    /// Layers are unpacked into directories, as on kernels before 6.12.
    #[serde(deserialize_with = "spellings::truth", skip_serializing_if = "std::ops::Not::not")]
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

/// The three ports of a node; the same on every node unless the network demands otherwise.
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
        Self::parse(&text).map_err(|reason| Error::Config { path: path.into(), reason })
    }

    /// Reads and checks a configuration text; the error names line and column where it can.
    pub fn parse(text: &str) -> Result<Self, String> {
        let by_machine = text.starts_with(unknown_keys::WRITTEN);
        let read = if by_machine { unknown_keys::read(text) } else { toml::from_str(text) };
        let mut config: Self = read.map_err(|e| explained(text, &e))?;
        config.before = toml::from_str(text).map_err(|error| error.to_string())?;
        if let Some(name) = config.name.as_ref().filter(|name| !name_is_valid(name)) {
            return Err(Error::Name { name: name.clone() }.to_string());
        }
        if config.address.is_some_and(|address| address.is_unspecified()) {
            return Err("`address` must be one that peers can reach, not 0.0.0.0 or ::".into());
        }
        join::fill(&mut config.join, config.ports.gossip);
        config.labels = trimmed(&config.labels);
        check_labels(&config.labels)?;
        if let Some(proxy) = &config.registry.proxy {
            Proxy::parse(proxy).map_err(|why| format!("[registry] proxy: {why}"))?;
        }
        // Specs name classes in lower case.
        if let Some(class) = &mut config.capacity.disk_class {
            *class = class.trim().to_ascii_lowercase();
        }
        if let Some(cpu) = config.capacity.cpu
            && !(cpu > 0.0 && cpu <= 4096.0)
        {
            return Err(format!("capacity.cpu = {cpu}: a number of CPUs above 0 is needed"));
        }
        config.grants.check()?;
        Ok(config)
    }

    /// What a machine writes of it.
    ///
    /// # Errors
    /// A number is too large for TOML.
    pub fn to_text(&self) -> Result<String, toml::ser::Error> {
        let table = unknown_keys::keep(toml::Table::try_from(self)?, &self.before);
        Ok(unknown_keys::WRITTEN.to_owned() + &toml::to_string(&table)?)
    }

    /// Fills in what the file leaves to the machine. `name` is whom the credentials name, `image` the labels that came
    /// with the boot image. `None` while there is no address.
    pub fn resolve(
        &self,
        name: &str,
        image: &[(String, String)],
        boot: &Boot,
        net: &Net,
    ) -> Option<NodeConfig> {
        let (address, address_from) = match (self.address, net.address) {
            (Some(address), _) => (address, "node.toml".to_owned()),
            (None, Some(address)) => (address, format!("the network, {}", net.device)),
            (None, None) => return None,
        };
        let own: Vec<(String, String)> = self.labels.clone().into_iter().collect();
        let mut labels = BTreeMap::new();
        let mut label_from = BTreeMap::new();
        // The first source that names a label decides; beyond the bound the last sources give way.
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
                }
            }
        }
        let mut join = self.join.clone();
        join.extend(net.seeds.iter().filter(|seed| seed.ip() != address));
        join.sort_unstable();
        join.dedup();
        Some(NodeConfig {
            name: self.name.clone().unwrap_or_else(|| name.to_owned()),
            address,
            address_from,
            join,
            discover: self.discover.or(boot.discover).unwrap_or_default(),
            credentials: self.credentials.clone(),
            state: self.state.clone(),
            run: self.run.clone(),
            labels,
            label_from,
            capacity: self.capacity.clone(),
            ports: self.ports.clone(),
            images: self.images.clone(),
            registry: self.registry.clone(),
            dev: self.dev,
            grants: self.grants.clone(),
        })
    }
}

impl NodeConfig {
    /// What is configured and cannot be meant so: no spec and no expression can name it, or it slipped below a header.
    #[must_use]
    pub fn unnamed(&self) -> Vec<String> {
        let label = |(key, value): (&String, &String)| {
            check_named(key, value).and_then(|()| check_not_swallowed(key, value)).err()
        };
        let labels = self.labels.iter().filter_map(label);
        let class = self.capacity.disk_class.as_deref();
        let class = class.filter(|class| !name_is_valid(class)).map(|class| {
            format!("no volume can ask for disk_class = {class:?}: it has a-z, 0-9 and -")
        });
        let devices = self.grants.devices.keys().filter(|name| !name_is_valid(name));
        let devices = devices.map(|name| {
            format!("no spec can ask for the granted device {name:?}: a name has a-z, 0-9 and -")
        });
        labels.chain(class).chain(devices).collect()
    }

    /// Where gossip listens and is reached.
    pub fn gossip_addr(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.ports.gossip)
    }

    /// The multicast group in which this node looks for others, if it does and its address is on a link.
    pub fn discover_group(&self) -> Option<SocketAddr> {
        let looks = match self.discover {
            Discover::On => true,
            Discover::Auto => self.join.is_empty(),
            Discover::Off => false,
        };
        let group = gossip::driver::group_for(self.address, self.ports.gossip);
        group.filter(|_| looks)
    }

    /// Whether there is nobody to wait for: this node may be the first of its flock.
    pub fn is_first(&self) -> bool {
        self.join.is_empty() && self.discover != Discover::On
    }

    /// Where the overlay listens and is reached.
    pub fn overlay_addr(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.ports.overlay)
    }

    /// Where the API listens and is reached.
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
    fn values_are_taken_in_the_spellings_of_specs() {
        let text = "maintenance = \"no\"\n[capacity]\ncpu = \"7500m\"\nmemory_mib = \"30Gi\"\npods = \"100\"\n[images]\nunused_hours = \"7d\"\nmax_mib = \"20000\"\nsecond_copies = \"off\"";
        let NodeFile { maintenance, capacity, images, .. } = NodeFile::parse(text).unwrap();
        assert!(!maintenance && !images.second_copies);
        let Capacity { cpu, memory_mib, pods, .. } = capacity;
        assert_eq!((cpu, memory_mib, pods), (Some(7.5), Some(30_720), Some(100)));
        assert_eq!((images.unused_hours, images.max_mib), (168, Some(20_000)));
        for (text, told) in [
            ("maintenance = \"perhaps\"", "neither true nor false"),
            ("[capacity]\nmemory_mib = \"much\"", "`much` is no size"),
            ("[capacity]\ncpu = \"two\"", "`7500m`"),
        ] {
            let error = NodeFile::parse(text).unwrap_err();
            assert!(error.contains(told), "{error}");
        }
    }

    #[test]
    fn the_network_gives_what_the_file_leaves_out() {
        assert!(resolved("", "", "").is_none(), "no address yet");
        let net = "device=eth0\naddress=10.0.0.9\nseed=10.0.0.2:7400\nseed=10.0.0.9:7400\n";
        let config = resolved("join = [\"10.0.0.2:7400\"]", "", net).unwrap();
        assert_eq!((config.name.as_str(), config.address), ("n7", [10, 0, 0, 9].into()));
        assert_eq!(config.address_from, "the network, eth0");
        assert_eq!(config.join, ["10.0.0.2:7400".parse().unwrap()], "not itself, nobody twice");
    }

    #[test]
    fn discovery_by_the_file_then_the_kernel_then_for_want_of_seeds() {
        let looks = |text: &str, boot: &str| {
            let text = format!("address = \"10.0.0.1\"\n{text}");
            let config = resolved(&text, boot, "").unwrap();
            (config.discover_group().is_some(), config.is_first())
        };
        let join = "join = [\"10.0.0.2:7400\"]";
        assert_eq!(looks("", ""), (true, true));
        assert_eq!(looks(join, ""), (false, false));
        assert_eq!(looks(join, "discover=on"), (true, false));
        assert_eq!(looks("discover = \"off\"", "discover=on"), (false, true));
        assert_eq!(looks("discover = \"on\"", "discover=off"), (true, false));
        let own = resolved("address = \"127.0.0.1\"\ndiscover = \"on\"", "", "").unwrap();
        assert_eq!(own.discover_group(), None, "on no link");
    }

    #[test]
    fn labels_by_rank_of_their_source() {
        let config = resolved(
            "address = \"10.0.0.1\"\n[labels]\nrow = \"file\"",
            "label=row=kernel\nlabel=rack=kernel\nlabel=site=kernel",
            "label=site=dhcp\nlabel=zone=dhcp\nlabel=row=dhcp",
        )
        .unwrap();
        let told: Vec<(&str, &str, &str)> = config
            .labels
            .iter()
            .map(|(k, v)| (k.as_str(), v.as_str(), config.label_from[k].as_str()))
            .collect();
        assert_eq!(
            told,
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
    fn keys_of_a_later_build_are_a_slip_of_people_and_none_of_machines() {
        let text = "name = \"n1\"\naddress = \"10.0.0.1\"\ncolour = \"red\"\n[capacity]\ncpu = 2.0\ngpu = 1\n[power]\nmeter = 3\n";
        let refused = NodeFile::parse(text).unwrap_err();
        assert!(refused.contains("line 6") && refused.contains("gpu"), "{refused}");
        let file = NodeFile::parse(&(unknown_keys::WRITTEN.to_owned() + text)).unwrap();
        assert_eq!((file.name.as_deref(), file.capacity.cpu), (Some("n1"), Some(2.0)));
        let again = NodeFile { name: Some("n2".into()), ..file }.to_text().unwrap();
        let again = NodeFile::parse(&again).unwrap();
        assert_eq!(again.name.as_deref(), Some("n2"));
        assert_eq!(again.before["capacity"]["gpu"].as_integer(), Some(1));
        assert_eq!(again.before["power"]["meter"].as_integer(), Some(3));
        let bad = format!("{}{text}[images]\nunused_hours = \"x\"", unknown_keys::WRITTEN);
        assert!(NodeFile::parse(&bad).unwrap_err().contains("line 11"), "damage is none");
    }

    #[test]
    fn nodes_to_join_need_no_port() {
        let file =
            NodeFile::parse("join = [\"10.0.0.2\", \"10.0.0.3:7500\", \"fd00::1\"]").unwrap();
        let join: Vec<String> = file.join.iter().map(ToString::to_string).collect();
        assert_eq!(join, ["10.0.0.2:7400", "10.0.0.3:7500", "[fd00::1]:7400"]);
        let file = NodeFile::parse("join = [\"10.0.0.2\"]\n[ports]\ngossip = 7410").unwrap();
        assert_eq!(file.join, ["10.0.0.2:7410".parse().unwrap()]);
    }

    #[test]
    fn a_proxy_is_taken_as_everybody_writes_it() {
        let text = "[registry]\nproxy = \"http://10.0.0.2:3128\"\nno_proxy = [\"registry.lan\"]";
        let settings = NodeFile::parse(text).unwrap().registry.settings();
        assert_eq!(settings.proxy.unwrap().to_string(), "10.0.0.2:3128");
    }

    #[test]
    fn names_that_no_spec_can_ask_for_are_told() {
        let text = "[labels]\n\"disk \" = \" ssd\"\n\"a b\" = \"c\"\n[capacity]\ndisk_class = \"SSD\"\n[grants.devices]\nmy_gpu = [\"/dev/null\"]\nkvm = [\"/dev/kvm\"]";
        let file = NodeFile::parse(text).unwrap();
        assert_eq!(file.labels["disk"], "ssd");
        assert_eq!(file.capacity.disk_class.as_deref(), Some("ssd"));
        let config = resolved(&format!("address = \"10.0.0.1\"\n{text}"), "", "").unwrap();
        let told = config.unnamed().join("\n");
        assert!(told.contains("\"a b\"") && told.contains("my_gpu"), "{told}");
        assert_eq!(config.unnamed().len(), 2, "{told}");
        // It starts as before: what it was given is told in its conditions.
        let slipped = "address = \"10.0.0.1\"\n[labels]\nrack = \"a3\"\nstate = \"/srv/quelea\"";
        let told = resolved(slipped, "", "").unwrap().unnamed();
        assert!(told.len() == 1 && told[0].contains("move the line above it"), "{told:?}");
    }

    #[test]
    fn mistakes_are_named() {
        let cases = [
            ("name = \"n1\"\naddress = \"10.0.0.1\"\njoined = []", "line 3"),
            ("discover = \"yes\"", "expected one of `auto`, `on`, `off`"),
            ("```toml", "Markdown around the file: delete it"),
            ("name = n1", "text stands in quotes"),
            ("join = [\"n2.lan\"]", "write 10.0.0.12 or 10.0.0.12:7400"),
            (
                "[registry]\nproxy = \"socks5://10.0.0.2:1080\"",
                "[registry] proxy: a proxy is asked by HTTP",
            ),
            ("name = \"N 1\"\naddress = \"10.0.0.1\"", "cannot be a name"),
            ("name = \"n1\"\naddress = \"0.0.0.0\"", "peers can reach"),
            ("name = \"n1\"\naddress = \"10.0.0.1\"\n[capacity]\ncpu = -1.0", "capacity.cpu"),
        ];
        for (text, expected) in cases {
            let error = NodeFile::parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
