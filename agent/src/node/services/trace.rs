//! `quelea flock net trace`: whether a connection passes, and by which rule.

mod address;

use sched::spec::host_access::API;
use std::net::{IpAddr, SocketAddr};

use client::types::{Step, Trace};
use netshim::policy::{Party, PolicyDenial};
use records::Grants;
use sched::paths::Port;
use sched::spec::Allow;

use self::address::{Way, flock_address};
use super::Services;
use super::policy::{EffectiveRules, effective};
use crate::node::cluster::AppKey;
use crate::node::{Cluster, Error, Network, path_condition};

struct Endpoint {
    name: String,
    ip: IpAddr,
    /// For a replica, its node and app.
    pod: Option<(String, AppKey)>,
    /// For a program of a node, that node. `ip` is then its gateway.
    host: Option<String>,
}

impl Endpoint {
    fn outside(ip: IpAddr) -> Self {
        Self { name: ip.to_string(), ip, pod: None, host: None }
    }

    fn party(&self) -> Party {
        match self.ip {
            IpAddr::V4(ip) if self.pod.is_some() || self.host.is_some() => Party::Pod(ip),
            IpAddr::V4(ip) => Party::Outside(ip),
            IpAddr::V6(_) => Party::OutsideIpv6,
        }
    }
}

#[derive(Clone, Copy)]
struct Transport {
    port: Option<u16>,
    is_tcp: bool,
}

/// Splits `HOST[:PORT[/udp]]`.
fn split_port(text: &str) -> Result<(&str, Transport), Error> {
    let Some((host, port)) = text.rsplit_once(':').filter(|_| text.parse::<IpAddr>().is_err())
    else {
        return Ok((text, Transport { port: None, is_tcp: true }));
    };
    let number = port.strip_suffix("/udp").or(port.strip_suffix("/tcp")).unwrap_or(port);
    let number = number.parse().map_err(|_| Error::InvalidPort { endpoint: text.into() })?;
    let via = Transport { port: Some(number), is_tcp: !port.ends_with("/udp") };
    Ok((host.trim_matches(['[', ']']), via))
}

impl Services {
    /// Resolves a pod's name, an app's name or service address (a replica), or another address.
    /// It prefers a replica that the node `client` reaches.
    fn endpoint(
        &self,
        text: &str,
        client: &str,
        cluster: &Cluster,
        network: &Network,
    ) -> Result<Endpoint, Error> {
        let directory = self.directory();
        let label = |app: &AppKey, pod| directory.apps[app].label_of(pod);
        let pods = directory
            .apps
            .iter()
            .filter(|(_, entry)| !entry.borrowed)
            .flat_map(|(app, entry)| entry.pods.iter().map(move |pod| (app, pod)));
        let ipam = network.ipam();
        let broken = cluster.sched.broken_paths().iter().filter(|path| path.port == Port::Overlay);
        let avoided =
            Vec::from_iter(broken.filter_map(|path| ipam.prefix4_of(path.peer_of(client)?)));
        let is_avoided = |ip| avoided.iter().any(|prefix| prefix.contains(ip));
        let found = match text.parse() {
            Ok(IpAddr::V4(ip)) if ipam.range().contains(ip) => {
                let behind = pods
                    .filter(|(app, pod)| pod.ip == ip || directory.apps[*app].address == Some(ip));
                Some(
                    behind
                        .min_by_key(|(_, pod)| is_avoided(pod.ip))
                        .ok_or(Error::AddressNotFound { ip })?,
                )
            }
            Ok(ip) => return Ok(Endpoint::outside(ip)),
            Err(_) => {
                let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
                let (app, slot) =
                    name.split_once('.').map_or((name, None), |(app, slot)| (app, Some(slot)));
                pods.filter(|((n, a), _)| n.as_str() == namespace && a.as_str() == app)
                    .filter(|(key, pod)| slot.is_none_or(|slot| label(key, pod) == slot))
                    .min_by_key(|(_, pod)| is_avoided(pod.ip))
            }
        };
        let (key @ (namespace, app), pod) =
            found.ok_or_else(|| Error::EndpointNotFound { name: text.into() })?;
        let owners = network.address_owners(key, cluster);
        let node = owners.get(&pod.ip).map(|owner| owner.record.node.clone());
        let name = format!("{namespace}/{app}.{}", label(key, pod));
        Ok(Endpoint {
            name,
            ip: pod.ip.into(),
            host: None,
            pod: Some((node.unwrap_or_default(), key.clone())),
        })
    }

