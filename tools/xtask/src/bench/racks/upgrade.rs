//! A rolling upgrade of 12 nodes in three racks, against one node at a time.
//!
//! A dev node cannot boot an image, so its step is a real shutdown, and a start after a fixed time.
//! `node reboot -l` has the waves, the gate and the wait for apps of `node upgrade --all`. It lacks
//! only the first node that goes alone, which a command of its own stands for here.
//!
//! Meanwhile a client opens 50 connections a second to a floating address. Behind the ingress are
//! 12 replicas without volumes, and a second app has a volume in each rack.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use testkit::link::{self, Load};

use super::{Better, Report, deploy, figure, quelea, start, until};

const NODES: u8 = 12;
const BOOT_TIME: Duration = Duration::from_secs(10);
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 50);
const HOST: &str = "shop.test";

const WEB: &str = r#"
app = "web"
replicas = 12
update.watch = "1s"
publish = [{ host = "shop.test", to = 8080, tls = "none" }]
[[container]]
name = "web"
image = "hello"
cpu = 0.01
memory = "16Mi"
ready = { http = ":8080/healthz", every = "500ms", timeout = "5s" }
"#;
const DB: &str = r#"
app = "db"
replicas = 3
update.watch = "1s"
place.spread = [{ by = "rack", mode = "hard" }]
volume = [{ name = "data", kind = "local", size = "16Mi" }]
[[container]]
name = "db"
image = "hello"
cpu = 0.01
memory = "16Mi"
mounts = [{ volume = "data", path = "/data" }]
"#;

pub(super) fn run(built: &Path, report: &mut Report) -> Result<()> {
    let (racks_s, load) = measure(built, &["node=n1".into(), "node!=n1".into()])?;
    let one_by_one = Vec::from_iter((1..=NODES).map(|n| format!("node=n{n}")));
    let (serial_s, serial_load) = measure(built, &one_by_one)?;
    let peer = "one at a time";
    report.add(figure("upgrade_time", racks_s, "s", Better::Lower).peer(peer, Some(serial_s)))?;
    report.add(figure("upgrade_time_ratio", racks_s / serial_s, "", Better::Lower).goal(0.5))?;
    let unit = format!("of {} requests", load.sent);
    let lost = figure("upgrade_requests_lost", load.failures.len() as f64, unit, Better::Lower);
    report.add(lost.goal(0.0).peer(peer, Some(serial_load.failures.len() as f64)))
}

/// Reboots the nodes of each selector in turn, on a fresh flock. Returns the seconds for all.
fn measure(built: &Path, selectors: &[String]) -> Result<(f64, Load)> {
    let flock = start(built, NODES)?;
    flock.import_hello()?;
    deploy(&flock, WEB)?;
    deploy(&flock, DB)?;
    quelea(&flock, &format!("ingress set --address {ADDRESS}"))?;
    let to = (ADDRESS, 80).into();
    until("the app answers", || matches!(flock.on_link(|| link::get(to, HOST)), Ok(Ok(_))))?;
    let mut time_s = 0.0;
    let reboot_all = || {
        let began = Instant::now();
        for selector in selectors {
            quelea(&flock, &format!("node reboot -l {selector}"))?;
        }
        time_s = began.elapsed().as_secs_f64();
        Ok(())
    };
    let load =
        flock.with_firmware(NODES, BOOT_TIME, || flock.under_load((to, HOST), reboot_all))??;
    load.failures.iter().for_each(|failure| eprintln!("a request failed: {failure}"));
    Ok((time_s, load))
}
