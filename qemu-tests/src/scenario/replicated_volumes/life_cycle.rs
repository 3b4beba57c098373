//! What an operator does to a replicated volume over its life, and what can go wrong besides.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::{Rack, SINK, app, counter};
use crate::Env;
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::{Outcome, data::holds, operator::*};

const IDLE: &str = "[\"/busybox\", \"sleep\", \"9999\"]";

type Step = fn(&mut Rack) -> Result<()>;

/// Each begins and ends with the counter on its replicated volume, but for the last.
const STEPS: [(&str, Step); 9] = [
    ("privacy", privacy),
    ("resize", resize),
    ("full_disk", full_disk),
    ("override", override_rules),
    ("conversion", conversion),
    ("deletion", deletion),
    ("reuse", reuse),
    ("local", local),
    ("replacement", replacement),
];

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let (only, names) = (&env.options.only, STEPS.map(|(name, _)| name));
    ensure!(only.iter().all(|step| names.contains(&&**step)), "the steps are {names:?}");
    let mut rack = Rack::start(flock!(env, test, 3).memory_mib(384), Archive::new(), 1536)?;
    let mut run = || -> Result<Vec<Figure>> {
        submit(&mut rack.ctls[0], "sink", SINK)?;
        // It begins as a directory, with files.
        rack.deploy(&counter("size = \"128Mi\""))?;
        rack.counts_on()?;
        eprintln!("{}", rack.deploy(&counter("size = \"128Mi\"\nreplicas = 2"))?);
        for (name, step) in
            STEPS.iter().filter(|(it, _)| only.is_empty() || only.iter().any(|o| o == it))
        {
            let start = Instant::now();
            rack.healthy("data")?;
            rack.counts_on()
                .and_then(|()| step(&mut rack))
                .and_then(|()| rack.counts_on())
                .context(*name)?;
            eprintln!("     {name}: ok in {} s", start.elapsed().as_secs());
        }
        Ok(Vec::new())
    };
    let result = run();
    rack.finish(env, result)
}

/// The data is not on the wire, and only the peer reaches a copy's port.
fn privacy(rack: &mut Rack) -> Result<()> {
    let (primary, secondary) = rack.healthy("data")?;
    // The first synchronisation has used up the limit of the capture.
    rack.cluster.fabric.capture_all(true);
    // The pod makes the text, so that no command carries it.
    rack.in_pod(
        "counter.0",
        "seq 2000 | sed 's/.*/canary/; s/y$/y-in-the-volume/' > /data/secret; sync",
    )?;
    rack.on_machine(
        primary,
        &format!("echo control-on-the-wire | nc -w 1 {} 7402; :", address(secondary)),
    )?;
    rack.counts_on()?;
    rack.cluster.fabric.capture_all(false);
    let capture = rack.cluster.dir.join("fabric.pcap");
    ensure!(holds(&capture, b"control-on-the-wire")?, "the capture has ended too early");
    ensure!(!holds(&capture, b"canary-in-the-volume")?, "the data is in the capture");
    // DRBD listens only while it misses its peer.
    rack.on_machine(
        secondary,
        "nc -ll -p 7500 -e /busybox echo open < /dev/null > /dev/null 2>&1 &",
    )?;
    let knock = format!("nc -w 2 {} 7500 < /dev/null; :", address(secondary));
    ensure!(rack.on_machine(primary, &knock)?.contains("open"), "the peer is locked out");
    ensure!(!rack.on_machine(0, &knock)?.contains("open"), "another machine gets in");
    for pod in ["counter.0", "sink.0"] {
        ensure!(!rack.in_pod(pod, &knock)?.contains("open"), "the pod {pod} gets in");
    }
    rack.on_machine(secondary, "kill $(ps | awk '/[n]c -ll -p 7500 -e/ && !/awk/ { print $1 }')")
        .map(drop)
}

fn resize(rack: &mut Rack) -> Result<()> {
    rack.refuses(&["volume", "resize", "data", "100Gi"], "free")?;
    eprintln!("{}", rack.quelea(&["volume", "resize", "data", "192Mi"])?);
    rack.refuses(&["volume", "resize", "data", "128Mi"], "does not support shrinking")?;
    eventually(seconds(60), "the pod sees the new size", || {
        let mib: u64 = rack
            .in_pod("counter.0", "df -m /data | awk 'END { print $(NF - 4) }'")?
            .trim()
            .parse()?;
        ensure!(mib > 140, "{mib} MiB");
        Ok(())
    })?;
    rack.refuses(&["volume", "move", "data", "--to", "n1"], "only to its other copy")?;
    eprintln!("{}", rack.quelea(&["volume", "move", "data"])?);
    Ok(())
}

