//! `quelea plan`: previews the effect of specs.

use anyhow::{Result, bail};
use client::full;
use client::routes;
use hyper::Method;
use records::Submission;
use sched::Plan;
use serde::Serialize;

use super::conflict::difference;
use super::constraints;
use super::sources;
use super::specs::{self, Source};
use super::submit::{newest, resolve};
use crate::cli::{Apps, Format};
use crate::cmd::app::changes::{Change, changes};
use crate::context::Context;
use crate::output;

#[derive(Serialize)]
struct View {
    #[serde(flatten)]
    plan: Plan,
    namespace: String,
    app: String,
    is_new: bool,
    /// The spec keys that would change.
    changes: Vec<Change>,
    /// The same as text.
    #[serde(skip)]
    description: String,
}

/// `quelea plan`. Each app is planned independently of the others.
pub(crate) async fn plan(context: &Context, format: Format, args: &Apps) -> Result<()> {
    let mut views = Vec::new();
    let sources = sources(context, args).await?;
    constraints::warn_unmet(
        context,
        &sources.iter().map(|source| &source.spec).collect::<Vec<_>>(),
    )
    .await?;
    for source in sources {
        views.push(of(context, args, source).await?);
    }
    match (format, views.as_slice()) {
        (Format::Json, [view]) if !specs::are_several(&args.all()) => output::json(view)?,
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
            }
        }
    }
    let unplaced = views.iter().filter(|view| view.plan.pending > 0).map(|view| {
        let View { plan, namespace, app, .. } = view;
        let why = plan.why.as_ref().map(ToString::to_string).unwrap_or_default();
        let of = if views.len() > 1 { format!("{namespace}/{app}: ") } else { String::new() };
        format!("{of}{} replicas cannot be placed: {why}", plan.pending)
    });
    // Another app of the same change may release its port.
    let is_planned = |app: &str| views.iter().any(|v| app == format!("{}/{}", v.namespace, v.app));
    let conflicts = views.iter().flat_map(|view| &view.plan.conflicts);
    let conflicts = conflicts.filter(|(app, _)| !is_planned(app)).map(|(_, reason)| reason.clone());
    let over_quota = views.iter().filter(|view| !view.plan.quota.is_empty());
    let over_quota = over_quota.map(|v| format!("{}/{}: {}", v.namespace, v.app, v.plan.quota));
    let errors: Vec<String> = unplaced.chain(over_quota).chain(conflicts).collect();
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    Ok(())
}

async fn of(context: &Context, args: &Apps, source: Source) -> Result<View> {
    let Source { document, spec, .. } = source;
    let submission = resolve(context, args, document, &spec).await?;
    let now = newest(context, &spec.namespace, &spec.app).await?;
    let plan: Plan =
        context.endpoint.json(Method::POST, &routes::plan(), full(submission.to_body()?)).await?;
    let same = |now: &Submission| {
        now.document == submission.document && now.digests() == submission.digests()
    };
    let description = match &now {
        None => " is new".to_owned(),
        Some(now) if same(now) => ": the spec and its images are unchanged".into(),
        Some(now) => format!(":{}", difference(&now.document, &submission.document)),
    };
    let changes = now.as_ref().and_then(|now| changes(&now.document, &submission.document));
    Ok(View {
        plan,
        namespace: spec.namespace,
        app: spec.app,
        is_new: now.is_none(),
        changes: changes.unwrap_or_default(),
        description,
    })
}

fn pods(plan: &Plan) -> String {
    let started: u32 = plan.start.values().sum();
    let nodes: Vec<String> =
        plan.start.iter().map(|(node, count)| format!("{count} on {node}")).collect();
    let nodes = if nodes.is_empty() { String::new() } else { format!(" ({})", nodes.join(", ")) };
    format!("{} pods stay, {started} start{nodes}, {} end", plan.stay, plan.end)
}
