//! The flock as the ACME manager needs it: above all, which nodes may hold a host's key.

use std::sync::Arc;

use acme::{Host, Peer, View};
use compact::BTreeMap;
use records::{IngressSettings, Key};
use sched::spec::Expr;

use crate::features::Ingress;
use crate::node::Cluster;

/// By host: the selector of its ingress nodes, and the revision of its spec.
pub(super) type Hosts = BTreeMap<String, (Vec<Expr>, u64)>;

pub(super) fn build(
    hosts: &Hosts,
    settings: IngressSettings,
    revision: u64,
    cluster: &Cluster,
) -> View {
    let gossip = cluster.gossip();
    if hosts.is_empty() {
        // This node's own records remain to be deleted when they expire.
        let own = Key::Certificate(&cluster.config.name, "").to_string();
        return View { records: gossip.range(&own).collect(), settings, ..View::default() };
    }
    let mut selections: Vec<(&[Expr], Arc<[Peer]>)> = Vec::new();
    let hosts = hosts.iter().map(|(name, (selector, submitted_ms))| {
        let known = selections.iter().find(|(other, _)| other == selector);
        let peers = known.map(|(_, peers)| peers.clone()).unwrap_or_else(|| {
            let peers = key_holders(selector, cluster);
            selections.push((selector, peers.clone()));
            peers
        });
        Host { name: name.clone(), peers, submitted_ms: *submitted_ms }
    });
    let ended = gossip.versions("k/n/").filter(|record| record.is_tombstone());
    let addresses = cluster.nodes.values().flat_map(|node| &node.addresses);
    View {
        hosts: hosts.collect(),
        records: gossip.range("e/").collect(),
        evicted: ended.filter_map(|r| r.key.strip_prefix("k/n/").map(str::to_owned)).collect(),
        addresses: addresses.map(|ip| (*ip).into()).chain(settings.addresses.clone()).collect(),
        settings,
        settings_ms: revision,
        proxy: cluster.config.registry.proxy(),
        account: cluster.derive_key(records::IngressSettings::ACCOUNT_PURPOSE),
    }
}

/// Nodes must match by their signed labels too: a compromised node can report any label.
fn key_holders(selector: &[Expr], cluster: &Cluster) -> Arc<[Peer]> {
    let peers = cluster.nodes.iter().filter_map(|(name, record)| {
        let key = cluster.trust.node(name).filter(|_| Ingress.is_in(&record.features))?;
        let mut signed = key.labels;
        signed.extend(cluster.operator_labels(name));
        signed.insert("node".into(), name.clone());
        let matches = selector.iter().all(|e| e.holds(&signed) && e.holds(&record.labels));
        let key = key.sealing.as_slice().try_into().ok().filter(|_| matches)?;
        Some(Peer { name: name.clone(), key, live: cluster.is_serving(name) })
    });
    peers.collect()
}
