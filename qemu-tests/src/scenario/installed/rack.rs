//! The life of a small rack, from used disks to its first upgrade.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::DISK_MIB;
use super::basic::{fingerprint, used_disk};
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::scenario::operator::seconds;
use crate::scenario::site::{Site, machine, rack_toml};
use crate::scenario::{Outcome, data};
use crate::{Disk, Env};

const FIRST: usize = 3;
const CURL: &str =
    "curl -fsSm 30 --cacert ca.pem --resolve shop.internal:443:10.77.0.50 https://shop.internal";
const DB: &str = r#"app = "db"
[[volume]]
name = "data"
kind = "local"
size = "256Mi"
[[container]]
name = "db"
image = "pg"
memory = "192Mi"
user = "postgres"
command = ["/bin/shop"]
mounts = [{ volume = "data", path = "/data" }]
ports = { http = 8080 }
ready = { exec = ["/pg/pg_isready", "-h", "127.0.0.1"], every = "3s", timeout = "20s" }
stop = { signal = "INT", grace = "60s" }
"#;
const WEB: &str = r#"app = "web"
replicas = 3
[[container]]
name = "web"
image = "hello"
memory = "32Mi"
env = { DATABASE = "http://db:8080/cgi-bin/order" }
ports = { http = 8080 }
ready = { http = ":8080/healthz", every = "1s", timeout = "10s" }
[[publish]]
host = "shop.internal"
to = 8080
"#;

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    if env.options.only.iter().any(|step| step == "upgrade") {
        return only_upgrade(env, test);
    }
    let mut machines = vec![machine(Firmware::DiskOrPxe, vec![used_disk(), used_disk()]); FIRST];
    machines.push(machine(Firmware::DiskOrPxe, vec![Disk::virtio(DISK_MIB)]));
    let mut site = Site::start(env, test, &machines)?;
    let others =
        |site: &Site| (0..FIRST).map(|n| site.disk(n, 0).fingerprint()).collect::<Result<Vec<_>>>();
    let before = others(&site)?;
    site.cluster.fabric.capture_all(true);
    let new = site.build("new", "", "new")?;
    install(&mut site)?;
    deploy(env, &mut site)?;
    let mut figures = lose_all_power(&mut site, FIRST)?;
    add_machine(&mut site)?;
    site.cluster.fabric.capture_all(false);
    check_capture(&mut site)?;
    figures.extend(upgrade(&mut site, &new)?);
    ensure!(others(&site)? == before, "a disk that no order named has changed");
    Ok(site.passed(figures))
}

/// The last step, on machines that install themselves.
fn only_upgrade(env: &Env, test: &str) -> Result<Outcome> {
    let machines = vec![machine(Firmware::DiskOrHttp, vec![Disk::virtio(DISK_MIB)]); FIRST];
    let mut site = Site::start(env, test, &machines)?;
    site.build("boot", "", "")?;
    site.serve("boot", &rack_toml(FIRST, "install = 'auto'"))?;
    (0..FIRST).try_for_each(|n| site.power_on(n))?;
    let new = site.build("new", "", "new")?;
    (0..FIRST).try_for_each(|n| site.await_installed(n).map(drop))?;
    deploy(env, &mut site)?;
    let figures = upgrade(&mut site, &new)?;
    Ok(site.passed(figures))
}

fn install(site: &mut Site) -> Result<()> {
    site.build("boot", "", "")?;
    site.serve("boot", &rack_toml(FIRST, ""))?;
    (0..FIRST).try_for_each(|n| site.power_on(n))?;
    (0..FIRST).try_for_each(|n| site.await_node(n, |_| true).map(drop))?;
    site.await_text("status", "not installed", true)?;
    site.await_text("node n2", "photos", true)?;
    site.refuses("install n2", "wipe")?;
    site.refuses("install n2 --disk test1", "wipe")?;
    site.refuses("disk wipe n2 test7", "test7")?;
    site.sh("quelea disk wipe n1 test1; quelea install n1")?;
    (1..FIRST).try_for_each(|n| {
        site.sh(&format!("quelea install {} --disk test1 --wipe", name(n))).map(drop)
    })?;
    site.refuses("disk wipe n1 test1", "use")?;
    let status = site.json("status")?;
    ensure!(status["cold_start"]["starts"] == true, "{status}");
    Ok(())
}

fn deploy(env: &Env, site: &mut Site) -> Result<()> {
    let scripts = [include_str!("../replicated_volumes/database.sh"), include_str!("shop.sh")];
    data::postgres_archive(env, site.dir(), &scripts.concat())?;
    site.import_hello()?;
    site.sh("quelea image import pg.tar; quelea ingress set --address 10.77.0.50")?;
    site.apply("db", DB)?;
    site.apply("web", WEB)?;
    site.sh("quelea ingress ca >ca.pem 2>/dev/null")?;
    await_order(site)?;
    let orders = format!("while sleep 1; do {CURL}/visits >>orders; done");
    site.spawn("orders", &format!("sh -c '{orders}'"))
}

