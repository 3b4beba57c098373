//! `rack.toml`: which machine is which, by hardware address.
//!
//! ```toml
//! [defaults]                        # of every machine, known or not
//! join = ["10.0.0.11"]              # running nodes; port 7400 where none is given
//! labels = { row = "a" }
//! cmdline = "console=ttyS1,115200"  # further kernel arguments
//!
//! [dhcp]                            # with --dhcp; flags of the same names override these
//! router = "10.0.0.1"
//! dns = ["10.0.0.2"]
//! ntp = ["ntp.example.com"]
//! lease = "1h"
//!
//! [[machine]]
//! mac = "52:54:00:12:34:56"
//! name = "a3-01"                    # [a-z0-9-]{1,63}, unique
//! labels = { rack = "a3" }          # added to the defaults, and overriding them
//! address = "10.0.0.21"             # optional: its node address, and its lease under --dhcp
//! state = "disk"                    # optional: quelea.state=: auto, memory, disk, format:WHICH
//! install = "auto"                  # optional: or serial numbers, two for a mirror
//! secure_boot = true                # optional: boot by shim and GRUB
//! pools = [{ class = "ssd", disks = ["S4EV07"] }]  # optional: data disks
//!
//! [[machine]]                       # a whole rack at once
//! mac = "52:54:00:13:*:*"           # whole bytes may be *
//! name = "a4-{mac6}"                # {mac}: 12 hex digits, {mac6}, {mac4}: the last ones
//! labels = { rack = "a4" }
//! ```

use super::dhcp::Mac;
use abi::{boot::Wish, network::Network};
use compact::{BTreeMap, BTreeSet};
use records::{check_named, check_not_misplaced_setting, trimmed};
use sched::spec::explained;
use serde::Deserialize;
use setup::settings::{self, Values};
use std::net::{IpAddr, SocketAddr};

mod error;
mod install;
mod network;
mod switches;

pub use error::{MachineError, RackError};
pub use install::Install;
pub use switches::Switches;

/// Its name in a node's `/etc/quelea`.
pub const FILE: &str = "rack.toml";
/// Machines in one file. More are refused.
pub const MACHINES_MAX: usize = 4096;
/// The longest name, label key or label value, in bytes, as an agent allows them.
pub const WORD_BYTES_MAX: usize = 63;
/// Labels that one machine may have, as an agent allows them.
pub const LABELS_MAX: usize = 32;
/// Nodes that one machine is told to join.
pub const JOIN_MAX: usize = 16;

/// UDP port of gossip, where `join` names none.
const GOSSIP_PORT: u16 = 7400;

/// `rack.toml`, read and checked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rack {
    pub dhcp: Dhcp,
    pub switches: Switches,
    /// The file as written, which nodes get with their configuration.
    pub text: String,
    defaults: Settings,
    exact: BTreeMap<Mac, Machine>,
    globs: Vec<([Option<u8>; 6], Machine)>,
}

/// The table `[dhcp]`, as written. The command checks it together with its flags.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dhcp {
    pub router: Option<String>,
    pub dns: Option<Vec<String>>,
    pub ntp: Option<Vec<String>>,
    pub lease: Option<String>,
}

/// Settings for one machine, or defaults for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    join: Vec<String>,
    labels: BTreeMap<String, String>,
    cmdline: String,
    state: Option<String>,
    install: Option<Install>,
    secure_boot: bool,
    network: network::Table,
    #[serde(deserialize_with = "node_settings")]
    settings: Values,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    dhcp: Dhcp,
    #[serde(default)]
    switches: Switches,
    #[serde(default)]
    defaults: Settings,
    #[serde(default)]
    machine: Vec<Entry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    mac: String,
    name: String,
    #[serde(default)]
    join: Vec<String>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    cmdline: String,
    state: Option<String>,
    install: Option<Install>,
    secure_boot: Option<bool>,
    address: Option<IpAddr>,
    #[serde(default)]
    pools: Vec<Pool>,
    #[serde(default)]
    network: network::Table,
    #[serde(default, deserialize_with = "node_settings")]
    settings: Values,
}

/// A pool that a machine makes of blank disks.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    pub class: String,
    /// Serial numbers; two for a mirror.
    pub disks: Vec<String>,
}

