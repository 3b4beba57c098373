//! The images that `quelea boot build` writes, on machines with 128 MiB.

use anyhow::{Context as _, Result, ensure};

use super::Outcome;
use super::site::{Site, machine, rack_toml};
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::{Env, Machine};

/// One machine for each.
const SETS: [&str; 2] = ["qemu", "rack"];

/// Each machine boots by PXE and runs three pods. `quelea` runs on the host.
pub(super) fn guest_runs_three_pods(env: &Env, test: &str) -> Result<Outcome> {
    let small = |_| Machine { memory_mib: Some(128), ..machine(Firmware::Bios, Vec::new()) };
    let mut site = Site::start(env, test, &SETS.map(small))?;
    let mut figures = Vec::new();
    for (n, set) in SETS.into_iter().enumerate() {
        site.build(set, &format!("--set {set} --no-firmware"), "console=ttyS0")?;
        site.serve(set, &rack_toml(SETS.len(), ""))?;
        site.power_on(n)?;
        site.await_node(n, |_| true)?;
        site.kill("serve")?;
        site.import_hello()?;
        let node = name(n);
        let spec = format!(
            "app = '{set}'\nreplicas = 3\nplace = {{ require = ['node == {node}'] }}\n\
             [[container]]\nname = 'hello'\nimage = 'hello'\ncpu = 0.1\nmemory = '8Mi'\n\
             ports = {{ http = 8080 }}\nready = {{ http = ':8080/healthz' }}\n"
        );
        site.apply(set, &spec)?;
        for slot in 0..3 {
            let said =
                site.sh(&format!("quelea exec {set}.{slot} -- /hello get http://{set}:8080/"))?;
            ensure!(said.contains(&node), "{said}");
        }
        let status = site.json(&format!("--node {node}@{} status", address(n)))?;
        let kib = status["rss_bytes"].as_f64().context("no rss_bytes")? / 1024.0;
        let metric = format!("small_{set}_agent_rss_kib");
        figures.push(Figure::lower("qemu_flock", &metric, kib, "KiB", Some(15.0 * 1024.0)));
    }
    for vm in &site.cluster.vms {
        let has_failed = ["Out of memory", "unpacking failed"].iter().any(|it| vm.has_printed(it));
        ensure!(!has_failed, "{}", vm.tail());
    }
    Ok(site.passed(figures))
}
