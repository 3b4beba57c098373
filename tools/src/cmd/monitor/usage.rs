//! `quelea top --since` and `quelea why --at`.

use anyhow::Result;
use client::history::{INGRESS, Series};

use crate::cli::Top;
use crate::ops::context::{Context, split_namespace};
use crate::ops::monitor::usage::{self, Total};
use crate::output::{self, Column, Format, column};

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

fn print(totals: Vec<Total>) {
    let (mut requests, pods): (Vec<_>, Vec<_>) =
        totals.into_iter().partition(|total| total.name.ends_with(INGRESS));
    requests.retain(|total| total.sum.requests > 0);
    println!("{}", output::table(&pods, PODS, false).trim_end());
    if !requests.is_empty() {
        println!("\n{}", output::table(&requests, REQUESTS, false).trim_end());
    }
}

/// Quotes a cell so that no spreadsheet evaluates it as a formula.
fn csv(text: &str) -> String {
    let guard = if text.starts_with(char::is_alphanumeric) { "" } else { "'" };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

fn print_csv(all: &[Series]) {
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
}

/// `quelea top --since`.
pub(crate) async fn top(context: &Context, format: Format, args: &Top) -> Result<()> {
    let (selection, since) =
        (super::selection(context, args).await?, args.since.as_deref().unwrap_or_default());
    if args.csv {
        print_csv(&usage::series(context, &selection, since, 0).await?);
        return Ok(());
    }
    let totals = usage::totals_since(context, &selection, since).await?;
    match format {
        Format::Json | Format::Name => output::list(format, &totals, PODS, |t| t.name.clone())?,
        Format::Table | Format::Wide => print(totals),
    }
    Ok(())
}

/// `quelea why --at`.
pub(crate) async fn why(context: &Context, format: Format, app: &str, at: &str) -> Result<()> {
    let state = usage::state_at(context, app, at).await?;
    if format == Format::Json {
        return output::json(&state);
    }
    let (namespace, name) = split_namespace(app);
    println!(
        "resource usage of {namespace}/{name} in the minute starting at {}:",
        output::time(state.at_s * 1000)
    );
    print(state.usage);
    println!("\n{} events within five minutes of that time", state.events.len());
    for event in &state.events {
        println!("{}  {}  {}", output::time(event.at_ms), event.about, event.message);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_stay_text() {
        assert_eq!(csv("=1,\"a"), r#""'=1,""a""#);
    }
}
