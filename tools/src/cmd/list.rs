//! Read-only commands: `ps`, `why` and `status`.

use anyhow::Result;
use client::types::{PublishedPort, TaskStatus};
use sched::Failover;
use sched::spec::Selector;

use crate::ops::app::watch::AppWatcher;
use crate::ops::context::{Context, split_namespace};
use crate::ops::failure::missing;
use crate::ops::list::{self, AppList, StatusView, labels};
use crate::ops::volumes;
use crate::output::{self, Format, lists};

/// How often `ps --watch` refreshes the ages on a terminal.
const REFRESH: std::time::Duration = std::time::Duration::from_secs(1);

/// `quelea ps`.
pub(super) async fn ps(
    context: &Context,
    format: Format,
    app: Option<&str>,
    selector: Option<&Selector>,
    watch: bool,
) -> Result<()> {
    if watch {
        return ps_watch(context, format, app, selector).await;
    }
    let listed = labels::filter(list::apps(context, app).await?, selector)?;
    if let Some((namespace, name)) = app.map(split_namespace)
        && listed.apps.is_empty()
        && listed.pods.is_empty()
    {
        let project = if name.is_empty() { namespace } else { name };
        let advice = match crate::ops::app::stack::exists(context, project).await {
            true => format!("`quelea ps -n {project}` lists the project"),
            false => "`quelea ps` lists them all".to_owned(),
        };
        return Err(missing(format!("no app {namespace}/{name} in this flock; {advice}")));
    }
    if selector.is_some()
        && listed.apps.is_empty()
        && matches!(format, Format::Table | Format::Wide)
    {
        println!("no app has these labels");
        return Ok(());
    }
    lists::print_apps(format, &listed)
}

/// `quelea ps --watch`.
async fn ps_watch(
    context: &Context,
    format: Format,
    app: Option<&str>,
    selector: Option<&Selector>,
) -> Result<()> {
    let (namespace, name) = app.map(split_namespace).unzip();
    let namespace = namespace.or(context.namespace.as_deref());
    let mut watched = AppWatcher::new(&context.endpoint, namespace, name).await?;
    loop {
        let listed = labels::filter(AppList::of(&watched), selector)?;
        if format == Format::Json {
            // One object per line, because the stream has no end.
            println!("{}", serde_json::to_string(&listed)?);
        } else {
            if output::fancy() {
                output::clear();
            }
            lists::print_apps(format, &listed)?;
            println!();
        }
        while !watched.next(REFRESH).await? && !output::fancy() {}
    }
}

/// `quelea why`.
pub(super) async fn why(context: &Context, format: Format, app: &str) -> Result<()> {
    let why = list::why(context, app).await?;
    if format == Format::Json {
        return output::json(&why);
    }
    println!("{}", why.text.trim_end());
    let restore = volumes::from_source::stop_advice(context, app).await;
    for advice in restore.into_iter().chain(volumes::lost::copies_for(context, &why).await) {
        println!("{advice}");
    }
    Ok(())
}

/// What a node's death would do, one sentence a line.
fn describe_failover(Failover { node, replaced, waiting }: &Failover) -> String {
    let mut text = match replaced {
        0 if waiting.is_empty() => format!("if {node} dies: no replicas need to be replaced"),
        1 => format!("if {node} dies: 1 replica starts elsewhere"),
        _ => format!("if {node} dies: {replaced} replicas start elsewhere"),
    };
    for (reason, pods) in waiting {
        text.push_str(&format!("\n  not replaced: {} ({reason})", output::racks::some_of(pods)));
    }
    text
}

fn describe_task(TaskStatus { name, state, last_success_ms, error, .. }: &TaskStatus) -> String {
    let mut text = format!("{name}: {state}");
    if *last_success_ms > 0 {
        let age_s = setup::host::wall_ms().saturating_sub(*last_success_ms) / 1000;
        text.push_str(&format!(", last success {age_s} s ago"));
    }
    if error.is_empty() { text } else { format!("{text}\n  {error}") }
}

/// `quelea status`.
pub(super) async fn status(context: &Context, format: Format) -> Result<()> {
    let view = list::status(context).await?;
    let StatusView { status, failover, racks, cold_start } = &view;
    match format {
        Format::Json => return output::json(&view),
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
    for node in failover {
        println!("failover    {}", output::hanging(&describe_failover(node), 12));
    }
    for line in output::racks::describe(racks, matches!(format, Format::Wide)) {
        println!("racks       {}", output::hanging(&line, 12));
    }
    if let Some(cold_start) = cold_start {
        let verdict = if cold_start.starts { "starts" } else { "does not start" };
        println!("power cut   the flock {verdict} by itself");
        cold_start.reasons.iter().for_each(|reason| println!("              {reason}"));
    }
    for task in &status.tasks {
        println!("task        {}", output::hanging(&describe_task(task), 12));
    }
    for condition in &status.conditions {
        println!("condition   {}", output::hanging(condition, 12));
    }
    for (name, count) in &status.overlay {
        println!("overlay     {name} {count}");
    }
    Ok(())
}
