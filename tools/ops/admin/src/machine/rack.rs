//! Reads `rack.toml`, and gives it to running nodes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::types::{Node, RackFile};
use client::{ErrorCode, full, routes};
use hyper::Method;
use netboot::serve::Rack;
use setup::order::RackOrder;
use tokio::time::Instant;

use crate::node::select;
use ops_context::context::Context;
use ops_context::input;
use ops_deploy::list;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A request to a node that is cut off would hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A trial, and the node's return after it.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3 * abi::network::TRIAL_S);
/// A change of a card's settings resets its link, and so does its reversal. Nodes then count as
/// dead for a few seconds, or for ten more if they have flapped.
const RETURN_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads and checks a file.
pub fn read(path: &Path) -> Result<Rack> {
    let text = input::SETTINGS
        .read_text(path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Rack::parse(&text).with_context(|| path.display().to_string())
}

/// The text that a node has.
pub async fn show(context: &Context, name: Option<&str>) -> Result<String> {
    let endpoint = match name {
        Some(name) => context.reach(name).await?,
        None => context.endpoint.clone(),
    };
    let RackFile { text, .. } = endpoint.get(&routes::rack()).await?;
    if text.is_empty() {
        bail!("the node has no rack.toml; `quelea flock rack apply FILE` gives it one");
    }
    Ok(text)
}

/// Sends the file to each machine that Quelea boots, and returns their names.
pub async fn apply(context: &Context, rack: &Rack) -> Result<Vec<String>> {
    let key = context.has_bundle().then(|| context.operator()).transpose()?;
    let mut done = Vec::new();
    for node in &machines(context).await? {
        let name = &node.name;
        if node.state != "alive" {
            context.note(format!("{name} is {}: repeat the command when it is back", node.state));
            continue;
        }
        let endpoint = context.reach(name).await?;
        let route = routes::rack();
        match retry_unreachable(|| endpoint.get::<RackFile>(&route)).await {
            Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => {
                context.note(format!("{name} runs a build that takes no rack.toml; upgrade it"));
            }
            other => {
                let send = async {
                    // An older node has no challenge, and ignores the order.
                    let (challenge, text) = (other?.challenge, rack.text.clone());
                    let order = RackOrder { node: name, challenge: &challenge, text: &text };
                    let order = key.as_ref().map(|key| order.sign(key)).transpose()?;
                    let file =
                        RackFile { text, order: order.unwrap_or_default(), ..RackFile::default() };
                    let body = full(serde_json::to_vec(&file)?);
                    let state = endpoint.json(Method::PUT, &routes::set_rack(), body).await?;
                    await_network(context, name, state).await
                };
                let taken = send.await;
                let before = if done.is_empty() { "none".into() } else { done.join(", ") };
                taken.with_context(|| format!("stopped at node {name} (done: {before})"))?;
                done.push(name.clone());
            }
        }
    }
    if done.is_empty() {
        bail!("no node has taken the file: it is only for machines that boot Quelea");
    }
    Ok(done)
}

/// The machines that Quelea boots. Silent ones get some time to return, because an earlier run of
/// the command may just have reset their links, or that of the connected node.
async fn machines(context: &Context) -> Result<Vec<Node>> {
    let (start, mut is_first) = (Instant::now(), true);
    loop {
        let mut nodes = list::nodes(context).await?.nodes;
        nodes.retain(super::is_machine);
        let silent = nodes.iter().filter(|node| ["suspect", "dead"].contains(&node.state.as_str()));
        let silent = Vec::from_iter(silent);
        if silent.is_empty() || start.elapsed() >= RETURN_TIMEOUT {
            return Ok(nodes);
        }
        if std::mem::take(&mut is_first) {
            let (seconds, names) = (RETURN_TIMEOUT.as_secs(), select::names(silent));
            context.note(format!("waiting up to {seconds} s for {names} to answer"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A node whose link has just been reset still counts as alive, and so do its peers.
async fn retry_unreachable<T, F: Future<Output = Result<T, client::Error>>>(
    mut request: impl FnMut() -> F,
) -> Result<T, client::Error> {
    let start = Instant::now();
    loop {
        match request().await {
            Err(client::Error::Unreachable { .. }) if start.elapsed() < RETURN_TIMEOUT => {}
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the end of a node's trial of its network, and fails if it has reverted.
async fn await_network(context: &Context, name: &str, mut state: RackFile) -> Result<()> {
    if state.network_pending {
        context.note(format!("{name}: trying its new network settings"));
    }
    let start = Instant::now();
    while state.network_pending {
        if start.elapsed() > TRIAL_TIMEOUT {
            bail!(
                "it does not answer; if its address has changed, repeat the command with --node {name}@ADDRESS"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let ask = async { anyhow::Ok(context.reach(name).await?.get(&routes::rack()).await?) };
        if let Ok(Ok(now)) = tokio::time::timeout(REQUEST_TIMEOUT, ask).await {
            state = now;
        }
    }
    if !state.network_error.is_empty() {
        bail!("{}; correct the file and apply it again", state.network_error);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a request succeeds that gives this error for `outage_s`, and when it ends.
    async fn outcome(outage_s: u64, error: fn() -> client::Error) -> (bool, u64) {
        let start = Instant::now();
        let seconds = || start.elapsed().as_secs();
        let request = async || if seconds() < outage_s { Err(error()) } else { Ok(()) };
        (retry_unreachable(request).await.is_ok(), seconds())
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unreachable_node_gets_time_to_return() {
        let no_route = || client::Error::Unreachable { endpoint: "n2".into(), reason: "x".into() };
        assert_eq!(outcome(3, no_route).await, (true, 3));
        assert_eq!(outcome(60, no_route).await, (false, 20));
        let refusal = || client::Error::refused(ErrorCode::NoSuchRoute, "x");
        assert_eq!(outcome(3, refusal).await, (false, 0));
    }
}
