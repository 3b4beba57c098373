//! One machine's network settings, as the agent hands them to `quelea-netd` (docs/formats.md).
//!
//! They are `key=value` lines. `ethernet=`, `bond=` and `vlan=` begin an interface, and each comes
//! after those that it uses. Unknown keys are skipped, since the other boot slot may be newer.

use std::fmt::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// In `/etc/quelea`: the settings that have passed their trial.
pub const FILE: &str = "network";
/// In `/etc/quelea`: settings on trial. Renaming it to [`FILE`] confirms them.
pub const TRIAL_FILE: &str = "network.new";
/// In `/etc/quelea`: the MAC address of the port that the machine has booted from.
pub const BOOT_PORT_FILE: &str = "boot-port";
/// In `/run/quelea`: the settings in effect.
pub const APPLIED_FILE: &str = "network.applied";
/// In `/run/quelea`: the settings whose trial has failed.
pub const FAILED_FILE: &str = "network.failed";
/// In `/run/quelea`: why the newest settings are not in effect.
pub const ERROR_FILE: &str = "network.error";
/// In `/run/quelea`: `PORT`, `SWITCH` and `SWITCH'S PORT`, separated by tabs, for each port.
pub const LLDP_FILE: &str = "lldp";
/// In `/run/quelea`: a file for each port with its card's former values. It is replaced whenever
/// that card gets its settings.
pub const CARDS_DIR: &str = "cards";
/// Settings that are not confirmed after this time are reverted.
pub const TRIAL_S: u64 = 60;

/// An address with a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix {
    pub address: IpAddr,
    pub len: u8,
}

impl Prefix {
    /// All addresses of this one's family.
    #[must_use]
    pub fn all(like: IpAddr) -> Self {
        Self { address: if like.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() }, len: 0 }
    }

    /// With the host bits cleared.
    #[must_use]
    pub fn subnet(self) -> Self {
        let mask = !u128::MAX.checked_shr(self.len.into()).unwrap_or(0);
        let address = match self.address {
            IpAddr::V4(ip) => (ip.to_bits() & (mask >> 96) as u32).to_be_bytes().into(),
            IpAddr::V6(ip) => (ip.to_bits() & mask).to_be_bytes().into(),
        };
        Self { address, ..self }
    }

    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        Self { address, ..self }.subnet() == self.subnet()
    }
}

impl FromStr for Prefix {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (address, len) = text.split_once('/').ok_or(())?;
        let it = Self { address: address.parse().map_err(drop)?, len: len.parse().map_err(drop)? };
        (it.len <= if it.address.is_ipv4() { 32 } else { 128 }).then_some(it).ok_or(())
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.len)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub to: Prefix,
    /// `None` for a destination on the link.
    pub via: Option<IpAddr>,
    pub metric: u32,
    /// The gateway is on the link, although it is in none of its subnets.
    pub on_link: bool,
}

impl Route {
    /// Parses `TO METRIC [VIA [on-link]]`.
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (to, metric) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let via = words.next().map(str::parse).transpose().ok()?;
        Some(Self { to, via, metric, on_link: words.next().is_some() })
    }
}

/// Selects ports. Empty fields match all; if all are empty, it is the boot port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// These are shell patterns.
    pub name: String,
    pub mac: String,
    pub driver: String,
    /// The PCI address.
    pub path: String,
}

/// The PCI address of a device in sysfs, or of its nearest parent that has one; else empty.
#[must_use]
pub fn pci_address(device: &std::path::Path) -> String {
    let path = device.canonicalize().unwrap_or_default();
    let is_address = |name: &&str| name.matches(':').count() == 2 && name.contains('.');
    path.to_string_lossy().rsplit('/').find(is_address).unwrap_or_default().to_owned()
}

/// A setting of a network card, as ethtool(8) has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CardSetting {
    /// `features`, `private-flags`, `rings`, `channels`, `fec` or `link`.
    pub group: String,
    /// For a feature, a pattern of the kernel's names.
    pub name: String,
    pub value: u32,
}

impl CardSetting {
    #[must_use]
    pub fn new(group: &str, name: &str, value: u32) -> Self {
        Self { group: group.into(), name: name.into(), value }
    }

