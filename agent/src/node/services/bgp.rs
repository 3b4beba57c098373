//! What the pod that runs BIRD needs from its node (ADR 049).

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use containers::pod::Bind;
use listeners::floating::BirdSettings;
use pods::plan::TaskMounts;
use records::backup::NAMESPACE;
use records::bgp::{APP, DIR, LABEL};
use sched::{ClaimRecord, NodeRecord};

use crate::node::Cluster;

fn dir(cluster: &Cluster) -> PathBuf {
    cluster.config.run.join("bgp")
}

/// Sets the label that starts the pod. It rests on stored records alone, so a restart of the agent
/// keeps the pod and its sessions.
pub(in crate::node) fn describe(cluster: &Cluster, record: &mut NodeRecord) {
    let is_wanted = || {
        let (settings, _) = super::ingress::settings(cluster);
        settings.bgp && !settings.addresses.is_empty()
    };
    if !cluster.config.bgp.peers.is_empty() && is_wanted() {
        record.labels.insert(LABEL.into(), "true".into());
    }
}

/// The mounts that a new pod gets besides those of its spec, if it is BIRD's.
pub(in crate::node) fn mounts_for(pod: &ClaimRecord, cluster: &Cluster) -> Option<TaskMounts> {
    (pod.daemon && pod.namespace == NAMESPACE && pod.app == APP).then(|| {
        let (source, target) = (dir(cluster), DIR.into());
        // Without it the pod fails to start, and says why.
        let _ = std::fs::create_dir_all(&source);
        let bind =
            Bind { source, subpath: None, target, read_only: false, idmap: false, managed: false };
        TaskMounts { binds: vec![bind], ..TaskMounts::default() }
    })
}

pub(super) fn bird_settings(cluster: &Cluster) -> BirdSettings {
    let bgp = &cluster.config.bgp;
    let router_id = match cluster.config.address {
        IpAddr::V4(ip) => ip,
        // It only has to be unique, and not 0 (RFC 6286).
        IpAddr::V6(_) => Ipv4Addr::from(sched::hash::rank(APP, "", cluster.name()) as u32 | 1),
    };
    let (asn, peers) = (bgp.own_asn(), bgp.peer_addresses());
    BirdSettings { asn, peer_asn: bgp.peer_asn, peers, router_id, dir: dir(cluster) }
}
