//! How apps are reached: DNS, service addresses, network policy, published ports and the ingress.
//! All of it is derived from the cluster's records, and updated for the apps that have changed.

mod backlog;
pub(super) mod bgp;
pub(super) mod conflicts;
mod directory;
mod floating;
mod ingress;
mod ipv6;
mod lost;
mod patches;
mod policy;
pub(crate) mod pool;
mod ports;
mod start_gate;
mod table;
mod trace;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use compact::{BTreeMap, BTreeSet};
use netshim::names::{Directory, SharedDirectory, SiteNames};
use netshim::policy::Rules;
use netshim::service::{Table, TableUpdate};
use pods::worker::Job;
use records::Key;
use sched::spec::Allow;
use wiring::ports::{Conflicts, Firewall};

use self::backlog::Backlog;
use self::floating::FloatingAddresses;
use self::ingress::Ingress;
pub(crate) use self::ingress::ingress_authority;
pub(super) use self::ingress::routes::named_app;
use self::ipv6::Ipv6;
use self::patches::Patch;
use self::policy::Policy;
pub(super) use self::policy::{effective, labels_in, labels_of};
pub(super) use self::ports::unpublished;
use self::start_gate::StartGate;
use super::cluster::AppKey;
use super::{Cluster, LocalPods, Machine, Network, Outbox};

/// The pause after an update is this many times its duration, within the bounds below. Constant
/// churn then costs a twentieth of the core thread, and less in a large flock.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MIN_US: u64 = 20_000;
/// Caps the delay of changes on a busy machine, where an update may seem to take long.
const PAUSE_MAX_US: u64 = 500_000;
/// Until then a new agent may not know all apps and replicas, so it resets no connection and stops
/// no ingress for one that it lacks.
const WARM_UP_US: u64 = 10_000_000;
/// For this long after a node's death, clients of a service without replicas wait instead of being
/// refused: the replicas are being replaced, or the node's agent is just restarting.
const FAILOVER_US: u64 = 15_000_000;

#[derive(Default)]
pub(crate) struct Services {
    /// The directory that the DNS server answers from.
    shelf: Arc<SharedDirectory>,
    backlog: Backlog,
    /// No update runs before this time.
    paused_until_us: u64,
    /// Counts the updates.
    pub(super) updates: u64,
    /// As last given to the overlay.
    table: Table,
    /// As last given to the overlay.
    pub(super) rules: Rules,
    /// `None` after a namespace's default has changed.
    policy: Option<Policy>,
    /// The apps that publish ports or host names, with their service addresses.
    publishing: BTreeMap<AppKey, Ipv4Addr>,
    failover: Failover,
    firewall: Firewall,
    conflicts: Conflicts,
    ingress: Ingress,
    edge: Edge,
    start_gate: StartGate,
}

/// Why clients wait instead of being refused or reset.
#[derive(Default)]
struct Failover {
    /// The apps that have a fenced pod on a live node.
    fenced: BTreeSet<AppKey>,
    until_us: Option<u64>,
    lost: lost::LostPods,
}

impl Failover {
    fn update(&mut self, key: &AppKey, patch: Option<&Patch<'_>>, cluster: &Cluster) {
        let is_fenced = |pod: &sched::ClaimRef<'_>| pod.fenced && cluster.is_live(&pod.node);
        let has_fenced = match patch.filter(|_| !self.fenced.contains(key)) {
            Some(patch) => patch.claims.iter().any(is_fenced),
            None => cluster.sched.claims_of(&key.0, &key.1, None).any(|pod| is_fenced(&pod)),
        };
        match has_fenced {
            true => self.fenced.insert(key.clone()),
            false => self.fenced.remove(key),
        };
    }
}

/// The optional ways in and out of the flock.
#[derive(Default)]
struct Edge {
    floating: FloatingAddresses,
    ipv6: Ipv6,
    /// As last given to the firewall: the pods that reach the host, and the ingress's ports.
    admitted: (Vec<Ipv4Addr>, Vec<u16>),
    /// The pods that the firewall lets reach the API.
    api_clients: Vec<(std::net::IpAddr, std::net::SocketAddr)>,
}

impl Services {
    /// Gives the overlay its first table, so that it does not refuse the first packets.
    pub(super) fn begin(&mut self, cluster: &Cluster, network: &Network) {
        self.table = self.table_without_services(cluster, network);
        network.overlay().set_services(self.table.clone());
        // The overlay keeps the previous agent's tables until the first update.
        self.schedule_update();
    }

