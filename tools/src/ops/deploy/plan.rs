//! Previews the effect of specs.

use anyhow::{Result, bail};
use client::{full, routes};
use hyper::Method;
use records::Submission;
use sched::Plan;
use serde::Serialize;

use super::resolve::resolve;
use super::{constraints, sources};
use crate::ops::app::changes::{Change, changes};
use crate::ops::app::conflict::difference;
use crate::ops::app::deployment::newest;
use crate::ops::context::Context;
use crate::ops::specs::{Input, Source};

/// The effect that a spec would have.
#[derive(Serialize)]
pub struct View {
    #[serde(flatten)]
    pub plan: Plan,
    pub namespace: String,
    pub app: String,
    pub is_new: bool,
    /// The spec keys that would change.
    pub changes: Vec<Change>,
    /// The same as text.
    #[serde(skip)]
    pub description: String,
}

/// Plans each app independently of the others.
pub async fn plan(context: &Context, args: &Input) -> Result<Vec<View>> {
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
    Ok(views)
}

/// Fails if a planned app cannot be placed, exceeds a quota or conflicts with another app.
pub fn check(views: &[View]) -> Result<()> {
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

async fn of(context: &Context, args: &Input, source: Source) -> Result<View> {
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
