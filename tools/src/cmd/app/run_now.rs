//! `quelea app run-now`.

use std::process::ExitCode;

use anyhow::Result;

use crate::ops::app::run_now;
use crate::ops::context::Context;
use crate::output::{Format, rollout};

pub(crate) async fn run_now(context: &Context, format: Format, app: &str) -> Result<ExitCode> {
    rollout::finish(context, format, &run_now::run_now(context, app).await?)
}
