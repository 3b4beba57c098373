//! What `rack.toml` and the switches that were last seen say about this machine.

use std::path::Path;

use netboot::serve::rack::Switches;
use netboot::serve::{Mac, Rack, rack};
use setup::boot_facts;

use super::BootReport;

pub(crate) const SYS: &str = "/sys";
/// In `/etc/quelea`: the last switches that were seen, one a line. A switch speaks only every 30 s,
/// and the node's rack must not vanish with a reboot or a pulled cable.
pub(crate) const SWITCHES_FILE: &str = "switches";

/// This machine's entry of a `rack.toml`.
pub(crate) fn own_settings(rack: &Rack, node: &str) -> Option<rack::Machine> {
    let ports = hardware::ports::all(SYS.as_ref(), "");
    rack.settings_of(
        node,
        &Vec::from_iter(ports.iter().filter_map(|it| it.mac.parse::<Mac>().ok())),
    )
}

/// The node settings that the `rack.toml` in a directory has for this machine.
pub(crate) fn rack_settings(dir: &Path, node: &str) -> [setup::settings::Values; 2] {
    let rack = Rack::parse(&boot_facts::read(&dir.join(rack::FILE))).ok();
    rack.and_then(|rack| own_settings(&rack, node)).map(|it| it.settings).unwrap_or_default()
}

/// What a node publishes of its machine before the monitor has run. `dir` is its `/etc/quelea`.
pub(crate) fn first_report(dir: Option<&Path>) -> BootReport {
    let Some(dir) = dir else { return BootReport::default() };
    let table = Rack::parse(&boot_facts::read(&dir.join(rack::FILE))).unwrap_or_default().switches;
    let switches = remembered_switches(dir);
    BootReport {
        tries_network: dir.join(abi::network::TRIAL_FILE).exists(),
        rack: rack_of(&table, &switches),
        switches,
        ..BootReport::default()
    }
}

pub(crate) fn remembered_switches(dir: &Path) -> Vec<String> {
    boot_facts::read(&dir.join(SWITCHES_FILE)).lines().map(str::to_owned).collect()
}

/// Of a pair of switches, the first decides.
pub(crate) fn rack_of(table: &Switches, switches: &[String]) -> String {
    switches.iter().find_map(|switch| table.rack_of(switch)).unwrap_or_default()
}
