//! What happens to a connection to an address that is no pod's.

use std::net::{IpAddr, SocketAddr};

use client::types::Step;
use sched::NodeRecord;

use super::{Endpoint, Transport};
use crate::node::Cluster;
use crate::node::cluster::AppKey;
use crate::node::services::{Services, ports};

pub(super) enum Way {
    /// Only the sender's policy applies.
    Outside,
    /// The connection ends here, or a rule other than a policy refuses it.
    Final(Step),
    /// The ingress of this node takes it, and sees this address.
    Ingress { node: String, client: IpAddr },
    /// It continues to a port of an app. With `is_direct` a pod stays the client; otherwise it
    /// leaves the pod network first, and counts as an outside client.
    Published { step: Step, app: AppKey, port: u16, is_direct: bool },
}

pub(super) fn flock_address(record: &NodeRecord) -> Option<IpAddr> {
    record.overlay.parse().ok().map(|at: SocketAddr| at.ip())
}

impl Services {
    pub(super) fn way(
        &self,
        from: &Endpoint,
        ip: IpAddr,
        via: Transport,
        cluster: &Cluster,
    ) -> Way {
        let has = |record: &NodeRecord| match ip {
            IpAddr::V4(ip) => ports::has_address(record, ip),
            IpAddr::V6(own) => {
                record.addresses6.contains(&own) || record.floating.contains_key(&ip)
            }
        };
        let owner =
            cluster.nodes.iter().find(|(name, record)| cluster.is_live(name) && has(record));
        let sender = from.pod.as_ref().map(|(node, _)| node);
        let refusal = |rule: &str| match sender {
            Some(node) => Way::Final(Step { node: node.clone(), passes: false, rule: rule.into() }),
            None => Way::Outside,
        };
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if is_link_local {
            return refusal("pods cannot reach link-local addresses");
        }
        if sender.is_some() && ip.is_ipv6() && self.rules.ipv6_egress.is_none() {
            return refusal("pods have no IPv6 to the outside; run `quelea ingress set --ipv6 on`");
        }
        let Some(port) = via.port else { return Way::Outside };
        if let Some((node, record)) = owner {
            let step = |rule: String| Step { node: node.clone(), passes: true, rule };
            let is_direct = ip.is_ipv4() && flock_address(record) == Some(ip);
            let is_closed_ipv6 = matches!(ip, IpAddr::V6(ip) if record.addresses6.contains(&ip));
            match self.publisher(record, (ip, port), via.is_tcp, cluster) {
                Some(_)
                    if ip.is_ipv6() && sender.is_some_and(|own| is_closed_ipv6 || own == node) =>
                {
                    return refusal("pods reach a node's published ports by IPv4 only");
                }
                Some((app, to)) => {
                    let step = step(format!("port {port} is published, and leads to port {to}"));
                    return Way::Published { step, app, port: to, is_direct };
                }
                None if via.is_tcp && record.ingress_ports.contains(&port) => {
                    let own =
                        sender.filter(|own| *own != node).and_then(|own| cluster.nodes.get(own));
                    let client = own.and_then(|it| flock_address(it)).filter(|_| ip.is_ipv4());
                    let client = sender.map_or(from.ip, |_| client.unwrap_or(ip));
                    return Way::Ingress { node: node.clone(), client };
                }
                None if is_direct || is_closed_ipv6 || sender == Some(node) => {
                    return refusal(
                        "pods reach only the published ports and the ingress of a node",
                    );
                }
                None => {}
            }
        }
        match self.rules.closed_ports.contains(&port) {
            true => refusal("the ports of the flock's storage servers are closed to pods"),
            false => Way::Outside,
        }
    }

    /// It passes unless every app behind the ingress refuses the client.
    pub(super) fn ingress_step(
        &self,
        node: String,
        client: IpAddr,
        grants: &records::Grants,
        cluster: &Cluster,
    ) -> Step {
        let (mut rule, mut passes) = ("the ingress accepts it".to_owned(), None);
        for app in self.publishing.keys() {
            for entry in
                cluster.sched.spec_of(&app.0, &app.1).into_iter().flat_map(|it| &it.publish)
            {
                let Some(web) = &entry.web else { continue };
                let lists = [
                    &self.policy.as_ref().and_then(|it| it.clients(app, entry.to, cluster)),
                    &web.options.from,
                ];
                let admits =
                    lists.into_iter().flatten().all(|it| ingress::options::contains(it, client));
                passes = passes.max(Some(admits));
                if !admits && grants.reads(Some(&app.0)) {
                    let (hosts, (namespace, name)) = (web.hosts.join(", "), app);
                    rule += &format!(
                        "; `from` of {namespace}/{name} refuses {client} for {hosts}{}",
                        web.path
                    );
                }
            }
        }
        Step { node, passes: passes.unwrap_or(true), rule }
    }

    /// The app that has a port at an address of a node, and its replicas' port.
    fn publisher(
        &self,
        node: &NodeRecord,
        (ip, port): (IpAddr, u16),
        is_tcp: bool,
        cluster: &Cluster,
    ) -> Option<(AppKey, u16)> {
        let entries = self.publishing.keys().flat_map(|app| {
            let all = cluster.sched.spec_of(&app.0, &app.1).into_iter().flat_map(|it| &it.publish);
            all.filter(|it| it.web.is_none() && it.tcp == is_tcp).map(move |it| (app, it))
        });
        let here = entries.filter(|(_, it)| {
            (it.port..=it.end_port).contains(&port)
                && it.address.is_none_or(|only| only == ip)
                && it.nodes.iter().all(|selector| selector.holds(&node.labels))
        });
        let (app, entry) = here.max_by_key(|(_, it)| it.address.is_some())?;
        Some((app.clone(), entry.to.checked_add(port - entry.port)?))
    }
}
