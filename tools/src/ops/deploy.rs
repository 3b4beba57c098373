//! Deploys an image, a spec, or several specs as one change.

mod constraints;
mod level;
pub mod plan;
pub mod reach;
mod resolve;
pub mod together;
mod zone;

use std::path::Path;

use anyhow::{Context as _, Result};
use records::Submission;
use sched::spec::Kind;

use self::resolve::resolve;
use crate::ops::app::deployment::{Deployment, newest};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::submit::submit;
use crate::ops::app::wait::{WaitOptions, wait};
use crate::ops::context::Context;
use crate::ops::specs::{self, Input, Source, from_image, sites};

/// Deploys one image or spec. [`together::run`] deploys several.
pub async fn run(context: &Context, args: &Input, options: &WaitOptions) -> Result<Outcome> {
    let Source { document, spec, .. } = one(context, args).await?;
    constraints::warn_unmet(context, &[&spec]).await?;
    let submission = resolve(context, args, document, &spec).await;
    let submission = match from_image::is_spec(&args.what) {
        true => submission?,
        false => submission.with_context(|| {
            let image = &args.what;
            format!("{image} is not a file, and cannot be run as an image")
        })?,
    };
    let ours = submit(context, rerun_if_failed(context, submission).await?).await?;
    let outcome = wait(context, &ours, options).await?;
    if outcome.outcome == End::Served {
        reach::report(context, &spec).await;
    }
    Ok(outcome)
}

/// Returns the specs named on the command line, or the one generated for an image.
async fn sources(context: &Context, args: &Input) -> Result<Vec<Source>> {
    let all = args.all();
    if specs::are_several(&all) {
        from_image::reject_image_options(args)?;
        return specs::planned(args, context.reporter());
    }
    Ok(vec![one(context, args).await?])
}

async fn one(context: &Context, args: &Input) -> Result<Source> {
    let name = args.what.clone();
    let parse = |document: &str| {
        let parsed = specs::parse(document, &name, context.reporter());
        parsed.map_err(|error| anyhow::anyhow!("{error}; nothing was submitted"))
    };
    if from_image::is_spec(&name) {
        from_image::reject_image_options(args)?;
        let document = specs::read(Path::new(&name), context.reporter())?;
        let document = sites::for_site(document, args.site.as_deref())?;
        let spec = parse(&document).map_err(|error| match from_image::as_image(&name) {
            Some(image) => error.context(format!(
                "{name} is a local file; to run the image of that name, use {image}"
            )),
            None => error,
        })?;
        return Ok(Source { name, document, spec, is_stale: false });
    }
    let document = from_image::spec(args)?;
    let spec = parse(&document)?;
    if let Some(now) = newest(context, &spec.namespace, &spec.app).await? {
        let app = format!("{}/{}", spec.namespace, spec.app);
        from_image::check_replacement(args, &app, &now.document)?;
    }
    Ok(Source { name, document, spec, is_stale: false })
}

/// Handles an unchanged app whose pods have ended: it runs again if it failed, but not if it
/// completed.
async fn rerun_if_failed(context: &Context, submission: Submission) -> Result<Submission> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    if !submission.spec().is_ok_and(|spec| spec.ends() && spec.kind != Kind::Cron) {
        return Ok(submission);
    }
    let Some(last) = Deployment::find(context, namespace, app).await? else {
        return Ok(submission);
    };
    if last.newest.document != submission.document || last.newest.digests() != submission.digests()
    {
        return Ok(submission);
    }
    match last.phase() {
        "failed" => {
            context.note(format!("{namespace}/{app} has failed: running it again"));
            Ok(Submission { restarted_ms: last.restart_ms(), ..submission })
        }
        "completed" => {
            context.note(format!(
                "{namespace}/{app} has completed; `quelea restart {namespace}/{app}` runs it again"
            ));
            Ok(submission)
        }
        _ => Ok(submission),
    }
}
