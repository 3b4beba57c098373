//! The nodes' history of the last day.

use std::cmp::Reverse;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use client::history::{Point, Range, Series};
use client::routes;
use client::types::{Event, Nodes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Selection, SortBy};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;
use ops_context::gather::{Responses, from_each};

const DAY_S: u64 = 86_400;
/// Events within this many seconds of the requested time are shown.
const NEAR_S: u64 = 300;

/// The total of a series.
#[derive(Serialize)]
pub struct Total {
    pub name: String,
    pub node: String,
    #[serde(flatten)]
    pub sum: Point,
}

/// Collects a list from all nodes, or from those in `only`. Also returns the nodes that did not
/// answer.
pub async fn gather<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    only: &[String],
    path: &str,
) -> Result<(Vec<T>, Vec<String>)> {
    let mut nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    nodes.nodes.retain(|node| only.is_empty() || only.contains(&node.name));
    ensure!(!nodes.nodes.is_empty(), "no node {}; see `quelea node ls`", only.join(", "));
    let call = |endpoint: client::Endpoint, _: &str| {
        let path = path.to_owned();
        async move { endpoint.get::<Vec<T>>(&path).await }
    };
    let Responses { answers, absent } = from_each(context, &nodes, call).await?;
    let items = answers.into_iter().flat_map(|(_, list)| list);
    Ok((items.collect(), absent.into_iter().map(|it| it.node).collect()))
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
        context.note(format!(
            "the usage history of {} is missing: the node did not answer",
            silent.join(", ")
        ));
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

/// Parses a past time into Unix seconds. A time of day means its latest occurrence in the local
/// zone.
pub fn moment(text: &str) -> Result<u64> {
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

/// Returns the usage since a time such as `1h` or `03:00`, in steps of `step_s`; 0 for all samples.
pub async fn series(
    context: &Context,
    args: &Selection<'_>,
    since: &str,
    step_s: u64,
) -> Result<Vec<Series>> {
    let range = Range { since: moment(since)?, step: step_s, ..Range::default() };
    if range.since + DAY_S + 60 < setup::host::wall_ms() / 1000 {
        context.note("nodes keep one day of history: showing the last 24 h");
    }
    let all = history(context, args.on, args.app, range).await?;
    Ok(all.into_iter().filter(|series| args.admits(&series.name)).collect())
}

/// Returns the total usage of each replica and node since a time.
pub async fn totals_since(
    context: &Context,
    args: &Selection<'_>,
    since: &str,
) -> Result<Vec<Total>> {
    let mut totals = totals(series(context, args, since, 2 * DAY_S).await?);
    totals.sort_by_key(|total| {
        Reverse(match args.sort {
            SortBy::Cpu => total.sum.cpu_ms,
            SortBy::Memory => total.sum.memory_bytes,
            _ => 0,
        })
    });
    Ok(totals)
}

/// An app at a past time.
#[derive(Serialize)]
pub struct PastState {
    /// The time, in Unix seconds.
    pub at_s: u64,
    /// The events of the app and of the nodes around that time.
    pub events: Vec<Event>,
    /// The usage in the minute from that time.
    pub usage: Vec<Total>,
}

/// Returns what the nodes remember of an app at a time such as `2h` or `03:12`.
pub async fn state_at(context: &Context, app: &str, at: &str) -> Result<PastState> {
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
    let mut seen = compact::BTreeSet::new();
    events.retain(|event| {
        seen.insert((event.at_ms / 60_000, event.about.clone(), event.message.clone()))
    });
    let time = ops_context::text::time(since * 1000);
    if usage.is_empty() && events.is_empty() {
        return Err(missing(format!(
            "no node has data on {namespace}/{name} at {time}; nodes keep one day of history"
        )));
    }
    Ok(PastState { at_s: since, events, usage })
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
}
