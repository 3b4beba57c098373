//! Published ports: applies the allocation of [`wiring::ports`] to firewall and ingress, and
//! reports the ports that apps did not get.

use std::fmt::Display;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use client::types::PublishedPort;
use compact::{BTreeMap, BTreeSet};
use events::{Condition, ConditionReason};
use netshim::listening::InUse;
use netshim::nft;
use pods::worker::Job;
use sched::NodeRecord;
use sched::spec::Publish;
use setup::config::{DEV_PORTS_FILE, DevPorts};
use wiring::ports::{Allocation, Conflicts, FirewallFailure, allocate};

use super::{Edge, Services, ingress};
use crate::node::cluster::AppKey;
use crate::node::{Cluster, LocalPods, Network, Outbox, tenancy};

/// Apps, and ports of each, that the condition lists. It is gossiped to every node.
const NAMED_MAX: usize = 5;
/// A longer condition is truncated, because a node's record is bounded.
const CONDITION_BYTES_MAX: usize = 1200;
/// Separates an app from its errors in the condition. Released nodes split the message at it.
const SEPARATOR: &str = " is not reached by this node: ";

impl Services {
    /// Opens the ports that apps own on this node, and closes the others.
    pub(super) fn update_ports(&mut self, cluster: &Cluster, pods: &LocalPods, out: &mut Outbox) {
        // The end of the running update triggers another.
        if self.firewall.is_busy() {
            return;
        }
        let Some(labels) = cluster.published_labels() else { return };
        let Some(policy) = &self.policy else { return };
        let apps = self.publishing.keys().filter_map(|key| {
            let (key, app) = cluster.apps.get_key_value(key)?;
            Some((key, app.envelope, cluster.sched.spec_of(&key.0, &key.1)?))
        });
        let mut allocation = allocate(apps, &self.publishing, labels, &tenancy::hosts(cluster));
        let copies = cluster.nodes.get(cluster.name()).into_iter().flat_map(|own| &own.replicas);
        copies.for_each(|(_, copy)| allocation.reserve(copy.port));
        super::pool::withdraw_strays(&mut allocation, cluster);
        let Allocation { ports, hosts, mut conflicts } = allocation;
        let mut refusals = policy.refusals.clone();
        refusals.retain(|app, _| cluster.apps.get(app).is_some_and(|it| !it.envelope.stopped));
        let others = [self.firewall.host_conflicts(), self.ingress.failures(), refusals];
        for (app, reasons) in others.into_iter().flatten() {
            conflicts.entry(app).or_default().extend(reasons);
        }
        self.ingress.update(&hosts, policy, cluster, pods, out);
        let (settings, Edge { floating, ipv6, .. }) =
            (ingress::settings(cluster).0, &mut self.edge);
        floating.configure(&settings, self.ingress.is_failing(), cluster);
        if std::mem::replace(&mut ipv6.is_enabled, settings.ipv6) != settings.ipv6 {
            out.republish();
        }
        ipv6.update(&self.firewall, floating.addresses(), policy, cluster, out);
        // A job, because scanning host sockets and updating the kernel each take milliseconds.
        if let Some(rules) = self.firewall.request(cluster.clock.now_us(), ports)
            && let Err(error) = out.submit_job(Job::Publish(rules))
        {
            self.firewall_updated(Err(error), cluster, out);
        }
        if conflicts != self.conflicts {
            if conflicts.is_empty() {
                out.clear_condition(ConditionReason::PortConflict);
            } else {
                out.set_condition(&Condition::PortConflict { conflicts: condition(&conflicts) });
            }
            self.conflicts = conflicts;
            out.republish();
        }
    }

    pub(crate) fn firewall_updated(
        &mut self,
        result: Result<Vec<InUse>, impl Display>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        match self.firewall.complete(cluster.clock.now_us(), result) {
            Some(FirewallFailure { ports, error, retry_s }) => {
                let (ports, error) = (ports as u64, error.to_string());
                let condition = Condition::PortRulesFailed { ports, error, retry_s };
                out.set_condition(&condition);
                out.event("network", condition);
            }
            None => out.clear_condition(ConditionReason::PortRulesFailed),
        }
        if cluster.config.dev
            && let Err(error) = self.tell_supervisor(&cluster.config.run)
        {
            tracing::warn!(%error, "cannot tell `quelea dev` the published ports");
        }
        out.republish();
        self.schedule_update();
    }

