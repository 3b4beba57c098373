//! Pod addresses and overlay peers.

use std::net::Ipv4Addr;

use netshim::ipam::{Output, Prefix4};
use netshim::podnet::HostNetwork;

use crate::rig::{Rig, spec};

fn other_prefix(rig: &Rig) -> Prefix4 {
    let ipam = rig.node.network.ipam();
    (0..9).filter_map(|at| ipam.range().node(at)).find(|it| Some(*it) != ipam.prefix4()).unwrap()
}

#[test]
fn a_failed_set_up_of_the_pod_network_is_retried() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let (old, other) = (rig.node.network.ipam().prefix4().unwrap(), other_prefix(&rig));
    wiring::ipam_output(&mut rig.node, Output::Lost { prefix: old, to: "n2".into() });
    // The kernel refuses the interface's IPv6 address while this is set.
    let switch = "/proc/sys/net/ipv6/conf/mesh0/disable_ipv6";
    std::fs::write(switch, "1").unwrap();
    wiring::ipam_output(&mut rig.node, Output::Usable(other));
    rig.settle();
    let is_failed =
        |rig: &Rig| rig.node.out.has_condition(events::ConditionReason::PodNetworkFailed);
    assert!(is_failed(&rig) && rig.node.network.addresses.is_none(), "{}", rig.events());
    std::fs::write(switch, "0").unwrap();
    rig.until("the pod runs in the new subnet", |rig| {
        let there = |ip: &str| ip.parse::<Ipv4Addr>().is_ok_and(|ip| other.contains(ip));
        rig.pods().iter().any(|pod| pod.ready && there(&pod.ip))
    });
    assert!(!is_failed(&rig));
}

#[test]
fn pods_get_new_addresses_when_another_node_has_theirs() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    let old = rig.node.network.ipam().prefix4().unwrap();
    wiring::ipam_output(&mut rig.node, Output::Lost { prefix: old, to: "n2".into() });
    rig.settle();
    assert!(rig.node.network.addresses.is_none());
    assert!(rig.events().contains(&format!("subnet {old} now belongs to node n2")));
    assert_eq!(rig.node_view("n1").unwrap().prefix, old.to_string(), "until it has another");
    let other = other_prefix(&rig);
    wiring::ipam_output(&mut rig.node, Output::Usable(other));
    // The repair may run at any moment, and must not bring the old address back.
    assert_eq!(HostNetwork::default().check(), Default::default());
    let shown = std::process::Command::new("ip").args(["-4", "addr", "show", "mesh0"]).output();
    let shown = String::from_utf8(shown.unwrap().stdout).unwrap();
    let has = |prefix: Prefix4| shown.contains(&format!(" {}/", prefix.gateway()));
    assert!(has(other) && !has(old), "{shown}");
    rig.until("both run there", |rig| {
        let pods = rig.pods();
        let there = |ip: &str| ip.parse::<Ipv4Addr>().is_ok_and(|ip| other.contains(ip));
        pods.len() == 2 && pods.iter().all(|pod| pod.ready && there(&pod.ip))
    });
}

#[test]
fn a_flock_without_free_prefixes_says_what_to_do() {
    let mut rig = Rig::new();
    wiring::ipam_output(&mut rig.node, Output::Exhausted);
    let conditions = rig.status().conditions.join("\n");
    assert!(conditions.contains("remove dead nodes with `quelea node forget`"), "{conditions}");
}

/// Overlay keys come from certified records, not from a node's own.
#[test]
fn overlay_peers_need_a_certified_key() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let known = |rig: &mut Rig| {
        rig.node.network.overlay().peers().iter().any(|(n2, _)| n2.prefix4.is_some())
    };
    rig.until("n2 is a peer with addresses", known);
    let (peer, _) = rig.node.network.overlay().peers().remove(0);
    let certified = rig.shared.trust.node("n2").unwrap().overlay;
    assert_eq!((peer.name.as_str(), &peer.public_key.0[..]), ("n2", &certified[..]));
    assert_eq!(peer.endpoint.to_string(), "127.0.0.2:7401");
    let has = rig.peers["n2"].last_ip;
    assert!(peer.prefix4.is_some_and(|prefix| prefix.contains(has)), "{peer:?}, {has}");

    let claim = netshim::ipam::Claim { index: 7 }.encode();
    let (key, expect) = ("p/n2", gossip::Expect::Any);
    rig.peers.get_mut("n2").unwrap().says(gossip::Input::Put { key, body: claim, expect });
    rig.until("its pods are reached there", |rig| {
        rig.node.network.overlay().peers()[0].0.prefix4 == rig.node.network.ipam().range().node(7)
    });
}

#[test]
fn a_remembered_prefix_that_cannot_be_read_is_claimed_anew() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    std::fs::write(rig.dir.join("state/network.json"), "{\"prefix4\": 7").unwrap();
    let mut rig = rig.restart(|_| {});
    assert!(rig.events_of("PodSubnetFileInvalid").len() == 1, "{}", rig.events());
    rig.until("its pod is known", |rig| rig.pods().iter().any(|pod| pod.ready));
}
