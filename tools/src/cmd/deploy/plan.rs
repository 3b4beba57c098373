//! `quelea plan`.

use anyhow::Result;
use sched::Plan;

use crate::cli::Apps;
use crate::ops::context::Context;
use crate::ops::deploy::plan;
use crate::ops::specs;
use crate::output::{self, Format};

pub(crate) async fn plan(context: &Context, format: Format, args: &Apps) -> Result<()> {
    let input = specs::from_image::with_env_files(args.into())?;
    let input = specs::from_image::prefer_image(context, input).await?;
    let preview = plan::plan(context, &input).await?;
    match (format, preview.apps.as_slice()) {
        (Format::Json, [view]) if !specs::are_several(&input.all()) => output::json(view)?,
        (Format::Json, views) => output::json(&views)?,
        (Format::Name, views) => {
            views.iter().for_each(|view| println!("{}/{}", view.namespace, view.app))
        }
        (Format::Table | Format::Wide, views) => {
            for view in views {
                println!(
                    "{}/{}{}\n{}",
                    view.namespace,
                    view.app,
                    view.description,
                    pods(&view.plan)
                );
                view.mounts.iter().for_each(|mount| println!("  mount {mount}"));
                view.publishes.iter().for_each(|address| println!("  publish {address}"));
            }
        }
    }
    for line in preview.lines() {
        match format {
            Format::Table | Format::Wide => println!("{}", crate::redact::passwords(&line)),
            Format::Json | Format::Name => context.note(line),
        }
    }
    plan::check(&preview)
}

fn pods(plan: &Plan) -> String {
    let started: u32 = plan.start.values().sum();
    let nodes: Vec<String> =
        plan.start.iter().map(|(node, count)| format!("{count} on {node}")).collect();
    let nodes = if nodes.is_empty() { String::new() } else { format!(" ({})", nodes.join(", ")) };
    format!("{} pods stay, {started} start{nodes}, {} end", plan.stay, plan.end)
}