fn await_order(site: &mut Site) -> Result<()> {
    eventually(seconds(300), "the shop takes an order", || {
        std::thread::sleep(seconds(1));
        site.sh(&format!("{CURL}/visits >>orders")).map(drop)
    })
}

/// Returns how many orders were acknowledged. Fails if the database lacks one.
fn check_orders(site: &mut Site) -> Result<usize> {
    let text = site.read("orders");
    let acknowledged = text.lines().filter_map(|it| it.strip_prefix("visit ")?.split(',').next());
    let acknowledged = BTreeSet::from_iter(acknowledged);
    let rows = site.sh("quelea exec db.0 -- /pg/psql -h /tmp -XqAtc 'select id from orders'")?;
    let lost =
        Vec::from_iter(acknowledged.iter().filter(|id| !rows.lines().any(|row| row == **id)));
    ensure!(lost.is_empty() && acknowledged.len() > 5, "of {acknowledged:?}, {lost:?} are lost");
    Ok(acknowledged.len())
}

fn lose_all_power(site: &mut Site, machines: usize) -> Result<Vec<Figure>> {
    let before = site.read("orders").lines().count();
    eventually(seconds(120), "orders flow", || {
        ensure!(site.read("orders").lines().count() > before + 5, "{}", site.read("orders.log"));
        Ok(())
    })?;
    site.cluster.vms[..machines].iter_mut().try_for_each(crate::vm::Vm::kill)?;
    site.kill("serve")?;
    let on = Instant::now();
    (0..machines).try_for_each(|n| site.restart(n))?;
    (0..machines).try_for_each(|n| site.await_installed(n).map(drop))?;
    await_order(site)?;
    let ready_s = on.elapsed().as_secs_f64();
    let kept = check_orders(site)? as f64;
    Ok(vec![
        Figure::lower("qemu_install", "rack_power_to_ready_s", ready_s, "s", None),
        Figure::lower("qemu_install", "acknowledged_writes_kept", kept, "rows", None),
    ])
}

/// A blank machine, while the operator runs no server.
fn add_machine(site: &mut Site) -> Result<()> {
    site.write("rack.toml", &rack_toml(FIRST + 1, "install = 'auto'"))?;
    site.sh("quelea rack apply rack.toml")?;
    site.power_on(FIRST)?;
    let fingerprint = fingerprint(site, FIRST)?;
    site.await_text("strangers", &fingerprint, true)?;
    site.sh(&format!("quelea adopt {} --fingerprint {fingerprint} --name n4", address(FIRST)))?;
    site.await_installed(FIRST).map(drop)
}

/// Searches for either half of each key, since a packet may end anywhere.
fn check_capture(site: &mut Site) -> Result<()> {
    let keys = site.sh("find flock boot/machines -name '*.key' -exec grep -hv ^- {} +")?;
    let keys = Vec::from_iter(keys.lines().filter(|line| line.len() >= 64));
    ensure!(keys.len() > FIRST, "too few keys to search for: {}", keys.len());
    // The first bytes of PKCS #8 are the same for all keys.
    let halves = keys.iter().flat_map(|key| [&key[16..40], &key[40..64]]);
    site.write("keys", &Vec::from_iter(halves.chain(["PRIVATE KEY-----"])).join("\n"))?;
    // The machines' settings are in the clear, which shows that the search works.
    site.sh("grep -qaF 'name = \"n4\"' ../fabric.pcap")?;
    let found = site.sh("LC_ALL=C grep -aoFf keys ../fabric.pcap || true")?;
    ensure!(found.is_empty(), "the capture has keys: {found}");
    Ok(())
}

/// It needs idle cores: a machine that stalls for seconds loses the floating address.
fn upgrade(site: &mut Site, new: &str) -> Result<Vec<Figure>> {
    let machines = site.cluster.vms.len();
    let load = format!("while sleep 0.1; do {CURL}/ || echo lost at $(date +%T); done");
    site.spawn("load", &format!("sh -c '{load}'"))?;
    let start = Instant::now();
    site.sh("quelea upgrade --all --boot new")?;
    let took_s = start.elapsed().as_secs_f64();
    site.kill("load")?;
    let log = site.read("load.log");
    let (served, lost): (Vec<&str>, Vec<&str>) = log.lines().partition(|it| it.contains("web."));
    ensure!(lost.is_empty() && served.len() > 100, "{} served, but {lost:?}", served.len());
    lose_all_power(site, machines)?;
    for n in 0..machines {
        let node = site.await_installed(n)?;
        ensure!(node["build"] == new, "{node}");
    }
    Ok(vec![
        Figure::lower("qemu_install", "rolling_upgrade_s", took_s, "s", None),
        Figure::lower("qemu_install", "rolling_upgrade_requests", served.len() as f64, "", None),
    ])
}
