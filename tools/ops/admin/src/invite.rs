//! Makes a command that joins another machine to the flock, without SSH.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use client::routes;
use client::types::{GossipKeys, Node, Nodes};
use hyper::Method;
use identity::base64;
use identity::rotation::Ring;
use identity::tls::curl_pin;

use crate::node::{self, is_free};
use ops_context::context::Context;

/// How many nodes the command names; one of them has to be reachable.
const NODES_MAX: usize = 2;
/// The addresses of each.
const ADDRESSES_MAX: usize = 4;

/// A node that the new machine can contact.
struct Seed {
    addr: SocketAddr,
    public: [u8; 32],
}

/// The one-time join command of a new node, in two forms.
pub struct Invitation {
    /// The end of its validity.
    pub expires_ms: u64,
    /// The command for any machine with `curl`.
    pub by_curl: String,
    /// The command for a machine that has the Quelea package.
    pub installed: String,
}

/// Issues an invitation for the node `name`. `labels` are `KEY=VALUE`.
pub async fn invite(
    context: &Context,
    name: &str,
    labels: &[String],
    valid_ms: u64,
) -> Result<Invitation> {
    let labels = node::labels(labels)?;
    records::check_labels(&labels)?;
    let bundle = context.issuer().await?;
    let known: Nodes = context.endpoint.get(&routes::nodes()).await?;
    is_free(&known, name)?;
    let trust = context.trust().await?;
    let seed = |node: &Node| {
        let public = trust.node(&node.name)?.public.try_into().ok()?;
        let addresses = node.api_addresses().into_iter().take(ADDRESSES_MAX);
        Some(Vec::from_iter(addresses.map(|addr| Seed { addr, public })))
            .filter(|it| !it.is_empty())
    };
    let mut nodes = Vec::from_iter(known.nodes.iter().filter(|node| node.state == "alive"));
    nodes.sort_by_key(|node| (node.is_outbound_only(), node.name != known.answered_by));
    let seeds = Vec::from_iter(nodes.into_iter().filter_map(seed).take(NODES_MAX).flatten());
    ensure!(!seeds.is_empty(), "no node has announced its API address yet: try again");
    let invited = if bundle.authority().is_ok() {
        bundle.invite(name, labels, valid_ms)?
    } else {
        let path = routes::recover_keys();
        let keys: GossipKeys = context.endpoint.json(Method::POST, &path, client::empty()).await?;
        bundle.invite_with(name, labels, valid_ms, &Ring::from_text(&keys.ring)?)?
    };
    let half = base64::encode_url(&invited.half);
    let by_curl = by_curl(&seeds, &invited.ticket, &half);
    let installed = installed(&seeds, &invited.ticket, &half);
    Ok(Invitation { expires_ms: invited.expires_ms, by_curl, installed })
}

/// The command for any machine. `curl` pins the nodes' public keys. The secret half of the invite
/// is passed in the environment, so `curl` does not send it.
fn by_curl(seeds: &[Seed], ticket: &str, half: &str) -> String {
    let mut pins = Vec::from_iter(seeds.iter().map(|seed| curl_pin(&seed.public)));
    pins.dedup();
    let curl = |host: &str| {
        let pins = pins.join(";");
        format!(
            "curl -sSk --connect-timeout 5 --pinnedpubkey '{pins}' 'https://{host}/join/{ticket}'"
        )
    };
    let addrs = Vec::from_iter(seeds.iter().map(|seed| seed.addr.to_string()));
    let download = match addrs.as_slice() {
        [one] => curl(one),
        // `curl` expands braces, but not with IPv6 addresses in them, and tries every address.
        _ if seeds.len() == pins.len() && seeds.iter().all(|seed| seed.addr.is_ipv4()) => {
            curl(&format!("{{{}}}", addrs.join(",")))
        }
        _ => format!("for a in '{}'; do {} && break; done", addrs.join("' '"), curl("'\"$a\"'")),
    };
    format!("{download} | QUELEA_INVITE={half} sh")
}

fn installed(seeds: &[Seed], ticket: &str, half: &str) -> String {
    let seed = |seed: &Seed| format!(" {}@{}", base64::encode_url(&seed.public), seed.addr);
    let seeds: String = seeds.iter().map(seed).collect();
    format!("QUELEA_INVITE={half} quelead join {ticket}{seeds}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_names_two_nodes_and_their_keys() {
        let seed = |addr: &str, key| Seed { addr: addr.parse().unwrap(), public: [key; 32] };
        let seeds = [seed("10.0.0.1:7402", 1), seed("10.0.0.2:7402", 2)];
        let line = by_curl(&seeds, "TICKET", "HALF");
        assert!(line.contains("'https://{10.0.0.1:7402,10.0.0.2:7402}/join/TICKET'"), "{line}");
        assert_eq!(line.matches("sha256//").count(), 2);
        assert!(line.ends_with("| QUELEA_INVITE=HALF sh"));
        let line = by_curl(&[seed("[fd00::1]:7402", 1), seed("10.0.0.2:1", 1)], "T", "H");
        assert!(line.starts_with("for a in '[fd00::1]:7402' '10.0.0.2:1'; do curl"), "{line}");
        assert_eq!(line.matches("sha256//").count(), 1);
        assert_eq!(installed(&seeds, "T", "H").matches("@10.0.0.").count(), 2);
    }
}
