//! The nodes' history of the last day: `quelea top --since` and `quelea why --at`.

use std::cmp::Reverse;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::history::{INGRESS, Point, Range, Series};
use client::routes;
use client::types::{Event, Nodes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::cli::{Format, SortBy, Top};
use crate::context::{Context, split_namespace};
use crate::exit::missing;
use crate::output::{self, Column, column};

const DAY_S: u64 = 86_400;
/// Events within this many seconds of the requested time are shown.
const NEAR_S: u64 = 300;
const PARALLEL_MAX: usize = 8;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The total of a series.
#[derive(Serialize)]
struct Total {
    name: String,
    node: String,
    #[serde(flatten)]
    sum: Point,
}

const PODS: &[Column<Total>] = &[
    column("NAME", |t| t.name.clone()),
    column("NODE", |t| t.node.clone()),
    column("SEEN", |t| sched::spec::units::show_duration(t.sum.seconds * 1000)),
    column("CPU MEAN", |t| format!("{:.3}", t.sum.cpu_ms as f64 / t.sum.seconds as f64 / 1e3)),
    column("CPU PEAK", |t| format!("{:.3}", t.sum.cpu_peak_milli as f64 / 1e3)),
    column("MEMORY PEAK", |t| {
        if t.sum.memory_bytes == 0 { "-".into() } else { output::bytes(t.sum.memory_bytes) }
    }),
    column("RESTARTS", |t| t.sum.restarts.to_string()),
    column("NOT READY", |t| format!("{}s", t.sum.unready_s)),
];
const REQUESTS: &[Column<Total>] = &[
    column("APP", |t| t.name.split('.').next().unwrap_or_default().into()),
    column("THROUGH", |t| t.node.clone()),
    column("REQUESTS", |t| t.sum.requests.to_string()),
    column("5XX", |t| t.sum.errors.to_string()),
    column("MEAN LATENCY", |t| {
        format!("{:.1} ms", t.sum.latency_ms as f64 / t.sum.requests as f64)
    }),
];

/// Collects a list from all nodes, or from those in `only`. Also returns the nodes that did not
/// answer.
pub(crate) async fn gather<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    only: &[String],
    path: &str,
) -> Result<(Vec<T>, Vec<String>)> {
    let Nodes { answered_by, mut nodes } = context.endpoint.get(&routes::nodes()).await?;
    nodes.retain(|node| only.is_empty() || only.contains(&node.name));
    ensure!(!nodes.is_empty(), "no node {}; see `quelea nodes`", only.join(", "));
    let (alive, gone): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.state == "alive");
    let (mut items, mut silent) =
        (Vec::new(), Vec::from_iter(gone.into_iter().map(|node| node.name)));
    for nodes in alive.chunks(PARALLEL_MAX) {
        let mut calls = JoinSet::new();
        for node in nodes {
            let (endpoint, name, path) =
                (context.way_to(&answered_by, &node.name)?, node.name.clone(), path.to_owned());
            calls.spawn(async move {
                (name, tokio::time::timeout(NODE_TIMEOUT, endpoint.get::<Vec<T>>(&path)).await)
            });
        }
        for (name, response) in calls.join_all().await {
            match response {
                Ok(Ok(list)) => items.extend(list),
                _ => silent.push(name),
            }
        }
    }
    Ok((items, silent))
}

async fn history(
    context: &Context,
    nodes: &[String],
    app: Option<&str>,
    range: Range,
) -> Result<Vec<Series>> {
    let name = app.map(split_namespace).map(|(namespace, name)| format!("{namespace}/{name}"));
    let range = Range { prefix: name.clone().unwrap_or_default(), ..range };
    let (mut all, silent) = gather::<Series>(context, nodes, &range.path()).await?;
    if !silent.is_empty() {
        eprintln!("the history of {} is missing: no answer", silent.join(", "));
    }
    all.retain(|series| {
        name.as_ref()
            .is_none_or(|name| format!("{}.", series.name).starts_with(&format!("{name}.")))
    });
    all.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    Ok(all)
}

fn totals(all: Vec<Series>) -> Vec<Total> {
    let total = |Series { node, name, points }| Some(Total { name, node, sum: *points.first()? });
    all.into_iter().filter_map(total).collect()
}

fn print(totals: Vec<Total>) {
    let (mut requests, pods): (Vec<_>, Vec<_>) =
        totals.into_iter().partition(|total| total.name.ends_with(INGRESS));
    requests.retain(|total| total.sum.requests > 0);
    println!("{}", output::table(&pods, PODS, false).trim_end());
    if !requests.is_empty() {
        println!("\n{}", output::table(&requests, REQUESTS, false).trim_end());
    }
}

