//! The table `network` of `rack.toml`, with the keys of netplan. A machine's table is laid over
//! that of `[defaults]`, key by key.

mod card;
mod check;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

use abi::network::{Interface, Kind, Network, Prefix, Route, Selector};
use compact::BTreeMap;
use serde::Deserialize;
use toml::Spanned;

/// The port that the machine has booted from. It needs no definition.
const BOOT: &str = "boot";
const NTP_PORT: u16 = 123;
const MODES: [&str; 2] = ["802.3ad", "active-backup"];
const HASH_POLICIES: [&str; 5] = ["layer2", "layer2+3", "layer3+4", "encap2+3", "encap3+4"];
/// Without monitoring, a bond would keep sending on a dead port.
const MII_MONITOR_MS: u32 = 100;

/// A mistake at an offset of the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    pub(super) at: usize,
    pub(super) what: String,
}

fn mistake<T>(value: &Spanned<T>, what: String) -> Mistake {
    Mistake { at: value.span().start, what }
}

type Text = Spanned<String>;
type Section = BTreeMap<Text, Entry>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Table {
    flock: Option<Text>,
    ntp: Option<Vec<Text>>,
    ethernets: Section,
    bonds: Section,
    vlans: Section,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct Entry {
    #[serde(rename = "match")]
    selector: Option<Match>,
    interfaces: Option<Vec<Text>>,
    parameters: Option<Parameters>,
    id: Option<Spanned<i64>>,
    link: Option<Text>,
    mtu: Option<Spanned<i64>>,
    dhcp4: Option<bool>,
    accept_ra: Option<bool>,
    addresses: Option<Vec<Text>>,
    routes: Option<Vec<RouteEntry>>,
    nameservers: Option<Nameservers>,
    ethtool: Option<card::Ethtool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Match {
    name: Option<Text>,
    macaddress: Option<Text>,
    driver: Option<Text>,
    path: Option<Text>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct Parameters {
    mode: Option<Text>,
    lacp_rate: Option<Text>,
    transmit_hash_policy: Option<Text>,
    primary: Option<Text>,
    mii_monitor_interval: Option<std::num::NonZeroU16>,
    up_delay: Option<u16>,
    down_delay: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RouteEntry {
    to: Text,
    via: Option<Text>,
    #[serde(default)]
    on_link: bool,
    #[serde(default)]
    metric: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Nameservers {
    addresses: Vec<Text>,
}

fn parse<T: std::str::FromStr>(text: &Text, expected: &str) -> Result<T, Mistake> {
    text.get_ref()
        .trim()
        .parse()
        .map_err(|_| mistake(text, format!("{:?} is not {expected}", text.get_ref())))
}

fn one_of(key: &str, text: &Text, choices: &[&str]) -> Result<String, Mistake> {
    let wrong = || mistake(text, format!("`{key}` must be one of {}", choices.join(", ")));
    choices.contains(&text.get_ref().as_str()).then(|| text.get_ref().clone()).ok_or_else(wrong)
}

fn within(what: &str, number: &Spanned<i64>, (min, max): (u16, u16)) -> Result<u16, Mistake> {
    let wrong =
        || mistake(number, format!("{what} must be {min} to {max}, not {}", number.get_ref()));
    u16::try_from(*number.get_ref()).ok().filter(|it| (min..=max).contains(it)).ok_or_else(wrong)
}

impl Table {
    /// These settings, with those of `defaults` where they say nothing.
    pub(super) fn over(&self, defaults: &Self) -> Self {
        let section = |own: &Section, defaults: &Section| {
            let mut all = defaults.clone();
            for (id, entry) in own {
                let merged = entry.clone().over(all.remove(id).unwrap_or_default());
                all.insert(id.clone(), merged);
            }
            all
        };
        Self {
            flock: self.flock.clone().or(defaults.flock.clone()),
            ntp: self.ntp.clone().or(defaults.ntp.clone()),
            ethernets: section(&self.ethernets, &defaults.ethernets),
            bonds: section(&self.bonds, &defaults.bonds),
            vlans: section(&self.vlans, &defaults.vlans),
        }
    }

    fn entries(&self) -> impl Iterator<Item = (&Text, &Entry)> {
        self.ethernets.iter().chain(&self.bonds).chain(&self.vlans)
    }

    pub(super) fn resolve(&self) -> Result<Network, Mistake> {
        let mut network = Network::default();
        let uses_boot =
            self.entries().any(|(_, entry)| entry.lower().any(|it| it.get_ref() == BOOT));
        if uses_boot && !self.ethernets.contains_key(BOOT) {
            network.interfaces.push(Interface::new(BOOT, Kind::Ethernet(Selector::default())));
        }
        let kinds = (self.ethernets.iter().map(|(id, it)| it.ethernet(id)))
            .chain(self.bonds.iter().map(|(id, it)| it.bond(id)))
            .chain(self.vlans.iter().map(|(id, it)| it.vlan(id)));
        for (kind, (id, entry)) in kinds.zip(self.entries()) {
            network.interfaces.push(entry.interface(id, kind?)?);
            for server in entry.nameservers.iter().flat_map(|it| &it.addresses) {
                network.dns.push(parse(server, "an IP address")?);
            }
        }
        for server in self.ntp.iter().flatten() {
            let bare = |ip: IpAddr| SocketAddr::new(ip, NTP_PORT);
            network
                .ntp
                .push(parse(server, "").or_else(|_| parse(server, "an IP address").map(bare))?);
        }
        network.flock = check::all(self, &network)?;
        Ok(network)
    }
}

impl Entry {
    fn over(self, under: Self) -> Self {
        Self {
            selector: self.selector.or(under.selector),
            interfaces: self.interfaces.or(under.interfaces),
            parameters: self.parameters.or(under.parameters),
            id: self.id.or(under.id),
            link: self.link.or(under.link),
            mtu: self.mtu.or(under.mtu),
            dhcp4: self.dhcp4.or(under.dhcp4),
            accept_ra: self.accept_ra.or(under.accept_ra),
            addresses: self.addresses.or(under.addresses),
            routes: self.routes.or(under.routes),
            nameservers: self.nameservers.or(under.nameservers),
            ethtool: match (self.ethtool, under.ethtool) {
                (Some(own), Some(under)) => Some(own.over(under)),
                (own, under) => own.or(under),
            },
        }
    }

    fn lower(&self) -> impl Iterator<Item = &Text> {
        self.interfaces.iter().flatten().chain(&self.link)
    }

    /// Refuses the keys of the other sections.
    fn check_keys(&self, id: &Text, section: &str) -> Result<(), Mistake> {
        let keys = [
            ("match", "ethernets", self.selector.is_some()),
            ("ethtool", "ethernets", self.ethtool.is_some()),
            ("interfaces", "bonds", self.interfaces.is_some()),
            ("parameters", "bonds", self.parameters.is_some()),
            ("id", "vlans", self.id.is_some()),
            ("link", "vlans", self.link.is_some()),
        ];
        match keys.iter().find(|(_, own, is_set)| *is_set && *own != section) {
            Some((key, own, _)) => {
                Err(mistake(id, format!("{section}.{id} has `{key}`, which is a key of {own}")))
            }
            None => Ok(()),
        }
    }

    fn ethernet(&self, id: &Text) -> Result<Kind, Mistake> {
        self.check_keys(id, "ethernets")?;
        let Match { name, macaddress, driver, path } = self.selector.clone().unwrap_or_default();
        let pattern = |text: &Option<Text>| match text {
            Some(it)
                if it.get_ref().is_empty()
                    || !it.get_ref().bytes().all(|b| b.is_ascii_graphic()) =>
            {
                Err(mistake(
                    it,
                    format!("{:?} is not a name or a pattern such as \"eth*\"", it.get_ref()),
                ))
            }
            _ => Ok(text.clone().map(Spanned::into_inner).unwrap_or_default()),
        };
        if let Some(mac) = &macaddress {
            super::pattern(mac.get_ref())
                .map_err(|_| mistake(mac, format!("{:?} is not a MAC address", mac.get_ref())))?;
        }
        let mac = pattern(&macaddress)?.to_ascii_lowercase().replace('-', ":");
        // As udev's ID_PATH, or as lspci prints it.
        let path = pattern(&path)?.trim_start_matches("pci-").to_ascii_lowercase();
        let path = if path.matches(':').count() == 1 { format!("*:{path}") } else { path };
        let mut selector = Selector { name: pattern(&name)?, mac, driver: pattern(&driver)?, path };
        if selector == Selector::default() && id.get_ref() != BOOT {
            selector.name.clone_from(id.get_ref());
        }
        Ok(Kind::Ethernet(selector))
    }

    fn bond(&self, id: &Text) -> Result<Kind, Mistake> {
        self.check_keys(id, "bonds")?;
        let all = self.parameters.clone().unwrap_or_default();
        let (Some(mode), Some(_)) = (&all.mode, self.lower().next()) else {
            let modes = MODES.join("\" or \"");
            return Err(mistake(
                id,
                format!("bonds.{id} needs `interfaces`, and `parameters.mode` = \"{modes}\""),
            ));
        };
        let mode = one_of("mode", mode, &MODES)?;
        for (key, value, needs) in
            [("lacp-rate", &all.lacp_rate, MODES[0]), ("primary", &all.primary, MODES[1])]
        {
            if let Some(value) = value.as_ref().filter(|_| mode != needs) {
                return Err(mistake(value, format!("`{key}` needs the mode {needs}")));
            }
        }
        let members = Vec::from_iter(self.lower().map(|it| it.get_ref().as_str()));
        let monitor = all.mii_monitor_interval.map_or(MII_MONITOR_MS, |it| it.get().into());
        let choice = |key, text: &Option<Text>, choices| {
            text.as_ref().map(|it| one_of(key, it, choices)).transpose()
        };
        let options = [
            ("mode", Some(mode)),
            ("miimon", Some(monitor.to_string())),
            ("updelay", all.up_delay.map(|it| it.to_string())),
            ("downdelay", all.down_delay.map(|it| it.to_string())),
            ("lacp_rate", choice("lacp-rate", &all.lacp_rate, &["slow", "fast"])?),
            (
                "xmit_hash_policy",
                choice("transmit-hash-policy", &all.transmit_hash_policy, &HASH_POLICIES)?,
            ),
            ("primary", choice("primary", &all.primary, &members)?),
        ];
        Ok(Kind::Bond {
            options: options.into_iter().filter_map(|(key, it)| Some((key.into(), it?))).collect(),
        })
    }

    fn vlan(&self, id: &Text) -> Result<Kind, Mistake> {
        self.check_keys(id, "vlans")?;
        match (&self.id, &self.link) {
            (Some(number), Some(_)) => {
                Ok(Kind::Vlan { id: within("a VLAN's `id`", number, (1, 4094))? })
            }
            _ => Err(mistake(id, format!("vlans.{id} needs `id` and `link`"))),
        }
    }

    fn interface(&self, id: &Text, kind: Kind) -> Result<Interface, Mistake> {
        let address = |text| parse(text, "an address with a prefix length, such as 10.0.0.5/24");
        let addresses: Vec<Prefix> =
            self.addresses.iter().flatten().map(address).collect::<Result<_, _>>()?;
        let dhcp4 = self.dhcp4.unwrap_or(false);
        let route = |entry: &RouteEntry| entry.route(&addresses, dhcp4);
        Ok(Interface {
            lower: self.lower().map(|it| it.get_ref().clone()).collect(),
            // Less would turn IPv6 off, and be too little for the overlay.
            mtu: self.mtu.as_ref().map(|it| within("`mtu`", it, (1280, u16::MAX))).transpose()?,
            dhcp4,
            accept_ra: self.accept_ra.unwrap_or(dhcp4 || !addresses.is_empty()),
            routes: self.routes.iter().flatten().map(route).collect::<Result<_, _>>()?,
            addresses,
            card: self.ethtool.as_ref().map_or(Ok(Vec::new()), card::Ethtool::settings)?,
            ..Interface::new(id.get_ref(), kind)
        })
    }
}

impl RouteEntry {
    fn route(&self, addresses: &[Prefix], dhcp4: bool) -> Result<Route, Mistake> {
        let via: Option<IpAddr> =
            self.via.as_ref().map(|it| parse(it, "an IP address")).transpose()?;
        let host =
            |address: IpAddr| Prefix { address, len: if address.is_ipv4() { 32 } else { 128 } };
        let wrong = |what: String| Err(mistake(&self.to, what));
        let to = match (self.to.get_ref().as_str(), via) {
            ("default", Some(via)) => Prefix::all(via),
            ("default", None) => return wrong("a default route needs `via`".into()),
            _ => parse(&self.to, "")
                .map(host)
                .or_else(|_| parse(&self.to, "\"default\" or a subnet such as 10.1.0.0/16"))?,
        };
        let is_near = |via: IpAddr| match via {
            _ if self.on_link || addresses.iter().any(|own| own.contains(via)) => true,
            IpAddr::V4(_) => dhcp4,
            IpAddr::V6(via) => via.is_unicast_link_local(),
        };
        match via {
            Some(via) if via.is_ipv4() != to.address.is_ipv4() => {
                wrong(format!("the route to {to} and its gateway {via} mix IPv4 and IPv6"))
            }
            Some(via) if !is_near(via) => wrong(format!(
                "the gateway {via} is in no subnet of its interface; if it is on the link all the same, add `on-link = true`"
            )),
            _ => Ok(Route { to: to.subnet(), via, metric: self.metric, on_link: self.on_link }),
        }
    }
}