    /// Parses `GROUP VALUE NAME`.
    fn parse(text: &str) -> Option<Self> {
        let (group, rest) = text.split_once(' ')?;
        let (value, name) = rest.split_once(' ')?;
        Some(Self::new(group, name, value.parse().ok()?))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Ethernet(Selector),
    /// The options have the names of the files in `/sys/class/net/*/bonding`.
    Bond {
        options: Vec<(String, String)>,
    },
    Vlan {
        id: u16,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Also the device's name, except for a port.
    pub id: String,
    pub kind: Kind,
    /// The ids of a bond's members, or of a VLAN's link.
    pub lower: Vec<String>,
    pub mtu: Option<u16>,
    pub dhcp4: bool,
    pub accept_ra: bool,
    pub addresses: Vec<Prefix>,
    pub routes: Vec<Route>,
    /// Empty unless it is a port.
    pub card: Vec<CardSetting>,
}

impl Interface {
    #[must_use]
    pub fn new(id: &str, kind: Kind) -> Self {
        let (id, (lower, addresses, routes, card)) = (id.to_owned(), Default::default());
        Self { id, kind, lower, mtu: None, dhcp4: false, accept_ra: false, addresses, routes, card }
    }

    fn take(&mut self, key: &str, value: &str) {
        match (key, &mut self.kind) {
            ("name", Kind::Ethernet(it)) => it.name = value.into(),
            ("mac", Kind::Ethernet(it)) => it.mac = value.into(),
            ("driver", Kind::Ethernet(it)) => it.driver = value.into(),
            ("path", Kind::Ethernet(it)) => it.path = value.into(),
            ("card", _) => self.card.extend(CardSetting::parse(value)),
            ("option", Kind::Bond { options }) => {
                options.extend(value.split_once('=').map(|(key, it)| (key.into(), it.into())));
            }
            ("id", Kind::Vlan { id }) => *id = value.parse().unwrap_or(0),
            ("lower", _) => self.lower.push(value.into()),
            ("mtu", _) => self.mtu = value.parse().ok(),
            ("dhcp4", _) => self.dhcp4 = value == "true",
            ("accept_ra", _) => self.accept_ra = value == "true",
            ("address", _) => self.addresses.extend(value.parse::<Prefix>()),
            ("route", _) => self.routes.extend(Route::parse(value)),
            _ => {}
        }
    }

    fn write(&self, line: &mut dyn FnMut(&str, &dyn fmt::Display)) {
        match &self.kind {
            Kind::Ethernet(Selector { name, mac, driver, path }) => {
                line("ethernet", &self.id);
                let all = [("name", name), ("mac", mac), ("driver", driver), ("path", path)];
                all.iter().filter(|(_, it)| !it.is_empty()).for_each(|(key, it)| line(key, it));
            }
            Kind::Bond { options } => {
                line("bond", &self.id);
                options.iter().for_each(|(key, it)| line("option", &format_args!("{key}={it}")));
            }
            Kind::Vlan { id } => {
                line("vlan", &self.id);
                line("id", id);
            }
        }
        for CardSetting { group, name, value } in &self.card {
            line("card", &format_args!("{group} {value} {name}"));
        }
        self.lower.iter().for_each(|it| line("lower", it));
        self.mtu.iter().for_each(|it| line("mtu", it));
        line("dhcp4", &self.dhcp4);
        line("accept_ra", &self.accept_ra);
        self.addresses.iter().for_each(|it| line("address", it));
        for Route { to, via, metric, on_link } in &self.routes {
            let on_link = if *on_link { " on-link" } else { "" };
            let via = via.map(|via| format!(" {via}{on_link}")).unwrap_or_default();
            line("route", &format_args!("{to} {metric}{via}"));
        }
    }
}

/// Without interfaces, the machine uses its boot port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    pub interfaces: Vec<Interface>,
    /// The id of the interface with the node's address.
    pub flock: String,
    pub dns: Vec<IpAddr>,
    pub ntp: Vec<SocketAddr>,
}

impl Network {
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut network = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let mut begin = |kind| network.interfaces.push(Interface::new(value, kind));
            match key {
                "ethernet" => begin(Kind::Ethernet(Selector::default())),
                "bond" => begin(Kind::Bond { options: Vec::new() }),
                "vlan" => begin(Kind::Vlan { id: 0 }),
                "flock" => network.flock = value.into(),
                "dns" => network.dns.extend(value.parse::<IpAddr>()),
                "ntp" => network.ntp.extend(value.parse::<SocketAddr>()),
                _ => network.interfaces.last_mut().into_iter().for_each(|it| it.take(key, value)),
            }
        }
        network
    }

    /// Empty for the default.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        let mut line = |key: &str, value: &dyn fmt::Display| {
            let _ = writeln!(text, "{key}={value}");
        };
        if !self.flock.is_empty() {
            line("flock", &self.flock);
        }
        self.dns.iter().for_each(|it| line("dns", it));
        self.ntp.iter().for_each(|it| line("ntp", it));
        self.interfaces.iter().for_each(|it| it.write(&mut line));
        text
    }

    #[must_use]
    pub fn interface(&self, id: &str) -> Option<&Interface> {
        self.interfaces.iter().find(|it| it.id == id)
    }

    /// The node's address, if it is static. IPv4 is preferred.
    #[must_use]
    pub fn node_address(&self) -> Option<IpAddr> {
        let flock = self.interface(&self.flock)?;
        let all = || flock.addresses.iter().map(|it| it.address);
        all().find(IpAddr::is_ipv4).or(all().next().filter(|_| !flock.dhcp4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 1 of the format.
    const TEXT: &str = "flock=v20\ndns=fd00::53\nntp=10.0.0.1:123\n\
        ethernet=ports\ndriver=ixgbe\ndhcp4=false\naccept_ra=false\n\
        bond=bond0\noption=mode=802.3ad\nlower=ports\nmtu=9000\ndhcp4=true\naccept_ra=true\n\
        vlan=v20\nid=20\nlower=bond0\ndhcp4=false\naccept_ra=false\naddress=fd00::5/64\n\
        address=10.0.0.5/32\nroute=0.0.0.0/0 7 10.9.9.1 on-link\nroute=10.1.0.0/16 0\n";

    #[test]
    fn the_file_is_read_and_written_unchanged() {
        let network = Network::parse(&format!("later=1\n{TEXT}later=2\nno line"));
        assert_eq!(network.to_text(), TEXT);
        assert_eq!(network.node_address(), Some([10, 0, 0, 5].into()));
        assert!(network.interfaces[2].routes[0].on_link);
        assert_eq!(Network::default().to_text(), "");
    }

    #[test]
    fn prefixes_contain_their_own_family() {
        let has = |prefix: &str, ip: &str| {
            prefix.parse::<Prefix>().unwrap().contains(ip.parse().unwrap())
        };
        assert!(
            has("10.0.0.5/23", "10.0.1.1")
                && has("fd00::5/64", "fd00::1")
                && has("0.0.0.0/0", "1.1.1.1")
        );
        assert!(
            !has("10.0.0.5/32", "10.0.0.1")
                && !has("::/0", "10.0.0.1")
                && !has("fd00::5/128", "fd00::4")
        );
        assert!("10.0.0.5/33".parse::<Prefix>().is_err());
    }
}
