//! `quelea pod`: replicas and their containers.

pub(super) mod debug;
pub(super) mod exec;
pub(super) mod forward;
pub(super) mod logs;

use anyhow::Result;
use client::types::Container;

use crate::ops::context::Context;
use crate::ops::failure::missing;
use crate::ops::list::{self, AppList};
use crate::ops::pod::{self, Replica};
use crate::output::{self, Column, Format, column};

const COLUMNS: &[Column<Container>] = &[
    column("CONTAINER", |c| c.name.clone()),
    column("STATE", |c| c.state.clone()),
    column("RESTARTS", |c| c.restarts.to_string()),
    column("LOG DROPPED", |c| output::bytes(c.log_dropped_bytes)),
    column("REASON", |c| c.reason.clone()),
];

/// `quelea pod ls`.
pub(super) async fn ls(context: &Context, format: Format, app: Option<&str>) -> Result<()> {
    let AppList { apps, pods } = list::apps(context, app).await?;
    if let Some(app) = app.filter(|_| apps.is_empty() && pods.is_empty()) {
        return Err(missing(format!("no app {app} in this flock; `quelea app ls` lists them all")));
    }
    output::lists::print_pod_table(format, &pods)
}

/// `quelea pod inspect`.
pub(super) async fn show(context: &Context, format: Format, target: &str) -> Result<()> {
    let replica = pod::inspect(context, target).await?;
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
