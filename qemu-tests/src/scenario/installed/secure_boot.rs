//! The two chains of Secure Boot.

use anyhow::{Result, ensure};

use crate::firmware::Firmware;
use crate::scenario::Outcome;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env};

pub(super) const OWN_KEY: &str =
    "--set rack --no-firmware --sign-key db.key --sign-cert /usr/share/ovmf/PkKek-1-snakeoil.pem";

/// Boots from the network, installs, upgrades, and starts again without a server.
fn boot_and_upgrade(site: &mut Site, flags: &str, defaults: &str) -> Result<()> {
    let check = |site: &mut Site| site.await_text("console n1", "Secure boot enabled", true);
    site.build("boot", flags, "console=ttyS0")?;
    site.serve("boot", &rack_toml(1, defaults))?;
    site.power_on(0)?;
    let new = site.build("new", flags, "console=ttyS0 new")?;
    // A signed image is the same for all machines.
    if flags == OWN_KEY {
        super::basic::adopt_first(site)?;
    }
    site.await_node(0, |_| true)?;
    check(site)?;
    site.sh("quelea install n1 --boot boot")?;
    site.kill("serve")?;
    site.sh("quelea upgrade --all --boot new")?;
    site.restart(0)?;
    let node = site.await_installed(0)?;
    ensure!(node["build"] == new, "{node}");
    check(site)
}

pub(in crate::scenario) fn factory_keys(env: &Env, test: &str) -> Result<Outcome> {
    let mut site =
        Site::start(env, test, &[machine(Firmware::SecureBoot, vec![Disk::nvme(4096)])])?;
    boot_and_upgrade(&mut site, "--set rack", "secure_boot = true")?;
    Ok(site.passed(Vec::new()))
}

pub(in crate::scenario) fn own_key(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = Site::start(env, test, &[machine(Firmware::OwnKey, vec![Disk::virtio(4096)])])?;
    site.sh(
        "openssl pkey -in /usr/share/ovmf/PkKek-1-snakeoil.key -passin pass:snakeoil -out db.key",
    )?;
    boot_and_upgrade(&mut site, OWN_KEY, "")?;
    site.build("panics", OWN_KEY, "console=ttyS0 rdinit=/absent")?;
    site.refuses("upgrade n1 --boot panics --trial 60", "rolled back")?;
    site.build("unsigned", "", "")?;
    site.refuses("upgrade n1 --boot unsigned", "signed")?;
    Ok(site.passed(Vec::new()))
}
