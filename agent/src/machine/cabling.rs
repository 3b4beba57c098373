//! The switches that carry the node's traffic, and the rack that `rack.toml` assigns to them.

use std::path::Path;

use compact::BTreeSet;
use netboot::serve::rack::Switches;
use setup::boot_facts;

use super::health;

/// In `/etc/quelea`: the last switches that were seen, one a line. A switch speaks only every 30 s,
/// and the node's rack must not vanish with a reboot or a pulled cable.
const FILE: &str = "switches";

/// The names of the switches behind a device.
pub(super) fn switches(dir: &Path, run: &Path, device: &str) -> Vec<String> {
    let ports = health::ports(run).into_iter().filter(|port| !port.switch.is_empty());
    let ports =
        ports.filter(|port| hardware::ports::carries(health::SYS.as_ref(), &port.name, device));
    let seen = BTreeSet::from_iter(ports.map(|port| port.switch));
    let known = remembered(dir);
    if seen.iter().all(|switch| known.contains(switch)) {
        return known;
    }
    let seen = Vec::from_iter(seen);
    let _ = abi::file::replace(&dir.join(FILE), seen.join("\n").as_bytes());
    seen
}

pub(super) fn remembered(dir: &Path) -> Vec<String> {
    boot_facts::read(&dir.join(FILE)).lines().map(str::to_owned).collect()
}

/// Of a pair of switches, the first decides.
pub(super) fn rack(table: &Switches, switches: &[String]) -> String {
    switches.iter().find_map(|switch| table.rack_of(switch)).unwrap_or_default()
}
