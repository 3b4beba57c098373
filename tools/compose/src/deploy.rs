//! `deploy`: replicas, placement, resources and update policy.

pub(crate) mod swarm;

use crate::Error;
use crate::app::{Cx, labels};
use crate::note::Weight;
use crate::scalar::truth;
use crate::service::{Scope, float, number, replicas, size};
use crate::write::{Table, Toml};
use crate::yaml::Node;

pub(crate) fn deploy(
    cx: &mut Cx<'_>,
    scope: &mut Scope<'_>,
    table: &mut Table,
    deploy: &Node,
) -> Result<(), Error> {
    for (key, value) in deploy.entries() {
        let service = scope.service;
        match key.name.as_str() {
            "replicas" => replicas(cx, scope, key, number(value)?),
            "mode" => {
                if value.scalar().as_deref() == Some("global") {
                    scope.document.top.set("kind", "daemon");
                } else if value.scalar().as_deref() == Some("global-job") {
                    let note = "the job runs once, not on every node";
                    cx.notes.add(Weight::Lacking, "deploy.mode", service, &key.at, note);
                }
            }
            "placement" => placement(cx, scope, value),
            "resources" => {
                for (key, value) in value.entries() {
                    match key.name.as_str() {
                        "limits" => limits(table, value)?,
                        "reservations" => reservations(cx, service, table, value)?,
                        _ => {}
                    }
                }
            }
            "labels" => labels(cx, service, value),
            // `restart` reads it.
            "restart_policy" => {}
            "update_config" => update(cx, scope, value)?,
            "rollback_config" => {
                value.consume();
                let note = "separate rollback settings are ignored; a rollback uses the same \
                 settings as the update";
                cx.notes.add(Weight::Needless, "deploy.rollback_config", service, &key.at, note);
            }
            "endpoint_mode" => {
                value.consume();
                cx.needless("deploy.endpoint_mode");
            }
            name if name.starts_with("x-") => {}
            name => {
                value.consume();
                let note = "unknown key in `deploy`; check the spelling";
                cx.notes.change("unknown-keys", &format!("deploy.{name}"), service, &key.at, note);
            }
        }
    }
    Ok(())
}

fn limits(table: &mut Table, limits: &Node) -> Result<(), Error> {
    for (key, value) in limits.entries() {
        match key.name.as_str() {
            "cpus" => table.set("cpu_max", float(value)?),
            "memory" => table.set("memory", size(value)?),
            "pids" => table.set("pids", number(value)?),
            _ => {}
        }
    }
    Ok(())
}

fn reservations(
    cx: &mut Cx<'_>,
    service: &str,
    table: &mut Table,
    node: &Node,
) -> Result<(), Error> {
    for (key, value) in node.entries() {
        match key.name.as_str() {
            "cpus" => table.set("cpu", float(value)?),
            "memory" => {
                value.consume();
                let note = "memory reservations are ignored; a container is scheduled by its \
                            memory limit or, without one, by its actual use";
                cx.notes.add(
                    Weight::Differs,
                    "deploy.resources.reservations.memory",
                    service,
                    &key.at,
                    note,
                );
            }
            // `devices::translate` reads it.
            "devices" => {}
            name => {
                value.consume();
                let note = "this resource reservation is not supported; see `quelea app spec \
                 --help devices`";
                cx.notes.add(
                    Weight::Lacking,
                    &format!("deploy.resources.reservations.{name}"),
                    service,
                    &key.at,
                    note,
                );
            }
        }
    }
    Ok(())
}

fn placement(cx: &mut Cx<'_>, scope: &mut Scope<'_>, placement: &Node) {
    for (key, value) in placement.entries() {
        match key.name.as_str() {
            "constraints" => {
                for item in value.items() {
                    match constraint(&item.scalar().unwrap_or_default()) {
                        Some(condition) => scope.document.table("place").push("require", condition),
                        None => cx.needless("deploy.placement: node.role"),
                    }
                }
            }
            "preferences" => {
                for item in value.items() {
                    let by = item.get("spread").and_then(Node::scalar).unwrap_or_default();
                    let by = label(&by).to_owned();
                    scope.document.table("place").push("spread", Table::default().with("by", by));
                }
            }
            "max_replicas_per_node" => {
                if value.scalar().as_deref() == Some("1") {
                    scope.document.table("place").set("unique", "host");
                } else {
                    let note = "only a limit of one replica per node is supported: unique = \
                                \"host\" in [place]";
                    cx.notes.add(
                        Weight::Lacking,
                        "deploy.placement.max_replicas_per_node",
                        scope.service,
                        &key.at,
                        note,
                    );
                }
            }
            _ => {}
        }
    }
}

