//! Disks that fail: one of a mirror, or the file system on the only one.

use anyhow::{Result, ensure};

use super::{DISK_MIB, check_count, count, start_counter};
use crate::disk::Bus;
use crate::firmware::Firmware;
use crate::scenario::Outcome;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env};

const DEGRADED: &str = "MirrorDegraded";

/// One installed machine with a counter, and no boot server.
fn installed<'e>(env: &'e Env, test: &str, disks: usize) -> Result<(Site<'e>, u64)> {
    let disks = vec![Disk::virtio(DISK_MIB); disks];
    let mut site = Site::start(env, test, &[machine(Firmware::DiskOrHttp, disks)])?;
    site.build("boot", "", "")?;
    site.serve("boot", &rack_toml(1, "install = 'auto'"))?;
    site.power_on(0)?;
    site.await_installed(0)?;
    site.kill("serve")?;
    start_counter(&mut site, 0)?;
    let acknowledged = count(&mut site, 0)?;
    Ok((site, acknowledged))
}

pub(in crate::scenario) fn mirror(env: &Env, test: &str) -> Result<Outcome> {
    let (mut site, mut acknowledged) = installed(env, test, 2)?;
    // In the second round, only the replacement is left.
    for disk in [0, 1] {
        site.await_text("-o json nodes", DEGRADED, false)?;
        site.cluster.vms[0].break_disk(disk)?;
        check_count(&mut site, 0, &mut acknowledged)?;
        site.await_text("-o json nodes", DEGRADED, true)?;
        site.await_text("alerts", "mirror", true)?;

        site.restart_with(0, |plan| plan.disks[disk].attach(Bus::Unplugged))?;
        site.await_installed(0)?;
        check_count(&mut site, 0, &mut acknowledged)?;
        site.await_text("-o json nodes", DEGRADED, true)?;

        site.disk(0, disk).wipe()?;
        site.restart_with(0, |plan| plan.disks[disk].attach(Bus::Virtio))?;
        site.await_installed(0)?;
        site.sh(&format!("quelea disk replace n1 test{disk}"))?;
        check_count(&mut site, 0, &mut acknowledged)?;
    }
    // A healthy disk vanishes while the machine is off, and returns with old data.
    site.await_text("-o json nodes", DEGRADED, false)?;
    for bus in [Bus::Unplugged, Bus::Virtio] {
        site.restart_with(0, |plan| plan.disks[0].attach(bus))?;
        site.await_installed(0)?;
        check_count(&mut site, 0, &mut acknowledged)?;
    }
    site.await_text("-o json nodes", DEGRADED, false)?;
    Ok(site.passed(Vec::new()))
}

pub(in crate::scenario) fn repair(env: &Env, test: &str) -> Result<Outcome> {
    let (mut site, mut acknowledged) = installed(env, test, 1)?;
    site.refuses("disk repair n1", "mounted")?;
    site.sh("quelea poweroff n1")?;
    site.cluster.vms[0].ended(crate::scenario::operator::seconds(90))?;
    // A wrong link count, and the mark that the kernel leaves when it meets an error.
    let disk = site.disk(0, 0).path().display().to_string();
    site.sh(&format!(
        "start=$(sfdisk -d {disk} | sed -n '/quelea-state/s/.*start= *\\([0-9]*\\).*/\\1/p')
         printf 'sif / links_count 1\\nssv state 2\\n' | debugfs -w \"{disk}?offset=$((start * 512))\""
    ))?;
    site.restart(0)?;
    let node = site.await_node(0, |it| it["installed"] == true)?;
    ensure!(node["boot_state"] != "disk", "{node}");
    site.await_text("node n1", "disk repair", true)?;
    site.sh("quelea disk repair n1")?;
    site.await_installed(0)?;
    check_count(&mut site, 0, &mut acknowledged)?;
    Ok(site.passed(Vec::new()))
}

pub(in crate::scenario) fn upkeep(env: &Env, test: &str) -> Result<Outcome> {
    let (mut site, mut acknowledged) = installed(env, test, 2)?;
    site.sh("mkdir box; cp /bin/busybox box; quelea image push box --tag box
        quelea node debug n1 --image box -- /busybox sh -ec '
            cd /host/var/lib/quelea; echo 0 | tee scrubbed trimmed; sync; cd /sys/firmware/efi/efivars
            for it in Boot0*; do if tr -d \"\\\\0\" <$it | grep -q Quelea; then rm $it; fi; done'")?;
    site.restart(0)?;
    site.await_installed(0)?;
    site.await_text("events", "lost its boot entries", true)?;
    site.await_text("node logs n1 --kernel", "check of RAID array", true)?;
    site.await_text("node logs n1", "trimmed the state disk", true)?;
    check_count(&mut site, 0, &mut acknowledged)?;
    Ok(site.passed(Vec::new()))
}

/// The kernel runs as if from a slot, and the disk never appears.
pub(in crate::scenario) fn late(env: &Env, test: &str) -> Result<Outcome> {
    let arguments = "quelea.slot=a-1a2b3c4d quelea.state.wait=1";
    let mut cluster = crate::Cluster::builder(env, test).args(arguments).start()?;
    let vm = &mut cluster.vms[0];
    vm.in_order(0, &["still waiting for the disk"; 3], std::time::Duration::from_secs(60))?;
    ensure!(!vm.has_printed("in memory only"), "{}", vm.tail());
    Ok(crate::scenario::passed(env, cluster, Vec::new()))
}