fn check_pools(pools: &[Pool], install: &Install) -> Result<(), MachineError> {
    let mut taken =
        BTreeSet::from_iter(if let Install::Disks(disks) = install { &disks[..] } else { &[] });
    for Pool { class, disks } in pools {
        if !name_is_valid(class)
            || !(1..=2).contains(&disks.len())
            || !disks.iter().all(|it| taken.insert(it))
        {
            return Err(MachineError::Pool { class: class.clone() });
        }
    }
    Ok(())
}

fn node_settings<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Values, D::Error> {
    let values = settings::flatten(&toml::Table::deserialize(from)?);
    settings::check(&values).map_err(serde::de::Error::custom).map(|()| values)
}

/// One machine's effective settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Its name in the flock.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub join: Vec<SocketAddr>,
    /// Its address, where it is fixed.
    pub address: Option<IpAddr>,
    pub cmdline: String,
    pub install: Install,
    pub pools: Vec<Pool>,
    pub network: Network,
    /// Node settings: the defaults, then its own.
    pub settings: [Values; 2],
    /// Its firmware starts only signed loaders.
    pub secure_boot: bool,
    /// Why it must not run pods; such a machine is given no credentials.
    pub maintenance: Option<String>,
}

impl Rack {
    /// Reads and checks a file's text.
    ///
    /// # Errors
    /// The text is invalid; the message names the line or the machine.
    pub fn parse(text: &str) -> Result<Self, RackError> {
        if text.trim().is_empty() {
            return Err(RackError::Empty);
        }
        let file: File =
            toml::from_str(text).map_err(|e| RackError::Toml { report: explained(text, &e) })?;
        if file.machine.len() > MACHINES_MAX {
            return Err(RackError::TooManyMachines { count: file.machine.len() });
        }
        let (dhcp, switches, defaults) = (file.dhcp, file.switches, file.defaults);
        let mut rack = Self { dhcp, switches, defaults, text: text.to_owned(), ..Self::default() };
        join(&rack.defaults.join).map_err(RackError::Defaults)?;
        // Otherwise the machines may complete them.
        if file.machine.is_empty() {
            rack.network(&Entry::default()).map_err(RackError::Defaults)?;
        }
        let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for entry in file.machine {
            let of = |error| RackError::Machine { mac: entry.mac.clone(), error };
            let pattern = pattern(&entry.mac).map_err(of)?;
            let machine =
                rack.network(&entry).and_then(|it| rack.machine(&entry, it)).map_err(of)?;
            if !names.insert(machine.name.clone()) {
                return Err(of(MachineError::DuplicateName { name: machine.name }));
            }
            let fixed = machine.network.interfaces.iter().flat_map(|it| &it.addresses);
            let fixed = BTreeSet::from_iter(fixed.map(|it| it.address).chain(machine.address));
            if let Some(address) = fixed.iter().copied().find(|address| !addresses.insert(*address))
            {
                return Err(of(MachineError::DuplicateAddress { address }));
            }
            let whole: Option<Vec<u8>> = pattern.iter().copied().collect();
            match whole.and_then(|bytes| <[u8; 6]>::try_from(bytes).ok()) {
                Some(mac) => {
                    if rack.exact.insert(Mac(mac), machine).is_some() {
                        return Err(of(MachineError::DuplicateMac));
                    }
                }
                None if !machine.name.contains("{mac") => {
                    return Err(of(MachineError::SharedName));
                }
                None if !fixed.is_empty() => {
                    return Err(of(MachineError::SharedAddress));
                }
                None => rack.globs.push((pattern, machine)),
            }
        }
        Ok(rack)
    }

    fn network(&self, entry: &Entry) -> Result<Network, MachineError> {
        entry.network.over(&self.defaults.network).resolve().map_err(
            |network::Mistake { at, what }| {
                let line = self.text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
                MachineError::Network { line, what }
            },
        )
    }

