//! The monitor's task for the hardware of a machine that Quelea boots.

use crate::node::rack_file::SYS;
use std::path::Path;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use client::types::{MachineDetail, Port};
use events::Condition;
use hardware::{Monitor, Sample};
use setup::boot_facts::{self, Boot};
use tasks::{Error, Next, Run, Schedule, Task};
use telemetry::exposition::Exposition;

use super::MachineState;
use crate::node::command::SetConditions;
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(5);
/// Disks, sensors and drivers are checked at every so many turns.
const TURNS_PER_CHECK: u64 = 6;
/// Devices beyond this are left out of the node's record.
const UNUSABLE_MAX: usize = 4;

fn lldp(run: &Path) -> String {
    boot_facts::read(&run.join(abi::network::LLDP_FILE))
}

pub(super) fn ports(run: &Path) -> Vec<Port> {
    hardware::ports::all(SYS.as_ref(), &lldp(run))
}

/// The device and the file of a kernel message about missing firmware.
fn missing_firmware(line: &str) -> Option<(String, String)> {
    let (device, rest) = line.split_once(": Direct firmware load for ")?;
    let device = device.rsplit("] ").next()?.trim();
    let file = rest.split(' ').next()?;
    Some((
        device.into(),
        format!("the firmware {file} is missing; see `quelea boot build --firmware-dir`"),
    ))
}

pub(crate) struct HardwareCheck {
    shared: ServerState,
    state_device: String,
    start: Instant,
    turns: u64,
    /// The devices without firmware.
    lacking: Vec<(String, String)>,
    monitor: Monitor,
    bmc: hardware::bmc::Watcher,
    reported: Vec<Condition>,
}

impl Task for HardwareCheck {
    fn schedule(&self) -> Schedule {
        Schedule::every("hardware", INTERVAL)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.check())
    }
}

impl HardwareCheck {
    pub(crate) fn new(shared: &ServerState, boot: &Boot) -> Self {
        let (shared, state_device) = (shared.clone(), boot.state_device.clone());
        let (turns, lacking, monitor, bmc, reported) = Default::default();
        Self { shared, state_device, start: Instant::now(), turns, lacking, monitor, bmc, reported }
    }

    async fn check(&mut self) -> Result<Next, Error> {
        let ServerState { machine, core, .. } = &self.shared;
        if self.turns == 0 {
            // Drivers ask for their firmware at the boot.
            let log = crate::console::read().map(|it| it.text).unwrap_or_default();
            self.lacking = log.lines().filter_map(missing_firmware).collect();
        }
        let mut sample = machine.sample();
        sample.read_links(SYS.as_ref(), &lldp(&machine.run));
        let cards = machine.run.join(abi::network::CARDS_DIR).metadata();
        sample.cards_set = cards.and_then(|it| it.modified()).ok();
        if self.turns.is_multiple_of(TURNS_PER_CHECK) {
            sample.read_parts(SYS.as_ref(), &self.state_device);
            sample.unusable = [self.lacking.clone(), initd::machine::unusable_devices()].concat();
            sample.unusable.truncate(UNUSABLE_MAX);
            sample.lacks_watchdog = initd::machine::lacks_watchdog();
            if Path::new("/dev/ipmi0").exists() {
                let mut bmc = std::mem::take(&mut self.bmc);
                let polled = crate::boxed::blocking(move || (bmc.poll(), bmc)).await;
                (sample.bmc_faults, self.bmc) = polled.unwrap_or_default();
            }
        }
        self.turns += 1;
        let conditions = self.monitor.judge(self.start.elapsed().as_secs(), &sample);
        *machine.hardware.lock().unwrap_or_else(PoisonError::into_inner) = sample;
        if conditions != self.reported {
            self.reported.clone_from(&conditions);
            core.command(SetConditions { reasons: hardware::REASONS, conditions }).await?;
        }
        Ok(Next::Period)
    }
}