    /// Traces a connection. For an app that the grants do not show, only the verdict is given.
    ///
    /// # Errors
    /// An endpoint does not exist, or the caller may read neither.
    pub(crate) fn trace(
        &self,
        from: &str,
        to: &str,
        grants: &Grants,
        cluster: &Cluster,
        network: &Network,
    ) -> Result<Trace, Error> {
        let (to, via) = split_port(to)?;
        let from = self.endpoint(from, "", cluster, network)?;
        let node = from.pod.as_ref().map_or("", |(node, _)| node);
        let service = to.parse::<IpAddr>().ok();
        let gateway = network.ipam().prefix4_of(node).map(|prefix| prefix.gateway().into());
        let is_local = service
            .is_some_and(|ip| ip.is_loopback() || (service == gateway && via.port == Some(53)));
        let api = cluster.nodes.get(node).and_then(|it| it.api.parse::<SocketAddr>().ok());
        let is_api =
            via.is_tcp && api.is_some_and(|it| service.zip(via.port) == Some((it.ip(), it.port())));
        let app = from.pod.as_ref().map(|(_, app)| app).filter(|app| grants.reads(Some(&app.0)));
        let spec = app.and_then(|app| cluster.sched.spec_of(&app.0, &app.1));
        if app.is_some() && is_local || is_api && spec.is_some_and(|it| it.has_host_access(API)) {
            let rule = match is_local {
                true => "a pod always reaches itself and its name server",
                false => "the host access `api` opens its node's API, if the node grants it",
            }
            .into();
            let steps = vec![Step { node: node.into(), passes: true, rule }];
            return Ok(Trace { from: from.name, to: to.into(), passes: true, steps });
        }
        let to = self.endpoint(to, node, cluster, network)?;
        let mut apps = from.pod.iter().chain(&to.pod);
        if !grants.reads(None) && !apps.any(|(_, app)| grants.reads(Some(&app.0))) {
            return Err(Error::TraceForbidden { from: from.name, to: to.name });
        }
        let hop = |from: &Endpoint, to: &Endpoint, port| self.hop(from, to, port, grants, cluster);
        let host = cluster.nodes.iter().find(|(_, node)| flock_address(node) == Some(from.ip));
        let host = host.and_then(|(node, _)| {
            let ip = network.ipam().prefix4_of(node)?.gateway().into();
            Some(Endpoint { name: format!("node {node}"), ip, pod: None, host: Some(node.clone()) })
        });
        let mut steps = hop(host.as_ref().unwrap_or(&from), &to, via.port);
        if service.is_some_and(|ip| ip != to.ip) && from.pod.is_none() && host.is_none() {
            let rule = "only pods and nodes reach a service address; publish the port".into();
            steps = vec![Step { node: cluster.name().into(), passes: false, rule }];
        }
        match if to.pod.is_some() { Way::Outside } else { self.way(&from, to.ip, via, cluster) } {
            Way::Outside => {}
            Way::Final(step) => steps.push(step),
            Way::Ingress { node, client } => {
                steps.push(self.ingress_step(node, client, grants, cluster))
            }
            Way::Published { step, app, port, is_direct } => {
                let own = cluster.nodes.get(node).and_then(|record| flock_address(record));
                let masquerade = own
                    .filter(|_| !is_direct)
                    .map(|own| Endpoint::outside(if step.node == node { to.ip } else { own }));
                let masquerade =
                    masquerade.or(host.filter(|it| it.host.as_ref() == Some(&step.node)));
                steps.retain(|_| !is_direct);
                steps.push(step.clone());
                let behind =
                    self.directory().apps.get(&app).and_then(|it| Some(it.pods.first()?.ip));
                let find = |text: String| self.endpoint(&text, node, cluster, network).ok();
                match find(format!("{}/{}", app.0, app.1)).or_else(|| find(behind?.to_string())) {
                    Some(replica) => steps.extend(hop(
                        masquerade.as_ref().unwrap_or(&from),
                        &replica,
                        Some(port),
                    )),
                    None => {
                        steps.push(Step { passes: false, rule: "no replica runs".into(), ..step })
                    }
                }
            }
        }
        let refusal = steps.iter().position(|step| !step.passes);
        steps.truncate(refusal.map_or(usize::MAX, |at| at + 1));
        Ok(Trace { from: from.name, to: to.name, passes: refusal.is_none(), steps })
    }

