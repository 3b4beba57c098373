//! Waits until nodes know each other.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::Endpoint;
use client::routes;
use client::types::{NetCheck, Node, Nodes};
use compact::BTreeSet;
use setup::config::GOSSIP_PORT;
use tokio::runtime::Runtime;

use super::Machine;
use ops_context::flocks::{self, Host, Hosts};

/// How long the nodes may take to find each other.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Prints the service's state and last log lines.
const LOG: &str = "\
printf -- '--- quelea\\n'
systemctl is-active quelea.service
journalctl -u quelea.service -n 4 -o cat --no-pager
";

/// Why a node is not ready yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum NotReady {
    #[error("the node does not answer at {0}, TCP 7402: check that no firewall blocks that port")]
    Unreachable(IpAddr),
    #[error("the node does not see {}: {}", .0.join(", "), FIREWALL)]
    MissingPeers(Vec<String>),
    #[error("the node sees none of the flock's existing nodes: {}", FIREWALL)]
    Isolated,
    #[error("{}: {}", .0.join("; "), FIREWALL)]
    Closed(Vec<String>),
}

const FIREWALL: &str = "check that UDP 7400 and 7401 and TCP 7402 are open between the machines; `quelea flock doctor HOST...` tries them";

/// Waits until each of these nodes knows the others.
pub(super) fn wait(
    runtime: &Runtime,
    bundle: &Path,
    machines: &[&Machine],
    hosts: &Hosts,
) -> Result<()> {
    let names: BTreeSet<&str> = machines.iter().map(|machine| machine.host.name.as_str()).collect();
    // Only new nodes have to show that they reach the existing flock.
    let is_new = machines.iter().all(|machine| machine.plan.credentials);
    let known = hosts.nodes.iter().map(|host| host.name.as_str());
    let others: BTreeSet<&str> = known.filter(|name| is_new && !names.contains(name)).collect();
    let started = Instant::now();
    let mut waiting: Vec<&Machine> = machines.to_vec();
    loop {
        let mut reasons = Vec::new();
        for machine in std::mem::take(&mut waiting) {
            if let Err(reason) = runtime.block_on(check(bundle, &machine.host, &names, &others)) {
                waiting.push(machine);
                reasons.push(reason);
            }
        }
        if waiting.is_empty() {
            return Ok(());
        }
        if started.elapsed() > READY_TIMEOUT {
            let details = waiting.iter().zip(&reasons).map(|(machine, reason)| {
                let log = machine.ssh.script(LOG).unwrap_or_else(|error| format!("{error:#}"));
                format!(
                    "{} ({}): {reason:#}; log of quelea.service:\n    {}",
                    machine.host.name,
                    machine.ssh.host,
                    log.trim().replace('\n', "\n    ")
                )
            });
            bail!(
                "after {} s not all nodes have discovered each other; repeat the command to keep waiting:\n  {}",
                READY_TIMEOUT.as_secs(),
                details.collect::<Vec<_>>().join("\n  ")
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits briefly until the node whose list is printed knows the new nodes too.
pub(super) async fn seen_by(endpoint: &Endpoint, machines: &[Machine]) {
    const ATTEMPTS: usize = 20;
    let names = machines.iter().map(|machine| machine.host.name.as_str()).collect();
    for _ in 0..ATTEMPTS {
        let seen = endpoint.get::<Nodes>(&routes::nodes()).await;
        if seen.is_ok_and(|seen| knows(&seen.nodes, &names, &BTreeSet::new()).is_ok()) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gives the new machines' addresses to the flock's nodes, which NAT may hide from them. The other
/// nodes learn of them from any one that gets through.
pub(super) fn introduce(runtime: &Runtime, bundle: &Path, machines: &[Machine], hosts: &Hosts) {
    let new = Vec::from_iter(machines.iter().filter(|it| it.plan.credentials).map(|it| &it.host));
    let seeds = new.iter().flat_map(|host| host.seeds());
    let seeds = Vec::from_iter(seeds.map(|ip| SocketAddr::new(ip, GOSSIP_PORT)));
    let old = Vec::from_iter(hosts.nodes.iter().filter(|it| !new.contains(it)));
    if let Some((node, addr)) = flocks::first_answer(&old).filter(|_| !seeds.is_empty())
        && let Ok(tls) = identity::tls::client(bundle, "operator")
    {
        let endpoint = Endpoint::Https { addr, node: node.to_owned(), tls };
        // Most new nodes reach the flock anyway, and the others are reported.
        let _ = runtime.block_on(endpoint.post::<()>(&routes::net_seeds(), &seeds));
    }
}

/// Checks that a node knows the others, and that all ports work between it and one of them.
async fn check(
    bundle: &Path,
    host: &Host,
    names: &BTreeSet<&str>,
    others: &BTreeSet<&str>,
) -> Result<()> {
    let shown = host.translated.first().unwrap_or(&host.address);
    let addr = host.reach().ok_or(NotReady::Unreachable(*shown))?;
    let tls = identity::tls::client(bundle, "operator")?;
    let endpoint = Endpoint::Https { addr, node: host.name.clone(), tls };
    let nodes: Nodes = endpoint.get(&routes::nodes()).await?;
    // The last node of a flock has nobody to try.
    if names.len() + others.len() > 1 {
        let NetCheck { problems } = match endpoint.post(&routes::net_check(), &()).await {
            // An earlier build.
            Err(error) if error.code() == Some(client::ErrorCode::NoSuchRoute) => {
                NetCheck::default()
            }
            checked => checked?,
        };
        if !problems.is_empty() {
            return Err(NotReady::Closed(problems).into());
        }
    }
    Ok(knows(&nodes.nodes, names, others)?)
}

/// Checks that a member list has all of `names`, and one of `others` if that is not empty.
fn knows(seen: &[Node], names: &BTreeSet<&str>, others: &BTreeSet<&str>) -> Result<(), NotReady> {
    let is_up = |name: &str| {
        seen.iter()
            .any(|node| node.name == name && node.state == "alive" && !node.prefix.is_empty())
    };
    let missing: Vec<String> =
        names.iter().copied().filter(|name| !is_up(name)).map(str::to_owned).collect();
    if !missing.is_empty() {
        return Err(NotReady::MissingPeers(missing));
    }
    if !others.is_empty() && !others.iter().any(|name| is_up(name)) {
        return Err(NotReady::Isolated);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_once_it_knows_the_new_nodes_and_an_old_one() {
        let node = |name: &str, state: &str, prefix: &str| Node {
            name: name.into(),
            state: state.into(),
            prefix: prefix.into(),
            ..Node::default()
        };
        let seen =
            [node("a", "alive", "10.98.1.0/24"), node("b", "alive", ""), node("c", "dead", "x")];
        let set = |names: &[&'static str]| names.iter().copied().collect::<BTreeSet<&str>>();
        assert_eq!(knows(&seen, &set(&["a"]), &set(&[])), Ok(()));
        let missing = NotReady::MissingPeers(vec!["b".into()]);
        assert_eq!(knows(&seen, &set(&["a", "b"]), &set(&[])), Err(missing));
        assert_eq!(knows(&seen, &set(&["a"]), &set(&["c"])), Err(NotReady::Isolated));
        assert_eq!(knows(&seen[..1], &set(&["a"]), &set(&["a", "c"])), Ok(()));
    }
}