    pub(crate) fn directory(&self) -> Arc<Directory> {
        self.shelf.get()
    }

    pub(super) fn set_site_names(&self, names: SiteNames, network: &Network) {
        self.shelf.update(|directory| directory.sites = Arc::new(names));
        network.overlay().update_names(&self.shelf, None);
    }

    /// The readings of the ingress and the relay for IPv6.
    pub(super) fn limits(&self) -> Vec<limits::Reading> {
        self.ingress.limits().chain(self.edge.ipv6.limit()).collect()
    }

    /// Schedules an update of ports, ingress and DNS clients. Changed apps schedule their own.
    pub(super) fn schedule_update(&mut self) {
        self.backlog.is_due = true;
    }

    /// Holds a pod until an update has covered it; [`Services::update`] then returns its claim.
    pub(super) fn hold_start(&mut self, claim: String, cluster: &Cluster) {
        self.start_gate.hold(claim, cluster.clock.now_us());
    }

    /// Schedules a sweep over all apps.
    pub(super) fn changed(&mut self) {
        self.backlog.needs_sweep = true;
        self.schedule_update();
    }

    /// Schedules an update of these apps.
    pub(super) fn apps_changed(&mut self, apps: impl IntoIterator<Item = AppKey>) {
        self.backlog.apps.extend(apps);
        self.backlog.is_due |= !self.backlog.apps.is_empty();
    }

    /// Keys, labels, ingress settings or certificates have changed.
    pub(super) fn ingress_changed(&mut self) {
        self.ingress.invalidate();
        self.changed();
    }

    /// The scheduler's change log has the member's pods.
    pub(super) fn member_changed(&mut self, member: &gossip::Member, cluster: &Cluster) {
        if member.state == gossip::State::Dead {
            self.failover.until_us = Some(cluster.clock.now_us() + FAILOVER_US);
        }
        self.ingress.member_changed();
        self.schedule_update();
    }

    pub(super) fn record_changed(&mut self, key: Option<&Key<'_>>) {
        match key {
            Some(Key::App(namespace, app)) => {
                self.apps_changed([((*namespace).to_owned(), (*app).to_owned())]);
            }
            Some(
                Key::Config(_, Allow::DEFAULTS)
                | Key::Sites
                | Key::StorageClass(_)
                | Key::OperatorKey(_),
            ) => {
                self.policy = None;
                self.changed();
            }
            Some(Key::Prefix(_)) => self.changed(),
            Some(Key::Ingress | Key::Certificate(..) | Key::NodeKey(_) | Key::Labels(_)) => {
                self.ingress_changed()
            }
            // A secret or config may hold a certificate.
            Some(Key::Sealed(..) | Key::Config(..)) => self.schedule_update(),
            _ => {}
        }
    }

    pub(super) fn next_deadline(&self, now_us: u64) -> Option<u64> {
        let polls = [self.ingress.next_deadline(now_us), self.edge.floating.next_deadline()];
        self.next_update().into_iter().chain(polls.into_iter().flatten()).min()
    }

    /// A pod that waits does not wait for the pause too.
    fn next_update(&self) -> Option<u64> {
        self.next_paced_update().into_iter().chain(self.start_gate.next_deadline()).min()
    }

    fn next_paced_update(&self) -> Option<u64> {
        if self.backlog.is_due {
            return Some(self.paused_until_us);
        }
        let Table { services, complete, recovering, .. } = &self.table;
        let warming_up = !complete && (*recovering || !services.is_empty());
        let due = warming_up.then_some(WARM_UP_US).into_iter().chain(self.firewall.next_deadline());
        let due = due.chain(self.failover.lost.next_deadline());
        due.chain(self.failover.until_us).min().map(|at| at.max(self.paused_until_us))
    }

