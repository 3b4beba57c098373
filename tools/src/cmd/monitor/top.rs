//! `quelea top`.

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::Result;
use client::printable::printable;
use client::types::Stall;
use sched::spec::units;

use crate::ops::context::Context;
use crate::ops::monitor::top::{NamespaceLine, NodeLine, PodLine, Sampler, Table};
use crate::output::quota::{self, limit, share};
use crate::output::{self, Column, Format, column, wide};
use crate::{cli, terminal};

/// The sampling interval when the table is printed once.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

fn cpu(milli: f64) -> String {
    format!("{:.3}", milli / 1e3)
}

fn of(part: u64, all: u64) -> String {
    format!("{} / {}", output::bytes(part), output::bytes(all))
}

fn percent(permyriad: Option<u32>) -> String {
    permyriad.map_or_else(|| "-".into(), |p| format!("{:.0}%", f64::from(p) / 100.0))
}

fn stall(s: &Stall) -> String {
    let all = [s.cpu_permyriad, s.memory_permyriad, s.io_permyriad];
    if all.iter().all(Option::is_none) {
        return "-".into();
    }
    all.map(percent).join(" ")
}

fn rates(one: Option<f64>, other: Option<f64>) -> String {
    let rate = |r: f64| format!("{}/s", output::bytes(r as u64));
    match (one, other) {
        (Some(one), Some(other)) => format!("{} {}", rate(one), rate(other)),
        _ => "-".into(),
    }
}

const NODES: &[Column<NodeLine>] = &[
    column("NODE", |n| n.name.clone()),
    column("CPU", |n| format!("{} / {:.1}", cpu(n.cpu_milli), n.cpus_milli as f64 / 1e3)),
    column("MEMORY", |n| of(n.memory_bytes, n.memory_total_bytes)),
    column("WAITS CPU MEM IO", |n| stall(&n.pressure)),
    column("NET IN OUT", |n| rates(n.received_bytes_per_s, n.sent_bytes_per_s)),
    column("PODS", |n| n.pods.to_string()),
    column("DEVICES", |n| n.devices.clone()),
    wide("AGENT CPU", |n| cpu(n.agent_cpu_milli)),
    wide("AGENT MEMORY", |n| output::bytes(n.agent_rss_bytes)),
];

const NAMESPACES: &[Column<NamespaceLine>] = &[
    column("NAMESPACE", |n| n.status.namespace.clone()),
    column("CPU USED", |n| cpu(n.cpu_milli)),
    column("CPU RESERVED", |NamespaceLine { status, .. }| {
        share(status.reserved.cpu_milli, limit(status, |q| q.cpu_milli), units::show_cpu)
    }),
    column("MEMORY USED", |n| output::bytes(n.memory_bytes)),
    column("MEMORY RESERVED", |NamespaceLine { status, .. }| {
        share(status.reserved.memory_bytes, limit(status, |q| q.memory_bytes), output::bytes)
    }),
    column("PODS", |NamespaceLine { status, .. }| {
        share(status.reserved.pods, limit(status, |q| q.pods), |n| n.to_string())
    }),
    column("DEVICES", |n| quota::devices(&n.status)),
];

const PODS: &[Column<PodLine>] = &[
    column("REPLICA", |p| format!("{}/{}", p.namespace, p.name)),
    column("NODE", |p| p.node.clone()),
    column("CPU", |p| p.cpu_milli.map_or_else(|| "-".into(), cpu)),
    column("MEMORY", |p| {
        // Without a limit there is nothing to be a part of.
        let used = |m| match p.memory_limit_bytes {
            0 => output::bytes(m),
            limit => of(m, limit),
        };
        p.memory_bytes.map_or_else(|| "-".into(), used)
    }),
    column("WAITS CPU MEM IO", |p| stall(&p.pressure)),
    column("NET IN OUT", |p| rates(p.received_bytes_per_s, p.sent_bytes_per_s)),
    column("DISK READ WRITE", |p| rates(p.read_bytes_per_s, p.written_bytes_per_s)),
    column("PIDS", |p| p.pids.map_or_else(|| "-".into(), |n| n.to_string())),
    wide("CPU CLAIMED", |p| cpu(p.cpu_claimed_milli as f64)),
];

/// `quelea top`.
pub(crate) async fn top(context: &Context, format: Format, args: &cli::Top) -> Result<()> {
    let is_table = matches!(format, Format::Table | Format::Wide);
    let refresh = is_table && !args.once && std::io::stdout().is_terminal();
    let every = Duration::from_secs_f64(args.every);
    let mut sampler = Sampler::start(context, super::selection(context, args).await?).await?;
    loop {
        tokio::time::sleep(if refresh { every } else { SAMPLE_INTERVAL }).await;
        let table = sampler.sample().await?;
        match format {
            Format::Json => return output::json(&table),
            Format::Name => {
                let name = |p: &PodLine| output::name(&p.namespace, &p.name);
                return output::list(format, &table.pods, PODS, name);
            }
            Format::Table | Format::Wide => {}
        }
        let text = render(&table, format == Format::Wide);
        let text = printable(&text);
        let mut out = std::io::stdout().lock();
        if !refresh {
            writeln!(out, "{text}")?;
            return Ok(());
        }
        out.write_all(screen(&text, terminal::size()).as_bytes())?;
        out.flush()?;
    }
}

/// Draws the text from the top left corner, clipped to the window, and clears the rest (ECMA-48:
/// CUP, EL, ED).
fn screen(text: &str, (columns, rows): (u16, u16)) -> String {
    let mut out = String::from("\x1b[H");
    for line in text.lines().take(usize::from(rows.saturating_sub(1))) {
        out.extend(line.chars().take(usize::from(columns)));
        out.push_str("\x1b[K\n");
    }
    out.push_str("\x1b[J");
    out
}

fn render(table: &Table, all: bool) -> String {
    let mut text = output::table(&table.nodes, NODES, all);
    if !table.namespaces.is_empty() {
        text.push_str("\n\n");
        text.push_str(&output::table(&table.namespaces, NAMESPACES, all));
    }
    if !table.pods.is_empty() {
        text.push_str("\n\n");
        text.push_str(&output::table(&table.pods, PODS, all));
    }
    for (node, why) in &table.missing {
        text.push_str(&format!("\n{node}: {why}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_is_cut_to_the_window() {
        assert_eq!(screen("abcdef\ngh\nij", (3, 3)), "\x1b[Habc\x1b[K\ngh\x1b[K\n\x1b[J");
    }
}