    /// `quelea dev` opens the ports on localhost. A file spares an idle node its requests.
    fn tell_supervisor(&self, run: &std::path::Path) -> std::io::Result<()> {
        let open = self.firewall.open().map(|(it, _)| (it.port, it.end_port, it.tcp, it.address));
        let json = serde_json::to_vec(&Vec::<DevPorts>::from_iter(open))?;
        abi::file::replace(&run.join(DEV_PORTS_FILE), &json)
    }

    /// Tells other nodes why apps lack ports here, and the state of floating addresses.
    pub(crate) fn describe(&self, record: &mut NodeRecord) {
        self.edge.floating.describe(record);
        record.ingress_ports = self.ingress.ports();
        let floating = self.edge.floating.addresses();
        // A node with several addresses may send from any.
        let is_used = self.edge.ipv6.is_enabled || !record.reach.local.is_empty();
        let is_needed = |ip: &Ipv6Addr| is_used && !floating.contains(&(*ip).into());
        record.addresses6.retain(is_needed);
        let bytes_max = CONDITION_BYTES_MAX / self.conflicts.len().clamp(1, NAMED_MAX);
        for ((namespace, app), why) in self.conflicts.iter().take(NAMED_MAX) {
            let mut why = why.join("; ");
            why.truncate(why.floor_char_boundary(bytes_max));
            record.port_conflicts.insert(format!("{namespace}/{app}"), why);
        }
    }

    /// The ports that are open on this node.
    pub(crate) fn published(&self, network: &Network) -> Vec<PublishedPort> {
        let protocol = |tcp| if tcp { "tcp" } else { "udp" };
        let shown = |(port, (namespace, app)): &(nft::PortMapping, AppKey)| PublishedPort {
            port: match port.end_port {
                end if end == port.port => format!("{end}/{}", protocol(port.tcp)),
                end => format!("{}-{end}/{}", port.port, protocol(port.tcp)),
            },
            address: port.address.map(|ip| ip.to_string()).unwrap_or_default(),
            app: format!("{namespace}/{app}"),
            to: port.to.1,
        };
        // The firewall also has ports of addresses that the machine may only get later.
        let here = |ip: Ipv4Addr| ip.is_loopback() || network.host_addresses().contains(&ip);
        let open = self.firewall.open().filter(|(port, _)| port.address.is_none_or(here));
        open.map(shown).collect()
    }

    /// Why an app lacks ports on this node.
    pub(crate) fn port_conflicts(&self, namespace: &str, app: &str) -> &[String] {
        self.conflicts.get(&(namespace.to_owned(), app.to_owned())).map_or(&[], Vec::as_slice)
    }

    /// By `NAMESPACE/APP`: the first live node that cannot serve a port or host name of the app,
    /// and its reason.
    pub(crate) fn publish_failures(cluster: &Cluster) -> BTreeMap<String, String> {
        let mut failures = BTreeMap::new();
        for (node, record) in cluster.nodes.iter().filter(|(node, _)| cluster.is_live(node)) {
            for (app, why) in conflicts_of(record) {
                failures.entry(app.to_owned()).or_insert_with(|| format!("{node}: {why}"));
            }
        }
        failures
    }

    /// Lines for `quelea why`: conflicts here, ports that no node publishes, pending certificates,
    /// the errors that other nodes report, and the app's other problems.
    pub(crate) fn explain(&self, namespace: &str, app: &str, cluster: &Cluster) -> Vec<String> {
        let (conflicts, name) = (self.port_conflicts(namespace, app), format!("{namespace}/{app}"));
        let mut lines: Vec<String> =
            conflicts.iter().map(|reason| format!("{}: {reason}", cluster.name())).collect();
        lines.extend(unpublished(namespace, app, cluster).into_iter().map(|(_, line)| line));
        let pending = self.ingress.pending_certificates(&name);
        lines.extend(pending.map(|host| format!("{host}: its certificate is being ordered")));
        let own = conflicts.join("; ");
        let mut seen = BTreeSet::from([own.as_str()]);
        let others = cluster
            .nodes
            .iter()
            .filter(|(node, _)| *node != cluster.name() && cluster.is_serving(node));
        for (node, record) in others {
            if let Some(reason) = conflicts_of(record).remove(name.as_str())
                && seen.len() <= NAMED_MAX
                && seen.insert(reason)
            {
                lines.push(format!("{node}: {reason}"));
            }
        }
        lines.extend(crate::node::why::problems(cluster, namespace, app));
        lines
    }
}