    fn machine(&self, entry: &Entry, network: Network) -> Result<Machine, MachineError> {
        let mut labels = trimmed(&self.defaults.labels);
        labels.extend(trimmed(&entry.labels));
        if labels.len() > LABELS_MAX {
            return Err(MachineError::TooManyLabels { count: labels.len() });
        }
        let long = |text: &&String| text.is_empty() || text.len() > WORD_BYTES_MAX;
        if let Some(text) = labels.iter().flat_map(|(k, v)| [k, v]).find(long) {
            return Err(MachineError::LabelLength { text: text.clone() });
        }
        for (key, value) in &labels {
            check_named(key, value)?;
            check_not_misplaced_setting(key, value)?;
        }
        let sample = expand(&entry.name, Mac([0; 6]));
        if !name_is_valid(&sample) {
            return Err(MachineError::Name { name: entry.name.clone() });
        }
        let state = entry.state.as_ref().or(self.defaults.state.as_ref());
        if let Some(state) = state {
            // The machine itself could only warn on its console, and would keep its files in
            // memory.
            Wish::parse(state)
                .map_err(|error| MachineError::State { state: state.clone(), error })?;
        }
        let install = entry.install.clone().or(self.defaults.install.clone()).unwrap_or_default();
        if install != Install::Off && state.is_some_and(|state| state == "memory") {
            return Err(MachineError::InstallInMemory);
        }
        check_pools(&entry.pools, &install)?;
        let cmdline = [
            self.defaults.cmdline.trim(),
            entry.cmdline.trim(),
            &state.map(|state| format!("quelea.state={state}")).unwrap_or_default(),
        ]
        .join(" ");
        if cmdline.contains(|c: char| c.is_control() || c == '$') {
            return Err(MachineError::Cmdline);
        }
        let asked = if entry.join.is_empty() { &self.defaults.join } else { &entry.join };
        Ok(Machine {
            name: entry.name.clone(),
            labels,
            join: join(asked)?,
            address: entry.address,
            cmdline: cmdline.split_whitespace().collect::<Vec<_>>().join(" "),
            install,
            pools: entry.pools.clone(),
            network,
            secure_boot: entry.secure_boot.unwrap_or(self.defaults.secure_boot),
            settings: [self.defaults.settings.clone(), entry.settings.clone()],
            maintenance: None,
        })
    }

    /// Gives every machine a further node to join.
    #[must_use]
    pub fn with_seed(mut self, seed: SocketAddr) -> Self {
        let machines = self.exact.values_mut().chain(self.globs.iter_mut().map(|(_, it)| it));
        machines.filter(|it| !it.join.contains(&seed)).for_each(|it| it.join.insert(0, seed));
        self
    }

    /// How many machines are listed individually.
    #[must_use]
    pub fn named(&self) -> usize {
        self.exact.len()
    }

    /// Whether this machine is named by its own address, not by a pattern.
    #[must_use]
    pub fn names(&self, mac: Mac) -> bool {
        self.exact.contains_key(&mac)
    }

    /// The statically assigned addresses.
    pub fn addresses(&self) -> impl Iterator<Item = (Mac, IpAddr)> + '_ {
        self.exact.iter().filter_map(|(mac, machine)| Some((*mac, machine.address?)))
    }

    /// The machine of that address: its own entry, else the first pattern that fits.
    #[must_use]
    pub fn find(&self, mac: Mac) -> Option<Machine> {
        if let Some(machine) = self.exact.get(&mac) {
            return Some(machine.clone());
        }
        let fits = |pattern: &[Option<u8>; 6]| {
            pattern.iter().zip(mac.0).all(|(want, byte)| want.is_none_or(|want| want == byte))
        };
        let (_, machine) = self.globs.iter().find(|(pattern, _)| fits(pattern))?;
        Some(Machine { name: expand(&machine.name, mac), ..machine.clone() })
    }

    /// The settings of a running node: those listed for its name or one of its ports, else the
    /// defaults.
    #[must_use]
    pub fn settings_of(&self, name: &str, macs: &[Mac]) -> Option<Machine> {
        let exact = macs.iter().find_map(|mac| self.exact.get(mac));
        let exact = exact.or_else(|| self.exact.values().find(|machine| machine.name == name));
        let listed = exact.cloned().or_else(|| macs.iter().find_map(|mac| self.find(*mac)));
        listed.or_else(|| self.unnamed(name, Mac([0; 6]), None).ok())
    }

    /// A machine that no entry fits, named by a template.
    ///
    /// # Errors
    /// The template yields an invalid name.
    pub fn unnamed(
        &self,
        template: &str,
        mac: Mac,
        maintenance: Option<&str>,
    ) -> Result<Machine, MachineError> {
        let entry = Entry { mac: mac.to_string(), name: template.into(), ..Entry::default() };
        let machine = self.machine(&entry, self.network(&entry).unwrap_or_default())?;
        Ok(Machine {
            name: expand(template, mac),
            maintenance: maintenance.map(str::to_owned),
            ..machine
        })
    }
}

