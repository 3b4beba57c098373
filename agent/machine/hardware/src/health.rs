//! Turns samples of the hardware into node conditions.

use std::collections::VecDeque;
use std::path::Path;
use std::time::SystemTime;

use client::types::Port;
use compact::BTreeMap;
use events::{Condition, ConditionReason};

use crate::sensors::{self, MemoryErrors, Temperature};
use crate::{disk, ports};

/// The reasons of the conditions that [`Monitor::judge`] returns.
pub const REASONS: &[ConditionReason] = &[
    ConditionReason::StateDiskFailing,
    ConditionReason::DiskFailing,
    ConditionReason::MemoryErrors,
    ConditionReason::TemperatureHigh,
    ConditionReason::LinkFlapping,
    ConditionReason::BondDegraded,
    ConditionReason::DriverMissing,
    ConditionReason::HardwareFault,
    ConditionReason::WatchdogMissing,
];
/// A port flaps if it loses its link this often within [`FLAP_WINDOW_S`].
const FLAPS_MIN: u64 = 5;
const FLAP_WINDOW_S: u64 = 600;
/// A few corrected errors are normal; this many within a day announce a failing module.
const CORRECTED_MIN: u64 = 100;
const DAY_S: u64 = 86_400;
/// A sensor has to fall this far below its limit to count as cool again.
const HYSTERESIS_C: u64 = 3;

/// The hardware at one moment.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub disks: Vec<disk::Health>,
    /// Those of them that hold the node's state.
    pub state_disks: Vec<String>,
    pub memory: Option<MemoryErrors>,
    pub temperatures: Vec<Temperature>,
    pub ports: Vec<Port>,
    /// When network cards last got their settings.
    pub cards_set: Option<SystemTime>,
    degraded_bonds: Vec<(String, String)>,
    /// Devices without a driver or firmware, each with the reason.
    pub unusable: Vec<(String, String)>,
    pub bmc_faults: Vec<crate::bmc::Fault>,
    pub lacks_watchdog: bool,
}

impl Sample {
    /// Reads what is cheap to read.
    pub fn read_links(&mut self, sys: &Path, lldp: &str) {
        self.ports = ports::all(sys, lldp);
        self.degraded_bonds = ports::degraded_bonds(sys, &self.ports);
    }

    /// Sends commands to disks and sensors.
    pub fn read_parts(&mut self, sys: &Path, state_device: &str) {
        self.disks = disk::all(sys);
        let names = self.disks.iter().map(|it| it.disk.clone());
        self.state_disks = names.filter(|it| disk::holds(sys, it, state_device)).collect();
        (self.memory, self.temperatures) =
            (sensors::memory_errors(sys), sensors::temperatures(sys));
    }
}

/// A counter's values within a window of time, and the last one before it.
#[derive(Debug, Default)]
struct Counter(VecDeque<(u64, u64)>);

impl Counter {
    /// How much it has grown within the window.
    fn growth(&mut self, now_s: u64, value: u64, window_s: u64) -> u64 {
        // A coarse record bounds the memory under a storm of errors.
        if self.0.back().is_none_or(|(at_s, old)| *old != value && now_s >= at_s + window_s / 200) {
            self.0.push_back((now_s, value));
        }
        while self.0.get(1).is_some_and(|(at_s, _)| at_s + window_s <= now_s) {
            self.0.pop_front();
        }
        value.saturating_sub(self.0.front().map_or(0, |(_, old)| *old))
    }
}

/// Remembers what a verdict needs of earlier samples.
#[derive(Debug, Default)]
pub struct Monitor {
    link_losses: BTreeMap<String, Counter>,
    cards_set: Option<SystemTime>,
    corrected: Counter,
    hot: Vec<String>,
    degraded_bonds: Vec<(String, String)>,
}