/// First under the secondary, then under the primary. Their space is reserved.
fn full_disk(rack: &mut Rack) -> Result<()> {
    for is_primary in [false, true] {
        let (primary, secondary) = rack.healthy("data")?;
        let machine = if is_primary { primary } else { secondary };
        let file = "/var/lib/quelea/filler";
        rack.on_machine(machine, &format!("fallocate -l 2G {file}; cat /dev/zero >> {file}; :"))?;
        // More than the node frees of its ballast.
        rack.in_pod("counter.0", "dd if=/dev/zero of=/data/big bs=1M count=40 conv=fsync")?;
        ensure!(rack.healthy("data")? == (primary, secondary), "it has failed over");
        ensure!(!rack.cluster.vms[machine].has_printed("Detaching"), "the copy has failed");
        rack.counts_on()?;
        rack.on_machine(machine, &format!("rm {file}"))?;
        rack.in_pod("counter.0", "rm /data/big; sync; sleep 3")?;
    }
    rack.healthy("data").map(drop)
}

/// Both copies lose power, and only one returns: it may have missed writes.
fn override_rules(rack: &mut Rack) -> Result<()> {
    let (primary, secondary) = rack.healthy("data")?;
    [primary, secondary].iter().try_for_each(|machine| rack.cluster.vms[*machine].pause(true))?;
    [primary, secondary].iter().try_for_each(|machine| rack.cluster.vms[*machine].kill())?;
    rack.power_on(secondary)?;
    let command = format!("quelea volume restore data --from {}", name(secondary));
    let why = eventually(seconds(90), "`why` names the choice", || {
        std::thread::sleep(seconds(3));
        let (_, why) = rack.attempt(&["why", "counter"])?;
        ensure!(why.contains(&command) && why.contains("may have missed writes"), "{why}");
        Ok(why)
    })?;
    eprintln!("{why}");
    let restore = ["volume", "restore", "data", "--from", &name(secondary), "--force"];
    rack.refuses(&restore[..5], "may lack the last writes")?;
    eprintln!("{}", rack.quelea(&restore)?);
    rack.counts_on()?;
    rack.power_on(primary)?;
    let (now, _) = rack.healthy("data")?;
    ensure!(now == secondary, "the old primary is back in charge");
    Ok(())
}

fn conversion(rack: &mut Rack) -> Result<()> {
    let describe = "stat -c '%u:%g %a %h %F' /data/own /data/pipe";
    rack.in_pod(
        "counter.0",
        "cd /data; echo x > own; ln own link; chown 33:34 own; chmod 640 own; mkfifo pipe",
    )?;
    let before = rack.in_pod("counter.0", describe)?;
    for (replicas, state) in [(1, None), (2, Some("healthy"))] {
        eprintln!(
            "{}",
            rack.deploy(&counter(&format!("size = \"128Mi\"\nreplicas = {replicas}")))?
        );
        rack.wait_for("data", seconds(240), |it| it["state"].as_str() == state)?;
        rack.counts_on()?;
        ensure!(rack.in_pod("counter.0", describe)? == before, "the files have changed");
    }
    eprintln!("{}", rack.quelea(&["volume", "ls"])?);
    rack.refuses(&["volume", "create", "data", "--replicas", "1"], "while counter may use it")
}

fn deletion(rack: &mut Rack) -> Result<()> {
    rack.refuses(&["volume", "rm", "data"], "mounted by")?;
    rack.quelea(&["rm", "counter"])?;
    eprintln!("{}", rack.quelea(&["volume", "rm", "data"])?);
    eventually(seconds(60), "the copies leave the kernel", || {
        for ctl in &mut rack.ctls[..3] {
            let devices = ctl.list("/sys/block")?;
            ensure!(!devices.iter().any(|it| it.starts_with("drbd")), "{devices:?}");
        }
        Ok(())
    })?;
    eprintln!("{}", rack.quelea(&["volume", "restore", "data"])?);
    rack.deploy(&counter("")).map(drop)
}