impl MachineState {
    pub(super) fn sample(&self) -> Sample {
        self.hardware.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Adds the machine's identity, its ports, the health of its disks and the additions to its image.
/// It may block on the BMC.
pub(super) fn describe(detail: &mut MachineDetail, sample: Sample) {
    [detail.vendor, detail.model, detail.serial] = hardware::identity(SYS.as_ref());
    detail.bmc = hardware::bmc::address().map(|it| it.to_string()).unwrap_or_default();
    for health in sample.disks {
        if let Some(disk) = detail.disks.iter_mut().find(|disk| disk.name == health.disk) {
            disk.health = if health.warning.is_empty() { "ok".into() } else { health.warning };
        }
    }
    detail.ports = match sample.ports.is_empty() {
        true => hardware::ports::all(SYS.as_ref(), ""),
        false => sample.ports,
    };
    for Port { name, .. } in &detail.ports {
        detail.firmware.insert(name.clone(), initd::machine::port_firmware(name));
    }
    detail.firmware.insert("bmc".into(), hardware::bmc::firmware().unwrap_or_default());
    hardware::inventory::describe(detail, SYS.as_ref(), "/proc".as_ref());
    let additions = boot_facts::read(netboot::bootdir::ADDITIONS.as_ref());
    detail.additions = additions.lines().map(str::to_owned).collect();
}

pub(crate) fn metrics(out: &mut Exposition, machine: &MachineState) {
    let Sample { disks, memory, temperatures, ports, .. } = machine.sample();
    let mut add = |name: &str, key: &str, samples: Vec<(&str, u64)>, help: &str| {
        out.family(name, help);
        samples.into_iter().for_each(|(label, value)| out.sample(&[(key, label)], value));
    };
    let failing = disks.iter().map(|it| (it.disk.as_str(), (!it.warning.is_empty()).into()));
    add("disk_failing", "disk", failing.collect(), "1 if the disk warns of its own failure.");
    let used = disks.iter().filter_map(|it| Some((it.disk.as_str(), it.used_percent?.into())));
    add(
        "disk_endurance_used_percent",
        "disk",
        used.collect(),
        "Share of an NVMe disk's rated writes that is used.",
    );
    let errors = memory
        .into_iter()
        .flat_map(|it| [("corrected", it.corrected), ("uncorrected", it.uncorrected)]);
    add("node_memory_errors_total", "kind", errors.collect(), "ECC errors since the boot.");
    let celsius = temperatures.iter().map(|it| (it.chip.as_str(), it.celsius));
    add(
        "node_temperature_celsius",
        "sensor",
        celsius.collect(),
        "Temperature of a chip's sensor that is closest to its limit.",
    );
    let of =
        |value: fn(&Port) -> u64| ports.iter().map(|it| (it.name.as_str(), value(it))).collect();
    add("node_link_up", "port", of(|it| it.up.into()), "1 if the network port has a link.");
    add(
        "node_link_losses_total",
        "port",
        of(|it| it.link_losses),
        "Times that the network port has lost its link.",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_disk_is_a_metric() {
        let (machine, mut out) = (MachineState::default(), Exposition::default());
        let health = hardware::disk::Health {
            disk: "sda".into(),
            warning: "worn".into(),
            used_percent: None,
        };
        machine.hardware.lock().unwrap().disks.push(health);
        metrics(&mut out, &machine);
        assert!(out.text.contains("disk_failing{disk=\"sda\"} 1\n"), "{}", out.text);
    }

    #[test]
    fn a_failed_firmware_load_names_device_and_file() {
        let line = "[    3.100000] ice 0000:3b:00.0: Direct firmware load for intel/ice/ddp/ice.pkg failed with error -2";
        let (device, cause) = missing_firmware(line).unwrap();
        assert_eq!(device, "ice 0000:3b:00.0");
        assert!(cause.starts_with("the firmware intel/ice/ddp/ice.pkg is missing"), "{cause}");
    }
}
