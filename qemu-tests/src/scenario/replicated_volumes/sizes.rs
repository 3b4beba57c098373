//! A new volume of 1 TiB is protected at once, and a blank disk fetches only what is used.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::Rack;
use super::endurance::{commits, start_writers};
use crate::Env;
use crate::cluster::address;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*};

const FILL: &str = "dd if=/dev/zero bs=1000000 count=2000";

pub(in crate::scenario) fn terabyte(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3).memory_mib(1024), Archive::new(), 1400 << 10)?;
    let mut run = || {
        rack.cluster
            .vms
            .iter_mut()
            .try_for_each(|vm| vm.line("grown from", seconds(300)).map(drop))?;
        rack.quelea(&["node", "cordon", "n1"])?;
        let began = Instant::now();
        rack.quelea(&["volume", "create", "data", "--size", "1Ti", "--replicas", "2"])?;
        rack.healthy("data")?;
        let took = began.elapsed().as_secs_f64();
        rack.quelea(&["node", "uncordon", "n1"])?;
        start_writers(&mut rack, "1Ti")?;
        commits(&mut rack)?;
        let (primary, _) = rack.healthy("data")?;
        rack.cluster.vms[primary].kill()?;
        commits(&mut rack)?;
        Ok(vec![Figure::lower(test, "until_protected_s", took, "s", Some(120.0))])
    };
    let result = run();
    rack.finish(env, result)
}

pub(in crate::scenario) fn resync(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3).memory_mib(1024), Archive::new(), 16 << 10)?;
    let result = measure_resync(&mut rack, test);
    rack.finish(env, result)
}

fn measure_resync(rack: &mut Rack, test: &str) -> Result<Vec<Figure>> {
    rack.quelea(&["node", "cordon", "n1"])?;
    let volume = "kind = 'named'\nsize = '8Gi'\nreplicas = 2";
    rack.deploy(&super::app("app = 'idle'", volume, "['/busybox', 'sleep', '99999']"))?;
    let (source, target) = rack.healthy("data")?;
    let slowly = |rack: &mut Rack, machine: usize, script: &str| {
        let answer = rack.ctls[machine].exec_for(&["/busybox", "sh", "-ec", script], 3_600_000)?;
        ensure!(answer.code == 0, "{script}: {}", answer.err);
        Ok(answer.out)
    };
    let file = "/var/lib/quelea/plain";
    slowly(rack, source, &format!("{FILL} of={file} conv=fsync"))?;
    let serve = format!("nc -l -p 9001 -e /busybox cat {file}");
    rack.ctls[source].spawn(&["/busybox", "sh", "-c", &serve], "/tmp/nc.log")?;
    std::thread::sleep(seconds(3));
    let began = Instant::now();
    let store = format!("dd of={file} bs=1M iflag=fullblock conv=fsync");
    slowly(
        rack,
        target,
        &format!(
            "nc {} 9001 -e /busybox {store}; [ $(stat -c %s {file}) = 2000000000 ]",
            address(source)
        ),
    )?;
    let plain_s = began.elapsed().as_secs_f64();

    rack.cluster.vms[target].kill()?;
    rack.cluster.vms[target].plan().disks[0].wipe()?;
    let in_pod = "/usr/bin/quelea exec idle.0 -- /busybox";
    slowly(rack, 0, &format!("{in_pod} {FILL} of=/data/large conv=fsync"))?;
    rack.power_on(target)?;
    rack.wait_for("data", seconds(1800), |state| state["state"] == "healthy")?;
    let log = rack.on_machine(target, "dmesg | grep -e 'Began resync' -e 'Resync done'")?;
    let number = |after: &str| log.rsplit_once(after)?.1.split(' ').next()?.parse::<f64>().ok();
    let (kib, resync_s) = number("will sync ").zip(number("(total ")).context(log.clone())?;
    rack.quelea(&["volume", "move", "data"])?;
    ready(&mut rack.ctls[0], "idle", 1, seconds(60))?;
    // A block that was not copied decrypts to noise.
    let compare = "for at in $(seq 0 50 1999); do dd if=/data/large bs=1000000 skip=$at count=1 status=none | md5sum; done | uniq | wc -l";
    ensure!(rack.in_pod("idle.0", compare)?.trim() == "1", "the new copy differs");
    Ok(vec![
        Figure::lower(test, "copied_gb", kib * 1024.0 / 1e9, "GB", Some(2.5)),
        Figure {
            peer: Some(plain_s.round()),
            ..Figure::lower(test, "resync_s", resync_s, "s", Some(2.0 * plain_s))
        },
    ])
}
