//! Published ports: applies the allocation of [`wiring::ports`] to firewall and ingress, and
//! reports the ports that apps did not get.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use client::types::PublishedPort;
use netshim::listening::InUse;
use netshim::nft;
use pods::worker::Job;
use sched::NodeRecord;
use sched::spec::Publish;
use wiring::ports::{Allocation, Conflicts, allocate};

use super::Services;
use crate::node::cluster::AppKey;
use crate::node::outbox::Alert;
use crate::node::{Cluster, LocalPods, Network, Outbox};

/// Apps, and ports of each, that the condition lists. It is gossiped to every node.
const NAMED_MAX: usize = 5;
/// A longer condition is truncated, because a node's record is bounded.
const CONDITION_BYTES_MAX: usize = 1200;
/// Separates an app from its errors in the condition.
const SEPARATOR: &str = " is not reached by this node: ";

impl Services {
    /// Opens the ports that apps own on this node, and closes the others.
    pub(super) fn update_ports(&mut self, cluster: &Cluster, pods: &LocalPods, out: &mut Outbox) {
        // The end of the running update triggers another.
        if self.firewall.is_busy() {
            return;
        }
        let Some(labels) = cluster.published_labels() else { return };
        let apps = self.publishing.keys().filter_map(|key| {
            let (key, app) = cluster.apps.get_key_value(key)?;
            Some((key, app.envelope, cluster.sched.spec_of(&key.0, &key.1)?))
        });
        let Allocation { ports, hosts, mut conflicts } = allocate(apps, &self.publishing, labels);
        for (app, reasons) in
            self.firewall.host_conflicts().into_iter().chain(self.ingress.failures())
        {
            conflicts.entry(app).or_default().extend(reasons);
        }
        self.ingress.update(&hosts, cluster, pods, out);
        // A job, because scanning host sockets and updating the kernel each take milliseconds.
        if let Some(rules) = self.firewall.request(cluster.clock.now_us(), ports)
            && let Err(error) = out.submit_job(Job::Publish(rules))
        {
            self.firewall_updated(Err(error), cluster, out);
        }
        if conflicts != self.conflicts {
            match condition(&conflicts) {
                text if text.is_empty() => out.clear_alert(Alert::PortConflict),
                text => out.alert(Alert::PortConflict, text),
            }
            self.conflicts = conflicts;
            out.republish();
        }
    }

    pub(crate) fn firewall_updated(
        &mut self,
        result: Result<Vec<InUse>, String>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        match self.firewall.complete(cluster.clock.now_us(), result) {
            Some(text) => {
                out.event("network", text.clone());
                out.alert(Alert::Firewall, text);
            }
            None => out.clear_alert(Alert::Firewall),
        }
        out.republish();
        self.schedule_update();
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
            for text in &record.conditions {
                for app in apps_in(text) {
                    let describe = || format!("{node}: {}", reason(text, app).unwrap_or_default());
                    failures.entry(app.to_owned()).or_insert_with(describe);
                }
            }
        }
        failures
    }

    /// Lines for `quelea why`: conflicts here, ports that no node publishes, pending certificates,
    /// and the errors that other nodes report.
    pub(crate) fn explain(&self, namespace: &str, app: &str, cluster: &Cluster) -> Vec<String> {
        let (conflicts, name) = (self.port_conflicts(namespace, app), format!("{namespace}/{app}"));
        let mut lines: Vec<String> =
            conflicts.iter().map(|reason| format!("{}: {reason}", cluster.name())).collect();
        lines.extend(unpublished(namespace, app, cluster));
        let pending = self.ingress.pending_certificates(&name);
        lines.extend(pending.map(|host| format!("{host}: its certificate is being ordered")));
        let (live, own) = (cluster.live_nodes(), conflicts.join("; "));
        let mut seen = BTreeSet::from([own.as_str()]);
        let others = cluster
            .nodes
            .iter()
            .filter(|(node, _)| *node != cluster.name() && live.contains(*node));
        for (node, record) in others {
            if let Some(reason) = record.conditions.iter().find_map(|text| reason(text, &name))
                && seen.len() <= NAMED_MAX
                && seen.insert(reason)
            {
                lines.push(format!("{node}: {reason}"));
            }
        }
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
        format!("{namespace}/{app}{SEPARATOR}{some}{}", more(why.len(), "of its ports"))
    };
    let named: Vec<String> = refused.iter().take(NAMED_MAX).map(of).collect();
    let mut named = named.join("; ");
    named.truncate(named.floor_char_boundary(CONDITION_BYTES_MAX));
    named + &more(refused.len(), "apps")
}

/// The apps that such a condition names; none for other conditions.
fn apps_in(condition: &str) -> impl Iterator<Item = &str> {
    condition.rsplit(SEPARATOR).skip(1).filter_map(|part| part.rsplit("; ").next())
}

/// One app's part of such a condition.
fn reason<'a>(condition: &'a str, app: &str) -> Option<&'a str> {
    let parts: Vec<&str> = condition.split(SEPARATOR).collect();
    let at = parts.iter().position(|part| part.rsplit("; ").next() == Some(app))? + 1;
    let reason = parts.get(at)?;
    // Each part but the last ends with the next app's name.
    if at + 1 == parts.len() { Some(reason) } else { Some(reason.rsplit_once("; ")?.0) }
}

/// One line for each port of an app that no live node publishes.
pub(crate) fn unpublished(namespace: &str, app: &str, cluster: &Cluster) -> Vec<String> {
    let spec = cluster.sched.spec_of(namespace, app);
    let publish = spec.map_or(&[][..], |spec| &spec.publish);
    let line = |port: &Publish| {
        let why = why_unpublished(port, cluster)?;
        Some(format!("{} is published nowhere: {why}", port.name()))
    };
    publish.iter().filter_map(line).collect()
}

fn why_unpublished(port: &Publish, cluster: &Cluster) -> Option<String> {
    let live = cluster.nodes.iter().filter(|(name, _)| cluster.is_live(name));
    let chosen = |record: &&NodeRecord| port.nodes.iter().all(|e| e.holds(&record.labels));
    let mut chosen = live.map(|(_, record)| &**record).filter(chosen).peekable();
    if chosen.peek().is_none() {
        return Some("no node has the labels that its `nodes` names".into());
    }
    let ip = port.address.filter(|ip| !ip.is_loopback())?;
    (!chosen.any(|record| has_address(record, ip))).then(|| match port.nodes.is_empty() {
        true => format!("no node has {ip}"),
        false => format!("none of its `nodes` has {ip}"),
    })
}

/// Earlier builds publish only their overlay address.
fn has_address(record: &NodeRecord, ip: Ipv4Addr) -> bool {
    let overlay = record.overlay.parse().ok().map(|at: SocketAddr| at.ip());
    record.addresses.contains(&ip) || overlay == Some(ip.into())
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
        assert_eq!(reason(&condition, "ab/web"), Some("ab; x"));
        assert_eq!(reason(&condition, "b/web"), Some("b; x"));
        assert_eq!(reason(&condition, "c/web"), None);
        assert_eq!(Vec::from_iter(apps_in(&condition)), ["b/web", "ab/web"]);
        assert_eq!(apps_in("the disk is full").count(), 0);
    }
}
