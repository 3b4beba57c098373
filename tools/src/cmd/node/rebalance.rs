//! `quelea rebalance`: shows the moves that would balance the flock, and carries them out.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use client::types::Pod;
use client::{only, routes};
use hyper::Method;
use sched::rebalance::Move;

use crate::cli::{Format, spellings};
use crate::context::Context;
use crate::output::{self, Column, column};
use crate::terminal;

#[derive(Args, Debug)]
pub struct Rebalance {
    /// Only show the moves
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, conflicts_with = "dry_run")]
    yes: bool,
    /// How long one move may take
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = spellings::seconds)]
    timeout: u64,
}

const COLUMNS: &[Column<Move>] = &[
    column("REPLICA", |m| format!("{}/{}", m.namespace, m.pod)),
    column("FROM", |m| m.from.clone()),
    column("TO", |m| m.to.clone()),
    column("WHY", |m| m.reason.clone()),
];

pub(crate) async fn run(context: &Context, format: Format, args: &Rebalance) -> Result<()> {
    let moves: Vec<Move> = context.endpoint.get(&routes::rebalance()).await?;
    if moves.is_empty() && matches!(format, Format::Table | Format::Wide) {
        println!("no move would balance the flock better");
        return Ok(());
    }
    output::list(format, &moves, COLUMNS, |m| output::name(&m.namespace, &m.pod))?;
    if args.dry_run || moves.is_empty() {
        return Ok(());
    }
    let count = moves.len();
    if !args.yes && !terminal::confirm(&format!("move {count} replicas?"))? {
        bail!("nothing was moved: confirm with --yes, or use --dry-run");
    }
    for (done, step) in moves.iter().enumerate() {
        let _: Move =
            super::call(context, &step.from, Method::POST, &routes::move_pod(), step).await?;
        let Some(node) = arrival(context, step, Duration::from_secs(args.timeout)).await? else {
            bail!(
                "{} has not moved in time, and {} later moves were not begun; see `quelea why`",
                step.pod,
                count - done - 1
            );
        };
        eprintln!("{}/{} runs on {node}", step.namespace, step.pod);
    }
    Ok(())
}

/// Waits until the pod is gone and its replacement is ready, and returns the replacement's node.
async fn arrival(context: &Context, step: &Move, timeout: Duration) -> Result<Option<String>> {
    let app = step.pod.rsplit_once('.').map_or(step.pod.as_str(), |(app, _)| app);
    let began = Instant::now();
    while began.elapsed() < timeout {
        let pods: Vec<Pod> =
            context.endpoint.get(&only(&routes::pods(), &step.namespace, app)).await?;
        if pods.iter().all(|pod| pod.claim != step.claim)
            && let Some(new) = pods.into_iter().find(|pod| pod.name == step.pod && pod.ready)
        {
            return Ok(Some(new.node));
        }
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
    Ok(None)
}
