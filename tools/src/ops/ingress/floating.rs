//! Floating addresses, as the nodes report them.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{Node, Nodes};
use serde::Serialize;

use crate::ops::context::Context;

const ADDRESSES_MAX: usize = 16;
/// How long a new address may take to get a holder.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Serialize)]
pub struct FloatingAddress {
    pub address: String,
    /// The live nodes that hold it: one, except during a move.
    pub holders: Vec<String>,
    /// The live nodes that could take it over.
    pub standby: Vec<String>,
    /// Empty if there is none.
    pub problem: String,
}

/// Parses the values of `--address`.
pub(super) fn parse(texts: &[String]) -> Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for text in texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
        let ip = text.parse::<IpAddr>().ok().with_context(|| {
            format!("--address: {text:?} is not an IP address; write one like 10.0.0.50, without a prefix length")
        })?;
        let ip = ip.to_canonical();
        let is_local = match ip {
            IpAddr::V4(ip) => ip.is_broadcast() || ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        ensure!(
            !(is_local || ip.is_loopback() || ip.is_multicast() || ip.is_unspecified()),
            "--address: {ip} cannot be a floating address; choose a free one in the nodes' subnet"
        );
        addresses.extend(Some(ip).filter(|ip| !addresses.contains(ip)));
    }
    ensure!(addresses.len() <= ADDRESSES_MAX, "--address takes at most {ADDRESSES_MAX} addresses");
    Ok(addresses)
}

async fn nodes(context: &Context) -> Result<Vec<Node>> {
    Ok(context.endpoint.get::<Nodes>(&routes::nodes()).await?.nodes)
}

/// Refuses a node's own address. While that node is down, no probe would find it in use.
pub(super) async fn check(context: &Context, addresses: &[IpAddr]) -> Result<()> {
    for node in nodes(context).await? {
        let own = node.address.parse().ok().map(|address: SocketAddr| address.ip());
        if let Some(ip) = own.filter(|ip| addresses.contains(ip)) {
            bail!("--address: {ip} is the address of node {}; choose a free one", node.name);
        }
    }
    Ok(())
}

fn describe(ip: IpAddr, nodes: &[Node]) -> FloatingAddress {
    let address = ip.to_string();
    let live = || nodes.iter().filter(|node| matches!(&*node.state, "alive" | "suspect"));
    let with_role = |role: &str| {
        let has_role = |node: &&Node| node.floating.get(&address).is_some_and(|own| own == role);
        Vec::from_iter(live().filter(has_role).map(|node| node.name.clone()))
    };
    let failure = live().find_map(|node| {
        let mut all =
            node.condition_details.iter().filter(|it| it.reason == "FloatingAddressFailed");
        let condition = all.find(|it| it.message.contains(&format!(" {address}: ")))?;
        Some(format!("{}: {}", node.name, condition.message))
    });
    let is_off_link = with_role("off-link").len() == live().count();
    let off_link = is_off_link.then(|| {
        format!(
            "no node has an interface in the subnet of {address}; choose an address in the nodes' \
             subnet, or set --address-hook for one that a provider routes"
        )
    });
    let (holders, standby) = (with_role("holder"), with_role("standby"));
    FloatingAddress { holders, standby, problem: failure.or(off_link).unwrap_or_default(), address }
}

/// The state of these addresses.
pub async fn list(context: &Context, addresses: &[IpAddr]) -> Result<Vec<FloatingAddress>> {
    let nodes = nodes(context).await?;
    Ok(addresses.iter().map(|ip| describe(*ip, &nodes)).collect())
}

/// Waits until each address has a holder.
///
/// # Errors
/// An address is in use or on no node's link, or no node takes it in time.
pub(super) async fn await_holders(context: &Context, addresses: &[IpAddr]) -> Result<()> {
    let start = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        let all = list(context, addresses).await?;
        if let Some(failed) = all.iter().find(|it| !it.problem.is_empty()) {
            bail!("{}", failed.problem);
        }
        let Some(vacant) = all.iter().find(|it| it.holders.is_empty()) else {
            all.iter()
                .for_each(|it| context.note(format!("{} holds {}", it.holders[0], it.address)));
            return Ok(());
        };
        ensure!(
            start.elapsed() < HOLDER_TIMEOUT,
            "no node has taken {} within {} s; if nodes run an older version, run `quelea node \
             upgrade --all` first",
            vacant.address,
            HOLDER_TIMEOUT.as_secs()
        );
    }
}
