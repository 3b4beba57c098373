//! `quelea pod`: a replica and its containers, as reported by its node.

pub(super) mod exec;
pub(super) mod forward;
pub(super) mod logs;

use anyhow::{Result, bail};
use client::only;
use client::routes;
use client::types::{Container, Pod, PodDetail};
use serde::Serialize;

use crate::cli::Format;
use crate::context::{Context, split_namespace, staying_first};
use crate::exit::missing;
use crate::output::{self, Column, column};

const COLUMNS: &[Column<Container>] = &[
    column("CONTAINER", |c| c.name.clone()),
    column("STATE", |c| c.state.clone()),
    column("RESTARTS", |c| c.restarts.to_string()),
    column("LOG DROPPED", |c| output::bytes(c.log_dropped_bytes)),
    column("REASON", |c| c.reason.clone()),
];

#[derive(Serialize)]
struct Replica {
    #[serde(flatten)]
    pod: Pod,
    containers: Vec<Container>,
}

pub(super) async fn show(context: &Context, format: Format, target: &str) -> Result<()> {
    let (namespace, name) = split_namespace(target);
    let app = name.split('.').next().unwrap_or(name);
    let mut pods: Vec<Pod> = context.endpoint.get(&only(&routes::pods(), namespace, app)).await?;
    pods.retain(|p| p.namespace == namespace && p.name == name);
    pods.sort_by_cached_key(staying_first);
    let Some(pod) = pods.into_iter().next() else {
        return Err(missing(format!(
            "no replica {namespace}/{name} in this flock; `quelea ps` lists them all"
        )));
    };
    if !pod.node_alive {
        bail!(
            "{namespace}/{name} was on {}, which is lost; see `quelea why {namespace}/{}`",
            pod.node,
            pod.app
        );
    }
    let path = routes::pod(namespace, name);
    let detail: PodDetail = context.reach(&pod.node).await?.get(&path).await?;
    let replica = Replica { pod, containers: detail.containers };
    match format {
        Format::Json => output::json(&replica),
        Format::Name => output::list(format, &replica.containers, COLUMNS, |c| c.name.clone()),
        Format::Table | Format::Wide => {
            print(&replica, format == Format::Wide);
            Ok(())
        }
    }
}

fn print(replica: &Replica, wide: bool) {
    let pod = &replica.pod;
    let line = |what: &str, text: &str| {
        if !text.is_empty() {
            println!("{what:<11} {}", output::hanging(text, 12));
        }
    };
    let ready = if pod.ready { ", ready" } else { "" };
    line("replica", &format!("{}/{} ({}{ready})", pod.namespace, pod.name, pod.state));
    line("node", &pod.node);
    line("address", &pod.ip);
    line("generation", &output::generation(pod.generation));
    line("claim", &pod.claim);
    if pod.started_ms > 0 {
        line("started", &output::time(pod.started_ms));
    }
    line("reason", &pod.reason);
    println!("\n{}", output::table(&replica.containers, COLUMNS, wide));
}
