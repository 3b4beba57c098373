//! The images that `quelea boot build` writes, on machines with little memory.

use anyhow::{Context as _, Result, ensure};

use super::Outcome;
use super::site::{Site, machine, rack_toml};
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::{Env, Machine};

fn with_memory(mib: u32) -> Machine {
    Machine { memory_mib: Some(mib), ..machine(Firmware::Bios, Vec::new()) }
}

/// One machine for each module set. `quelea` runs on the host.
pub(super) fn guest_runs_three_pods(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = Site::start(env, test, &[128, 128].map(with_memory))?;
    let figures = vec![
        run_three_pods(&mut site, 0, "qemu", "--set qemu")?,
        run_three_pods(&mut site, 1, "rack", "--set rack")?,
    ];
    Ok(site.passed(figures))
}

pub(super) fn minimal_node(env: &Env, test: &str) -> Result<Outcome> {
    let quelead = env.options.minimal.as_ref().context("run it with the release profile")?;
    let mib = env.options.only.first().map_or(Ok(112), |mib| mib.parse())?;
    let mut site = Site::start(env, test, &[128, mib].map(with_memory))?;
    let quelead_bytes = std::fs::copy(quelead, site.dir().join("bin/minimal"))?;
    run_three_pods(&mut site, 0, "qemu", "")?;
    let rss =
        run_three_pods(&mut site, 1, "minimal", "--quelead bin/minimal --no-network-storage")?;
    let said = site.sh("quelea exec minimal.0 -- /hello get http://qemu:8080/")?;
    ensure!(said.contains(&name(0)), "{said}");
    let said = site.sh(&format!("! quelea volume create data --on {} 2>&1", name(1)))?;
    ensure!(said.contains("feature `storage`"), "{said}");

    let initramfs_bytes = std::fs::metadata(site.dir().join("minimal/initramfs.cpio"))?.len();
    let size =
        |metric, bytes, goal| Figure::lower(test, metric, bytes as f64 / 1e6, "MB", Some(goal));
    Ok(site.passed(vec![
        rss,
        Figure::lower(test, "memory_mib", mib.into(), "MiB", Some(112.0)),
        size("quelead_mb", quelead_bytes, 10.3),
        size("initramfs_mb", initramfs_bytes, 6.1),
    ]))
}

/// Boots a machine by PXE from an image that is built with `flags`, and runs the app `image` on it.
/// Returns its agent's resident memory.
fn run_three_pods(site: &mut Site<'_>, n: usize, image: &str, flags: &str) -> Result<Figure> {
    site.build(image, &format!("{flags} --no-firmware"), "console=ttyS0")?;
    site.serve(image, &rack_toml(2, ""))?;
    site.power_on(n)?;
    site.await_node(n, |_| true)?;
    site.kill("serve")?;
    site.import_hello()?;
    let node = name(n);
    let spec = format!(
        "app = '{image}'\nreplicas = 3\nplace = {{ require = ['node == {node}'] }}\n\
         [[container]]\nname = 'hello'\nimage = 'hello'\ncpu = 0.1\nmemory = '8Mi'\n\
         ports = {{ http = 8080 }}\nready = {{ http = ':8080/healthz' }}\n"
    );
    site.apply(image, &spec)?;
    for slot in 0..3 {
        let said =
            site.sh(&format!("quelea exec {image}.{slot} -- /hello get http://{image}:8080/"))?;
        ensure!(said.contains(&node), "{said}");
    }
    for vm in &site.cluster.vms {
        let has_failed = ["Out of memory", "unpacking failed"].iter().any(|it| vm.has_printed(it));
        ensure!(!has_failed, "{}", vm.tail());
    }
    let status = site.json(&format!("--node {node}@{} status", address(n)))?;
    let kib = status["rss_bytes"].as_f64().context("no rss_bytes")? / 1024.0;
    let metric = format!("small_{image}_agent_rss_kib");
    Ok(Figure::lower("qemu_flock", &metric, kib, "KiB", Some(15.0 * 1024.0)))
}
