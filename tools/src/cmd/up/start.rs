//! Starts the nodes and waits until they know each other.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::Endpoint;
use client::routes;
use client::types::{Node, Nodes};
use setup::service;
use setup::service::plan::Service;
use tokio::runtime::Runtime;

use super::{Files, Machine, on_all, renew};
use crate::flocks::Hosts;

/// How long the nodes may take to find each other.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Prints the service's state and last log lines.
const LOG: &str = "\
printf -- '--- quelea\\n'
systemctl is-active quelea.service
journalctl -u quelea.service -n 4 -o cat --no-pager
";

/// Starts new nodes in parallel, then restarts running ones one at a time.
pub(super) fn all(
    runtime: &Runtime,
    bundle: &Path,
    machines: &[Machine],
    hosts: &Hosts,
    files: &Files,
) -> Result<()> {
    let (serving, new): (Vec<&Machine>, Vec<&Machine>) = machines
        .iter()
        .filter(|machine| machine.plan.service != Service::Keep)
        .partition(|machine| machine.facts.active && !machine.plan.credentials);
    let start = |machine: &&Machine| machine.ssh.script(service::START).map(drop);
    on_all(new.iter().copied(), |machine| machine.ssh.host.clone(), start)?;
    for machine in serving {
        if machine.needs_upgrade() {
            renew::one(runtime, bundle, machine, hosts, files)?;
        } else {
            on_all([machine].into_iter(), |machine| machine.ssh.host.clone(), start)?;
            wait(runtime, bundle, &[machine], hosts)?;
        }
    }
    wait(runtime, bundle, &machines.iter().collect::<Vec<_>>(), hosts)
}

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
            let seen = runtime.block_on(nodes(bundle, machine));
            if let Err(reason) = seen.and_then(|nodes| knows(&nodes, &names, &others)) {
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
                    "{} ({}) {reason}; its service:\n    {}",
                    machine.host.name,
                    machine.ssh.host,
                    log.trim().replace('\n', "\n    ")
                )
            });
            bail!(
                "after {} s not all nodes know each other; the same command waits again:\n  {}",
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

/// Requests the member list from one node.
async fn nodes(bundle: &Path, machine: &Machine) -> Result<Vec<Node>, String> {
    let host = &machine.host;
    let addr = host.reach().ok_or_else(|| {
        format!("does not answer at {}, TCP 7402: is a firewall blocking it?", host.address)
    })?;
    let tls = identity::tls::client(bundle, "operator").map_err(|error| error.to_string())?;
    let endpoint = Endpoint::Https { addr, node: host.name.clone(), tls };
    let nodes: Nodes = endpoint.get(&routes::nodes()).await.map_err(|error| error.to_string())?;
    Ok(nodes.nodes)
}

/// Checks that a member list has all of `names`, and one of `others` if that is not empty.
fn knows(seen: &[Node], names: &BTreeSet<&str>, others: &BTreeSet<&str>) -> Result<(), String> {
    const FIREWALL: &str = "are UDP 7400 and 7401 and TCP 7402 open between the machines?";
    let is_up = |name: &str| {
        seen.iter()
            .any(|node| node.name == name && node.state == "alive" && !node.prefix.is_empty())
    };
    let missing: Vec<&str> = names.iter().copied().filter(|name| !is_up(name)).collect();
    if !missing.is_empty() {
        return Err(format!("does not see {}: {FIREWALL}", missing.join(", ")));
    }
    if !others.is_empty() && !others.iter().any(|name| is_up(name)) {
        return Err(format!("sees none of the flock's existing nodes: {FIREWALL}"));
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
        assert!(knows(&seen, &set(&["a", "b"]), &set(&[])).unwrap_err().contains("see b:"));
        assert!(knows(&seen, &set(&["a"]), &set(&["c"])).unwrap_err().contains("existing nodes"));
        assert_eq!(knows(&seen[..1], &set(&["a"]), &set(&["a", "c"])), Ok(()));
    }
}