    /// The policies of both ends, and the overlay between them.
    fn hop(
        &self,
        from: &Endpoint,
        to: &Endpoint,
        port: Option<u16>,
        grants: &Grants,
        cluster: &Cluster,
    ) -> Vec<Step> {
        let shown = |app: &AppKey| grants.reads(Some(&app.0));
        if let Some((node, _)) =
            to.pod.as_ref().filter(|(node, _)| from.host.as_ref() == Some(node))
        {
            let rule = "a node always reaches its own pods".into();
            return vec![Step { node: node.clone(), passes: true, rule }];
        }
        let verdict = self.rules.judge(from.party(), to.party(), port);
        let mut steps = Vec::new();
        let same = from.pod.as_ref().map(|(_, app)| app) == to.pod.as_ref().map(|(_, app)| app);
        let sides = [
            (&from.pod, &to.name, 1, PolicyDenial::Sender),
            (&to.pod, &from.name, 0, PolicyDenial::Receiver),
        ];
        for (side, other, at, against) in sides {
            let Some((node, app)) = side else { continue };
            let (namespace, name) = app;
            let EffectiveRules { allow, by_default } = effective(app, cluster);
            let (word, named) = [("from", &allow.from), ("to", &allow.to)][at];
            let whose = match by_default[at] {
                true => format!("`{word}` of the config object {namespace}/{}", Allow::DEFAULTS),
                false => format!("`{word}` in [allow] of {namespace}/{name}"),
            };
            let passes = verdict != Err(against) && verdict != Err(PolicyDenial::Unknown);
            let rule = match named {
                _ if !shown(app) && passes => format!("{namespace}/{name} allows the connection"),
                _ if !shown(app) => format!("{namespace}/{name} denies the connection"),
                _ if same => "replicas of one app may always connect".to_owned(),
                None => {
                    format!("{namespace}/{name} has no `{word}` in [allow] and no default: allowed")
                }
                Some(_) if passes => format!("{whose} allows {other}"),
                Some(named) if named.is_empty() => {
                    format!("{whose} is empty and denies all traffic")
                }
                Some(named) => {
                    let named: Vec<String> = named.iter().map(ToString::to_string).collect();
                    format!("{whose} does not match {other}: it allows {}", named.join(", "))
                }
            };
            steps.push(Step { node: node.clone(), passes, rule });
        }
        if let Some(((node, _), (peer, _))) = from.pod.as_ref().zip(to.pod.as_ref()) {
            let mut paths = cluster.sched.broken_paths().iter();
            if let Some(path) =
                paths.find(|it| it.port == Port::Overlay && it.peer_of(node) == Some(peer))
            {
                let rule = path_condition(path, cluster).to_string();
                steps.insert(1, Step { node: node.clone(), passes: false, rule });
            }
        }
        steps
    }
}
