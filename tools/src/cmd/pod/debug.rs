//! `quelea pod debug` and `quelea node debug`.

use std::process::ExitCode;

use anyhow::Result;
use client::types::DebugRequest;
use client::{Endpoint, routes};

use super::exec::{relay, relay_interrupt, request};
use crate::cli::DebugTool;
use crate::ops::context::Context;
use crate::ops::image::resolve::Resolver;
use crate::ops::pod::exec::Session;
use crate::terminal::Raw;

pub(crate) async fn pod(
    context: &Context,
    name: &str,
    container: Option<String>,
    tool: &DebugTool,
) -> Result<ExitCode> {
    let (endpoint, pod) = context.find_pod(name).await?;
    run(context, endpoint, &routes::debug_pod(&pod.namespace, &pod.name), container, tool).await
}

pub(crate) async fn node(context: &Context, name: &str, tool: &DebugTool) -> Result<ExitCode> {
    run(context, context.reach(name).await?, &routes::debug_node(), None, tool).await
}

async fn run(
    context: &Context,
    endpoint: Endpoint,
    path: &str,
    container: Option<String>,
    tool: &DebugTool,
) -> Result<ExitCode> {
    let process = request(&tool.process, container, tool.argv.clone())?;
    // Nodes have only the shared logins for an image that no app uses.
    let image = Resolver::new(context, "default", tool.pull.into()).resolve(&tool.image).await?;
    let request = DebugRequest { image: identity::hex::encode(&image), process };
    let session = Session::debug(endpoint, path, &request).await?;
    let raw = tool.process.tty.then(Raw::enter).transpose()?;
    let exit = match tool.process.tty {
        true => relay(session, true, tool.process.stdin).await?,
        false => relay_interrupt(session, tool.process.stdin).await?,
    };
    drop(raw);
    if let Some(cause) = exit.failure {
        eprintln!("quelea: cannot run {}: {cause}", tool.image);
    }
    Ok(u8::try_from(exit.code).unwrap_or(255).into())
}
