//! `quelea scale`.

use std::process::ExitCode;

use anyhow::Result;

use crate::cli;
use crate::ops::context::Context;
use crate::ops::project::scale;
use crate::output::{Format, rollout};

pub(crate) async fn scale(
    context: &Context,
    format: Format,
    args: &cli::Scale,
) -> Result<ExitCode> {
    let options = rollout::show(args.app.detach, args.app.timeout);
    let outcome =
        scale::scale(context, &args.app.app, args.replicas, &args.force, &options).await?;
    rollout::finish(context, format, &outcome)
}