impl Monitor {
    pub fn judge(&mut self, now_s: u64, sample: &Sample) -> Vec<Condition> {
        let mut all = Vec::new();
        for it in sample.disks.iter().filter(|it| !it.warning.is_empty()) {
            let (disk, warning) = (it.disk.clone(), it.warning.clone());
            all.push(match sample.state_disks.contains(&disk) {
                true => Condition::StateDiskFailing { disk, warning },
                false => Condition::DiskFailing { disk, warning },
            });
        }
        let MemoryErrors { corrected, uncorrected } = sample.memory.unwrap_or_default();
        let is_frequent = self.corrected.growth(now_s, corrected, DAY_S) >= CORRECTED_MIN;
        if uncorrected > 0 || is_frequent {
            let errors = if uncorrected > 0 {
                "uncorrectable errors".into()
            } else {
                format!("{CORRECTED_MIN} or more corrected errors in a day")
            };
            all.push(Condition::MemoryErrors { errors });
        }
        let was_hot = std::mem::take(&mut self.hot);
        for Temperature { chip, celsius, limit } in &sample.temperatures {
            let slack = if was_hot.contains(chip) { HYSTERESIS_C } else { 0 };
            if let Some(limit) = limit.filter(|limit| celsius + slack >= *limit) {
                self.hot.push(chip.clone());
                all.push(Condition::TemperatureHigh { sensor: chip.clone(), limit });
            }
        }
        // A driver resets the link for each change of rings, channels, speed or FEC.
        if std::mem::replace(&mut self.cards_set, sample.cards_set) != sample.cards_set {
            self.link_losses.clear();
        }
        for Port { name, link_losses, .. } in &sample.ports {
            let counter = self.link_losses.entry(name.clone()).or_default();
            if counter.growth(now_s, *link_losses, FLAP_WINDOW_S) >= FLAPS_MIN {
                all.push(Condition::LinkFlapping { port: name.clone() });
            }
        }
        // A new bond needs a few seconds to negotiate.
        let before = std::mem::replace(&mut self.degraded_bonds, sample.degraded_bonds.clone());
        let lasting =
            self.degraded_bonds.iter().filter(|it| before.iter().any(|old| old.0 == it.0)).cloned();
        all.extend(lasting.map(|(bond, cause)| Condition::BondDegraded { bond, cause }));
        let unusable = sample.unusable.iter().cloned();
        all.extend(unusable.map(|(device, cause)| Condition::DriverMissing { device, cause }));
        for crate::bmc::Fault { part, sensor, state } in sample.bmc_faults.iter().cloned() {
            all.push(Condition::HardwareFault { part: part.into(), sensor, state: state.into() });
        }
        all.extend(sample.lacks_watchdog.then_some(Condition::WatchdogMissing {}));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes a sysfs at each time, and checks the one condition that follows, or its absence.
    fn check(steps: &[(u64, &str, &str)]) {
        let (sys, mut monitor) = (scratch::temp_dir("health"), Monitor::default());
        for (now_s, files, expected) in steps {
            crate::write_tree(&sys, files);
            for port in ["eth0", "eth1"].map(|it| sys.join("class/net").join(it)) {
                let _ = std::os::unix::fs::symlink("../bond0", port.join("master"));
            }
            let mut sample = Sample::default();
            sample.read_links(&sys, "eth1\ttor-b\tswp7\n");
            sample.read_parts(&sys, "");
            let found =
                String::from_iter(monitor.judge(*now_s, &sample).iter().map(Condition::to_string));
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "at {now_s} s: {found}"
            );
        }
    }

    #[test]
    fn memory_errors_count_when_frequent_or_uncorrected() {
        check(&[
            (0, "devices/system/edac/mc/mc0/ce_count=0\ndevices/system/edac/mc/mc0/ue_count=0", ""),
            (1000, "devices/system/edac/mc/mc0/ce_count=60", ""),
            (2000, "devices/system/edac/mc/mc1/ce_count=60", "corrected errors in a day"),
            (1000 + DAY_S, "", ""),
            (2 * DAY_S, "devices/system/edac/mc/mc0/ue_count=1", "uncorrectable"),
        ]);
    }

    #[test]
    fn a_hot_sensor_has_to_cool_down() {
        let chip = "class/hwmon/hwmon0/name=coretemp\nclass/hwmon/hwmon0/temp1_input=99000\n\
                    class/hwmon/hwmon0/temp2_crit=100000\nclass/hwmon/hwmon0/temp2_input=94000";
        check(&[
            (0, chip, ""),
            (1, "class/hwmon/hwmon0/temp2_input=95000", "coretemp has reached 95"),
            (2, "class/hwmon/hwmon0/temp2_input=93000", "coretemp"),
            (3, "class/hwmon/hwmon0/temp2_input=91000", ""),
        ]);
    }

    #[test]
    fn only_recent_link_losses_are_a_flap() {
        check(&[
            (0, "class/net/eth0/device/x=\nclass/net/eth0/carrier_down_count=9", ""),
            (10, "class/net/eth0/carrier_down_count=13", ""),
            (20, "class/net/eth0/carrier_down_count=14", "eth0"),
            (620, "", ""),
        ]);
    }

    #[test]
    fn link_losses_from_new_card_settings_are_no_flap() {
        let mut monitor = Monitor::default();
        let mut flaps = |now_s, link_losses, set_s| {
            let ports = vec![Port { name: "eth0".into(), link_losses, ..Port::default() }];
            let cards_set = Some(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(set_s));
            !monitor.judge(now_s, &Sample { ports, cards_set, ..Sample::default() }).is_empty()
        };
        assert!(!flaps(0, 0, 0));
        assert!(!flaps(10, 4, 8), "a trial");
        assert!(!flaps(70, 8, 68), "its reversal");
        assert!(flaps(80, 13, 68), "a bad cable");
    }

    #[test]
    fn a_bond_names_its_dead_or_miscabled_port() {
        let port = |n| {
            format!(
                "class/net/eth{n}/device/x=\nclass/net/eth{n}/carrier=1\nclass/net/eth{n}/bonding_slave/ad_aggregator_id=1\n"
            )
        };
        let bond =
            "class/net/bond0/bonding/mode=802.3ad 4\nclass/net/bond0/bonding/ad_aggregator=1";
        check(&[
            (0, &format!("{}{}{bond}", port(0), port(1)), ""),
            (5, "", "does not answer LACP on eth0"),
            (10, "class/net/bond0/bonding/ad_partner_mac=02:00:00:00:00:01", ""),
            (15, "class/net/eth1/bonding_slave/ad_aggregator_id=2", ""),
            (
                20,
                "",
                "eth1 is not in the same LACP group as the other ports (it is plugged into tor-b, port swp7)",
            ),
            (25, "class/net/eth1/carrier=0", "eth1 has no link"),
        ]);
    }
}
