//! The faults of the database's scenario. Each function returns when the cause has ended.

use std::thread::sleep;

use anyhow::Result;
use serde_json::json;

use super::database::Run;
use crate::cluster::name;
use crate::scenario::operator::{agent, seconds};

const WITNESS: usize = 0;
const SIGKILL: i32 = 9;
/// Longer than all timeouts of a failover.
const OUTAGE_S: u64 = 15;

/// It gets the machines of the primary and of the secondary.
pub(super) type Fault = fn(&mut Run, usize, usize) -> Result<()>;

pub(super) const PRIMARY_POWER_CUT: &str = "primary_power_cut";
pub(super) const SECONDARY_POWER_CUT: &str = "secondary_power_cut";
pub(super) const DRAIN: &str = "drain";
pub(super) const AGENT_KILLED: &str = "agent_killed";

pub(super) const FAULTS: [(&str, Fault); 20] = [
    (PRIMARY_POWER_CUT, |run, primary, _| power_cut(run, primary)),
    (SECONDARY_POWER_CUT, |run, _, secondary| power_cut(run, secondary)),
    (DRAIN, drain),
    (AGENT_KILLED, agents_killed),
    ("power_cut_of_all", power_cut_of_all),
    ("cut_between_copies", |run, one, other| cut(run, &[(one, other), (other, one)])),
    ("cut_to_secondary", |run, one, other| cut(run, &[(one, other)])),
    ("cut_to_primary", |run, one, other| cut(run, &[(other, one)])),
    ("cut_primary_and_witness", |run, one, _| cut(run, &[(one, WITNESS), (WITNESS, one)])),
    ("cut_secondary_and_witness", |run, _, one| cut(run, &[(one, WITNESS), (WITNESS, one)])),
    ("cut_to_witness", |run, one, other| cut(run, &[(one, WITNESS), (other, WITNESS)])),
    ("cut_from_witness", |run, one, other| cut(run, &[(WITNESS, one), (WITNESS, other)])),
    ("primary_isolated", |run, one, other| {
        cut(run, &[(one, other), (other, one), (one, WITNESS), (WITNESS, one)])
    }),
    ("primary_frozen", |run, primary, _| freeze(run, primary)),
    ("secondary_frozen", |run, _, secondary| freeze(run, secondary)),
    ("primary_disk_errors", |run, primary, _| disk_errors(run, primary)),
    ("secondary_disk_errors", |run, _, secondary| disk_errors(run, secondary)),
    ("source_lost_during_resync", |run, primary, secondary| during_resync(run, secondary, primary)),
    ("target_lost_during_resync", |run, _, secondary| during_resync(run, secondary, secondary)),
    ("primary_rebooted", reboot),
];

/// The machine stays off until the database commits without it.
fn power_cut(run: &mut Run, machine: usize) -> Result<()> {
    run.rack.cluster.vms[machine].kill()?;
    run.commits()?;
    run.rack.power_on(machine)
}

fn drain(run: &mut Run, primary: usize, _: usize) -> Result<()> {
    run.rack.quelea(&["drain", &name(primary)])?;
    run.commits()?;
    run.rack.quelea(&["uncordon", &name(primary)]).map(drop)
}

fn agents_killed(run: &mut Run, primary: usize, secondary: usize) -> Result<()> {
    for machine in [secondary, primary] {
        let pid = agent(&mut run.rack.ctls[machine])?;
        run.rack.ctls[machine].kill(pid, SIGKILL)?;
        sleep(seconds(8));
    }
    run.commits()
}

fn power_cut_of_all(run: &mut Run, primary: usize, secondary: usize) -> Result<()> {
    let vms = &mut run.rack.cluster.vms;
    [primary, secondary].iter().try_for_each(|machine| vms[*machine].pause(true))?;
    run.collect()?;
    run.rack.cluster.vms.iter_mut().try_for_each(|vm| vm.kill())?;
    (0..3).try_for_each(|machine| run.rack.cluster.power_on(machine))?;
    run.rack.ctls = crate::scenario::operator::controls(&run.rack.cluster)?;
    Ok(())
}

fn cut(run: &mut Run, links: &[(usize, usize)]) -> Result<()> {
    links.iter().for_each(|(from, to)| run.rack.cluster.fabric.one_way(&[*from], &[*to]));
    sleep(seconds(OUTAGE_S));
    run.rack.cluster.fabric.heal();
    Ok(())
}

fn freeze(run: &mut Run, machine: usize) -> Result<()> {
    run.rack.cluster.vms[machine].pause(true)?;
    run.commits()?;
    run.rack.cluster.vms[machine].pause(false)
}

/// All requests to the state disk fail, until the machine is switched off and on.
fn disk_errors(run: &mut Run, machine: usize) -> Result<()> {
    let command = json!({ "command-line": "drive_del disk0" });
    run.rack.cluster.vms[machine].qmp()?.command("human-monitor-command", command)?;
    sleep(seconds(5));
    run.commits()?;
    run.rack.cluster.vms[machine].kill()?;
    run.rack.power_on(machine)
}

/// Cuts the power of `victim` while the secondary catches up.
fn during_resync(run: &mut Run, secondary: usize, victim: usize) -> Result<()> {
    run.rack.cluster.vms[secondary].kill()?;
    run.commits()?;
    run.in_database("dd if=/dev/zero of=/data/ballast bs=1M count=40 conv=fsync")?;
    run.rack.power_on(secondary)?;
    crate::pace::eventually(seconds(120), "the resynchronisation begins", || {
        let state = run.rack.ctls[secondary].read("/proc/drbd")?;
        anyhow::ensure!(state.contains("SyncTarget"), "{state}");
        Ok(())
    })?;
    run.rack.cluster.vms[victim].kill()?;
    run.rack.power_on(victim)
}

/// The state disk must be unmounted cleanly, which the copy's loop devices would prevent.
fn reboot(run: &mut Run, primary: usize, _: usize) -> Result<()> {
    let vm = &mut run.rack.cluster.vms[primary];
    vm.power_button()?;
    vm.ended(seconds(120))?;
    run.commits()?;
    run.rack.power_on(primary)?;
    let vm = &mut run.rack.cluster.vms[primary];
    vm.line("the agent has started", seconds(60))?;
    anyhow::ensure!(!vm.has_printed("not cleanly unmounted"), "the disk was busy at the shutdown");
    Ok(())
}