/// Parses a past time into Unix seconds. A time of day means its latest occurrence in the local
/// zone.
fn moment(text: &str) -> Result<u64> {
    let now_s = setup::host::wall_ms() / 1000;
    if let Ok(ago_ms) = sched::spec::units::duration_ms(text) {
        return Ok(now_s.saturating_sub(ago_ms / 1000));
    }
    // date(1) knows the zone's rules.
    let past = |text: String| {
        let output = Command::new("date").args(["+%s", "-d", &text]).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok().filter(|at_s| *at_s <= now_s)
    };
    let yesterday = (text.len() <= 8).then(|| format!("yesterday {text}"));
    let at_s = [text.to_owned()]
        .into_iter()
        .chain(yesterday)
        .filter(|_| text.contains(':'))
        .find_map(past);
    at_s.with_context(|| {
        format!("{text:?} is not a time in the past: write 90m, 03:12 or 2026-01-31T03:12:00Z")
    })
}

pub(crate) async fn top(context: &Context, format: Format, args: &Top) -> Result<()> {
    let range = Range {
        since: moment(args.since.as_deref().unwrap_or_default())?,
        step: if args.csv { 0 } else { 2 * DAY_S },
        ..Range::default()
    };
    if range.since + DAY_S + 60 < setup::host::wall_ms() / 1000 {
        eprintln!("nodes keep one day of history: showing the last 24 h");
    }
    let all = history(context, &args.on, args.app.as_deref(), range).await?;
    if args.csv {
        println!(
            "time,node,name,seconds,cpu_ms,memory_bytes,restarts,unready_s,requests,errors,latency_ms"
        );
        for (series, p) in
            all.iter().flat_map(|series| series.points.iter().map(move |point| (series, point)))
        {
            let numbers = [
                p.seconds,
                p.cpu_ms,
                p.memory_bytes,
                p.restarts,
                p.unready_s,
                p.requests,
                p.errors,
                p.latency_ms,
            ];
            println!(
                "{},{},{},{}",
                output::time(p.at_s * 1000),
                csv(&series.node),
                csv(&series.name),
                numbers.map(|n| n.to_string()).join(",")
            );
        }
        return Ok(());
    }
    let mut totals = totals(all);
    totals.sort_by_key(|total| {
        Reverse(match args.sort {
            SortBy::Cpu => total.sum.cpu_ms,
            SortBy::Memory => total.sum.memory_bytes,
            _ => 0,
        })
    });
    match format {
        Format::Json | Format::Name => {
            output::list(format, &totals, PODS, |total| total.name.clone())?
        }
        Format::Table | Format::Wide => print(totals),
    }
    Ok(())
}

/// Quotes a cell so that no spreadsheet evaluates it as a formula.
fn csv(text: &str) -> String {
    let guard = if text.starts_with(char::is_alphanumeric) { "" } else { "'" };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

pub(crate) async fn why(context: &Context, format: Format, app: &str, at: &str) -> Result<()> {
    let (since, (namespace, name)) = (moment(at)?, split_namespace(app));
    let usage = totals(
        history(
            context,
            &[],
            Some(app),
            Range { since, until: Some(since + 59), step: DAY_S, ..Range::default() },
        )
        .await?,
    );
    let (mut events, _) =
        gather::<Event>(context, &[], &routes::namespace_events(client::escape(namespace))).await?;
    events.retain(|event| {
        let is_near = (event.at_ms / 1000).abs_diff(since) <= NEAR_S;
        let is_own = event.about == format!("app/{namespace}/{name}")
            || event.about.starts_with(&format!("pod/{name}."));
        is_near && (is_own || event.about.starts_with("node/"))
    });
    events.sort_by_key(|event| event.at_ms);
    // Every node reports the same membership event.
    let mut seen = std::collections::BTreeSet::new();
    events.retain(|event| {
        seen.insert((event.at_ms / 60_000, event.about.clone(), event.message.clone()))
    });
    let time = output::time(since * 1000);
    if usage.is_empty() && events.is_empty() {
        return Err(missing(format!(
            "no node has data on {namespace}/{name} at {time}; nodes keep one day of history"
        )));
    }
    if format == Format::Json {
        return output::json(
            &serde_json::json!({ "at_s": since, "usage": usage, "events": events }),
        );
    }
    println!("{namespace}/{name} in the minute from {time}:");
    print(usage);
    println!("\n{} events within five minutes", events.len());
    events.iter().for_each(|event| {
        println!("{}  {}  {}", output::time(event.at_ms), event.about, event.message)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_within_the_last_day() {
        for text in ["00:00", "23:59", "3:12", "90m"] {
            let at_s = moment(text).unwrap();
            assert!(setup::host::wall_ms() / 1000 - at_s <= DAY_S + 3600, "{text}");
        }
        assert_eq!(moment("2020-01-01T01:00:00+01:00").unwrap(), 1_577_836_800);
        assert!(
            ["", "noon", "25:00", "2999-01-01T00:00:00Z"].iter().all(|text| moment(text).is_err())
        );
    }

    #[test]
    fn csv_cells_stay_text() {
        assert_eq!(csv("=1,\"a"), r#""'=1,""a""#);
    }
}