fn label(name: &str) -> &str {
    match name {
        "node.hostname" | "node.id" => "node",
        "node.platform.arch" => "arch",
        _ => name.trim_start_matches("node.labels.").trim_start_matches("engine.labels."),
    }
}

/// Translates a Swarm constraint. `None` if every node satisfies it: there are no managers.
fn constraint(text: &str) -> Option<String> {
    let (name, sign, value) = match text.split_once("!=") {
        Some((name, value)) => (name, "!=", value),
        None => text.split_once("==").map(|(name, value)| (name, "==", value))?,
    };
    let value = match value.trim() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        value => value,
    };
    let name = name.trim();
    (!matches!(name, "node.role" | "node.platform.os"))
        .then(|| format!("{} {sign} {value}", label(name)))
}

fn update(cx: &mut Cx<'_>, scope: &mut Scope<'_>, update: &Node) -> Result<(), Error> {
    let text = |key: &str| update.get(key).and_then(Node::scalar).unwrap_or_default();
    let at_once = update.get("parallelism").map_or(Ok(1), number)?;
    let table = scope.document.table("update");
    // 0 is all of them.
    let count = if at_once == 0 { Toml::from("100%") } else { Toml::Number(at_once) };
    let (surge, missing) = match text("order") == "start-first" {
        true => (count, Toml::Number(0)),
        false => (Toml::Number(0), count),
    };
    table.set("max_surge", surge);
    table.set("max_unavailable", missing);
    if text("failure_action") == "pause" || text("failure_action").is_empty() {
        table.set("on_failure", "pause");
    }
    if text("failure_action") == "continue" {
        let (key, note) = ("deploy.update_config.failure_action", "a failed update is rolled back");
        cx.notes.add(Weight::Differs, key, scope.service, &update.at, note);
    }
    if let Some(monitor) = update.get("monitor") {
        table.set("watch", crate::service::duration(monitor)?);
    }
    Ok(())
}

/// Labels that other programs read through Docker's socket, each with its alternative.
const READERS: [(&str, &str); 3] = [
    (
        "com.github.jrcs.letsencrypt",
        "these labels have no effect, because the proxy reads them from the Docker API; configure \
         the proxy directly",
    ),
    (
        "ofelia.",
        "Ofelia schedules have no effect without the Docker API; write a spec with kind = \"cron\"",
    ),
    (
        "com.centurylinklabs.watchtower",
        "Watchtower does not work without the Docker API; update images with `quelea run --pull \
         always`",
    ),
];

/// Notes the labels whose readers do not work here.
pub(crate) fn labels(cx: &mut Cx<'_>, service: &str, value: &Node) {
    value.consume();
    for (name, node) in value.entries() {
        let is_off = name.name.ends_with(".enable")
            && node.scalar().and_then(|text| truth(&text)) == Some(false);
        match READERS.iter().find(|(begin, _)| name.name.starts_with(begin)) {
            Some(_) if is_off => {}
            Some((begin, note)) => {
                let key = format!("labels: {}", begin.trim_end_matches('.'));
                cx.notes.add(Weight::Lacking, &key, service, &name.at, *note);
            }
            None if crate::routes::reads(&name.name) => {}
            None if labels::has_key(&name.name) => {
                if node.scalar().is_some_and(|text| !text.is_empty() && !labels::is_word(&text)) {
                    let note = "a value is kept only if it has up to 63 letters, digits and `-_./`";
                    cx.notes.add(Weight::Differs, "labels", service, &name.at, note);
                }
            }
            None => cx.needless(&format!("labels: {}", name.name)),
        }
    }
}
