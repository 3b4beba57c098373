//! The machine's network ports, their switches, and the state of its bonds.

use std::path::Path;

use client::types::Port;

use crate::{entries, number, target, text};

/// `lldp` is the text of `quelea-netd`'s file.
#[must_use]
pub fn all(sys: &Path, lldp: &str) -> Vec<Port> {
    let port = |(name, dir): (String, std::path::PathBuf)| {
        let neighbour = lldp.lines().find_map(|line| line.strip_prefix(&format!("{name}\t")));
        let (switch, switch_port) =
            neighbour.and_then(|it| it.split_once('\t')).unwrap_or_default();
        // A bond gives its members one address.
        let own = text(&dir, "bonding_slave/perm_hwaddr");
        Port {
            mac: if own.is_empty() { text(&dir, "address") } else { own },
            driver: target(&dir, "device/driver"),
            pci: abi::network::pci_address(&dir.join("device")),
            up: number(&dir, "carrier") == Some(1),
            speed_mbit: number(&dir, "speed").unwrap_or(0),
            mtu: number(&dir, "mtu").unwrap_or(0),
            link_losses: number(&dir, "carrier_down_count").unwrap_or(0),
            bond: target(&dir, "master"),
            switch: switch.into(),
            switch_port: switch_port.into(),
            name,
        }
    };
    entries(&sys.join("class/net"))
        .into_iter()
        .filter(|(_, dir)| dir.join("device").exists())
        .map(port)
        .collect()
}

/// Whether a device is this port, or a bond or a VLAN above it.
#[must_use]
pub fn carries(sys: &Path, port: &str, device: &str) -> bool {
    let files = entries(&sys.join("class/net").join(device));
    port == device
        || files
            .iter()
            .filter_map(|(file, _)| file.strip_prefix("lower_"))
            .any(|lower| carries(sys, port, lower))
}

/// The link of a VLAN; any other device itself.
#[must_use]
pub fn untagged(sys: &Path, device: &str) -> String {
    let dir = sys.join("class/net").join(device);
    let files = entries(&dir);
    let link = files.iter().find_map(|(file, _)| file.strip_prefix("lower_"));
    link.filter(|_| text(&dir, "uevent").contains("DEVTYPE=vlan")).unwrap_or(device).to_owned()
}

/// The bonds that have lost their redundancy, each with the cause.
pub(crate) fn degraded_bonds(sys: &Path, ports: &[Port]) -> Vec<(String, String)> {
    let net = sys.join("class/net");
    let check = |(bond, dir): (String, std::path::PathBuf)| {
        let is_lacp = text(&dir, "bonding/mode").starts_with("802.3ad");
        let has_partner =
            !matches!(&*text(&dir, "bonding/ad_partner_mac"), "" | "00:00:00:00:00:00");
        let fault = |port: &Port| {
            let aggregator = text(&net.join(&port.name), "bonding_slave/ad_aggregator_id");
            let place = match port.switch.is_empty() {
                true => String::new(),
                false => {
                    format!(" (it is plugged into {}, port {})", port.switch, port.switch_port)
                }
            };
            match port.name.as_str() {
                name if !port.up => Some(format!("{name} has no link; check its cable")),
                _ if !is_lacp => None,
                name if !has_partner => {
                    Some(format!("the switch does not answer LACP on {name}{place}"))
                }
                name if aggregator != text(&dir, "bonding/ad_aggregator") => {
                    Some(format!("{name} is not in the same LACP group as the other ports{place}"))
                }
                _ => None,
            }
        };
        let members = Vec::from_iter(ports.iter().filter(|port| port.bond == bond));
        Some((bond, members.into_iter().find_map(fault)?))
    };
    entries(&net)
        .into_iter()
        .filter(|(_, dir)| dir.join("bonding").exists())
        .filter_map(check)
        .collect()
}
