//! Gives LoadBalancer Services addresses from the flock's pool, one for each workload.

use std::net::Ipv4Addr;

use compact::{BTreeMap, BTreeSet};

use super::{Cx, Object};
use crate::app;
use crate::note::Weight;

#[derive(Default)]
pub(super) struct Assignments {
    /// By namespace and app, the addresses that this conversion has chosen.
    chosen: BTreeMap<(String, String), Ipv4Addr>,
    /// Those, and the addresses that apps have or Services ask for; filled at the first choice.
    taken: Option<BTreeSet<Ipv4Addr>>,
}

/// `None` leaves the Service's ports open on every node.
pub(super) fn address(
    cx: &mut Cx<'_>,
    service: &Object<'_>,
    workload: &Object<'_>,
) -> Option<Ipv4Addr> {
    service.spec().text_at("type").filter(|kind| kind == "LoadBalancer")?;
    let flock = &cx.request.flock;
    let pool = flock.pool.get(&service.namespace).filter(|pool| !pool.is_empty())?;
    let mut note = |text: String| {
        cx.notes.add(Weight::Differs, "LoadBalancer", &service.name, &service.node.at, text)
    };
    match requested(service) {
        Some(ip) if pool.contains(&ip) => return Some(ip),
        Some(ip) => note(format!("{ip} is not a free address of the pool, and is ignored")),
        None => {}
    }
    let key = (workload.namespace.clone(), app::name(&workload.name));
    let deployed =
        flock.specs.iter().filter(|spec| (&spec.namespace, &spec.app) == (&key.0, &key.1));
    let ports =
        Vec::from_iter(deployed.flat_map(|spec| &spec.publish).filter(|it| it.web.is_none()));
    if !ports.is_empty()
        && ports.iter().all(|it| !it.pool)
        && !cx.request.force.contains("reconvert")
    {
        note("its ports stay open on every node; `--force reconvert` gives it an address".into());
        return None;
    }
    let own = ports.iter().filter_map(|it| it.address).find(|ip| pool.contains(ip));
    let taken = cx.pool.taken.get_or_insert_with(|| {
        let deployed =
            flock.specs.iter().flat_map(|spec| &spec.publish).filter_map(|it| it.address);
        deployed.chain(cx.index.of_kind("Service").iter().filter_map(|it| requested(it))).collect()
    });
    let free = pool.iter().copied().find(|ip| !taken.contains(ip));
    let chosen = own.or(cx.pool.chosen.get(&key).copied()).or(free);
    taken.extend(chosen);
    note(match chosen {
        Some(ip) => format!("it has the address {ip}"),
        None => "the pool has no free address, so its ports are open on every node".into(),
    });
    cx.pool.chosen.extend(chosen.map(|ip| (key, ip)));
    chosen
}

fn requested(service: &Object<'_>) -> Option<Ipv4Addr> {
    service.node.text_at("spec.loadBalancerIP")?.parse().ok()
}
