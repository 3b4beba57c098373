//! The three ways to a disk: from the network, from a USB stick, and from a rescue system.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use images::deb;

use super::{DISK_MIB, check_count, count, start_counter};
use crate::cluster::address;
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::scenario::Outcome;
use crate::scenario::operator::{add_tree, seconds};
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env, disk, vm};

pub(super) fn used_disk() -> Disk {
    Disk::virtio(DISK_MIB).filled(|path| disk::ext4(path, "photos"))
}

pub(in crate::scenario) fn boots_from_disk(env: &Env, test: &str) -> Result<Outcome> {
    let disks = vec![used_disk(), Disk::virtio(DISK_MIB)];
    let mut site = Site::start(env, test, &[machine(Firmware::DiskOrHttp, disks)])?;
    let other = site.disk(0, 0).fingerprint()?;
    site.build("boot", "", "")?;
    site.serve("boot", &rack_toml(1, "install = 'auto'"))?;
    site.power_on(0)?;
    site.await_installed(0)?;
    site.kill("serve")?;
    start_counter(&mut site, 0)?;
    let mut acknowledged = count(&mut site, 0)?;

    site.sh("quelea upgrade n1 --boot boot")?;
    site.restart(0)?;
    let node = site.await_installed(0)?;
    let boot_s = site.cluster.vms[0].age().as_secs_f64();
    ensure!(node["slot"] == "b", "{node}");
    check_count(&mut site, 0, &mut acknowledged)?;
    ensure!(site.disk(0, 0).fingerprint()? == other, "the used disk has changed");
    Ok(site.passed(vec![Figure::lower("qemu_install", "power_to_node_s", boot_s, "s", None)]))
}

/// The fingerprint that a machine without keys shows on its console.
pub(super) fn fingerprint(site: &mut Site, n: usize) -> Result<String> {
    let (_, line) = site.cluster.vms[n].line("--fingerprint ", seconds(240))?;
    let word = line.split("--fingerprint ").nth(1).and_then(|it| it.split_whitespace().next());
    Ok(word.context(line.clone())?.trim_end_matches('`').to_owned())
}

/// Makes a machine without keys the first node.
pub(in crate::scenario) fn adopt_first(site: &mut Site) -> Result<()> {
    let (address, fingerprint) = (address(0), fingerprint(site, 0)?);
    site.sh(&format!(
        "unset QUELEA_NODE; quelea adopt {address} --fingerprint {fingerprint} --name n1"
    ))
    .map(drop)
}

pub(in crate::scenario) fn from_usb(env: &Env, test: &str) -> Result<Outcome> {
    let mut site =
        Site::start(env, test, &[machine(Firmware::DiskOrHttp, vec![Disk::nvme(DISK_MIB)])])?;
    let cmdline = format!("console=ttyS0 quelea.ip={}/24", address(0));
    site.build("boot", "--set rack --no-firmware --usb", &cmdline)?;
    let drive = format!(
        "if=none,id=usb,format=raw,read-only=on,file={}/boot/usb.img",
        site.dir().display()
    );
    let stick = ["-device", "qemu-xhci", "-drive", &drive, "-device", "usb-storage,drive=usb"];
    site.restart_with(0, |plan| plan.qemu = stick.map(str::to_owned).into())?;
    adopt_first(&mut site)?;
    site.await_node(0, |_| true)?;
    site.sh("quelea install n1")?;
    site.restart_with(0, |plan| plan.qemu.clear())?;
    site.await_installed(0)?;
    Ok(site.passed(Vec::new()))
}

/// A Linux in memory with a shell and an SSH server.
fn rescue_system(env: &Env, test: &str) -> Result<Archive> {
    let dir = vm::test_dir(&format!("{test}-files"))?;
    let mut script = Command::new("sh");
    script.args(["-ec", include_str!("rescue.sh"), "sh"]).current_dir(&dir);
    for package in ["dropbear-bin", "libtomcrypt1", "libtommath1"] {
        script.arg(std::path::absolute(deb::unpacked(package, &env.cache)?)?);
    }
    ensure!(script.status()?.success(), "rescue.sh has failed");
    let mut files = Archive::new();
    add_tree(&mut files, &dir, "")?;
    vm::remove_dir(&dir);
    Ok(files)
}

pub(in crate::scenario) fn from_rescue(env: &Env, test: &str) -> Result<Outcome> {
    let mut rescue = machine(Firmware::DiskOrHttp, vec![used_disk()]);
    (rescue.firmware, rescue.extra) = (None, Some(rescue_system(env, test)?));
    let mut site = Site::start(env, test, &[rescue])?;
    site.cluster.network_up()?;
    site.cluster.vms[0].ctl()?.run(&["/bin/busybox", "sh", "/start"])?;
    site.build("boot", "", "")?;
    site.write("rack.toml", &rack_toml(1, &format!("cmdline = 'quelea.ip={}/24'", address(0))))?;
    site.sh("printf '#!/bin/sh\\nexec /usr/bin/ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=hosts \"$@\"\\n' >bin/ssh
             chmod +x bin/ssh")?;
    let install = format!("install n1 --ssh root@{} --boot boot --rack rack.toml", address(0));
    let install = format!("unset QUELEA_NODE; quelea {install}");
    let said = site.sh(&format!("{install} || true"))?;
    ensure!(said.contains("photos"), "{said}");
    site.sh(&format!("{install} --disk test0 --wipe"))?;
    site.restart_with(0, |plan| {
        (plan.firmware, plan.nic) = (Some(Firmware::DiskOrHttp), Firmware::DiskOrHttp.nic())
    })?;
    site.await_installed(0)?;
    Ok(site.passed(Vec::new()))
}
