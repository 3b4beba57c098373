//! Finds a node for each pass, since a follower outlives any one of them.

use std::time::Duration;

use anyhow::{Result, anyhow};

use ops_context::context::{Context, Target};
use ops_context::failure::{Code, failure};
use ops_context::flocks;
use ops_deploy::list;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the first of `nodes` that answers, and moves it to the front. Each is
/// `NAME@ADDRESS`. Without any, the node is chosen as for every command.
pub async fn connect(target: &Target, nodes: &mut [String]) -> Result<Context> {
    let mut last_error = None;
    for _ in 0..nodes.len() {
        let context = Context::find(&Target { node: nodes.first().cloned(), ..target.clone() })?;
        last_error = match tokio::time::timeout(ANSWER_TIMEOUT, list::nodes(&context)).await {
            Ok(Ok(_)) => return Ok(context),
            Ok(Err(error)) if Code::of(&error) == Code::Forbidden => return Err(error),
            Ok(Err(error)) => Some(error),
            Err(_) => Some(anyhow!("{} does not answer", context.endpoint)),
        };
        nodes.rotate_left(1);
    }
    match last_error {
        Some(error) => Err(failure(Code::Unreachable, format!("no node answers: {error:#}"))),
        None => Context::find(&flocks::choose(target.clone())?),
    }
}
