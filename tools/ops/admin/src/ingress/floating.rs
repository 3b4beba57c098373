//! Floating addresses, as the nodes report them.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{Node, Nodes};
use records::IngressSettings;
use serde::Serialize;

use ops_context::context::Context;

const ADDRESSES_MAX: usize = 16;
/// How long a new address may take to get a holder.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(30);
/// BIRD's image has to reach the nodes first.
const BGP_TIMEOUT: Duration = Duration::from_secs(90);
/// A handover takes about two seconds.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Serialize)]
pub struct FloatingAddress {
    pub address: String,
    /// The live nodes that hold it: one, except during a move or with BGP.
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
        let mut own = own.into_iter().chain(node.other_addresses);
        if let Some(ip) = own.find(|ip| addresses.contains(ip)) {
            bail!("--address: {ip} is the address of node {}; choose a free one", node.name);
        }
    }
    Ok(())
}

/// Why no node announces an address. `None` while sessions are being opened.
fn bgp_problem(ip: IpAddr, live: &[&Node]) -> Option<String> {
    let speakers =
        Vec::from_iter(live.iter().filter(|it| it.labels.contains_key(records::bgp::LABEL)));
    if speakers.is_empty() {
        let advice = "set them, as with `quelea node set all bgp.peers=gateway`";
        return Some(format!("no node has BGP peers to announce {ip} to; {advice}"));
    }
    let lost = |node: &&&Node| {
        let condition = node.condition_details.iter().find(|it| it.reason == "BgpSessionDown")?;
        Some(format!("{}: {}", node.name, condition.message))
    };
    speakers.iter().map(lost).collect::<Option<Vec<_>>>()?.into_iter().next()
}

fn describe(ip: IpAddr, uses_bgp: bool, nodes: &[Node]) -> FloatingAddress {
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
    let off_link = match is_off_link {
        true if uses_bgp => bgp_problem(ip, &Vec::from_iter(live())),
        true => Some(format!(
            "no node has an interface in the subnet of {address}; choose an address in the nodes' \
             subnet, or set --bgp or --address-hook for a routed one"
        )),
        false => None,
    };
    let (holders, standby) = (with_role("holder"), with_role("standby"));
    FloatingAddress { holders, standby, problem: failure.or(off_link).unwrap_or_default(), address }
}

/// The state of the addresses of these settings.
pub async fn list(context: &Context, settings: &IngressSettings) -> Result<Vec<FloatingAddress>> {
    let nodes = nodes(context).await?;
    Ok(settings.addresses.iter().map(|ip| describe(*ip, settings.bgp, &nodes)).collect())
}

/// Waits until a draining node has handed its addresses over, and warns of those that it keeps.
pub(crate) async fn await_handover(context: &Context, name: &str) -> Result<()> {
    let start = Instant::now();
    loop {
        let nodes = nodes(context).await?;
        let own = nodes.iter().filter(|node| node.name == name).flat_map(|it| it.floating.keys());
        // Whether BGP is on matters only for `problem`.
        let all = own.filter_map(|ip| Some(describe(ip.parse().ok()?, false, &nodes)));
        let held = Vec::from_iter(all.filter(|it| it.holders.iter().any(|node| node == name)));
        let can_move = |it: &FloatingAddress| it.holders.len() + it.standby.len() > 1;
        if !held.iter().any(can_move) || start.elapsed() > HANDOVER_TIMEOUT {
            for FloatingAddress { address, .. } in held {
                context.reporter().warn(&format!(
                    "node {name} keeps the floating address {address}, because no other node has \
                     taken it; see `quelea ingress addresses`"
                ));
            }
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until each address has a holder.
///
/// # Errors
/// An address is in use or on no node's link, or no node takes it in time.
pub(super) async fn await_holders(context: &Context, settings: &IngressSettings) -> Result<()> {
    let start = Instant::now();
    let timeout = if settings.bgp { BGP_TIMEOUT } else { HOLDER_TIMEOUT };
    if settings.bgp {
        let seconds = timeout.as_secs();
        context.note(format!("waiting up to {seconds} s for a BGP session of each IP version"));
    }
    loop {
        tokio::time::sleep(POLL).await;
        let all = list(context, settings).await?;
        if let Some(failed) = all.iter().find(|it| !it.problem.is_empty()) {
            bail!("{}", failed.problem);
        }
        let Some(vacant) = all.iter().find(|it| it.holders.is_empty()) else {
            for FloatingAddress { address, holders, .. } in &all {
                context.note(match settings.bgp {
                    true => format!("{address} is announced by {}", holders.join(", ")),
                    false => format!("{} holds {address}", holders[0]),
                });
            }
            return Ok(());
        };
        let advice = match settings.bgp {
            true => "each address needs `bgp.peers` of its IP version",
            false => "if nodes run an older version, run `quelea node upgrade --all` first",
        };
        ensure!(
            start.elapsed() < timeout,
            "no node has taken {} within {} s; {advice}",
            vacant.address,
            timeout.as_secs()
        );
    }
}