impl Machine {
    /// Its address in the flock, if that is fixed. With interfaces, `address` is only its lease.
    #[must_use]
    pub fn node_address(&self) -> Option<IpAddr> {
        if self.network.interfaces.is_empty() { self.address } else { self.network.node_address() }
    }

    /// Its `node.toml`. `peers` are further nodes to join: machines that were booted before it.
    #[must_use]
    pub fn node_toml(&self, peers: &[SocketAddr]) -> String {
        let (mut table, mut head) = (toml::Table::new(), String::new());
        table.insert("name".into(), self.name.clone().into());
        if let Some(address) = self.address.filter(|_| self.network.interfaces.is_empty()) {
            table.insert("address".into(), address.to_string().into());
        }
        let mut join: Vec<SocketAddr> = self.join.clone();
        join.extend(peers.iter().filter(|peer| !self.join.contains(peer)));
        let mine = self.node_address();
        let join: Vec<toml::Value> = join
            .iter()
            .filter(|peer| Some(peer.ip()) != mine)
            .take(JOIN_MAX)
            .map(|peer| peer.to_string().into())
            .collect();
        table.insert("join".into(), join.into());
        if let Some(reason) = &self.maintenance {
            table.insert("maintenance".into(), true.into());
            head = format!("# {}\n", reason.replace(char::is_control, " "));
        }
        let labels: toml::Table =
            self.labels.iter().map(|(k, v)| (k.clone(), v.clone().into())).collect();
        table.insert("labels".into(), labels.into());
        head + &table.to_string()
    }
}

