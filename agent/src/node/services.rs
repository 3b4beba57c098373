//! How apps are reached: DNS, service addresses, network policy, published ports and the ingress.
//! All of it is derived from the cluster's records, and rebuilt when one of them changes.

pub(super) mod conflicts;
mod directory;
mod ingress;
mod policy;
mod ports;
mod trace;

use std::sync::Arc;
use std::time::Instant;

use netshim::addr::{Prefix4, Prefix6};
use netshim::names::{Directory, Server, SharedDirectory};
use netshim::policy::Rules;
use netshim::service::Table;
use pods::worker::POD_MTU;
use records::Key;
use sched::spec::Allow;
use wiring::ports::{Conflicts, Firewall};

use self::ingress::Ingress;
pub(crate) use self::ingress::ingress_authority;
use self::policy::Policy;
pub(super) use self::ports::unpublished;
use super::{Cluster, LocalPods, Network, Outbox};

/// The pause after an update is this many times its duration, within the bounds below. Constant
/// churn then costs a twentieth of the core thread.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MIN_US: u64 = 20_000;
/// Caps the delay of changes on a busy machine, where an update may seem to take long.
const PAUSE_MAX_US: u64 = 500_000;
/// Until then a new agent may not know all apps and replicas, so it resets no connection and stops
/// no ingress for one that it lacks.
const WARM_UP_US: u64 = 10_000_000;

#[derive(Default)]
pub(crate) struct Services {
    /// The directory that the DNS server answers from.
    shelf: Arc<SharedDirectory>,
    dns: Option<Server>,
    stale: bool,
    /// No update runs before this time.
    paused_until_us: u64,
    /// As last given to the data thread.
    table: Table,
    /// As last given to the data thread.
    pub(super) rules: Rules,
    /// `None` after a spec has changed.
    policy: Option<Policy>,
    firewall: Firewall,
    conflicts: Conflicts,
    ingress: Ingress,
}

impl Services {
    /// Gives the data thread its first table, so that it does not refuse the first packets.
    pub(super) fn begin(&mut self, cluster: &Cluster, network: &Network, out: &mut Outbox) {
        self.update_table(&Directory::default(), cluster, network, out);
    }

    pub(crate) fn directory(&self) -> Arc<Directory> {
        self.shelf.get()
    }

    pub(super) fn dns_stats(&self) -> netshim::names::Stats {
        self.dns.as_ref().map(Server::stats).unwrap_or_default()
    }

    /// Schedules an update.
    pub(super) fn changed(&mut self) {
        self.stale = true;
    }

    /// An app's spec or a namespace's default policy has changed.
    pub(super) fn specs_changed(&mut self) {
        self.policy = None;
        self.changed();
    }

    /// Members, keys, labels, ingress settings or certificates have changed.
    pub(super) fn ingress_changed(&mut self) {
        self.ingress.invalidate();
        self.changed();
    }

    pub(super) fn record_changed(&mut self, key: Option<&Key<'_>>) {
        match key {
            Some(Key::App(..) | Key::Config(_, Allow::DEFAULTS)) => self.specs_changed(),
            Some(Key::Ingress | Key::Certificate(..) | Key::NodeKey(_) | Key::Labels(_)) => {
                self.ingress_changed()
            }
            // A secret or config may hold a certificate.
            Some(Key::Sealed(..) | Key::Config(..) | Key::Claim(..) | Key::Prefix(_)) => {
                self.changed()
            }
            _ => {}
        }
    }

    pub(super) fn next_deadline(&self, now_us: u64) -> Option<u64> {
        self.next_update().into_iter().chain(self.ingress.next_deadline(now_us)).min()
    }

    fn next_update(&self) -> Option<u64> {
        if self.stale {
            return Some(self.paused_until_us);
        }
        let Table { services, complete, recovering, .. } = &self.table;
        let warming_up = !complete && (*recovering || !services.is_empty());
        let due = warming_up.then_some(WARM_UP_US).into_iter().chain(self.firewall.next_deadline());
        due.min().map(|at| at.max(self.paused_until_us))
    }

    /// Starts the DNS server at the gateway address of these prefixes, replacing the previous one.
    pub(super) fn start_dns(
        &mut self,
        prefix4: Prefix4,
        prefix6: Prefix6,
        network: &Network,
        out: &mut Outbox,
    ) {
        // The previous server's address is no longer this node's.
        self.dns = None;
        let (ip4, ip6) = (prefix4.gateway(), prefix6.gateway());
        let started = Server::start(ip4, ip6, POD_MTU, self.shelf.clone());
        let connected = started.and_then(|(server, tun)| {
            network.overlay().set_names(tun)?;
            Ok(server)
        });
        match connected {
            Ok(server) => self.dns = Some(server),
            Err(error) => out.condition(format!("pods cannot look up names: {error}")),
        }
    }

    /// Rebuilds everything and hands over what has changed, if an update is due.
    pub(super) fn update(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        if self.next_update().is_none_or(|at| at > cluster.clock.now_us()) {
            return;
        }
        let began = Instant::now();
        let apps = cluster.apps.iter().map(|(key, app)| (key, &app.submission));
        let addresses = wiring::addresses::assign(apps);
        let policy = self.policy.get_or_insert_with(|| policy::compile(cluster));
        let directory = directory::build(&addresses, policy, cluster, network, pods);
        let rules = policy.rules(&directory, cluster, network);
        if rules != self.rules {
            match network.overlay().set_rules(rules.clone()) {
                Ok(()) => self.rules = rules,
                Err(error) => out.condition(format!("rules of who speaks with whom: {error}")),
            }
        }
        self.update_table(&directory, cluster, network, out);
        if directory != *self.shelf.get() {
            self.shelf.put(Arc::new(directory));
        }
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let pause_us = took_us.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN_US, PAUSE_MAX_US);
        self.update_ports(&addresses, cluster, pods, out);
        self.paused_until_us = cluster.clock.now_us().saturating_add(pause_us);
        self.stale = false;
    }

    fn update_table(
        &mut self,
        directory: &Directory,
        cluster: &Cluster,
        network: &Network,
        out: &mut Outbox,
    ) {
        let table = directory::service_table(directory, cluster, network);
        if table != self.table {
            match network.overlay().set_services(table.clone()) {
                Ok(()) => self.table = table,
                Err(error) => out.condition(format!("services: {error}")),
            }
        }
    }

    pub(super) fn poll_ingress(&mut self, cluster: &Cluster, out: &mut Outbox) {
        self.stale |= self.ingress.poll(cluster, out);
    }
}
