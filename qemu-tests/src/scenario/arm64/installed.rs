//! An arm64 server from its network boot to its own disk.

use abi::Arch;
use anyhow::{Result, ensure};
use images::deb::Apt;

use super::{machine, program};
use crate::firmware::Firmware;
use crate::scenario::Outcome;
use crate::scenario::installed::{DISK_MIB, check_count, count, start_counter};
use crate::scenario::site::{Site, rack_toml};
use crate::{Disk, Env};

/// Boots from the network, installs, runs an app, upgrades, and boots from the disk alone.
fn life_cycle(mut site: Site, env: &Env, flags: &str, rack: &str, kernel: &str) -> Result<Outcome> {
    let hello = site.dir().join("bin/hello");
    std::fs::remove_file(&hello)?;
    std::os::unix::fs::symlink(program(env, "hello")?, hello)?;
    let flags = format!("--set rack --quelead {} {flags}", program(env, "quelead")?.display());
    site.build("boot", &flags, "")?;
    site.serve("boot", &rack_toml(1, &format!("install = 'auto'\n{rack}")))?;
    site.power_on(0)?;
    site.await_installed(0)?;
    site.kill("serve")?;
    start_counter(&mut site, 0)?;
    let mut acknowledged = count(&mut site, 0)?;
    site.sh("quelea upgrade n1 --boot boot")?;
    site.restart(0)?;
    let node = site.await_installed(0)?;
    ensure!(
        node["slot"] == "b" && node["kernel"].as_str().is_some_and(|it| it.ends_with(kernel)),
        "{node}"
    );
    check_count(&mut site, 0, &mut acknowledged)?;
    Ok(site.passed(Vec::new()))
}

/// HTTP boot of the rack set with its firmware, on a kernel with pages of 16 KiB.
pub(in crate::scenario) fn large_pages(env: &Env, test: &str) -> Result<Outcome> {
    let apt = Apt::new(Arch::Arm64, &env.cache);
    let release = images::Kernel::fetch(images::Flavour::Generic, &apt)?.release + "-16k";
    let kernel = std::path::absolute(apt.unpacked(&format!("linux-image-{release}"))?)?;
    let site =
        Site::start(env, test, &[machine(Firmware::DiskOrHttp, vec![Disk::nvme(DISK_MIB)])])?;
    life_cycle(site, env, &format!("--kernel {}", kernel.display()), "", &release)
}

/// PXE through shim and GRUB, with Microsoft's keys.
pub(in crate::scenario) fn secure_boot(env: &Env, test: &str) -> Result<Outcome> {
    let site =
        Site::start(env, test, &[machine(Firmware::SecureBoot, vec![Disk::virtio(DISK_MIB)])])?;
    life_cycle(site, env, "--no-firmware", "secure_boot = true", "arm64")
}
