//! What names mean on this node: made anew from the scheduler's view when that has changed, and given to the name server.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use netshim::addr::{Prefix4, Prefix6};
use netshim::names::directory::{App, Pod};
use netshim::names::{Directory, Server, Shelf};
use netshim::policy::Rules;
use netshim::service::{Backend, Machines, Service, Table};
use pods::worker::POD_MTU;
use sched::NodeRecord;
use sched::spec::Publish;

use super::Node;
use super::addresses::Holder;
use super::ports::Ports;

/// From one directory to the next at least, in microseconds, and so many times as long as one takes to make: a flock that changes all the
/// time costs a twentieth of the core thread. On a busy machine one may seem to take long: nobody waits longer than this for news.
const MAKE_EVERY_US: u64 = 20_000;
const MAKE_SHARE: u64 = 20;
const MAKE_LATEST_US: u64 = 500_000;

/// The name server, and when it is told something new.
#[derive(Default)]
pub(super) struct Names {
    shelf: Arc<Shelf>,
    pub(super) server: Option<Server>,
    stale: bool,
    free_us: u64,
    /// As the data thread has them.
    services: Table,
    /// As the data thread has them.
    pub(super) rules: Rules,
    /// What they are made of; none once a spec has changed.
    pub(super) made: Option<super::policy::Made>,
    pub(super) ports: Ports,
}

/// Namespace and name of an app.
type AppKey = (String, String);

/// An agent that has just started has not heard of all replicas before then, in microseconds: nothing is reset for what it does not know.
const COMPLETE_US: u64 = 10_000_000;

impl Names {
    pub(super) fn directory(&self) -> Arc<Directory> {
        self.shelf.get()
    }

    /// An app's spec or a namespace's rules have changed.
    pub(super) fn specs_changed(&mut self) {
        self.made = None;
        self.stale = true;
    }

    /// Something that names follow from may have changed.
    pub(super) fn changed(&mut self) {
        self.stale = true;
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        if self.stale {
            return Some(self.free_us);
        }
        let Table { services, complete, recovering, .. } = &self.services;
        let incomplete = !complete && (*recovering || !services.is_empty());
        let waits = self.ports.next_deadline().map(|at| at.max(self.free_us));
        incomplete.then_some(self.free_us.max(COMPLETE_US)).into_iter().chain(waits).min()
    }
}

impl Node {
    /// Starts the name server at the gateway's address of these prefixes, in place of the one before.
    pub(super) fn serve_names(&mut self, prefix4: Prefix4, prefix6: Prefix6) {
        // The former one has an address that is not ours any more.
        self.names.server = None;
        let (ip4, ip6) = (prefix4.gateway(), prefix6.gateway());
        let started = Server::start(ip4, ip6, POD_MTU, self.names.shelf.clone());
        let connected = started.and_then(|(server, tun)| {
            self.overlay.set_names(tun)?;
            Ok(server)
        });
        match connected {
            Ok(server) => self.names.server = Some(server),
            Err(error) => self.condition(format!("pods cannot look up names: {error}")),
        }
    }

    /// Tells the name server what is so now, if that may be something else.
    pub(super) fn tell_names(&mut self) {
        if self.names.next_deadline().is_none_or(|at| at > self.clock.now_us()) {
            return;
        }
        let began = Instant::now();
        let addresses = self.service_addresses();
        if self.names.made.is_none() {
            self.names.made = Some(self.make_rules());
        }
        let directory = self.directory(&addresses);
        let rules = self.rules(&directory);
        if rules != self.names.rules {
            match self.overlay.set_rules(rules.clone()) {
                Ok(()) => self.names.rules = rules,
                Err(error) => self.condition(format!("rules of who speaks with whom: {error}")),
            }
        }
        self.tell_services(&directory);
        if directory != *self.names.shelf.get() {
            self.names.shelf.put(Arc::new(directory));
        }
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let pause_us = took_us.saturating_mul(MAKE_SHARE).clamp(MAKE_EVERY_US, MAKE_LATEST_US);
        self.publish_ports(&addresses);
        self.names.free_us = self.clock.now_us().saturating_add(pause_us);
        self.names.stale = false;
    }

    /// Each app's own address. Of two that have one, as after a partition, the older keeps it; the other is found by its replicas' addresses.
    fn service_addresses(&self) -> BTreeMap<(String, String), Ipv4Addr> {
        let mut holders: BTreeMap<Ipv4Addr, (u64, &(String, String))> = BTreeMap::new();
        for (app, stored) in &self.specs {
            let Ok(ip) = stored.submission.address.parse() else { continue };
            let claim = (stored.submission.since_ms, app);
            let holder = holders.entry(ip).or_insert(claim);
            *holder = claim.min(*holder);
        }
        holders.into_iter().map(|(ip, (_, app))| (app.clone(), ip)).collect()
    }

