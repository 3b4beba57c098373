//! Finds unconfigured machines, and gives them or nodes in maintenance mode their credentials.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::paths::STRANGERS;
use client::strangers::{self, ADOPT_PATH, CARD_PATH, Card};
use client::types::{Adopt, AdoptAnswer, Node, Nodes};
use client::{Endpoint, routes};
use compact::BTreeMap;
use hyper::Method;
use identity::pinned::{self, Fingerprint};
use identity::transfer::files_of;
use setup::config::GOSSIP_PORT;

use crate::node;
use ops_context::context::{Context, LOCAL_SOCKET, Target, parse_address};

/// The number of seed nodes given to an adopted machine.
const JOIN_MAX: usize = 8;

/// What an adopted machine becomes.
pub struct Adoption<'a> {
    /// The node's new name.
    pub name: &'a str,
    /// Its labels, as `KEY=VALUE`.
    pub labels: &'a [String],
    /// How long to wait until it is up.
    pub timeout_s: u64,
}

/// An unconfigured machine.
pub struct Machine<'a> {
    /// Its address, with or without a port.
    pub address: &'a str,
    /// The fingerprint on its console.
    pub fingerprint: &'a str,
    /// Additional seed addresses for it.
    pub join: &'a [String],
    /// Whether to connect from this machine instead of through a node.
    pub here: bool,
}

/// The result of an adoption.
pub struct Outcome {
    /// The machine's answer.
    pub answer: AdoptAnswer,
    /// Whether the flock saw the node come up; false if no flock is running.
    pub is_up: bool,
}

/// Searches for unconfigured machines in the networks of a node or, with `here`, of this machine.
pub async fn search(target: &Target, here: bool) -> Result<Vec<Card>> {
    if here {
        let found = strangers::search().await;
        return found.context("cannot search this machine's networks for unconfigured machines");
    }
    let context = Context::find(target)
        .context("no node is available to search for unconfigured machines; pass --here to search from this machine")?;
    Ok(context.endpoint.get(STRANGERS).await?)
}

/// Adopts the node in maintenance mode that is named `current`.
pub async fn in_maintenance(
    context: &Context,
    current: &str,
    new: &Adoption<'_>,
) -> Result<Outcome> {
    let labels = node::labels(new.labels)?;
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    if new.name != current {
        node::is_free(&nodes, new.name)?;
    }
    let files = issue(&context.bundle()?, new.name)?;
    let given = Adopt { name: new.name.into(), labels, join: Vec::new(), files };
    let answer: AdoptAnswer =
        node::call(context, current, Method::POST, &routes::adopt(), &given).await?;
    // A node's record arrives shortly after its membership.
    let up = |n: &Node| n.state == "alive" && !n.version.is_empty() && !node::in_maintenance(n);
    match node::until(context, new.name, Duration::from_secs(new.timeout_s), up).await? {
        Some(_) => Ok(Outcome { answer, is_up: true }),
        None => bail!(
            "{current} was adopted as {} ({}), but is not up after {} s; see `quelea node ls -o wide`",
            new.name,
            answer.kept,
            new.timeout_s
        ),
    }
}

/// Issues node credentials, like `quelea node init`, without writing them to this machine's disk.
pub(crate) fn issue(bundle: &Bundle, name: &str) -> Result<BTreeMap<String, String>> {
    let dir = std::path::Path::new("/dev/shm").join(format!("quelea-{}", std::process::id()));
    let issued = bundle.issue_node(name, &dir).and_then(|()| files_of(&dir));
    let removed = fstree::remove(&dir);
    let files = issued.with_context(|| format!("cannot issue credentials for {name}"))?;
    removed.with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(files)
}

/// Returns the running flock to adopt into: the one named, or this machine's. Never a dev flock.
fn flock(target: &Target) -> Result<Option<Context>> {
    let own = Path::new(LOCAL_SOCKET).exists();
    if target.node.is_none() && !own { Ok(None) } else { Context::find(target).map(Some) }
}

/// Adopts an unconfigured machine.
pub async fn unconfigured(
    target: &Target,
    machine: &Machine<'_>,
    new: &Adoption<'_>,
) -> Result<Outcome> {
    let Machine { address, fingerprint, join, here } = *machine;
    let fingerprint = Fingerprint::parse(fingerprint).with_context(|| {
        format!(
            "{fingerprint:?} is not a valid fingerprint: expected the 32 hex digits from the machine's console"
        )
    })?;
    let addr = parse_address(address)?;
    let labels = node::labels(new.labels)?;
    let context = flock(target)?;
    let bundle = match (&context, &target.flock) {
        (Some(context), _) => context.bundle()?,
        (None, Some(dir)) => Bundle::open(dir)
            .with_context(|| format!("{} is not a directory with a flock's keys", dir.display()))?,
        (None, None) => bail!(
            "no flock selected: pass its bundle with --flock DIR and, if it is running, one of its nodes with --node"
        ),
    };
    let mut join = join.iter().map(|text| gossip(text)).collect::<Result<Vec<_>>>()?;
    if let Some(context) = &context {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        node::is_free(&nodes, new.name)?;
        let alive = nodes.nodes.iter().filter(|n| n.state == "alive");
        join.extend(alive.filter_map(|n| n.address.parse::<SocketAddr>().ok()));
    }
    join.truncate(JOIN_MAX);
    let through = match &context {
        Some(context) if !here => {
            // The node proxies only to machines that answered its search.
            let _: Vec<Card> = context.endpoint.get(STRANGERS).await?;
            Some(Box::new(context.endpoint.clone()))
        }
        _ => None,
    };
    let machine = Endpoint::Stranger { addr, tls: pinned::tls(fingerprint)?, through };
    // Nothing is sent until the machine has proved that it holds the key.
    let card: Card = machine.get(CARD_PATH).await.with_context(|| {
        format!("{addr} is not a machine waiting for adoption with fingerprint {fingerprint}: compare with its console")
    })?;
    let files = issue(&bundle, new.name)?;
    let given = Adopt { name: new.name.into(), labels, join, files };
    let answer: AdoptAnswer = machine.post(ADOPT_PATH, &given).await?;
    let Some(context) = context else { return Ok(Outcome { answer, is_up: false }) };
    let timeout = Duration::from_secs(new.timeout_s);
    let up = |n: &Node| n.state == "alive" && !n.version.is_empty();
    match node::until(&context, new.name, timeout, up).await? {
        Some(_) => Ok(Outcome { answer, is_up: true }),
        None => bail!(
            "the machine {} was adopted as {} ({}), but is not up after {} s; see its console and `quelea node ls -o wide`",
            card.mac,
            new.name,
            answer.kept,
            new.timeout_s
        ),
    }
}

fn gossip(text: &str) -> Result<SocketAddr> {
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    let ip = text.parse().with_context(|| format!("--join {text:?} is not an address"))?;
    Ok(SocketAddr::new(ip, GOSSIP_PORT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_to_join_have_a_port_or_the_usual_one() {
        assert_eq!(gossip("10.0.0.1").unwrap(), "10.0.0.1:7400".parse().unwrap());
        assert_eq!(gossip("[fd00::1]:9").unwrap(), "[fd00::1]:9".parse().unwrap());
        assert!(gossip("n1").is_err());
    }
}
