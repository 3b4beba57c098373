//! The port that a NodePort Service, or a LoadBalancer without an address, gets on the nodes.

use std::ops::RangeInclusive;

use crate::Flock;
use crate::kube::index::Index;
use crate::kube::{Cx, Object};
use crate::note::Weight;
use crate::ports::free::{FreePorts, Target};
use crate::yaml::Node;

/// Kubernetes' default for `--service-node-port-range`.
const RANGE: RangeInclusive<u16> = 30_000..=32_767;

fn requested(item: &Node) -> Option<u16> {
    item.integer_at("nodePort").filter(|port| *port > 0)
}

/// The ports that neither the flock nor a NodePort Service of the input has.
pub(super) fn unused<'a>(flock: &'a Flock, index: &'a Index<'_>) -> FreePorts<'a> {
    let mut free = FreePorts::new(flock, &index.budget);
    let specs = index.of_kind("Service").iter().map(|it| it.spec());
    for spec in specs.filter(|spec| spec.text_at("type").as_deref() == Some("NodePort")) {
        let ports = spec.items_at("ports").iter().filter_map(requested);
        free.taken.extend(ports.flat_map(|port| [(port, true), (port, false)]));
    }
    free
}

/// `item` is the entry of `ports` whose number is `port`.
pub(super) fn choose(
    cx: &mut Cx<'_>,
    free: &mut FreePorts<'_>,
    (service, item): (&Object<'_>, &Node),
    port: u16,
    target: Target<'_>,
) -> u16 {
    let kind = service.spec().text_at("type").unwrap_or_default();
    let is_balancer = kind == "LoadBalancer";
    if !is_balancer && let Some(port) = requested(item) {
        return port;
    }
    let has_own_number = free.deployed(target, true).iter().any(|it| it.port == port);
    if is_balancer && has_own_number {
        return port;
    }
    let is_kept = !cx.request.force.contains("reconvert");
    let kept = (is_kept || !is_balancer).then(|| free.keep(target, RANGE)).flatten();
    if is_balancer && kept.is_none() && free.take(target, [port]).is_some() {
        return port;
    }
    // The search begins at a hash, so that files that are converted apart seldom collide.
    let name = format!("{}/{}:{port}", service.namespace, service.name);
    let hash = name.bytes().fold(0, |hash, byte| (hash * 31 + usize::from(byte)) % RANGE.len());
    let candidates = requested(item).into_iter().chain(RANGE.skip(hash)).chain(RANGE);
    let open = kept.or((has_own_number && is_kept).then_some(port));
    let open = open.or_else(|| free.take(target, candidates)).unwrap_or(port);
    let advice = match is_balancer {
        true => {
            "another app had that number. `quelea ingress set --pool` provides addresses, and \
                 `--force reconvert` chooses again"
        }
        false => "set `nodePort` to choose another",
    };
    let note = format!("port {port} is port {open} of the nodes; {advice}");
    cx.notes.add(Weight::Differs, &kind, &service.name, &item.at, note);
    open
}
