//! A rack with a copy is away for longer than `replace-after`, with a plan and without one.
//!
//! The witness n1 is in rack r1, n2 and n4 are in r2, and n3 is r3. Without r3 the only place for a
//! second copy is therefore beside the first.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use images::cpio::Archive;
use serde_json::Value;

use super::{Rack, SINK, counter};
use crate::Env;
use crate::cluster::name;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*};

const NODES: usize = 4;
/// The machine of rack r3.
const AWAY: usize = 2;
const REPLACE_AFTER_S: u64 = 20;

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let config = node_toml(3, NODES).replace("\"r4\"", "\"r2\"");
    let builder = flock!(env, test, NODES).file(3, "node.toml", config.as_bytes());
    let mut flock = Rack::start(builder, Archive::new(), 1024)?;
    let mut run = || {
        let label = format!("replicas/replace-after={REPLACE_AFTER_S}s");
        flock.quelea(&["node", "label", &name(AWAY), &label])?;
        submit(&mut flock.ctls[0], "sink", SINK)?;
        ready(&mut flock.ctls[0], "sink", 1, seconds(120))?;
        // Otherwise n1 may get a copy before the app is known.
        flock.quelea(&["node", "cordon", "n1"])?;
        flock.deploy(&counter("size = \"128Mi\"\nreplicas = 2"))?;
        let voters = spread(&mut flock)?;
        ensure!(voters[2] == "n1", "{voters:?}");
        flock.quelea(&["uncordon", "n1"])?;
        let new_members = planned(&mut flock, &voters)?;
        let copy_s = unplanned(&mut flock)?;
        let witness_s = relabelled(&mut flock)?;
        let writes = flock.lines("nc -ll", "/acknowledged")?;
        let log = flock.in_pod("counter.0", "cat /data/log")?;
        let lost = writes.iter().filter(|write| log.lines().all(|line| line != *write)).count();
        ensure!(lost == 0, "{lost} of {} acknowledged writes are lost", writes.len());
        eprintln!("     {} acknowledged writes", writes.len());
        Ok(vec![
            Figure::lower(test, "new_members_if_planned", new_members as f64, "nodes", Some(0.0)),
            Figure::lower(test, "return_to_three_racks_s", copy_s, "s", None),
            Figure::lower(test, "relabelling_to_three_racks_s", witness_s, "s", None),
            Figure::lower(test, "acknowledged_writes_lost", lost as f64, "writes", Some(0.0)),
        ])
    };
    let result = run();
    flock.finish(env, result)
}

/// The nodes of the primary, the secondary and the witness.
fn voters(state: &Value) -> Vec<String> {
    let members = state["members"].as_array().into_iter().flatten();
    members.filter_map(|member| member["node"].as_str().map(str::to_owned)).collect()
}

/// Waits until the volume is healthy with voters in three racks, and is still written.
fn spread(flock: &mut Rack) -> Result<Vec<String>> {
    let nodes = query(&mut flock.ctls[0], &["nodes"])?["nodes"].take();
    let rack_of = |name: &String| {
        let node = nodes.as_array()?.iter().find(|node| node["name"] == *name)?;
        node["labels"]["rack"].as_str()
    };
    let state = flock.wait_for("data", seconds(240), |state| {
        let racks = BTreeSet::from_iter(voters(state).iter().filter_map(rack_of));
        state["state"] == "healthy" && racks.len() == 3
    })?;
    ensure!(state["reason"] == "", "{state}");
    flock.counts_on()?;
    Ok(voters(&state))
}

/// Waits until both `quelea volume ls` and the alert have these words.
fn is_reported(flock: &mut Rack, in_list: &str, in_alert: &str) -> Result<()> {
    crate::pace::eventually(seconds(60), "the report", || {
        sleep(seconds(2));
        let list = flock.quelea(&["volume", "ls"])?;
        let (_, alerts) = flock.attempt(&["-o", "json", "alert", "ls"])?;
        ensure!(list.contains(in_list) && alerts.contains(in_alert), "{list}{alerts}");
        eprintln!("{list}");
        Ok(())
    })
}

/// Returns the number of nodes that have become members.
fn planned(flock: &mut Rack, before: &[String]) -> Result<usize> {
    flock.quelea(&["node", "poweroff", "-l", "rack=r3", "--for", "30m", "--wait"])?;
    flock.cluster.vms[AWAY].ended(seconds(120))?;
    let start = Instant::now();
    flock.counts_on()?;
    is_reported(flock, "planned absence until", "the absence of n3 is planned until")?;
    for voter in before.iter().filter(|voter| **voter != name(AWAY)) {
        let asked = Instant::now();
        flock.refuses(&["node", "reboot", voter, "--timeout", "20"], "volume data")?;
        ensure!(asked.elapsed() >= seconds(20), "the reboot of {voter} did not wait");
    }
    sleep(seconds(4 * REPLACE_AFTER_S).saturating_sub(start.elapsed()));
    flock.counts_on()?;
    let during = voters(&flock.wait_for("data", seconds(10), |it| it["state"] == "degraded")?);
    flock.power_on(AWAY)?;
    let after = spread(flock)?;
    let new = during.iter().chain(&after).filter(|node| !before.contains(node)).count();
    ensure!(new == 0, "the voters were {before:?}, then {during:?}, and now are {after:?}");
    Ok(new)
}

/// Returns the seconds from the rack's return to voters in three racks.
fn unplanned(flock: &mut Rack) -> Result<f64> {
    flock.cluster.vms[AWAY].kill()?;
    flock.wait_for("data", seconds(240), |state| {
        state["state"] == "healthy" && !voters(state).contains(&name(AWAY))
    })?;
    flock.counts_on()?;
    is_reported(flock, "shares rack r2", "share rack r2")?;
    flock.power_on(AWAY)?;
    let start = Instant::now();
    spread(flock)?;
    Ok(start.elapsed().as_secs_f64())
}

/// The witness and the spare node change racks, which must move the vote and no copy.
fn relabelled(flock: &mut Rack) -> Result<f64> {
    let before = spread(flock)?;
    let spare = if before.contains(&name(1)) { name(3) } else { name(1) };
    flock.quelea(&["node", "label", &spare, "rack=r1"])?;
    flock.quelea(&["node", "label", "n1", "rack=r2"])?;
    let start = Instant::now();
    flock.wait_for("data", seconds(120), |state| voters(state).last() == Some(&spare))?;
    let after = spread(flock)?;
    ensure!(after[..2] == before[..2], "the voters were {before:?}, and now are {after:?}");
    Ok(start.elapsed().as_secs_f64())
}
