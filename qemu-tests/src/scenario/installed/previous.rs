//! Machines that the last release has booted are installed without losing their volumes.

use anyhow::{Result, ensure};

use super::{check_count, count, start_counter};
use crate::cluster::name;
use crate::firmware::Firmware;
use crate::scenario::Outcome;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env};

/// The first machine has its state on a whole disk, and the second in memory.
pub(in crate::scenario) fn in_place(env: &Env, test: &str) -> Result<Outcome> {
    let old = previous::quelead(previous::Profile::Fast)?;
    let mut site =
        Site::start(env, test, &vec![machine(Firmware::DiskOrHttp, vec![Disk::virtio(2048)]); 2])?;
    site.build("old", &format!("--quelead {}", old.display()), "")?;
    let rack = rack_toml(2, "").replace("name = 'n1'", "name = 'n1'\nstate = 'format:auto'");
    site.serve("old", &rack)?;
    (0..2).try_for_each(|n| site.power_on(n))?;
    let new = site.build("boot", "", "")?;
    let mut acknowledged = Vec::new();
    for (n, state) in ["disk", "memory"].into_iter().enumerate() {
        let node = site.await_node(n, |_| true)?;
        ensure!(node["boot_state"] == state && node["build"] == "", "{node}");
        start_counter(&mut site, n)?;
        count(&mut site, n)?;
        acknowledged.push(count(&mut site, n)?);
    }
    // The volume in memory goes to the other node while its own starts the new kernel.
    site.sh("sed -i '/place/,$d' counter1.toml; quelea run counter1.toml")?;
    site.refuses("install n1", "--boot")?;
    for n in 0..2 {
        site.sh(&format!("quelea install {} --boot boot", name(n)))?;
    }
    // That release stores no lease, so the first new kernel has needed the server.
    site.kill("serve")?;
    (0..2).try_for_each(|n| site.restart(n))?;
    for (n, acknowledged) in acknowledged.iter_mut().enumerate() {
        ensure!(site.await_installed(n)?["build"] == new, "n{n} runs another build");
        check_count(&mut site, n, acknowledged)?;
    }
    Ok(site.passed(Vec::new()))
}
