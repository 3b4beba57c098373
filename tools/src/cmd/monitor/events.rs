//! `quelea events`.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{Event, FlockEvent};

use crate::cli;
use crate::ops::context::Context;
use crate::ops::list;
use crate::ops::monitor::timeline::{Filter, Reader};
use crate::ops::monitor::usage::moment;
use crate::output::{self, Column, Format, column};

/// `--follow` asks all nodes at most this often, and for at most a quarter of the time.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

const NODE_COLUMNS: &[Column<Event>] = &[
    column("TIME", |e| output::time(e.at_ms)),
    column("ABOUT", |e| e.about.clone()),
    column("REASON", reason),
    column("WHAT", |e| e.message.clone()),
];

const FLOCK_COLUMNS: &[Column<FlockEvent>] = &[
    column("TIME", |it| output::time(it.event.at_ms)),
    column("ABOUT", about),
    column("REASON", |it| reason(&it.event)),
    column("NODE", |it| it.node.clone()),
    column("WHAT", |it| it.event.message.clone()),
];

/// Formats an event's reason, which older nodes do not give.
fn reason(event: &Event) -> String {
    if event.reason.is_empty() { "-".into() } else { event.reason.clone() }
}

/// Adds the namespace to the name of a pod, and shortens a digest.
fn about(FlockEvent { event, namespace, .. }: &FlockEvent) -> String {
    match event.about.strip_prefix("pod/").filter(|it| !it.contains('/')).zip(namespace.as_ref()) {
        Some((pod, namespace)) => format!("pod/{}", output::name(namespace, pod)),
        None if event.about.starts_with("image/sha256:") => event.about.chars().take(25).collect(),
        None => event.about.clone(),
    }
}

/// `typed` has the options as they were given, before a node was selected.
pub(crate) async fn events(
    context: &Context,
    typed: &cli::Global,
    args: cli::Events,
) -> Result<()> {
    let cli::Events { follow, reason, since, app, project, on, warnings, all, labels } = args;
    let mut apps = list::labels::select(context, labels.selector.as_ref()).await?;
    apps.extend(app);
    let format = typed.output;
    let is_selected =
        !apps.is_empty() || [&since, &project, &typed.scope].iter().any(|it| it.is_some());
    let is_merged = all || warnings || is_selected || !on.is_empty() || typed.all_namespaces;
    // Scripts written against the releases rely on one node's cursors.
    if !is_merged && (typed.node.is_some() || format == Format::Json) {
        let mut print = |events: &[Event]| print_of_node(format, follow, events);
        return list::events(context, follow, &reason, &mut print).await;
    }
    let is_elsewhere = !apps.is_empty() || !on.is_empty();
    let mut reader = Reader::new(Filter {
        since_ms: since.as_deref().map(moment).transpose()?.unwrap_or(0) * 1000,
        namespace: project.or(context.namespace.clone().filter(|_| !is_elsewhere)),
        apps,
        nodes: on,
        reasons: reason,
        warnings_only: warnings,
    });
    loop {
        let began = Instant::now();
        let round = reader.next(context).await?;
        print_of_flock(format, follow, &round.events)?;
        round.notes.iter().for_each(|note| context.note(note));
        if !follow {
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_EVERY.max(3 * began.elapsed())).await;
    }
}

fn print_of_node(format: Format, follow: bool, events: &[Event]) -> Result<()> {
    if !follow && format != Format::Json {
        return output::list(format, events, NODE_COLUMNS, |e| e.about.clone());
    }
    events.iter().try_for_each(|event| print_line(format, event, event, &event.about, ""))
}

fn print_of_flock(format: Format, follow: bool, events: &[FlockEvent]) -> Result<()> {
    if !follow && format != Format::Json {
        return output::list(format, events, FLOCK_COLUMNS, about);
    }
    let print =
        |it: &FlockEvent| print_line(format, it, &it.event, &about(it), &format!("{}  ", it.node));
    events.iter().try_for_each(print)
}

fn print_line(
    format: Format,
    json: &impl serde::Serialize,
    event: &Event,
    about: &str,
    node: &str,
) -> Result<()> {
    if format == Format::Json {
        // One object per line, because `--follow` has no end.
        println!("{}", serde_json::to_string(json)?);
    } else {
        let (time, message) = (output::time(event.at_ms), output::hanging(&event.message, 4));
        println!("{time}  {about}  {}  {node}{message}", reason(event));
    }
    Ok(())
}
