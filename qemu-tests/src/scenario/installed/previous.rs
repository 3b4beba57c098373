//! Machines of earlier releases are installed and upgraded without losing their volumes.

use anyhow::{Context as _, Result, ensure};
use previous::Profile;

use super::{check_count, count, start_counter};
use crate::cluster::name;
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::scenario::Outcome;
use crate::scenario::operator::seconds;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::{Disk, Env};

/// The first node is the volume's witness, and publishes the port that [`count`] asks.
const REPLICATED_COUNTER: &str = r#"app = "counter"
place = { require = ["node != n1"] }
volume = [{ name = "data", kind = "named", size = "128Mi", replicas = 2 }]
publish = [{ port = 8000, to = 8080 }]
[[container]]
name = "web"
image = "hello"
memory = "32Mi"
env = { DATA = "/data" }
mounts = [{ volume = "data", path = "/data" }]
"#;

/// The first machine has its state on a whole disk, and the second in memory.
pub(in crate::scenario) fn in_place(env: &Env, test: &str) -> Result<Outcome> {
    let old = previous::program(previous::BEFORE_INSTALLER, "quelead", Profile::Fast)?;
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

/// Both programs of the latest release write the disks and the volume.
pub(in crate::scenario) fn upgrade(env: &Env, test: &str) -> Result<Outcome> {
    let quelea = previous::program(previous::COMMIT, "quelea", Profile::Fast)?;
    let quelead = previous::quelead(Profile::Fast)?;
    let mut site =
        Site::start(env, test, &vec![machine(Firmware::DiskOrHttp, vec![Disk::virtio(2048)]); 3])?;
    let new = site.build("new", "", "")?;
    site.sh(&format!(
        "cp -a bin this; ln -sf {quelea:?} bin/quelea; ln -sf {quelead:?} bin/quelead
         rm -r flock; quelea init flock flock --name lab"
    ))?;
    let old = site.build("old", "", "")?;
    site.serve("old", &rack_toml(3, "install = 'auto'"))?;
    (0..3).try_for_each(|n| site.power_on(n))?;
    (0..3).try_for_each(|n| await_build(&mut site, n, &old))?;
    site.kill("serve")?;
    site.import_hello()?;
    site.apply("counter", REPLICATED_COUNTER)?;
    await_copies(&mut site)?;
    count(&mut site, 0)?;
    let mut acknowledged = count(&mut site, 0)?;

    site.sh("mv this/* bin; quelea upgrade --all --boot new")?;
    (0..3).try_for_each(|n| await_build(&mut site, n, &new))?;
    check_count(&mut site, 0, &mut acknowledged)?;

    // The secondary goes back, and then has to serve what this build wrote.
    let [_, returning] = await_copies(&mut site)?;
    site.sh(&format!("quelea upgrade {} --boot old", name(returning)))?;
    await_build(&mut site, returning, &old)?;
    let other = await_copies(&mut site)?.into_iter().find(|n| *n != returning);
    let other = other.context("the volume has one copy")?;
    site.cluster.vms[other].kill()?;
    check_count(&mut site, 0, &mut acknowledged)?;
    site.restart(other)?;
    await_build(&mut site, other, &new)?;
    await_copies(&mut site)?;
    check_count(&mut site, 0, &mut acknowledged)?;
    Ok(site.passed(Vec::new()))
}

fn await_build(site: &mut Site, n: usize, build: &str) -> Result<()> {
    let node = site.await_installed(n)?;
    ensure!(node["build"] == build, "not build {build}: {node}");
    Ok(())
}

/// Waits until the volume is healthy. Returns the machines of its primary and its secondary.
fn await_copies(site: &mut Site) -> Result<[usize; 2]> {
    eventually(seconds(240), "both copies are current", || {
        std::thread::sleep(seconds(1));
        let state = site.json("volume inspect data")?["replication"].take();
        ensure!(state["state"] == "healthy", "{state}");
        let member = |at: usize| (0..3).find(|n| state["members"][at]["node"] == name(*n));
        Ok([member(0).context("no primary")?, member(1).context("no secondary")?])
    })
}
