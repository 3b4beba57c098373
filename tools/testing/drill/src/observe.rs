//! Reads the state of the project, with the commands that an operator has, and from the disks.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::flock::{Flock, Reply};
use crate::project::{HOST, MIGRATION};
use crate::view::{App, Plan, Pod, View, Volume, Writes, parse_writes};

fn text(flock: &Flock, node: &str, line: &str) -> Result<String> {
    let reply = flock.ask(node, line)?;
    ensure!(reply.is_ok(), "`quelea {line}` fails on {node}: {}", reply.stderr);
    Ok(reply.stdout)
}

fn json(flock: &Flock, node: &str, line: &str) -> Result<Value> {
    let text = text(flock, node, &format!("{line} -o json"))?;
    serde_json::from_str(&text).with_context(|| format!("`quelea {line}` prints no JSON"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn in_project(list: &Value) -> impl Iterator<Item = &Value> {
    items(list).filter(|item| item["namespace"] == "shop")
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

/// Fails until every node knows which nodes are on, and all have the same apps.
pub(crate) fn agreement(flock: &Flock) -> Result<()> {
    let mut records = Vec::new();
    for node in &flock.on {
        nodes(flock, node)?;
        let ps = json(flock, node, "ps")?;
        records.push(Vec::from_iter(in_project(&ps["apps"]).map(|app| number(&app["rev"]))));
    }
    ensure!(records.iter().all(|it| *it == records[0]), "the nodes list different apps");
    Ok(())
}

fn nodes(flock: &Flock, node: &str) -> Result<BTreeMap<String, String>> {
    let (list, mut wishes) = (json(flock, node, "nodes")?, BTreeMap::new());
    for member in items(list.get("nodes").unwrap_or(&list)) {
        let (name, state) = (string(&member["name"]), string(&member["state"]));
        let is_right = state != "suspect" && (state == "alive") == flock.on.contains(&name);
        ensure!(is_right, "{node} lists {name} as {state}");
        wishes.insert(name, string(&member["wish"]));
    }
    ensure!(flock.on.iter().all(|it| wishes.contains_key(it)), "{node} does not list all nodes");
    Ok(wishes)
}

/// Returns a view with only the apps and pods.
pub(crate) fn apps(flock: &Flock, pods: Vec<Pod>) -> Result<View> {
    let ps = json(flock, &flock.on[0], "ps")?;
    let mut view = View { pods, off: flock.off.clone(), ..View::default() };
    for app in in_project(&ps["apps"]) {
        let (name, phase) = (string(&app["app"]), string(&app["phase"]));
        // While no service waits for the migration, it is a service that ends.
        let (is_job, is_stopped) =
            (app["kind"] == "job" || name == MIGRATION, app["stopped"] == true);
        let (desired, running) = (number(&app["desired"]) as usize, view.pods_of(&name).count());
        let listed = in_project(&ps["pods"])
            .filter(|pod| pod["app"] == name && pod["node_alive"] == true && pod["over"] != true);
        let is_at_rest = match phase.as_str() {
            _ if is_stopped => running == 0 && listed.count() == 0,
            "completed" | "failed" => is_job,
            "steady" | "undone" | "held" | "paused" | "stopped" if !is_job => {
                let counts = [running, listed.count(), number(&app["ready"]) as usize];
                counts == [desired; 3] && app["on_trial"] != true
            }
            _ => false,
        };
        let record = number(&app["generation"]);
        let app = App { record, is_job, is_stopped, desired, is_at_rest, ..App::default() };
        view.apps.insert(name, app);
    }
    Ok(view)
}

/// Completes a view of [`apps`]. `listing` is the command that lists a setting.
pub(crate) fn rest(flock: &Flock, mut view: View, listing: Option<&str>) -> Result<View> {
    let node = &flock.on[0];
    view.nodes = nodes(flock, node)?;
    let alerts = json(flock, node, "alerts")?;
    view.has_alert = items(&alerts).any(|it| it["subject"] == "shop/");
    for (name, app) in view.apps.iter_mut().filter(|(_, app)| !app.is_at_rest) {
        app.why = text(flock, node, &format!("why shop/{name}"))?;
        app.has_alert = items(&alerts).any(|it| it["subject"] == format!("shop/{name}"));
    }
    for row in in_project(&json(flock, node, "volume ls")?) {
        let (mut name, node) = (string(&row["app"]), string(&row["node"]));
        let mut dir = string(&row["path"]);
        if row["kind"] != "named" {
            name = format!("{name}.{}", row["slot"]);
            dir = format!("{dir}/{}", string(&row["volumes"][0]));
        }
        if !row["kept"].is_null() {
            view.copies.insert((name, node));
        } else if row["state"] == "live" && !string(&row["note"]).contains("diverged") {
            let (size_bytes, writes) = (number(&row["size_bytes"]), writes(dir + "/writes"));
            let other = view.volumes.insert(name.clone(), Volume { node, size_bytes, writes });
            ensure!(other.is_none(), "two copies of volume {name} are listed as live");
        }
    }
    let secret = flock.ask(node, "secret get shop/pw")?;
    let is_absent = secret.stderr.contains("no secret");
    ensure!(secret.is_ok() || is_absent, "`secret get` fails: {}", secret.stderr);
    view.secret = secret.stdout.trim().parse().ok();
    view.has_route = text(flock, node, "ingress ls -o name")?.contains(HOST);
    if let Some(line) = listing {
        view.listing = text(flock, node, line)?;
    }
    Ok(view)
}

/// The writes in the workload's file, or in a tar with it.
pub(crate) fn writes(file: impl AsRef<Path>) -> Writes {
    parse_writes(&String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()))
}

pub(crate) fn plan(reply: &Reply) -> Plan {
    let apps = serde_json::from_str(&reply.stdout).unwrap_or_default();
    let unchanged = items(&apps).filter(|app| app["end"] == 0).map(|app| string(&app["app"]));
    let output = format!("{}{}", reply.stdout, reply.stderr);
    Plan { is_accepted: reply.is_ok(), unchanged: unchanged.collect(), output }
}