/// The data of a deleted volume comes back although another volume has taken its name.
fn reuse(rack: &mut Rack) -> Result<()> {
    let (_, secondary) = rack.healthy("data")?;
    let node = name(secondary);
    rack.quelea(&["rm", "counter"])?;
    rack.quelea(&["volume", "rm", "data"])?;
    rack.quelea(&["volume", "create", "data", "--size", "128Mi", "--replicas", "2"])?;
    rack.healthy("data")?;
    let detail = query(&mut rack.ctls[0], &["volume", "inspect", "data"])?;
    let copies = detail["copies"].as_array().into_iter().flatten();
    let retired = copies.filter(|it| it["state"] == "retired" && it["node"] == node);
    let last = retired.max_by_key(|it| it["since_ms"].as_u64()).and_then(|it| it["kept"].as_str());
    let kept = last.with_context(|| format!("no retired copy: {detail}"))?;

    rack.quelea(&["volume", "rm", "data"])?;
    let said = rack.quelea(&["volume", "ls"])? + &rack.quelea(&["volume", "restore", "data"])?;
    eprintln!("{said}");
    ensure!(said.contains("retired") && said.contains(&format!("--from {node} --kept {kept}")));
    rack.quelea(&["volume", "restore", "data", "--from", &node, "--kept", kept])?;
    rack.healthy("data")?;
    rack.deploy(&counter("")).map(drop)
}

/// A local volume is converted by a storage class, and each further replica gets its own.
fn local(rack: &mut Rack) -> Result<()> {
    let spec = |keys: &str| {
        let top = "app = \"kv\"\nupdate = { watch = \"1s\" }";
        app(top, &format!("kind = \"local\"\nsize = \"128Mi\"\n{keys}"), IDLE)
    };
    rack.deploy(&spec(""))?;
    rack.in_pod("kv.0", "echo first > /data/file")?;
    eprintln!("{}", rack.quelea(&["volume", "class", "add", "safe", "--replicas", "2"])?);
    eprintln!("{}", rack.deploy(&spec("class = \"safe\""))?);
    // The second deployment changes nothing.
    ensure!(!rack.deploy(&spec("class = \"safe\""))?.contains("volume"), "it is converted again");
    rack.quelea(&["scale", "kv", "2"])?;
    ensure!(rack.in_pod("kv.1", "ls /data")?.is_empty(), "the second replica has files");
    rack.healthy("data-kv-0")?;
    rack.quelea(&["volume", "move", "data-kv-0"])?;
    ready(&mut rack.ctls[0], "kv", 2, seconds(60))?;
    ensure!(rack.in_pod("kv.0", "cat /data/file")? == "first\n", "its file is gone");
    rack.ctls[0].write("/tmp/kv.toml", &spec("replicas = 1"))?;
    rack.refuses(&["run", "/tmp/kv.toml"], "source = \"data-kv-0\"")?;
    rack.quelea(&["rm", "kv"])?;
    ["data-kv-0", "data-kv-1"]
        .iter()
        .try_for_each(|it| rack.quelea(&["volume", "rm", it, "--now"]).map(drop))
}

/// A disk is replaced. Then a machine is gone for good, and the witness takes its place.
fn replacement(rack: &mut Rack) -> Result<()> {
    let (primary, _) = rack.healthy("data")?;
    rack.cluster.vms[primary].kill()?;
    rack.cluster.vms[primary].plan().disks[0].wipe()?;
    rack.counts_on()?;
    rack.power_on(primary)?;
    let (primary, secondary) = rack.healthy("data")?;
    rack.refuses(&["node", "label", &name(primary), "replicas/replace-after=soon"], "duration")?;
    rack.quelea(&["node", "label", &name(primary), "replicas/replace-after=1m"])?;
    rack.counts_on()?;
    rack.cluster.vms[primary].kill()?;
    let start = Instant::now();
    rack.counts_on()?;
    rack.refuses(
        &["volume", "create", "more", "--size", "128Mi", "--replicas", "2"],
        "three live nodes",
    )?;
    let state = rack.wait_for("data", seconds(420), |state| {
        (0..2).all(|at| state["members"][at]["state"] == "current")
            && state["members"][1]["node"] == "n1"
    })?;
    ensure!(state["members"][0]["node"] == name(secondary), "{state}");
    ensure!((60..300).contains(&start.elapsed().as_secs()), "the label has no effect");
    eprintln!("     two current copies again after {} s", start.elapsed().as_secs());
    Ok(())
}