/// Whether `name` may name a node, as agents see it.
#[must_use]
pub fn name_is_valid(name: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

fn expand(template: &str, mac: Mac) -> String {
    let hex = mac.to_string().replace(':', "");
    template.replace("{mac}", &hex).replace("{mac6}", &hex[6..]).replace("{mac4}", &hex[8..])
}

fn pattern(text: &str) -> Result<[Option<u8>; 6], MachineError> {
    let parts: Vec<&str> = text.split([':', '-']).collect();
    let parts = <[&str; 6]>::try_from(parts).map_err(|_| MachineError::MacLength)?;
    let mut out = [None; 6];
    for (slot, part) in out.iter_mut().zip(parts) {
        let invalid = || MachineError::MacByte { part: part.to_owned() };
        *slot = match part {
            "*" => None,
            part if part.len() == 2 => Some(u8::from_str_radix(part, 16).map_err(|_| invalid())?),
            _ => return Err(invalid()),
        };
    }
    Ok(out)
}

fn join(texts: &[String]) -> Result<Vec<SocketAddr>, MachineError> {
    if texts.len() > JOIN_MAX {
        return Err(MachineError::TooManySeeds { count: texts.len() });
    }
    let one = |text: &String| {
        text.parse()
            .or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, GOSSIP_PORT)))
            .map_err(|_| MachineError::Seed { text: text.clone() })
    };
    texts.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
        [defaults]
        join = ["10.0.0.11", "10.0.0.12:7500"]
        labels = { row = "a", rack = "none" }
        cmdline = "console=tty0"
        [[machine]]
        mac = "52:54:00:12:34:56"
        name = "a3-01"
        labels = { rack = "a3" }
        address = "10.0.0.21"
        state = "disk"
        [[machine]]
        mac = "52:54:00:13:*:*"
        name = "a4-{mac6}"
        join = ["10.0.0.99"]
    "#;

    #[test]
    fn machines_are_found_by_address_then_by_pattern() {
        let rack = Rack::parse(TEXT).unwrap();
        let one = rack.find("52:54:00:12:34:56".parse().unwrap()).unwrap();
        assert_eq!(one.name, "a3-01");
        assert_eq!(one.labels["rack"], "a3");
        assert_eq!(one.labels["row"], "a");
        assert_eq!(one.cmdline, "console=tty0 quelea.state=disk");
        assert_eq!(
            one.join,
            ["10.0.0.11:7400".parse().unwrap(), "10.0.0.12:7500".parse().unwrap()]
        );
        let many = rack.find("52:54:00:13:0A:07".parse().unwrap()).unwrap();
        assert_eq!(many.name, "a4-130a07");
        assert_eq!(many.join, ["10.0.0.99:7400".parse().unwrap()]);
        assert_eq!(rack.find("52:54:00:14:00:01".parse().unwrap()), None);
        let unnamed = rack.unnamed("m-{mac}", Mac([1, 2, 3, 4, 5, 6]), Some("why")).unwrap();
        assert_eq!(
            (unnamed.name.as_str(), unnamed.maintenance.as_deref()),
            ("m-010203040506", Some("why"))
        );
    }

    #[test]
    fn node_toml_names_itself_and_joins_others() {
        let rack = Rack::parse(TEXT).unwrap();
        let one = rack.find("52:54:00:12:34:56".parse().unwrap()).unwrap();
        let peers = ["10.0.0.21:7400".parse().unwrap(), "10.0.0.30:7400".parse().unwrap()];
        let table: toml::Table = one.node_toml(&peers).parse().unwrap();
        assert_eq!(table["name"].as_str(), Some("a3-01"));
        assert_eq!(table["address"].as_str(), Some("10.0.0.21"));
        let join: Vec<&str> =
            table["join"].as_array().unwrap().iter().filter_map(|v| v.as_str()).collect();
        assert_eq!(join, ["10.0.0.11:7400", "10.0.0.12:7500", "10.0.0.30:7400"]);
        assert!(!table.contains_key("maintenance"));
        let unnamed = rack.unnamed("m-{mac}", Mac([0; 6]), Some("not in rack.toml")).unwrap();
        let table: toml::Table = unnamed.node_toml(&[]).parse().unwrap();
        assert_eq!(table["maintenance"].as_bool(), Some(true));
    }

    #[test]
    fn mistakes_are_named() {
        let machine = |text: &str| format!("[[machine]]\n{text}");
        let cases = [
            ("[defaults]\ninstall = [\"a\", \"b\", \"c\"]".to_owned(), "line 2"),
            ("[defaults]\ninstall = [\"a\", \"a\"]".to_owned(), "two different ones"),
            (
                machine(
                    "mac = \"52:54:00:12:34:56\"\nname = \"a\"\ninstall = \"auto\"\nstate = \"memory\"",
                ),
                "cannot be combined",
            ),
            ("macs = 1".to_owned(), "unknown field `macs`"),
            ("```toml\n".to_owned(), "Markdown code fence, not TOML: delete"),
            (machine("mac\u{a0}= 1"), "a non-ASCII space"),
            (machine("mac = \"52:54:00:12:34\"\nname = \"a\""), "must have six bytes"),
            (machine("mac = \"52:54:00:12:34:xx\"\nname = \"a\""), "invalid byte \"xx\""),
            (machine("mac = \"52:54:00:12:34:*\"\nname = \"a\""), "use {mac6}"),
            (machine("mac = \"52:54:00:12:34:56\"\nname = \"A_1\""), "invalid node name"),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\njoin = [\"here\"]"),
                "`join`: \"here\"",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\ncmdline = \"a\\nb\""),
                "must be one line",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\nstate = \"formated:auto\""),
                "state = \"formated:auto\": invalid state location",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\nlabels = { \"a b\" = \"c\" }"),
                "invalid label \"a b\"",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\nlabels = { x = \"\" }"),
                "label \"\"",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\n")
                    + &machine("mac = \"52-54-00-12-34-56\"\nname = \"b\""),
                "is listed twice",
            ),
            (
                machine("mac = \"52:54:00:12:34:56\"\nname = \"a\"\n")
                    + &machine("mac = \"52:54:00:12:34:57\"\nname = \"a\""),
                "another machine is named \"a\"",
            ),
        ];
        for (text, expected) in cases {
            let error = Rack::parse(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in ".{0,200}", mac in ".{0,20}") {
            let _ = Rack::parse(&text);
            let _ = pattern(&mac);
        }
    }
}
