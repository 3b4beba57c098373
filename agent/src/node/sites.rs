//! This flock as a site: feeds [`sites::Site`], and hands its results to the gateway thread, the
//! map, the overlay and the DNS server. In a flock without a site name it does nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Instant;

use client::types;
use compact::{BTreeMap, BTreeSet};
use events::{ConditionReason, Event};
use netshim::service::{Backend, Condition};
use netshim::sites::alias;
use records::{Grants, Key, PeerSite};
use sched::NodeRecord;
use sites::{App, Candidate, LinkPlan, Reports, Site, SiteSummary, Snapshot, View};

use super::outbox::Effect;
use super::services::{effective, labels_of};
use super::{Cluster, LocalPods, Network, Outbox, Services};
use crate::features;
use crate::gateway::Gateway;

/// How often a gateway looks for reports of its thread.
const POLL_US: u64 = 100_000;
/// The pause after an update is this many times its duration, within the bounds below. The lower
/// one also limits how often another site can have records rewritten.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MIN_US: u64 = 200_000;
const PAUSE_MAX_US: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct Sites {
    /// Empty in a flock that is no site.
    name: String,
    peers: Vec<PeerSite>,
    site: Site,
    gateway: Option<Gateway>,
    reports: Reports,
    /// As last given to the overlay and the DNS server.
    view: View,
    stale: bool,
    paused_until_us: u64,
    /// `Services::updates` at the last update.
    services_seen: u64,
}

impl Sites {
    pub(super) fn record_changed(&mut self, key: Option<&Key<'_>>, cluster: &Cluster) {
        match key {
            Some(Key::Sites) => {
                let settings = cluster.site_settings();
                (self.peers, self.name, self.stale) = (settings.peer_sites(), settings.name, true);
                self.peers.retain(|peer| (1..=netshim::sites::NUMBER_MAX).contains(&peer.number));
            }
            Some(Key::Link(..) | Key::Imports(..) | Key::Node(_) | Key::NodeKey(_)) => {
                self.stale |= !self.name.is_empty();
            }
            _ => {}
        }
    }

    pub(super) fn describe(&self, record: &mut NodeRecord) {
        let is_candidate = features::has(features::Gateway) && !self.name.is_empty();
        record.site_port = if is_candidate { records::SITE_PORT } else { 0 };
    }

    pub(super) fn next_deadline(&self, now_us: u64) -> Option<u64> {
        let update = if self.stale { Some(0) } else { self.site.next_deadline() };
        let poll = self.gateway.as_ref().map(|_| (now_us / POLL_US + 1) * POLL_US);
        update.map(|at| at.max(self.paused_until_us)).into_iter().chain(poll).min()
    }

    /// Recomputes everything, if an input has changed.
    pub(super) fn update(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        pods: &LocalPods,
        services: &Services,
        out: &mut Outbox,
    ) {
        let now_us = cluster.clock.now_us();
        self.poll_gateway(out);
        // Services are updated after every change of members, apps and pods.
        self.stale |= !self.name.is_empty() && self.services_seen != services.updates
            || self.site.next_deadline().is_some_and(|at| at <= now_us);
        if !self.stale || now_us < self.paused_until_us {
            return;
        }
        let began = Instant::now();
        (self.stale, self.services_seen) = (false, services.updates);
        let snapshot = Snapshot {
            node: cluster.name(),
            site: &self.name,
            peers: &self.peers,
            candidates: candidates(cluster, network),
            records: cluster.gossip().range("f/").collect(),
            apps: apps(&self.name, cluster, pods, services),
            key_record: &|node| cluster.signed_record(&Key::NodeKey(node).to_string()),
        };
        let update = self.site.update(now_us, &snapshot, &self.reports);
        update.writes.into_iter().for_each(|(key, body)| out.push(Effect::Write { key, body }));
        self.serve_links(update.links, cluster, network, out);
        self.apply_view(update.view, network, services, out);
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let pause_us = took_us.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN_US, PAUSE_MAX_US);
        self.paused_until_us = now_us + pause_us;
    }

    fn poll_gateway(&mut self, out: &mut Outbox) {
        let Some((reports, failure)) = self.gateway.as_ref().map(Gateway::poll) else { return };
        if let Some(reports) = reports {
            (self.reports, self.stale) = (reports, true);
        }
        match failure {
            Some(reason) => report_failure(&reason, out),
            None => out.clear_condition(ConditionReason::GatewayFailed),
        }
    }

    fn serve_links(
        &mut self,
        plans: BTreeMap<String, LinkPlan>,
        cluster: &Cluster,
        network: &Network,
        out: &mut Outbox,
    ) {
        if !features::has(features::Gateway) || plans.is_empty() {
            (self.gateway, self.reports) = (None, Reports::new());
            return out.clear_condition(ConditionReason::GatewayFailed);
        }
        if self.gateway.is_none() {
            // Other sites may come through another interface than the flock's own traffic.
            let any = match cluster.config.overlay_addr() {
                SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
                SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
            };
            let config = network.links_config(SocketAddr::new(any, records::SITE_PORT), cluster);
            match config.and_then(|config| Ok(Gateway::start(config, network.overlay().clone())?)) {
                Ok(gateway) => self.gateway = Some(gateway),
                Err(error) => report_failure(&format!("{error:#}"), out),
            }
        }
        if let Some(gateway) = &self.gateway {
            gateway.apply(plans);
        }
    }

    fn apply_view(&mut self, view: View, network: &Network, services: &Services, out: &mut Outbox) {
        if view.table != self.view.table {
            network.overlay().set_sites(view.table.clone());
        }
        if view.names != self.view.names {
            services.set_site_names(view.names.clone(), network);
        }
        for site in &view.sites {
            let was_up = |old: &SiteSummary| old.name == site.name && !old.links.is_empty();
            let about = format!("site/{}", site.name);
            match (self.view.sites.iter().any(was_up), site.links.is_empty()) {
                (false, false) => {
                    out.event(about, Event::SiteReachable { site: site.name.clone() })
                }
                (true, true) => {
                    out.event(about, Event::SiteUnreachable { site: site.name.clone() })
                }
                _ => {}
            }
        }
        if lost(&view) != lost(&self.view) {
            out.push(Effect::LostSites(lost(&view)));
        }
        self.view = view;
    }

    /// This site and the others, with the apps that the caller may read.
    pub(crate) fn list(
        &self,
        grants: &Grants,
        cluster: &Cluster,
        network: &Network,
    ) -> types::Sites {
        let candidates = candidates(cluster, network);
        let gateways = sites::rank(&candidates).into_iter().enumerate().map(|(place, node)| {
            types::SiteGateway {
                node: node.name.clone(),
                address: node.endpoint.to_string(),
                standby: place >= sites::GATEWAYS,
            }
        });
        let sites = self.view.sites.iter().map(|site| summary(site, grants)).collect();
        types::Sites { name: self.name.clone(), gateways: gateways.collect(), sites }
    }
}

