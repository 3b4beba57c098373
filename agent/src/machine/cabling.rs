//! The switches that carry the node's traffic.

use crate::node::rack_file::{SWITCHES_FILE, remembered_switches};
use std::path::Path;

use compact::BTreeSet;

use super::health;

/// The names of the switches behind a device.
pub(super) fn switches(dir: &Path, run: &Path, device: &str) -> Vec<String> {
    let ports = health::ports(run).into_iter().filter(|port| !port.switch.is_empty());
    let ports = ports.filter(|port| {
        hardware::ports::carries(crate::node::rack_file::SYS.as_ref(), &port.name, device)
    });
    let seen = BTreeSet::from_iter(ports.map(|port| port.switch));
    let known = remembered_switches(dir);
    if seen.iter().all(|switch| known.contains(switch)) {
        return known;
    }
    let seen = Vec::from_iter(seen);
    let _ = abi::file::replace(&dir.join(SWITCHES_FILE), seen.join("\n").as_bytes());
    seen
}
