//! Services, as aliases of apps and published ports.

mod node_ports;
mod replica;

use compact::BTreeSet;

use super::index::{Index, Selector};
use super::{Cx, Object, inline, texts};
use crate::app;
use crate::note::Weight;
use crate::ports::free::{FreePorts, Target};
use crate::verify::Verifier;
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;
use crate::{App, Error};

/// Writes Services into their apps' documents, and returns those that need an app of their own.
pub(super) fn services(
    cx: &mut Cx<'_>,
    verifier: &mut Verifier<'_>,
    apps: &mut [(&Object<'_>, Document)],
) -> Result<Vec<App>, Error> {
    let index = cx.index;
    let (mut names, mut free) = (Vec::new(), node_ports::unused(&cx.request.flock, index));
    let workloads =
        BTreeSet::from_iter(apps.iter().map(|(it, _)| (&it.namespace, app::name(&it.name))));
    for service in index.of_kind("Service") {
        let replica = replica::selected(index, service);
        if replica.is_some() && cx.request.flock.lacks_lifecycle {
            service.node.consume();
            let note = "it selects one replica, which needs release 0.6 on all nodes; until then it \
                        is left out, or leads to all replicas if it has their workload's name";
            cx.notes.add(Weight::Lacking, "Service", &service.name, &service.node.at, note);
            continue;
        }
        let targets = replica.map_or_else(|| selected(index, service), |(at, _)| vec![at]);
        index.budget.spend(targets.len() * (5 + 20 * service.spec().items_at("ports").len()));
        index.budget.check(&service.node.at)?;
        if targets.is_empty() {
            service.node.consume();
            let note = "the Service selects no pods in the input files; for backends outside the \
                        flock see `quelea app spec --help external`";
            cx.notes.add(Weight::Lacking, "Service", &service.name, &service.node.at, note);
            continue;
        }
        let name = app::name(&service.name);
        let own = targets.iter().find(|at| app::name(&apps[**at].0.name) == name);
        let kind = service.spec().text_at("type").unwrap_or_default();
        let is_withheld = replica.is_some() && ["NodePort", "LoadBalancer"].contains(&&*kind);
        if is_withheld {
            service.node.consume();
            let note = "it selects one pod, so its ports are not opened on the nodes; reach it by its \
                        name from within the flock, or with `quelea pod port-forward`";
            cx.notes.add(Weight::Lacking, "Service", &service.name, &service.node.at, note);
        }
        for at in targets.iter().filter(|_| !is_withheld) {
            let address = super::pool::address(cx, service, apps[*at].0);
            publish(cx, &mut free, service, address, &mut apps[*at].1);
        }
        note_addresses(cx, service);
        let mut route = routing(service, &apps[targets[0]].1);
        if crate::load::is_true(service.spec(), "publishNotReadyAddresses") {
            route.set("unready", true);
        }
        if let Some((_, number)) = replica {
            route.set("replica", u64::from(number));
        }
        if let (Some(own), 1) = (own, targets.len()) {
            apps[*own].1.table("service").0.extend(route.0);
            continue;
        }
        if workloads.contains(&(&service.namespace, name.clone())) {
            let note = "a workload has the same name as this Service, so the name resolves only \
                        to that workload";
            cx.notes.add(Weight::Lacking, "Service", &service.name, &service.node.at, note);
            continue;
        }
        let mut document = Document::default();
        document.top.set("app", format!("{}/{name}", service.namespace));
        if route.get("headless").is_some() && !cx.request.flock.lacks_lifecycle {
            document.top.set("strict_names", true);
        }
        *document.table("service") = route;
        for at in targets {
            document
                .table("service")
                .push("apps", format!("app == {}", app::name(&apps[at].0.name)));
        }
        names.push(verifier.app(&service.key(), None, &document)?);
    }
    Ok(names)
}

/// Indices of the apps that a Service selects.
pub(super) fn selected(index: &Index<'_>, service: &Object<'_>) -> Vec<usize> {
    let selector = Selector::of_labels(service.spec().get("selector"));
    if selector.is_empty() || !index.budget.spend(selector.steps()) {
        return Vec::new();
    }
    index.select(Some(&service.namespace), &selector)
}

/// The containers' port behind one of a Service's ports.
pub(super) fn target_port(item: &Node, document: &Document) -> Option<u16> {
    match item.text_at("targetPort").filter(|target| !matches!(target.as_str(), "" | "0")) {
        Some(target) => target.parse().ok().or_else(|| named(document, &target)),
        None => item.integer_at("port"),
    }
}

/// The keys of `[service]` for a Service in front of these containers.
fn routing(service: &Object<'_>, document: &Document) -> Table {
    // Its clients connect to the pods themselves, so no port is mapped.
    if service.spec().text_at("clusterIP").as_deref() == Some("None") {
        return Table::default().with("headless", true);
    }
    let mut ports = Table::default();
    for item in service.spec().items_at("ports") {
        let port = item.integer_at::<u16>("port");
        if let Some((port, to)) =
            port.zip(target_port(item, document)).filter(|(port, to)| port != to)
        {
            ports.set(&port.to_string(), u64::from(to));
        }
    }
    if ports.is_empty() { ports } else { Table::default().with("ports", ports) }
}

/// Notes what a Service asks of its addresses. `policies` applies its source ranges.
fn note_addresses(cx: &mut Cx<'_>, service: &Object<'_>) {
    let (spec, name) = (service.spec(), &service.name);
    if spec.text_at("clusterIP").is_some_and(|address| !matches!(&*address, "" | "None")) {
        spec.consume_at("clusterIPs");
        let note = "the flock chooses the address; connect to the Service by name";
        cx.notes.add(Weight::Differs, "clusterIP", name, &spec.at, note);
    }
    if spec.text_at("type").as_deref() == Some("ExternalName") {
        let note = "the name leads to the selected pods; see `quelea app spec --help external`";
        cx.notes.add(Weight::Lacking, "type: ExternalName", name, &spec.at, note);
    }
    if spec.text_at("type").as_deref() != Some("LoadBalancer") || !source_ranges(service).is_empty()
    {
        return;
    }
    for (key, value) in texts(service.node.at_path("metadata.annotations")) {
        let is_internal = value.eq_ignore_ascii_case("internal")
            || (key.contains("internal") && value != "false");
        if is_internal && key.contains("load-balancer") {
            let note = "the ports are open on every node; set `loadBalancerSourceRanges`";
            cx.notes.unenforced(&key, name, &service.node.at, note);
        }
    }
}

/// The addresses of the clients that a LoadBalancer admits; empty for all.
pub(super) fn source_ranges(service: &Object<'_>) -> Vec<String> {
    let ranges = service.spec().strings_at("loadBalancerSourceRanges");
    let annotations = texts(service.node.at_path("metadata.annotations"));
    match annotations.get("service.beta.kubernetes.io/load-balancer-source-ranges") {
        Some(list) if ranges.is_empty() => crate::routes::list(list),
        _ => ranges,
    }
}

/// Gives a `[[publish]]` entry the protocol of a port. Returns whether that can be published.
pub(super) fn set_protocol(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    port: &Node,
    entry: &mut Table,
) -> bool {
    match port.text_at("protocol").as_deref() {
        Some("SCTP") => {
            let note = "only TCP and UDP ports are supported";
            cx.notes.add(Weight::Lacking, "protocol: SCTP", &object.name, &port.at, note);
            return false;
        }
        Some("UDP") => entry.set("protocol", "udp"),
        _ => {}
    }
    true
}

fn publish(
    cx: &mut Cx<'_>,
    free: &mut FreePorts<'_>,
    service: &Object<'_>,
    address: Option<std::net::Ipv4Addr>,
    document: &mut Document,
) {
    let spec = service.spec();
    let kind = spec.get("type").and_then(Node::scalar).unwrap_or_default();
    for item in spec.get("ports").map(Node::items).unwrap_or_default() {
        let text = |key: &str| item.get(key).and_then(Node::scalar).unwrap_or_default();
        let Some(port) = item.integer_at::<u16>("port").filter(|port| *port > 0) else { continue };
        let to = target_port(item, document).unwrap_or_else(|| {
            let note = "no container has a port of this name, so the Service's `port` is used";
            cx.notes.add(Weight::Lacking, "targetPort", &service.name, &item.at, note);
            port
        });
        let app = document.top.text("app").unwrap_or_default();
        let target = Target { app, port: to, is_tcp: text("protocol") != "UDP" };
        let open = match kind.as_str() {
            "NodePort" | "LoadBalancer" if address.is_none() => {
                node_ports::choose(cx, free, (service, item), port, target)
            }
            _ => port,
        };
        let mut table = inline(&[("port", u64::from(open).into())]);
        if to != open {
            table.set("to", u64::from(to));
        }
        if let Some(address) = address {
            table = table.with("address", address.to_string()).with("pool", true);
        }
        if set_protocol(cx, service, item, &mut table)
            && matches!(kind.as_str(), "LoadBalancer" | "NodePort")
        {
            document.add_publish(table);
        }
    }
    if spec.get("sessionAffinity").and_then(Node::scalar).as_deref() == Some("ClientIP") {
        document.table("service").set("sticky", true);
    }
}

/// A port of the app's containers by its name.
fn named(document: &Document, name: &str) -> Option<u16> {
    document.containers.iter().find_map(|container| match container.table.get("ports")? {
        Toml::Table(ports) => match ports.get(name)? {
            Toml::Number(port) => u16::try_from(*port).ok(),
            _ => None,
        },
        _ => None,
    })
}
