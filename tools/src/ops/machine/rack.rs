//! Reads `rack.toml`, and gives it to running nodes.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::types::RackFile;
use client::{ErrorCode, full, routes};
use hyper::Method;
use netboot::serve::Rack;

use crate::ops::context::Context;
use crate::ops::list;

/// Reads and checks a file.
pub fn read(path: &Path) -> Result<Rack> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Rack::parse(&text).with_context(|| path.display().to_string())
}

/// The text that a node has.
pub async fn show(context: &Context, name: Option<&str>) -> Result<String> {
    let endpoint = match name {
        Some(name) => context.reach(name).await?,
        None => context.endpoint.clone(),
    };
    let RackFile { text } = endpoint.get(&routes::rack()).await?;
    if text.is_empty() {
        bail!("the node has no rack.toml; `quelea rack apply FILE` gives it one");
    }
    Ok(text)
}

/// Sends the file to each machine that Quelea boots, and returns their names.
pub async fn apply(context: &Context, rack: &Rack) -> Result<Vec<String>> {
    let body = serde_json::to_vec(&RackFile { text: rack.text.clone() })?;
    let mut done = Vec::new();
    for node in list::nodes(context).await?.nodes.iter().filter(|node| super::is_machine(node)) {
        let name = &node.name;
        if node.state != "alive" {
            context.note(format!("{name} is {}: repeat the command when it is back", node.state));
            continue;
        }
        let endpoint = context.reach(name).await?;
        match endpoint.json::<RackFile>(Method::PUT, &routes::set_rack(), full(body.clone())).await
        {
            Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => {
                context.note(format!("{name} runs a build that takes no rack.toml; upgrade it"));
            }
            other => {
                other.with_context(|| {
                    format!("node {name} has not taken the file; {} before it have", done.len())
                })?;
                done.push(name.clone());
            }
        }
    }
    if done.is_empty() {
        bail!("no node has taken the file: it is only for machines that boot Quelea");
    }
    Ok(done)
}
