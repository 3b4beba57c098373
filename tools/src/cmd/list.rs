//! Read-only commands: `nodes`, `ps`, `why`, `events` and `status`.

use std::collections::BTreeMap;

use anyhow::Result;
use client::only;
use client::routes;
use client::types::{App, Event, Node, Nodes, Pod, PublishedPort, Status, Why};
use sched::Failover;
use serde::Serialize;

use super::app::watch::AppWatcher;
use crate::cli::Format;
use crate::context::{Context, split_namespace};
use crate::exit::missing;
use crate::output::{self, Column, column, wide};

/// How often `ps --watch` refreshes the ages on a terminal.
const REFRESH: std::time::Duration = std::time::Duration::from_secs(1);
/// The minimum interval between requests for events.
const FOLLOW_EVERY: std::time::Duration = std::time::Duration::from_millis(300);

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
    wide("KERNEL", |n| n.kernel.clone()),
    wide("PHASE", |n| or_dash(&n.phase)),
    wide("BOOT STATE", |n| or_dash(&n.boot_state)),
    wide("UP", |n| output::age(n.booted_ms)),
    wide("CONDITIONS", |n| n.conditions.join("; ")),
];

/// `quelea nodes`.
pub(super) async fn nodes(context: &Context, format: Format) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    if format == Format::Json {
        return output::json(&nodes);
    }
    output::list(format, &nodes.nodes, NODE_COLUMNS, |n| n.name.clone())
}

const APP_COLUMNS: &[Column<App>] = &[
    column("APP", |a| format!("{}/{}", a.namespace, a.app)),
    column("KIND", |a| a.kind.clone()),
    column("READY", |a| format!("{}/{}", a.serving(), a.desired)),
    column("PHASE", |a| match &a.next_run {
        Some(next) if a.phase == "scheduled" => format!("next {next}"),
        _ => a.phase.clone(),
    }),
    column("GENERATION", |a| a.generation.to_string()),
    column("COORDINATOR", |a| a.coordinator.clone()),
    wide("ADDRESS", |a| or_dash(&a.address)),
    wide("SIGNED BY", |a| a.operator.clone()),
    wide("UP-TO-DATE", |a| a.ready.to_string()),
];

const POD_COLUMNS: &[Column<Pod>] = &[
    column("REPLICA", |p| format!("{}/{}", p.namespace, p.name)),
    column("NODE", |p| p.node.clone()),
    column("STATE", |p| match (p.node_alive, p.ready) {
        (false, _) => "lost".into(),
        (true, true) if p.primary => "ready, primary".into(),
        (true, true) => "ready".into(),
        (true, false) => p.state.clone(),
    }),
    column("GENERATION", |p| output::generation(p.generation)),
    column("IP", |p| p.ip.clone()),
    column("RESTARTS", |p| p.restarts.to_string()),
    column("AGE", |p| output::age(p.started_ms)),
    wide("CLAIM", |p| p.claim.clone()),
    wide("DEVICES", |p| or_dash(&p.devices.join(", "))),
    column("REASON", |p| p.reason.clone()),
];

#[derive(Serialize)]
pub(super) struct PsView {
    apps: Vec<App>,
    pods: Vec<Pod>,
}

/// `quelea ps`.
pub(super) async fn ps(
    context: &Context,
    format: Format,
    app: Option<&str>,
    watch: bool,
) -> Result<()> {
    if watch {
        return ps_watch(context, format, app).await;
    }
    let PsView { apps, pods } = ps_view(context, app).await?;
    if let Some((namespace, name)) = app.map(split_namespace)
        && apps.is_empty()
        && pods.is_empty()
    {
        return Err(missing(format!(
            "no app {namespace}/{name} in this flock; `quelea ps` lists them all"
        )));
    }
    show(format, apps, pods)
}

pub(super) async fn ps_view(context: &Context, app: Option<&str>) -> Result<PsView> {
    let path = |path: &str| match app.map(split_namespace) {
        Some((namespace, name)) => only(path, namespace, name),
        None => path.to_owned(),
    };
    let mut apps: Vec<App> = context.endpoint.get(&path(&routes::apps())).await?;
    let mut pods: Vec<Pod> = context.endpoint.get(&path(&routes::pods())).await?;
    if let Some(wanted) = app {
        let (namespace, name) = split_namespace(wanted);
        apps.retain(|a| a.namespace == namespace && a.app == name);
        pods.retain(|p| p.namespace == namespace && p.app == name);
    }
    Ok(PsView { apps, pods })
}