/// The node condition for ports that apps lack here.
fn condition(refused: &Conflicts) -> String {
    let more = |count: usize, what| match count.saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more {what}"),
    };
    let of = |((namespace, app), why): (&AppKey, &Vec<String>)| {
        let some = why.get(..NAMED_MAX).unwrap_or(why).join("; ");
        format!("{namespace}/{app}{SEPARATOR}{some}{}", more(why.len(), "ports"))
    };
    let named: Vec<String> = refused.iter().take(NAMED_MAX).map(of).collect();
    let mut named = named.join("; ");
    named.truncate(named.floor_char_boundary(CONDITION_BYTES_MAX));
    named + &more(refused.len(), "apps")
}

/// By `NAMESPACE/APP`, why a node cannot publish the app.
fn conflicts_of(record: &NodeRecord) -> BTreeMap<&str, &str> {
    if record.port_conflicts.is_empty() {
        return record.conditions.iter().flat_map(|text| conflicts_of_older_node(text)).collect();
    }
    record.port_conflicts.iter().map(|(app, why)| (app.as_str(), why.as_str())).collect()
}

/// Nodes of older builds have no `port_conflicts`, only the message of the condition.
fn conflicts_of_older_node(condition: &str) -> Vec<(&str, &str)> {
    let mut parts = condition.split(SEPARATOR).peekable();
    let (mut app, mut conflicts) = (parts.next().unwrap_or_default(), Vec::new());
    while let Some(part) = parts.next() {
        // Each part but the last ends with the next app's name.
        let (why, next) = parts.peek().and(part.rsplit_once("; ")).unwrap_or((part, ""));
        conflicts.push((std::mem::replace(&mut app, next), why));
    }
    conflicts
}

/// The name of each port of an app that no live node publishes, and a line that says why. Released
/// clients look for the start of that line.
pub(crate) fn unpublished(namespace: &str, app: &str, cluster: &Cluster) -> Vec<(String, String)> {
    let spec = cluster.sched.spec_of(namespace, app);
    let publish = spec.map_or(&[][..], |spec| &spec.publish);
    let line = |port: &Publish| {
        let why = why_unpublished(port, cluster)?;
        Some((port.name(), format!("{} is published nowhere: {why}", port.name())))
    };
    publish.iter().filter_map(line).collect()
}

fn why_unpublished(port: &Publish, cluster: &Cluster) -> Option<String> {
    let live = cluster.nodes.iter().filter(|(name, _)| cluster.is_live(name));
    let chosen = |record: &&NodeRecord| port.nodes.iter().all(|e| e.holds(&record.labels));
    let mut chosen = live.map(|(_, record)| &**record).filter(chosen).peekable();
    if chosen.peek().is_none() {
        return Some("no node matches its `nodes` selector".into());
    }
    let has_ingress = |record: &NodeRecord| crate::features::Ingress.is_in(&record.features);
    if port.web.is_some() && !chosen.clone().any(has_ingress) {
        return Some("the builds of its nodes lack the feature `ingress`".into());
    }
    let ip = port.address.filter(|ip| !ip.is_loopback())?;
    (!chosen.any(|record| has_address(record, ip))).then(|| match port.nodes.is_empty() {
        true => format!("no node has the address {ip}"),
        false => format!("no node that matches its `nodes` selector has the address {ip}"),
    })
}

/// Earlier builds publish only their overlay address.
pub(super) fn has_address(record: &NodeRecord, ip: Ipv4Addr) -> bool {
    let overlay = record.overlay.parse().ok().map(|at: SocketAddr| at.ip());
    record.addresses.contains(&ip)
        || record.floating.contains_key(&ip.into())
        || overlay == Some(ip.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_app_finds_its_part_of_a_condition() {
        let of = |namespace: &str| {
            ((namespace.into(), "web".into()), vec![namespace.into(), "x".into()])
        };
        let condition = condition(&[of("ab"), of("b")].into());
        let conditions = vec!["the disk is full".to_owned(), condition];
        let mut record = NodeRecord { conditions, ..NodeRecord::default() };
        assert_eq!(conflicts_of(&record), [("ab/web", "ab; x"), ("b/web", "b; x")].into());

        let conflicts = [of("c")].into();
        Services { conflicts, ..Services::default() }.describe(&mut record);
        assert_eq!(conflicts_of(&record), [("c/web", "c; x")].into(), "the field comes first");
    }
}