    /// Tells the data thread who serves what.
    pub(super) fn tell_services(&mut self, directory: &Directory) {
        let complete = self.clock.now_us() >= COMPLETE_US;
        let is_fenced = self.sched.claims().any(|(_, pod)| pod.fenced && self.is_live(&pod.node));
        let recovering = is_fenced || !complete && self.driver.gossip().me().generation > 1;
        let mut table = Table { complete, recovering, ..Table::default() };
        for ((namespace, name), app) in &directory.apps {
            let Some(address) = app.address else { continue };
            let Some(spec) = self.sched.spec_of(namespace, name) else { continue };
            let serve = &spec.serve;
            let backend = |pod: &Pod| Backend {
                ip: pod.ip,
                takes: pod.ready && (pod.primary || !serve.primary),
                terminating: pod.terminating && (pod.primary || !serve.primary),
                running: pod.running && (pod.primary || !serve.primary),
                suspect: pod.suspect,
                distance: if serve.near { pod.distance } else { 0 },
                port: pod.port,
            };
            let backends = app.pods.iter().map(backend).collect();
            table.services.insert(address, Service { backends, sticky: serve.sticky });
            for publish in spec.publish.iter().filter(|publish| publish.web.is_none()) {
                let machines = self.publishers(publish);
                for (port, to) in publish.ports() {
                    let published = table.published.entry((publish.tcp, port)).or_default();
                    published.push((machines.clone(), (address, to)));
                }
            }
        }
        if table != self.names.services {
            match self.overlay.set_services(table.clone()) {
                Ok(()) => self.names.services = table,
                Err(error) => self.condition(format!("services: {error}")),
            }
        }
    }

    /// The addresses at which pods reach a published port: those of the machines that publish it, and of this node's gateway if it does.
    fn publishers(&self, publish: &Publish) -> Machines {
        if publish.nodes.is_empty() && publish.address.is_none() {
            return None;
        }
        let publishes =
            |record: &&NodeRecord| publish.nodes.iter().all(|e| e.holds(&record.labels));
        let of_machine = |record: &NodeRecord| {
            let overlay: SocketAddr = record.overlay.parse().ok()?;
            match overlay.ip() {
                IpAddr::V4(ip) => Some(ip),
                IpAddr::V6(_) => None,
            }
        };
        let machines = self.nodes.values().filter(publishes).filter_map(of_machine);
        let gateway = self.ipam.prefix4().map(|prefix| prefix.gateway());
        let own = self.nodes.get(&self.config.name).filter(publishes).and(gateway);
        let here = |ip: &Ipv4Addr| publish.address.is_none_or(|address| address == *ip);
        Some(Arc::new(machines.chain(own).filter(here).collect()))
    }

    /// Apps and their replicas that have addresses.
    fn directory(&self, addresses: &BTreeMap<(String, String), Ipv4Addr>) -> Directory {
        let range = Some(self.ipam.range().prefix());
        let askers = self.local.values().map(|local| {
            let kept = &local.checkpoint;
            (kept.addr.ip4, kept.record.namespace.clone())
        });
        let mut directory = Directory { range, askers: askers.collect(), apps: BTreeMap::new() };
        for (namespace, app) in self.specs.keys() {
            let spec = self.sched.spec_of(namespace, app);
            let entry = App {
                address: addresses.get(&(namespace.clone(), app.clone())).copied(),
                ports: spec.map(sched::Spec::ports).unwrap_or_default(),
                labels: spec.map(|spec| spec.labels.clone()).unwrap_or_default(),
                ..App::default()
            };
            directory.apps.insert((namespace.clone(), app.clone()), entry);
        }
        let rack = |node: &str| self.nodes.get(node).and_then(|record| record.labels.get("rack"));
        let own = (self.config.name.as_str(), rack(&self.config.name));
        for (ip, Holder { record, suspect }) in self.address_holders() {
            let key = (record.namespace.clone(), record.app.clone());
            if let Some(app) = directory.apps.get_mut(&key) {
                let slot =
                    if record.daemon { record.node.clone() } else { record.slot.to_string() };
                let ready = self.sched.is_ready(record);
                let terminating = self.sched.is_terminating(record)
                    && self.drained_spec(&key.0, &key.1).is_some();
                let running = self.sched.is_running(record);
                let distance = match record.node.as_str() {
                    node if node == own.0 => 0,
                    node if own.1.is_some() && rack(node) == own.1 => 1,
                    _ => 2,
                };
                let primary = record.primary;
                app.pods.push(Pod {
                    slot,
                    ip,
                    port: None,
                    ready,
                    terminating,
                    running,
                    primary,
                    suspect,
                    distance,
                });
            }
        }
        self.lend(&mut directory);
        directory
    }

    /// Gives apps that are an address for others whom they name.
    fn lend(&self, directory: &mut Directory) {
        let named = self.names.made.iter().flat_map(|made| &made.served);
        for (key, served) in named {
            let Some(spec) = self.sched.spec_of(&key.0, &key.1) else { continue };
            let lent = |other: &AppKey| {
                let pods = directory.apps.get(other).map_or(&[][..], |app| &app.pods);
                // One label of a name, and not the same for two.
                let named =
                    |pod: &Pod| Pod { slot: format!("{}-{}", other.1, pod.slot), ..pod.clone() };
                pods.iter().map(named).collect::<Vec<_>>()
            };
            let mut pods: Vec<Pod> = served.iter().flat_map(lent).collect();
            pods.extend((0..).zip(&spec.serve.external).map(|(at, (ip, port))| Pod {
                slot: format!("external-{at}"),
                ip: *ip,
                port: *port,
                ready: true,
                terminating: false,
                running: true,
                primary: true,
                suspect: false,
                distance: 2,
            }));
            if let Some(app) = directory.apps.get_mut(key) {
                (app.pods, app.borrowed) = (pods, true);
            }
        }
    }
}
