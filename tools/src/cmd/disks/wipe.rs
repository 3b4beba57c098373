//! `quelea node disk wipe` without serial numbers: it lists the disks, asks, and wipes those.

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;

use super::COLUMNS;
use crate::cli::Wipe;
use crate::ops::context::Context;
use crate::ops::machine::disk_filter::DiskFilter;
use crate::ops::machine::wipe::{self, Plan};
use crate::ops::node::{self, select};
use crate::output::{self, Format};
use crate::terminal;

pub(super) async fn run(context: &Context, format: Format, args: &Wipe) -> Result<()> {
    let filter = args.filter.as_deref().map(DiskFilter::parse).transpose()?.unwrap_or_default();
    let nodes = match (&args.target, &args.selector) {
        (Some(name), _) => vec![node::get(context, name).await?],
        (None, Some(selector)) => select::up(context, Some(selector)).await?.nodes,
        (None, None) => bail!("give a node, or -l with labels"),
    };
    let (mut plans, mut errors) = (Vec::new(), Vec::new());
    for node in &nodes {
        match wipe::plan(context, node, &filter).await {
            Ok(plan) => plans.extend(Some(plan).filter(|plan| !plan.disks.is_empty())),
            Err(error) => errors.push(format!("node {} is passed over: {error:#}", node.name)),
        }
    }
    let rows = Vec::from_iter(plans.iter().flat_map(Plan::rows));
    let is_table = matches!(format, Format::Table | Format::Wide);
    if rows.is_empty() && is_table {
        context.note("no used disk can be wiped");
    } else {
        output::list(format, &rows, COLUMNS, |it| format!("{} {}", it.node, it.disk.serial))?;
    }
    if !rows.is_empty() && !args.dry_run {
        let question = "erase the listed disks? This cannot be undone.";
        if !args.yes && !terminal::confirm(question)? {
            bail!("nothing was wiped: confirm with --yes, or use --dry-run");
        }
        let results = join_all(plans.iter().map(|plan| wipe::carry_out(context, plan))).await;
        for (plan, result) in plans.iter().zip(results) {
            let names = Vec::from_iter(plan.disks.iter().map(|disk| disk.name.as_str()));
            match result {
                Ok(()) => context.note(format!("{}: wiped {}", plan.node, names.join(", "))),
                Err(error) => errors.push(format!("cannot wipe node {}: {error:#}", plan.node)),
            }
        }
    }
    ensure!(errors.is_empty(), "{}", errors.join("\n  "));
    Ok(())
}