/// `quelea --site all ps`.
pub(super) fn show_by_site(format: Format, sites: &BTreeMap<String, PsView>) -> Result<()> {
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

/// `quelea ps --watch`.
async fn ps_watch(context: &Context, format: Format, app: Option<&str>) -> Result<()> {
    let (namespace, name) = app.map(split_namespace).unzip();
    let mut watched = AppWatcher::new(&context.endpoint, namespace, name).await?;
    loop {
        let apps = watched.apps.values().filter_map(|of| of.app.clone()).collect();
        let mut pods: Vec<Pod> = watched.apps.values().flat_map(|of| of.pods.clone()).collect();
        pods.sort_by_cached_key(|pod| (pod.namespace.clone(), pod.app.clone(), slot(pod)));
        if format == Format::Json {
            // One object per line, because the stream has no end.
            println!("{}", serde_json::to_string(&PsView { apps, pods })?);
        } else {
            if output::fancy() {
                output::clear();
            }
            show(format, apps, pods)?;
            println!();
        }
        while !watched.next(REFRESH).await? && !output::fancy() {}
    }
}

/// Returns a pod's slot, so that `web.10` sorts after `web.9`.
fn slot(pod: &Pod) -> u32 {
    pod.name.rsplit_once('.').and_then(|(_, slot)| slot.parse().ok()).unwrap_or(u32::MAX)
}

fn show(format: Format, apps: Vec<App>, pods: Vec<Pod>) -> Result<()> {
    match format {
        Format::Json => return output::json(&PsView { apps, pods }),
        Format::Name => {
            let name = |p: &Pod| output::name(&p.namespace, &p.name);
            return output::list(format, &pods, POD_COLUMNS, name);
        }
        Format::Table | Format::Wide => {}
    }
    if apps.is_empty() {
        println!("no apps; deploy one with `quelea run IMAGE` or `quelea run FILE`");
        return Ok(());
    }
    println!("{}", output::table(&apps, APP_COLUMNS, format == Format::Wide));
    if !pods.is_empty() {
        println!("\n{}", output::table(&pods, POD_COLUMNS, format == Format::Wide));
    }
    Ok(())
}

/// `quelea why`.
pub(super) async fn why(context: &Context, format: Format, app: &str) -> Result<()> {
    let (namespace, name) = split_namespace(app);
    let path = routes::why(namespace, name);
    let mut why: Why = context.endpoint.get(&path).await?;
    // Only the coordinator knows what it tried; other nodes know only what it published.
    if let Ok(endpoint) = context.reach(&why.coordinator).await
        && let Ok(better) = endpoint.get(&path).await
    {
        why = better;
    }
    if format == Format::Json {
        return output::json(&why);
    }
    println!("{}", why.text.trim_end());
    for copy in super::data::volume::copies_for(context, &why.text).await {
        println!("{copy}");
    }
    Ok(())
}

const EVENT_COLUMNS: &[Column<Event>] = &[
    column("TIME", |e| output::time(e.at_ms)),
    column("ABOUT", |e| e.about.clone()),
    column("WHAT", |e| e.message.clone()),
];

/// `quelea events`.
pub(super) async fn events(context: &Context, format: Format, follow: bool) -> Result<()> {
    let mut since = 0;
    loop {
        let requested = std::time::Instant::now();
        let path = format!("{}?since={since}&wait={follow}", routes::events());
        let events: Vec<Event> = context.endpoint.get(&path).await?;
        if follow || format == Format::Json {
            for event in &events {
                match format {
                    // One object per line, because `--follow` has no end.
                    Format::Json => println!("{}", serde_json::to_string(event)?),
                    _ => println!(
                        "{}  {}  {}",
                        output::time(event.at_ms),
                        event.about,
                        output::hanging(&event.message, 4)
                    ),
                }
            }
        } else {
            output::list(format, &events, EVENT_COLUMNS, |e| e.about.clone())?;
        }
        if !follow {
            return Ok(());
        }
        since = events.last().map_or(since, |event| event.cursor + 1);
        if requested.elapsed() < FOLLOW_EVERY {
            // Events are arriving quickly, or the node is too old for long polling.
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
    }
}

#[derive(Serialize)]
struct StatusView {
    #[serde(flatten)]
    status: Status,
    failover: Vec<Failover>,
}

/// What a node's death would do, one sentence a line.
fn describe_failover(Failover { node, replaced, waiting }: &Failover) -> String {
    const NAMED_MAX: usize = 4;
    let mut text = match replaced {
        0 if waiting.is_empty() => format!("if {node} dies: it runs nothing to replace"),
        1 => format!("if {node} dies: 1 replica starts elsewhere"),
        _ => format!("if {node} dies: {replaced} replicas start elsewhere"),
    };
    for (reason, pods) in waiting {
        let named = pods.get(..NAMED_MAX).unwrap_or(pods).join(", ");
        let more = pods.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
        let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
        text.push_str(&format!("\n  not replaced: {named}{more} ({reason})"));
    }
    text
}

/// `quelea status`.
pub(super) async fn status(context: &Context, format: Format) -> Result<()> {
    let status: Status = context.endpoint.get(&routes::status()).await?;
    // An older node has no forecast, and an operator bound to namespaces may not read it.
    let failover: Vec<Failover> =
        context.endpoint.get(&routes::failover()).await.unwrap_or_default();
    match format {
        Format::Json => return output::json(&StatusView { status, failover }),
        Format::Name => {
            println!("{}", status.name);
            return Ok(());
        }
        Format::Table | Format::Wide => {}
    }
    println!("node        {} (quelead {}, boot {})", status.name, status.version, status.boot);
    println!("flock       {}: {} nodes alive", status.flock, status.alive);
    println!("joined      {}", if status.joined { "yes" } else { "not yet" });
    println!("network     {}", if status.network_ready { "ready" } else { "not ready yet" });
    println!("map         {} records, root {}", status.records, status.map_root);
    println!("memory      {} resident", output::bytes(status.rss_bytes));
    println!("up          {} s", status.uptime_ms / 1000);
    if !status.layers.is_empty() {
        println!("layers      {}", status.layers);
    }
    for PublishedPort { port, address, app, to } in &status.published {
        let at = if address.is_empty() { String::new() } else { format!(" at {address}") };
        println!("published   {port}{at}: {app}, port {to}");
    }
    for node in &failover {
        println!("failover    {}", output::hanging(&describe_failover(node), 12));
    }
    for condition in &status.conditions {
        println!("condition   {}", output::hanging(condition, 12));
    }
    for (name, count) in &status.overlay {
        println!("overlay     {name} {count}");
    }
    Ok(())
}
