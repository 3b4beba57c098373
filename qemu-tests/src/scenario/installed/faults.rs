//! Power cuts and bad images, during an installation and an upgrade.

use anyhow::{Result, ensure};

use super::{DISK_MIB, check_count, count, start_counter};
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::scenario::Outcome;
use crate::scenario::operator::seconds;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env};

/// When the power fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Point {
    /// The machine has written this many KiB more.
    Written(u64),
    /// Its console has shown this.
    Line(&'static str),
}

/// Slows the disk down, so that a write can be interrupted.
fn throttle(site: &Site) -> Result<()> {
    let limits = serde_json::json!({
        "device": "disk0", "bps": 0, "bps_rd": 0, "bps_wr": 8 << 20,
        "iops": 0, "iops_rd": 0, "iops_wr": 0,
    });
    site.cluster.vms[0].qmp()?.command("block_set_io_throttle", limits).map(drop)
}

/// Runs a command, cuts the power at a point of it, and switches the machine on again.
pub(super) fn interrupt(site: &mut Site, command: &str, point: Point) -> Result<()> {
    throttle(site)?;
    let (mark, before) = (site.cluster.vms[0].mark(), site.cluster.vms[0].written_bytes()?);
    site.spawn("order", command)?;
    let vm = &mut site.cluster.vms[0];
    let reached = match point {
        Point::Line(text) => vm.line_after(mark, text, seconds(120)).map(drop),
        Point::Written(kib) => eventually(seconds(120), "the disk is written", || {
            let written = (vm.written_bytes()? - before) >> 10;
            ensure!(written >= kib, "{written} KiB");
            Ok(())
        }),
    };
    vm.kill()?;
    site.kill("order")?;
    ensure!(reached.is_ok(), "{point:?}: {reached:?}\n{}", site.read("order.log"));
    site.restart(0)
}

/// The size of a slot's files in KiB.
pub(super) fn slot_kib(site: &mut Site) -> Result<u64> {
    Ok(site.sh("cat boot/vmlinuz boot/initramfs.cpio | wc -c")?.trim().parse::<u64>()? >> 10)
}

pub(in crate::scenario) fn installation(env: &Env, test: &str) -> Result<Outcome> {
    let mut site =
        Site::start(env, test, &[machine(Firmware::DiskOrHttp, vec![Disk::virtio(DISK_MIB)])])?;
    site.build("boot", "", "")?;
    site.serve("boot", &rack_toml(1, ""))?;
    site.power_on(0)?;
    let size = slot_kib(&mut site)?;
    for kib in [1, size / 4, size / 2, size * 3 / 4] {
        let node = site.await_node(0, |_| true)?;
        ensure!(node["installed"] == false, "{node}");
        interrupt(&mut site, "quelea install n1", Point::Written(kib))?;
    }
    site.await_node(0, |_| true)?;
    interrupt(&mut site, "quelea install n1", Point::Line("draining"))?;
    site.kill("serve")?;
    site.await_installed(0)?;
    Ok(site.passed(Vec::new()))
}

pub(in crate::scenario) fn upgrade(env: &Env, test: &str) -> Result<Outcome> {
    let mut site =
        Site::start(env, test, &[machine(Firmware::DiskOrHttp, vec![Disk::virtio(DISK_MIB)])])?;
    let builds = [site.build("boot", "", "")?, site.build("new", "", "new")?];
    site.serve("boot", &rack_toml(1, "install = 'auto'"))?;
    site.power_on(0)?;
    site.build("panics", "", "rdinit=/absent")?;
    site.build("offline", "", "module_blacklist=virtio_net")?;
    site.await_installed(0)?;
    site.kill("serve")?;
    start_counter(&mut site, 0)?;
    let mut acknowledged = count(&mut site, 0)?;

    for (image, sign) in [("panics", "Kernel panic"), ("offline", "did not confirm the new kernel")]
    {
        let mark = site.cluster.vms[0].mark();
        site.refuses(&format!("upgrade --all --boot {image} --trial 60"), "rolled back")?;
        site.cluster.vms[0].line_after(mark, sign, seconds(1))?;
        ensure!(site.await_installed(0)?["build"] == builds[0], "{image} runs");
        check_count(&mut site, 0, &mut acknowledged)?;
        site.await_text("ps", "1/1", true)?;
    }

    // The files are written twice: as they arrive, and to the slot.
    let size = slot_kib(&mut site)?;
    let writes = [size / 4, size / 2, size * 3 / 4, size].map(Point::Written);
    let lines = [
        "draining",
        "reboot: now",
        "BdsDxe: starting",
        "is PID 1",
        "the agent has started",
        "trial: the agent confirmed",
    ];
    let mut running = 0;
    for point in writes.into_iter().chain(lines.map(Point::Line)) {
        let command = format!("quelea upgrade n1 --boot {}", ["new", "boot"][running]);
        interrupt(&mut site, &command, point)?;
        let node = site.await_installed(0)?;
        let now = builds.iter().position(|build| node["build"] == *build);
        ensure!(now.is_some(), "after {point:?}: {node}");
        println!("     {point:?}: the {} image", if now == Some(running) { "old" } else { "new" });
        running = now.unwrap_or_default();
        check_count(&mut site, 0, &mut acknowledged)?;
    }
    Ok(site.passed(Vec::new()))
}
