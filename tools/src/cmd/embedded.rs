//! Runs a command inside the dashboard's process. Neither the user's default namespace nor
//! the current directory's project applies.

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use futures_util::future::LocalBoxFuture;

use super::{dispatch, rights};
use crate::ops::context::Context;
use crate::output::capture::capture;

/// Returns the messages of a success or a failure. It must be alone on its thread.
pub(super) fn run(context: Context, words: Vec<String>) -> LocalBoxFuture<'static, Result<String>> {
    Box::pin(async move {
        let line = ["quelea".to_owned()].into_iter().chain(words);
        let mut cli = crate::cli::parse(line, || false)?;
        let command = async {
            rights::check(&context, &mut cli.command).await?;
            dispatch::run(context, &cli.global, cli.command).await
        };
        let reported = async {
            let code = Box::pin(command).await.inspect_err(|error| eprintln!("quelea: {error:#}"));
            code.is_ok_and(|code| code == ExitCode::SUCCESS)
        };
        let (is_success, [output, notes]) = capture(reported).await;
        if is_success { Ok(notes + &output) } else { Err(anyhow!(notes + &output)) }
    })
}
