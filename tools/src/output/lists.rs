//! The tables of nodes, apps and replicas.

use anyhow::Result;
use client::types::{App, AppPhase, Node, Nodes, Pod};
use compact::BTreeMap;

use crate::ops::list::AppList;
use crate::output::{self, Column, Format, column, wide};

fn cpus(milli: u64) -> String {
    format!("{:.1}", milli as f64 / 1000.0)
}

fn label(node: &Node, name: &str) -> String {
    node.labels.get(name).cloned().unwrap_or_else(|| "-".into())
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { text.into() }
}

const NODE_COLUMNS: &[Column<Node>] = &[
    column("NODE", |n| n.name.clone()),
    column("STATE", |n| {
        let more = super::node::states(n);
        format!("{}{more}", n.state)
    }),
    column("ROW", |n| label(n, "row")),
    column("RACK", |n| label(n, "rack")),
    column("POWER", |n| label(n, "power")),
    column("PODS", |n| n.pods.to_string()),
    column("CPU FREE", |n| format!("{}/{}", cpus(n.cpu_free_milli), cpus(n.cpu_milli))),
    column("MEMORY FREE", |n| {
        format!("{}/{}", output::bytes(n.memory_free_bytes), output::bytes(n.memory_bytes))
    }),
    column("PREFIX", |n| n.prefix.clone()),
    wide("DEVICES", super::node::devices),
    wide("RTT", |n| match n.rtt_us {
        0 => "-".into(),
        us => format!("{:.2} ms", us as f64 / 1000.0),
    }),
    wide("ADDRESS", |n| n.address.clone()),
    wide("VERSION", |n| n.version.clone()),
    wide("COMMIT", |n| or_dash(&n.commit)),
    wide("KERNEL", |n| n.kernel.clone()),
    wide("BUILD", |n| or_dash(&n.build)),
    wide("SLOT", |n| or_dash(&n.slot)),
    wide("PHASE", |n| or_dash(&n.phase)),
    wide("BOOT STATE", |n| or_dash(&n.boot_state)),
    wide("UP", |n| output::age(n.booted_ms)),
    wide("CONDITIONS", |n| n.conditions.join("; ")),
];

const APP_COLUMNS: &[Column<App>] = &[
    column("APP", |a| format!("{}/{}", a.namespace, a.app)),
    column("KIND", |a| a.kind.clone()),
    column("READY", |a| format!("{}/{}", a.serving(), a.desired)),
    column("PHASE", |a| match &a.next_run {
        Some(next) if a.phase == AppPhase::Scheduled => format!("next {next}"),
        _ => a.phase.to_string(),
    }),
    column("GENERATION", |a| a.generation.to_string()),
    column("COORDINATOR", |a| a.coordinator.clone()),
    wide("ADDRESS", |a| or_dash(&a.address)),
    wide("SIGNED BY", |a| a.operator.clone()),
    wide("UP-TO-DATE", |a| a.ready.to_string()),
    wide("LABELS", |a| {
        let own = a.labels.iter().filter(|(key, _)| *key != "namespace");
        or_dash(&Vec::from_iter(own.map(|(key, value)| format!("{key}={value}"))).join(","))
    }),
];

const POD_COLUMNS: &[Column<Pod>] = &[
    column("REPLICA", |p| format!("{}/{}", p.namespace, p.name)),
    column("NODE", |p| p.node.clone()),
    column("STATE", |p| pod_state(p).into()),
    column("GENERATION", |p| output::generation(p.generation)),
    column("IP", |p| p.ip.clone()),
    column("RESTARTS", |p| p.restarts.to_string()),
    column("AGE", |p| output::age(p.started_ms)),
    wide("CLAIM", |p| p.claim.clone()),
    wide("DEVICES", |p| or_dash(&p.devices.join(", "))),
    wide("HOST ACCESS", |p| or_dash(&p.host_access.join(","))),
    column("REASON", |p| p.reason.clone()),
];

fn pod_state(pod: &Pod) -> &str {
    match (pod.node_alive, pod.ready) {
        // It still counts as done, and does not run again.
        (false, _) if pod.state == "completed" => &pod.state,
        (false, _) => "lost",
        (true, true) if pod.primary => "ready, primary",
        (true, true) => "ready",
        (true, false) => &pod.state,
    }
}

/// Prints the nodes of a flock.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_nodes(format: Format, nodes: &Nodes) -> Result<()> {
    if format == Format::Json {
        return output::json(nodes);
    }
    output::list(format, &nodes.nodes, NODE_COLUMNS, |n| n.name.clone())
}

/// Prints apps without their replicas.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_app_table(format: Format, apps: &[App]) -> Result<()> {
    output::list(format, apps, APP_COLUMNS, |a| output::name(&a.namespace, &a.app))
}

/// Prints replicas.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_pod_table(format: Format, pods: &[Pod]) -> Result<()> {
    output::list(format, pods, POD_COLUMNS, |p| output::name(&p.namespace, &p.name))
}

/// Prints apps and their replicas.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_apps(format: Format, list: &AppList) -> Result<()> {
    let AppList { apps, pods } = list;
    match format {
        Format::Json => return output::json(list),
        Format::Name => return print_pod_table(format, pods),
        Format::Table | Format::Wide => {}
    }
    if apps.is_empty() {
        println!("no apps; deploy one with `quelea run IMAGE` or `quelea run FILE`");
        return Ok(());
    }
    println!("{}", output::table(apps, APP_COLUMNS, format == Format::Wide));
    if !pods.is_empty() {
        println!("\n{}", output::table(pods, POD_COLUMNS, format == Format::Wide));
    }
    Ok(())
}

/// Like [`print_apps`], with a column for the site.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_apps_by_site(format: Format, sites: &BTreeMap<String, AppList>) -> Result<()> {
    if format == Format::Json {
        return output::json(&BTreeMap::from([("sites", sites)]));
    }
    let apps = sites.iter().flat_map(|(site, of)| of.apps.iter().map(move |app| (&**site, app)));
    let pods = sites.iter().flat_map(|(site, of)| of.pods.iter().map(move |pod| (&**site, pod)));
    if format == Format::Name {
        pods.for_each(|(site, pod)| println!("{site} {}", output::name(&pod.namespace, &pod.name)));
        return Ok(());
    }
    let all = format == Format::Wide;
    println!("{}", output::grouped_table(Some("SITE"), apps, APP_COLUMNS, all));
    println!("\n{}", output::grouped_table(Some("SITE"), pods, POD_COLUMNS, all));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_pod_is_not_lost_with_its_node() {
        let on_dead_node = |state: &str| Pod { state: state.into(), ..Pod::default() };
        assert_eq!(pod_state(&on_dead_node("completed")), "completed");
        assert_eq!(pod_state(&on_dead_node("running")), "lost");
    }
}
