//! Unconfigured machines: `strangers` finds them, and `adopt ADDRESS --fingerprint F` makes one a
//! node.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::Endpoint;
use client::paths::STRANGERS;
use client::routes;
use client::strangers::{self, Card};
use client::strangers::{ADOPT_PATH, CARD_PATH};
use client::types::{Adopt, AdoptAnswer, Node, Nodes};
use identity::pinned::{self, Fingerprint};
use setup::config::GOSSIP_PORT;

use crate::cli::{self, Format, Global};
use crate::cmd::node;
use crate::context::{Context, parse_address};
use crate::output::{self, Column, column, wide};

/// The number of seed nodes given to an adopted machine.
const JOIN_MAX: usize = 8;

const COLUMNS: &[Column<Card>] = &[
    column("ADDRESS", |c| c.address.clone()),
    column("MAC", |c| c.mac.clone()),
    column("FINGERPRINT", |c| c.fingerprint.clone()),
    column("CPUS", |c| c.cpus.to_string()),
    column("MEMORY", |c| output::bytes(c.memory_mib << 20)),
    column("DISKS", |c| c.disks.to_string()),
    wide("UUID", |c| c.uuid.clone()),
    wide("KERNEL", |c| c.kernel.clone()),
    wide("VERSION", |c| c.version.clone()),
];

/// `quelea strangers`.
pub(crate) async fn list(global: &Global, args: &cli::Strangers) -> Result<()> {
    let found: Vec<Card> = if args.here {
        strangers::search().await.context("cannot search from this machine")?
    } else {
        let context = Context::find(global)
            .context("no node to search from; pass --here to search from this machine")?;
        context.endpoint.get(STRANGERS).await?
    };
    output::list(global.output, &found, COLUMNS, |c| c.address.clone())
}

/// Returns the running flock to adopt into: the one named, or this machine's. Never a dev flock.
fn flock(global: &Global) -> Result<Option<Context>> {
    let own = Path::new(crate::context::LOCAL_SOCKET).exists();
    if global.node.is_none() && !own { Ok(None) } else { Context::find(global).map(Some) }
}

/// `quelea adopt ADDRESS --fingerprint F`.
pub(crate) async fn adopt(global: &Global, args: &cli::Adopt, fingerprint: &str) -> Result<()> {
    let fingerprint = Fingerprint::parse(fingerprint).with_context(|| {
        format!(
            "{fingerprint:?} is no fingerprint: expected the 32 hex digits from the machine's console"
        )
    })?;
    let addr = parse_address(&args.target)?;
    let labels = node::labels(&args.labels)?;
    let context = flock(global)?;
    let bundle = match (&context, &global.flock) {
        (Some(context), _) => context.bundle()?,
        (None, Some(dir)) => {
            Bundle::open(dir).with_context(|| format!("{} is not a flock bundle", dir.display()))?
        }
        (None, None) => bail!(
            "no flock selected: pass its bundle with --flock DIR and, if it is running, one of its nodes with --node"
        ),
    };
    let mut join = args.join.iter().map(|text| gossip(text)).collect::<Result<Vec<_>>>()?;
    if let Some(context) = &context {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        node::is_free(&nodes, &args.name)?;
        let alive = nodes.nodes.iter().filter(|n| n.state == "alive");
        join.extend(alive.filter_map(|n| n.address.parse::<SocketAddr>().ok()));
    }
    join.truncate(JOIN_MAX);
    let through = match &context {
        Some(context) if !args.here => {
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
    let files = node::issue(&bundle, &args.name)?;
    let given = Adopt { name: args.name.clone(), labels, join, files };
    let answer: AdoptAnswer = machine.post(ADOPT_PATH, &given).await?;
    let Some(context) = context else {
        return node::print_result(
            global.output,
            &args.name,
            &format!("is adopted; {}", answer.kept),
            &answer,
        );
    };
    let timeout = Duration::from_secs(args.timeout);
    let up = |n: &Node| n.state == "alive" && !n.version.is_empty();
    match node::until(&context, &args.name, timeout, up).await? {
        Some(_) => {
            let message = format!("is up; {}", answer.kept);
            node::print_result(global.output, &args.name, &message, &answer)
        }
        None => bail!(
            "the machine {} was adopted as {} ({}), but is not up after {} s; see its console and `quelea nodes -o wide`",
            card.mac,
            args.name,
            answer.kept,
            args.timeout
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

/// `quelea adopt`: of an unconfigured machine with `--fingerprint`, otherwise of a node.
pub(crate) async fn adopt_any(global: &Global, args: &cli::Adopt, format: Format) -> Result<()> {
    match &args.fingerprint {
        Some(fingerprint) => adopt(global, args, fingerprint).await,
        None => node::adopt(&Context::find(global)?, format, args).await,
    }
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