    /// Hands over what has changed, if an update is due. Returns the pods that may start now.
    pub(super) fn update(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Vec<String> {
        self.backlog.is_due |= self.backlog.cursor != cluster.sched.changes();
        if self.next_update().is_none_or(|at| at > cluster.clock.now_us()) {
            return Vec::new();
        }
        let began = Instant::now();
        self.failover.until_us.take_if(|until_us| *until_us <= cluster.clock.now_us());
        self.apps_changed(self.failover.lost.expired(cluster.clock.now_us()));
        self.update_apps(cluster, network, pods);
        if !self.backlog.rest.is_empty() {
            (self.backlog.is_due, self.paused_until_us) = (true, 0);
            return Vec::new();
        }
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let pause_us = took_us.saturating_mul(PAUSE_FACTOR).max(PAUSE_MIN_US);
        let pause_us = pause_us.saturating_mul(cluster.batch_factor()).min(PAUSE_MAX_US);
        let pause_us = pause_us + cluster.overload_pause_us();
        self.update_ports(cluster, pods, out);
        super::pods::host_network::update_relays(pods, cluster);
        // The worker does this before it prepares a pod that reuses one of the addresses.
        let admitted = (self.rules.host_clients.clone(), self.ingress.ports());
        let (clients, ingress_ports) = admitted.clone();
        let api_clients = self.rules.api_clients.clone();
        if (admitted != self.edge.admitted || api_clients != self.edge.api_clients)
            && out
                .submit_job(Job::AdmitToHost { pods: clients, api_clients, ingress_ports })
                .is_ok()
        {
            self.edge.admitted = admitted;
            self.edge.api_clients.clone_from(&self.rules.api_clients);
            out.republish();
        }
        self.paused_until_us = cluster.clock.now_us().saturating_add(pause_us);
        self.backlog.is_due = self.backlog.has_work();
        self.updates += 1;
        self.start_gate.release(&self.rules, self.backlog.taken_us, cluster, pods, out)
    }

    fn update_apps(&mut self, cluster: &Cluster, network: &Network, pods: &LocalPods) {
        if self.backlog.rest.is_empty() || self.policy.is_none() {
            (self.backlog.rest, self.backlog.covers_all) = self.take_backlog(cluster);
            self.backlog.taken_us = cluster.clock.now_us();
        }
        let policy = self.policy.get_or_insert_with(|| policy::compile(cluster));
        let old = self.shelf.get();
        let mut apps = self.backlog.next_part(|key| pod_count(key, &old, cluster));
        let is_last = self.backlog.rest.is_empty();
        directory::add_dependents(&mut apps, &old, policy, cluster);
        let patches = self.backlog.patchable.patches(&apps, cluster);
        apps.iter().for_each(|key| self.failover.update(key, patches.get(key), cluster));
        self.failover.lost.update(&apps, cluster);
        let entries = directory::changed_entries(&apps, patches, &old, policy, cluster, network);
        let mut old_addresses =
            BTreeSet::from_iter(apps.iter().filter_map(|key| old.apps.get(key)?.address));
        if is_last && self.backlog.covers_all {
            let named = BTreeSet::from_iter(old.apps.values().filter_map(|app| app.address));
            old_addresses.extend(self.table.services.keys().filter(|ip| !named.contains(ip)));
        }
        old_addresses.retain(|address| self.table.services.contains_key(address));
        // While a snapshot is held, the update would copy the directory.
        drop(old);
        let clients =
            pods.iter().map(|(_, pod)| (pod.checkpoint.addr.ip4, pod.record().namespace.clone()));
        let clients = clients.collect();
        self.shelf.update(|directory| {
            directory.range = Some(network.ipam().range().prefix());
            directory.client_namespaces = clients;
            for (key, entry) in entries {
                match entry {
                    Some(entry) => directory.apps.insert(key, entry),
                    None => directory.apps.remove(&key),
                };
            }
        });
        network.overlay().update_names(&self.shelf, Some(&apps));
        self.backlog.patchable.note(&apps, &self.shelf.get(), cluster);
        // Rules must not be built from a new policy and old entries.
        let rules = is_last.then(|| Rules {
            host_clients: super::pods::host_network::host_clients(pods),
            api_clients: super::pods::host_network::api_clients(pods, cluster),
            overlay_api_port: network.overlay_api().borrow().map(|addr| addr.port()),
            ingress: self.ingress.endpoints(cluster),
            ..policy.rules(&self.shelf.get(), cluster, network)
        });
        if let Some(rules) = rules.filter(|rules| *rules != self.rules) {
            network.overlay().set_rules(rules.clone());
            self.rules = rules;
        }
        apps.iter().for_each(|key| self.index(key, cluster));
        self.update_table(&apps, old_addresses, cluster, network);
    }

    /// Returns the apps to update, and whether those are all. Drops the policy if it is outdated.
    fn take_backlog(&mut self, cluster: &Cluster) -> (BTreeSet<AppKey>, bool) {
        let mut apps = std::mem::take(&mut self.backlog.apps);
        self.backlog.patchable.forget(&apps);
        let cursor = std::mem::replace(&mut self.backlog.cursor, cluster.sched.changes());
        match cluster.sched.changed(cursor) {
            Some(changed) => apps.extend(changed),
            None => self.policy = None,
        }
        self.policy.take_if(|policy| apps.iter().any(|app| policy.is_outdated_by(app, cluster)));
        let directory = self.shelf.get();
        let known = cluster.apps.keys().chain(directory.apps.keys()).chain(&self.failover.fenced);
        let all_apps = self.policy.is_none();
        if all_apps {
            self.backlog.cancel_sweep();
            apps.extend(known.cloned());
            self.backlog.patchable.forget(&apps);
        } else {
            let pods = |app: &AppKey| directory.apps.get(app).map_or(0, |entry| entry.pods.len());
            let swept = BTreeSet::from_iter(self.backlog.continue_sweep(known, pods));
            self.backlog.patchable.forget(&swept);
            apps.extend(swept);
        }
        (apps, all_apps)
    }

    /// Updates `publishing` for one app.
    fn index(&mut self, key: &AppKey, cluster: &Cluster) {
        let spec = cluster.sched.spec_of(&key.0, &key.1).filter(|spec| !spec.publish.is_empty());
        match spec.and_then(|_| cluster.apps.address_of(key)) {
            Some(address) => self.publishing.insert(key.clone(), address),
            None => self.publishing.remove(key),
        };
    }

    fn table_without_services(&self, cluster: &Cluster, network: &Network) -> Table {
        let complete = cluster.clock.now_us() >= WARM_UP_US;
        let has_restarted = !complete && cluster.gossip().me().generation > 1;
        Table {
            services: BTreeMap::new(),
            published: table::published_ports(&self.publishing, cluster, network),
            lost: self.failover.lost.for_table(),
            complete,
            recovering: has_restarted
                || !self.failover.fenced.is_empty()
                || self.failover.until_us.is_some(),
        }
    }

    /// Sends the overlay the services of `apps`, which had `old_addresses` until now.
    fn update_table(
        &mut self,
        apps: &BTreeSet<AppKey>,
        mut old_addresses: BTreeSet<Ipv4Addr>,
        cluster: &Cluster,
        network: &Network,
    ) {
        let mut changed = self.table_without_services(cluster, network);
        for (address, service) in table::services(apps, &self.shelf.get(), cluster) {
            old_addresses.remove(&address);
            if self.table.services.get(&address) != Some(&service) {
                changed.services.insert(address, service);
            }
        }
        let Table { published, lost, complete, recovering, .. } = &self.table;
        let is_same = (published, lost, complete, recovering)
            == (&changed.published, &changed.lost, &changed.complete, &changed.recovering);
        if is_same && changed.services.is_empty() && old_addresses.is_empty() {
            return;
        }
        let update = TableUpdate { changed, removed: old_addresses.into_iter().collect() };
        network.overlay().update_services(update.clone());
        self.table.apply(update);
    }

    /// Every test of a node also checks that an update of some apps equals one of all.
    #[cfg(test)]
    pub(super) fn assert_current(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        pods: &LocalPods,
    ) {
        if self.backlog.is_due || self.policy.is_none() {
            return;
        }
        let state = |this: &Self| {
            let tables = (this.table.services.clone(), this.table.published.clone());
            (this.shelf.get().apps.clone(), tables, this.rules.clone(), this.publishing.clone())
        };
        let before = state(self);
        self.policy = None;
        self.update_apps(cluster, network, pods);
        while !self.backlog.rest.is_empty() {
            self.update_apps(cluster, network, pods);
        }
        assert_eq!(before, state(self));
    }

    /// Takes the state of the threads for the ingress, floating addresses and IPv6.
    pub(super) fn poll(&mut self, cluster: &Cluster, machine: &mut Machine, out: &mut Outbox) {
        self.backlog.is_due |= self.ingress.poll(cluster, out);
        self.edge.ipv6.poll(out);
        self.edge.floating.poll(cluster, machine, out);
        if self.edge.floating.delays_shutdown(cluster.clock.now_us()) {
            machine.shutdown.postpone(cluster.clock.now_us() + wiring::shutdown::ANNOUNCE_US);
        }
    }
}

/// About how many pods an app has, without decoding their claims.
fn pod_count(key: &AppKey, directory: &Directory, cluster: &Cluster) -> usize {
    let wanted = cluster.sched.spec_of(&key.0, &key.1).map_or(0, |spec| spec.replicas as usize);
    wanted.max(directory.apps.get(key).map_or(0, |entry| entry.pods.len()))
}
