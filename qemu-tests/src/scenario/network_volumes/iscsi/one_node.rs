//! A node keeps its LUN, or gets it back, with no other node to take it over.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::super::{ISCSI_SERVER, Rack, app};
use super::{ADD_CLASS, connections, iscsid, lets_go, lio, reset, stays};
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Disk, Env};

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 1).args("quelea.state=format:auto").extra(iscsid::files(env)?);
    let builder = builder.memory_mib(512).disk(&Disk::virtio(1024));
    let mut rack = Rack::start(builder, Archive::new(), ISCSI_SERVER)?;
    lio::install(env, &rack)?;
    let result = endure(&mut rack);
    rack.explain(result)?;
    drop(rack.server);
    Ok(passed(env, rack.cluster, Vec::new()))
}

fn endure(rack: &mut Rack) -> Result<()> {
    // That saves minutes; the other scenarios have a node format it.
    rack.server.run("mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 lun1")?;
    rack.ctls[0].write("/tmp/right", "open,sesame\n")?;
    // On a busy host, loading the modules can take longer than the agent waits.
    eventually(seconds(60), "the class is added", || rack.run(ADD_CLASS))?;
    let spec = app("app = \"db\"", "class = \"store\"", "[\"/writer\"]");
    rack.deploy("db.toml", &spec.replace("\"v\"", "\"pgdata\""))?;
    step(rack, "a reset on tgt", |rack| stays(rack, reset))?;
    step(rack, "iscsid starts, and restarts", |rack| {
        let before = connections(rack)?;
        stays(rack, |rack| iscsid::restart(rack, 0).and_then(|()| iscsid::restart(rack, 0)))?;
        ensure!(connections(rack)? == before, "the connection was replaced");
        Ok(())
    })?;
    // The LUN has had another holder since the mount, so the old file system must not write again.
    step(rack, "a reservation as release 0.4 leaves it on LIO", |rack| {
        // A new pod may keep the claim and the address, as a restarted container does.
        let old = pods(&mut rack.ctls[0], "db")?[0]["started_ms"].clone();
        rack.server.run(
            "kill -9 $(cat server.pid); while ss -Htl sport = 3260 | grep -q .; do sleep 1; done",
        )?;
        rack.server.run(&lio::script("holder=800102030405"))?;
        eventually(seconds(240), "the pod is replaced", || {
            rack.home_of("db", seconds(1))?;
            let pod = pods(&mut rack.ctls[0], "db")?.pop().context("no pod")?;
            let is_replaced = pod["reason"].to_string().contains("replacing the pod");
            ensure!(is_replaced && pod["started_ms"] != old && pod["restarts"] == 0, "{pod}");
            Ok(())
        })
    })?;
    step(rack, "a reset on LIO", |rack| stays(rack, reset))?;
    step(rack, "a reset, after which LIO wants digests and sends for data", |rack| {
        let settings =
            [("HeaderDigest", "CRC32C"), ("DataDigest", "CRC32C"), ("ImmediateData", "No")];
        for (key, value) in settings {
            lio::run(rack, &format!("echo {value} > /group/param/{key}"))?;
        }
        stays(rack, reset)
    })?;
    step(rack, "LIO takes no logins for a while", |rack| {
        stays(rack, |rack| {
            lio::run(rack, "echo 0 > /group/enable")?;
            rack.wait_for_why("db", "no session to spare", seconds(60))?;
            lio::run(rack, "echo 1 > /group/enable")
        })
    })?;
    step(rack, "a class is tested beside the mount", |rack| {
        stays(rack, |rack| rack.run(ADD_CLASS).map(drop))
    })?;
    step(rack, "a power cut", |rack| rack.cluster.vms[0].kill().and_then(|()| rack.power_on(0)))?;
    rack.run("stop db").and_then(|_| lets_go(rack, 0))?;
    lio::run(rack, "rm -r /var/target/pr")?;
    rack.ctls[0].write("/tmp/right", "open,sesame\n")?;
    rack.fails(ADD_CLASS, "the LUN is not ready")?;
    rack.server.run("e2fsck -fn lun1").map(drop)
}

/// Afterwards the pod must write, and have every file that was acknowledged.
fn step(rack: &mut Rack, what: &'static str, work: fn(&mut Rack) -> Result<()>) -> Result<()> {
    let run = |rack: &mut Rack| -> Result<usize> {
        work(rack)?;
        rack.home_of("db", seconds(180))?;
        rack.wait_for_writes(&[0])?;
        let files = BTreeSet::from_iter(rack.acknowledged());
        let found = rack.shell("db.0", "cd /data; find * -size +0")?;
        let lost = &files - &found.lines().map(String::from).collect();
        ensure!(lost.is_empty(), "acknowledged files are lost: {lost:?}");
        Ok(files.len())
    };
    eprintln!("     {what}: {} files", run(rack).context(what)?);
    Ok(())
}
