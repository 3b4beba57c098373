//! Finds the ports that network settings name. No IO.

use abi::network::{Interface, Kind, Network, Selector};
use compact::Sort as _;

use super::super::{cmdline, modules::matches};
use super::links::Link;

pub(super) const MTU_DEFAULT: u16 = 1500;

/// An interface with the kernel's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) name: String,
    /// Its `lower` has the names of devices.
    pub(super) interface: Interface,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("no port matches ethernets.{id}; this machine has {ports}")]
pub(super) struct NoPort {
    id: String,
    ports: String,
}

/// The devices, each after those that it uses. Unless `is_strict`, a bond needs only one of its
/// ports, since a card may have failed.
pub(super) fn resolve(
    network: &Network,
    ports: &[Link],
    boot_port: Option<[u8; 6]>,
    is_strict: bool,
) -> Result<Vec<Device>, NoPort> {
    // A bond takes the MAC address of its first port, and with it the machine's DHCP lease.
    let mut free = Vec::from_iter(ports);
    free.stable_sort_by_key(|port| Some(port.mac) != boot_port);
    let boot_port = free.first().map(|port| port.index);
    let no_port = |id: &str| {
        let all =
            ports.iter().map(|it| format!("{} ({}, {}, {})", it.name, mac(it), it.driver, it.pci));
        let all = Vec::from_iter(all).join(", ");
        NoPort { id: id.into(), ports: if all.is_empty() { "none".into() } else { all } }
    };
    let mut devices: Vec<Device> = Vec::new();
    for interface in &network.interfaces {
        let (id, mut interface) = (&interface.id, interface.clone());
        let Kind::Ethernet(selector) = &interface.kind else {
            let of = |id: &str| {
                let named = devices.iter().filter(|it| it.interface.id == id);
                Vec::from_iter(named.map(|it| it.name.clone()))
            };
            if let Kind::Bond { options } = &mut interface.kind {
                for (_, port) in options.iter_mut().filter(|(key, _)| key == "primary") {
                    *port = of(port).into_iter().next().unwrap_or_default();
                }
            }
            // In the order of the ports.
            let is_lower = |it: &&Device| interface.lower.contains(&it.interface.id);
            let mut lower = Vec::from_iter(devices.iter().filter(is_lower));
            lower.stable_sort_by_key(|it| {
                !ports.iter().any(|p| p.name == it.name && Some(p.index) == boot_port)
            });
            let first =
                lower.first().ok_or_else(|| no_port(interface.lower.first().unwrap_or(id)))?;
            interface.mtu = interface.mtu.or(first.interface.mtu).or(Some(MTU_DEFAULT));
            interface.lower = lower.iter().map(|it| it.name.clone()).collect();
            devices.push(Device { name: id.clone(), interface });
            continue;
        };
        let is_bond =
            |it: &Interface| matches!(it.kind, Kind::Bond { .. }) && it.lower.contains(id);
        let is_member = network.interfaces.iter().any(is_bond);
        let fits = free.iter().copied().filter(|port| selects(selector, port, boot_port));
        let found = Vec::from_iter(fits.take(if is_member { usize::MAX } else { 1 }));
        if found.is_empty() && (is_strict || !is_member) {
            return Err(no_port(id));
        }
        free.retain(|port| !found.contains(port));
        let device = |port: &Link| Device { name: port.name.clone(), interface: interface.clone() };
        devices.extend(found.into_iter().map(device));
    }
    Ok(devices)
}

fn mac(port: &Link) -> String {
    cmdline::Device::Mac(port.mac).to_string()
}

fn selects(selector: &Selector, port: &Link, boot_port: Option<u32>) -> bool {
    let fits = |pattern: &str, text: &str| pattern.is_empty() || matches(pattern, text);
    match selector {
        _ if *selector == Selector::default() => Some(port.index) == boot_port,
        Selector { name, mac: pattern, driver, path } => {
            fits(name, &port.name)
                && fits(pattern, &mac(port))
                && fits(driver, &port.driver)
                && fits(path, &port.pci)
        }
    }
}

/// Whether a bond or a VLAN of `old` can stay as it is for `new`.
pub(super) fn is_kept(name: &str, old: &[Device], new: &[Device]) -> bool {
    let find =
        |all: &[Device]| all.iter().find(|it| it.name == name).map(|it| it.interface.clone());
    let (Some(before), Some(after)) = (find(old), find(new)) else { return false };
    matches!(after.kind, Kind::Ethernet(_))
        || (&before.kind, &before.lower) == (&after.kind, &after.lower)
            && after.lower.iter().all(|lower| is_kept(lower, old, new))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn devices(text: &str, is_strict: bool) -> Result<Vec<Device>, NoPort> {
        let port = |(n, driver): (u8, &str)| Link {
            name: format!("eth{n}"),
            index: u32::from(n) + 2,
            mac: [2, 0, 0, 0, 0, n],
            driver: driver.into(),
            pci: format!("0000:3b:00.{n}"),
            ..Link::default()
        };
        let ports = [(0, "igb"), (1, "ice"), (2, "ice")].map(port);
        resolve(&Network::parse(text), &ports, Some([2, 0, 0, 0, 0, 2]), is_strict)
    }

    const BOND: &str = "ethernet=fast\ndriver=ice\nmtu=9000\nbond=bond0\nlower=fast\n";

    #[test]
    fn the_boot_port_leads_its_bond_and_the_mtu_is_inherited() {
        let all = devices(&format!("{BOND}vlan=v\nid=2\nlower=bond0"), true).unwrap();
        assert_eq!(all[2].interface.lower, ["eth2", "eth1"]);
        assert_eq!((all[3].name.as_str(), all[3].interface.mtu), ("v", Some(9000)));
        assert_eq!(devices("ethernet=boot", true).unwrap()[0].name, "eth2");
        assert_eq!(devices("ethernet=any\nname=eth*", true).unwrap().len(), 1);
    }

    #[test]
    fn a_missing_port_fails_a_trial_but_not_the_boot_of_a_bond() {
        let text = "ethernet=a\nname=eth9\nethernet=b\nmac=*:01\nbond=bond0\nlower=a\nlower=b";
        let error = devices(text, true).unwrap_err().to_string();
        assert!(
            error.contains("ethernets.a")
                && error.contains("eth0 (02:00:00:00:00:00, igb, 0000:3b:00.0)")
        );
        assert_eq!(devices(text, false).unwrap()[1].interface.lower, ["eth1"]);
        assert!(devices("ethernet=a\nname=eth9\nbond=bond0\nlower=a", false).is_err());
    }

    #[test]
    fn only_what_has_changed_is_created_again() {
        let with = |rest: &str| devices(&format!("{BOND}{rest}"), true).unwrap();
        let old = with("vlan=v\nid=2\nlower=bond0");
        let kept = |new: &[Device]| ["bond0", "v"].map(|name| is_kept(name, &old, new));
        assert_eq!(kept(&with("vlan=v\nid=2\nlower=bond0\naddress=10.0.0.1/8")), [true, true]);
        assert_eq!(kept(&with("vlan=v\nid=3\nlower=bond0")), [true, false]);
        assert_eq!(kept(&with("option=mode=802.3ad\nvlan=v\nid=2\nlower=bond0")), [false, false]);
    }

    #[test]
    fn a_port_is_found_by_its_pci_address() {
        assert_eq!(devices("ethernet=a\npath=0000:3b:*.1", true).unwrap()[0].name, "eth1");
    }
}
