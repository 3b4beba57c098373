//! One of three machines boots ten years ahead, jumps to ten years behind, and is corrected.

use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};

use super::{IDLE, IMAGE_DIR, REPOSITORY, Rack, app, backup};
use crate::Env;
use crate::cluster::address;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};
use crate::vm::Vm;

const YEAR_S: u64 = 31_557_600;
const PLACE: &str = "drain = '0s'\nfs_group = 34\nplace = { require = ['node == n3'] }";
const WEB: &str = "['/busybox', 'httpd', '-f', '-p', '8080', '-h', '/data']\ninit = true";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
    let mut rack = super::start(flock!(env, test, 3), &bucket)?;
    let result = deploy(&mut rack).and_then(|()| disturb(&mut rack));
    super::finish(env, rack, &bucket, result.map(|()| Vec::new()))
}

fn deploy(rack: &mut Rack) -> Result<()> {
    let old = app(&format!("app = 'old'\n{PLACE}"), "source = 'deleted'", IDLE) + "init = true\n";
    rack.deploy("old.toml", &old)?;
    rack.shell("old.0", "echo kept >/data/file; sync")?;
    rack.quelea(&["rm", "old"])?;
    rack.quelea(&["volume", "rm", "deleted"])?;
    let publish = "[[publish]]\nhost = 'web.internal'\nto = 8080\n";
    rack.deploy("web.toml", &(app(&format!("app = 'web'\n{PLACE}"), "", WEB) + publish))?;
    let cron = format!("app = 'tick'\nkind = 'cron'\nschedule = '* * * * *'\n{PLACE}");
    rack.deploy("tick.toml", &app(&cron, "", "['/busybox', 'sh', '-c', 'echo >>/data/ticks']"))?;
    let authority = rack.ctls[0].run(&[super::QUELEA, "ingress", "ca"])?;
    std::fs::write(rack.server.dir.join("ca.pem"), authority)?;
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    super::wait_for_backup(rack, "default/v", seconds(300)).map(drop)
}

fn disturb(rack: &mut Rack) -> Result<()> {
    let now_s = || UNIX_EPOCH.elapsed().map(|it| it.as_secs());
    rack.cluster.vms[2].kill()?;
    let mut plan = rack.cluster.vms[2].plan().clone();
    plan.qemu.extend(["-rtc".into(), format!("base={}-12-31", 1980 + now_s()? / YEAR_S)]);
    rack.cluster.vms[2] = Vm::start(plan)?;
    rack.ctls[2] = rack.cluster.vms[2].ctl()?;
    check(rack, Some("days ahead of the other nodes"))?;
    for (back_s, alert) in [(10 * YEAR_S, Some("days behind the other nodes")), (0, None)] {
        let time = format!("@{}", now_s()? - back_s);
        rack.ctls[2].run(&[&format!("/{IMAGE_DIR}/bin/busybox"), "date", "-s", &time])?;
        check(rack, alert)?;
    }
    let corrected_ms = now_s()? * 1000;
    backup(rack, "now", 0, "")?;
    let all = query(&mut rack.ctls[0], &["backup", "ls", "v"])?;
    let times = all.as_array().into_iter().flatten().filter_map(|it| it["time_ms"].as_u64());
    ensure!((corrected_ms - 5000..now_s()? * 1000).contains(&times.max().unwrap_or(0)), "{all}");
    let events = rack.quelea(&["events", "--since", "1h"])?;
    ensure!(!events.contains(&format!("{}-12-31", 1980 + now_s()? / YEAR_S)), "{events}");
    rack.quelea(&["volume", "restore", "deleted"])?;
    rack.quelea(&["run", "/tmp/old.toml"])?;
    ensure!(rack.shell("old.0", "cat /data/file")? == "kept\n", "the deleted volume is gone");
    Ok(())
}

/// Waits for the alert or its end, and for a cron run, whose result comes over HTTPS.
fn check(rack: &mut Rack, alert: Option<&str>) -> Result<()> {
    eventually(seconds(120), "the alert", || {
        std::thread::sleep(seconds(3));
        let all = query(&mut rack.ctls[0], &["alert", "ls"])?.to_string();
        ensure!(alert.map_or(!all.contains("the clock is"), |it| all.contains(it)), "{all}");
        Ok(())
    })?;
    let curl = format!(
        "curl -fsS -m 10 --noproxy '*' --cacert ca.pem --resolve web.internal:443:{} https://web.internal/ticks",
        address(2)
    );
    let mut first = None;
    eventually(seconds(150), "a cron run", || {
        std::thread::sleep(seconds(3));
        let ticks = rack.server.run(&format!("{curl} >ticks; wc -l <ticks"))?;
        (*first.get_or_insert(ticks.clone()) != ticks).then_some(()).context(ticks)
    })
}