fn lost(view: &View) -> BTreeSet<String> {
    view.sites.iter().filter(|site| site.links.is_empty()).map(|site| site.name.clone()).collect()
}

fn report_failure(reason: &str, out: &mut Outbox) {
    out.set_condition(&events::Condition::GatewayFailed { error: reason.to_owned() });
}

fn summary(site: &SiteSummary, grants: &Grants) -> types::Site {
    let is_up = !site.links.is_empty();
    let links = site.links.iter().cloned();
    let imports = site.imports.iter().filter(|app| grants.reads(Some(&app.namespace)));
    let imports = imports.map(|app| types::SiteApp {
        app: format!("{}/{}", app.namespace, app.app),
        address: app.address.map(|ip| alias(site.number, ip).to_string()).unwrap_or_default(),
        ready: app.replicas.iter().filter(|(_, _, ready)| *ready && is_up).count(),
        replicas: app.replicas.len(),
    });
    let exports = site.exports.iter().filter(|(namespace, _)| grants.reads(Some(namespace)));
    types::Site {
        name: site.name.clone(),
        up: is_up,
        aliases: format!("{}/10", alias(site.number, Ipv4Addr::UNSPECIFIED)),
        links: links.map(|(node, peer, rtt_ms)| types::SiteLink { node, peer, rtt_ms }).collect(),
        imports: imports.collect(),
        exports: exports.map(|(namespace, app)| format!("{namespace}/{app}")).collect(),
    }
}

fn candidates(cluster: &Cluster, network: &Network) -> Vec<Candidate> {
    let candidate = |name: String| {
        let record = cluster.nodes.get(&name).filter(|record| record.site_port != 0)?;
        let key = cluster.gossip().get(&Key::NodeKey(&name).to_string())?;
        // Other sites know only the CA, and not its administrators.
        let key = Some(key).filter(|key| &*key.writer == records::AUTHORITY)?;
        let label = record.labels.get(sites::LABEL);
        let at_port = |ip: IpAddr| SocketAddr::new(ip, record.site_port);
        let public = label.and_then(|text| text.parse().ok().or(text.parse().ok().map(at_port)));
        let own = record.overlay.parse().ok().map(|overlay: SocketAddr| at_port(overlay.ip()));
        Some(Candidate {
            key,
            endpoint: public.or(own)?,
            address: network.ipam().prefix4_of(&name)?.gateway(),
            rack: record.labels.get("rack").cloned().unwrap_or_default(),
            preferred: label.is_some(),
            name,
        })
    };
    cluster
        .nodes
        .keys()
        .filter(|name| cluster.is_serving(name))
        .cloned()
        .filter_map(candidate)
        .collect()
}

fn apps(site: &str, cluster: &Cluster, pods: &LocalPods, services: &Services) -> Vec<App> {
    let mut local_pods: BTreeMap<(&str, &str), Vec<Ipv4Addr>> = BTreeMap::new();
    for (_, pod) in pods.iter() {
        let app = (pod.record().namespace.as_str(), pod.record().app.as_str());
        local_pods.entry(app).or_default().push(pod.checkpoint.addr.ip4);
    }
    let directory = services.directory();
    let apps = directory.apps.iter().filter_map(|(key, entry)| {
        let (namespace, name) = key;
        let spec = cluster.sched.spec_of(namespace, name)?;
        let is = |pod: &Backend, condition| {
            pod.is(condition) && (pod.is(Condition::Primary) || !spec.serve.primary)
        };
        // As for local clients, the restart of an agent does not take an app's last replica away.
        let has_ready = entry.pods.iter().any(|pod| is(pod, Condition::Ready));
        let takes = |pod| is(pod, if has_ready { Condition::Ready } else { Condition::Unattended });
        // The backends of a service without containers are under their own apps' rules.
        let replicas = entry.pods.iter().filter(|_| !entry.borrowed);
        let hosts = spec.publish.iter().filter(|publish| publish.web.is_some());
        Some(App {
            namespace: namespace.clone(),
            name: name.clone(),
            address: entry.address,
            labels: labels_of(key, site, cluster),
            allow: effective(key, cluster).allow,
            ingress_ports: hosts.map(|publish| publish.to).collect(),
            sticky: spec.serve.sticky,
            replicas: replicas.map(|pod| (entry.label_of(pod), pod.ip, takes(pod))).collect(),
            local_pods: local_pods.remove(&(namespace.as_str(), name.as_str())).unwrap_or_default(),
        })
    });
    apps.collect()
}
