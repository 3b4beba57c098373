//! Runs a command inside the dashboard's process. Neither the user's default namespace nor
//! the current directory's project applies.

use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow};

use super::{dispatch, rights};
use crate::ops::context::{Context, Target};
use crate::ops::flocks;
use crate::output::capture::capture;

/// Returns the messages of a success or a failure.
pub(super) fn run(target: Target, words: Vec<String>) -> Result<String> {
    let line = ["quelea".to_owned()].into_iter().chain(words);
    let mut cli = crate::cli::parse(line, || false)?;
    let has_own_key = target.flock.is_some();
    let chosen = flocks::choose(target);
    let command = async {
        let mut context = Context::find(&chosen?)?;
        if has_own_key {
            context.drop_root().await?;
        }
        rights::check(&context, &mut cli.command).await?;
        dispatch::run(context, &cli.global, cli.command).await
    };
    let reported = async {
        let code = Box::pin(command).await.inspect_err(|error| eprintln!("quelea: {error:#}"));
        code.is_ok_and(|code| code == ExitCode::SUCCESS)
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the async runtime")?;
    let (is_success, [output, notes]) = runtime.block_on(capture(reported));
    if is_success { Ok(notes + &output) } else { Err(anyhow!(notes + &output)) }
}
