//! A service's `macvlan` or `ipvlan` network, as `[lan]`.

use crate::Flock;
use crate::app::invalid;
use crate::load::Project;
use crate::note::{Notes, Weight};
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;

/// The driver of a declared network, if that puts containers on the host's network.
pub(crate) fn driver(project: &Project, network: &str) -> Option<String> {
    let driver = project.root.get("networks")?.get(network)?.text_at("driver");
    driver.filter(|driver| matches!(driver.as_str(), "macvlan" | "ipvlan"))
}

/// Gives a service's pod its link, or notes why it gets none.
pub(crate) fn translate(
    (project, flock): (&Project, &Flock),
    (service, node): (&str, &Node),
    document: &mut Document,
    notes: &mut Notes,
) {
    for (key, attachment) in node.get("networks").map(Node::entries).unwrap_or_default() {
        let declared = project.root.get("networks").and_then(|all| all.get(&key.name));
        let Some((driver, network)) = driver(project, &key.name).zip(declared) else { continue };
        let lan = table(&driver, network, attachment, node.text_at("mac_address"));
        let interface = lan.text("interface").unwrap_or_default();
        let is_single = document.top.get("kind").is_none()
            && matches!(document.top.get("replicas"), None | Some(Toml::Number(0 | 1)));
        let obstacle = match () {
            () if interface.is_empty() => {
                Some("the network has no `parent` in `driver_opts`".into())
            }
            () if lan.get("address").is_none() => {
                Some("it needs an `ipv4_address`, and the network a `subnet` in `ipam`".into())
            }
            () if !is_single || document.tables.iter().any(|(name, _)| *name == "lan") => {
                Some("only a service with one replica can have one, on one such network".into())
            }
            () if flock.interfaces.as_ref().is_some_and(|all| !all.contains(interface)) => {
                let key = format!("grants.interfaces.{interface}=");
                let command = sched::spec::node_set(&key, &[interface]);
                Some(format!("no node grants the interface; run {command}"))
            }
            () => invalid("lan", lan.clone()),
        };
        match obstacle {
            Some(obstacle) => {
                let text = format!("the service gets no address on the host's network: {obstacle}");
                notes.add(Weight::Lacking, &format!("networks: {driver}"), service, &key.at, text);
            }
            None => *document.table("lan") = lan,
        }
    }
}

fn table(driver: &str, network: &Node, attachment: &Node, mac: Option<String>) -> Table {
    let mut lan = Table::default()
        .with("interface", network.text_at("driver_opts.parent").unwrap_or_default());
    let is_ipv4 = |pool: &&Node| pool.text_at("subnet").is_some_and(|subnet| !subnet.contains(':'));
    let pool = network.items_at("ipam.config").iter().find(is_ipv4);
    let subnet = pool.and_then(|pool| pool.text_at("subnet")).unwrap_or_default();
    if let Some((address, (_, len))) =
        attachment.text_at("ipv4_address").zip(subnet.split_once('/'))
    {
        lan.set("address", format!("{address}/{len}"));
    }
    if let Some(gateway) = pool.and_then(|pool| pool.text_at("gateway")) {
        lan.set("gateway", gateway);
    }
    match attachment.text_at("mac_address").or(mac) {
        _ if driver == "ipvlan" => lan.set("mode", driver),
        Some(mac) => lan.set("mac", mac),
        None => {}
    }
    lan
}
