//! The ingress: turns the host names that apps own here into a plan for the supervisor thread.

mod acme_view;
pub(super) mod routes;
mod status;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client::opener::Opener;
use client::types::HttpTraffic;
use compact::{BTreeMap, BTreeSet};
use events::Condition;
use identity::tls;
use ingress::routes::Route;
use listeners::{Config, Issuer, MissingSecret, Plan, Secret, State, Supervisor};
use records::{IngressSettings, Key};
use sched::spec::Tls;
use wiring::ports::HostRoute;

use self::routes::{add_missing_guards, route};
use super::WARM_UP_US;
use super::policy::Policy;
use crate::features;
use crate::node::cluster::AppKey;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, LocalPods, Outbox};

/// After a change the supervisor is polled this often for that long, so that a new certificate
/// spreads at once. Otherwise each turn polls it.
const POLL_US: u64 = 50_000;
const POLL_FOR_US: u64 = 5_000_000;
/// The purpose for which the key of the flock's internal CA is derived.
const AUTHORITY: &str = "ingress authority";

#[derive(Default)]
pub(super) struct Ingress {
    supervisor: Option<Supervisor>,
    plan: Plan,
    state: State,
    /// The hosts that the plan's ACME view was built for; `None` after a change of the flock.
    acme_hosts: Option<acme_view::Hosts>,
    /// `None` after a change of the flock.
    endpoints: Option<Arc<BTreeSet<(IpAddr, u16)>>>,
    poll_until_us: u64,
    /// [`WARM_UP_US`] has passed.
    complete: bool,
}

impl Ingress {
    pub(super) fn next_deadline(&self, now_us: u64) -> Option<u64> {
        (now_us < self.poll_until_us).then_some((now_us / POLL_US + 1) * POLL_US)
    }

    /// Whether the process is not running, or lacks a port.
    pub(super) fn is_failing(&self) -> bool {
        !features::has(features::Ingress)
            || self.state.failed.is_some()
            || !self.state.closed.is_empty()
    }

    pub(super) fn limits(&self) -> impl Iterator<Item = limits::Reading> {
        self.supervisor.iter().flat_map(|supervisor| supervisor.limits(&self.state))
    }

    pub(super) fn invalidate(&mut self) {
        (self.acme_hosts, self.endpoints) = (None, None);
    }

    pub(super) fn member_changed(&mut self) {
        self.acme_hosts = None;
    }

    /// The ports on which it listens. Another program of the host may have the others.
    pub(super) fn ports(&self) -> Vec<u16> {
        self.state.open.clone()
    }

    /// Where the ingress of each node listens, of the addresses that are otherwise closed to pods.
    pub(super) fn endpoints(&mut self, cluster: &Cluster) -> Arc<BTreeSet<(IpAddr, u16)>> {
        let list = || {
            let (mut open, mut closed) = (BTreeSet::new(), BTreeSet::new());
            for node in cluster.nodes.values() {
                let own = node.overlay.parse().map(|it: SocketAddr| it.ip());
                for ip in node.addresses6.iter().map(|ip| IpAddr::V6(*ip)).chain(own) {
                    for port in [80, 443] {
                        let listens = node.ingress_ports.contains(&port);
                        if listens { &mut open } else { &mut closed }.insert((ip, port));
                    }
                }
            }
            // A node cannot open another's port by claiming its address.
            let has_ipv6 = settings(cluster).0.ipv6;
            open.retain(|it| !closed.contains(it) && (has_ipv6 || it.0.is_ipv4()));
            Arc::new(open)
        };
        self.endpoints.get_or_insert_with(list).clone()
    }

    /// If several apps share a host, the first chooses its certificate.
    fn plan(
        &self,
        claims: &[HostRoute<'_>],
        policy: &Policy,
        cluster: &Cluster,
    ) -> (Plan, acme_view::Hosts) {
        let (settings, revision) = settings(cluster);
        let (mut plan, mut acme_hosts) = (Plan::default(), BTreeMap::new());
        for HostRoute { publish, hosts, app, address } in claims {
            let Some(web) = &publish.web else { continue };
            let route = route(publish, web, app, *address, policy, cluster);
            if let Some(name) = &web.options.basic_auth {
                plan.users.insert(format!("{}/{name}", app.0), secret(&app.0, name, cluster));
            }
            for &host in hosts {
                let issuer = match tls_mode(&web.tls, host, &settings, cluster) {
                    Tls::None => None,
                    Tls::Acme => Some(Issuer::Acme),
                    Tls::Auto | Tls::Internal => Some(Issuer::Internal),
                    Tls::Secret(name) => Some(Issuer::Secret(secret(&app.0, &name, cluster))),
                };
                let issuer =
                    issuer.map(|issuer| &*plan.issuers.entry(host.clone()).or_insert(issuer));
                let acme = issuer == Some(&Issuer::Acme);
                if acme {
                    let rev = cluster.apps.get(*app).map_or(0, |stored| stored.rev);
                    acme_hosts.entry(host.clone()).or_insert_with(|| (publish.nodes.clone(), rev));
                }
                plan.routes.push(Route { hosts: vec![host.clone()], acme, ..route.clone() });
            }
        }
        add_missing_guards(&mut plan.routes, cluster);
        if plan.routes.iter().any(|it| it.from.is_some() || it.options.guards.from.is_some()) {
            let own = cluster.nodes.values().flat_map(|node| {
                let v4 = node.addresses.iter().map(|ip| IpAddr::from(*ip));
                v4.chain(node.addresses6.iter().map(|ip| IpAddr::from(*ip)))
            });
            let all = compact::BTreeSet::from_iter(own.chain(settings.addresses.iter().copied()));
            plan.nodes = all.into_iter().collect();
        }
        plan.debug = cluster.config.log_level == setup::config::LogLevel::Debug;
        if !acme_hosts.is_empty()
            && let Some((namespace, name)) = settings.eab_secret.split_once('/')
        {
            plan.eab = Some(secret(namespace, name, cluster));
            plan.account = secret(
                records::backup::NAMESPACE,
                records::IngressSettings::ACCOUNT_SECRET,
                cluster,
            )
            .ok();
        }

        plan.acme = match self.acme_hosts.as_ref() == Some(&acme_hosts) {
            true => self.plan.acme.clone(),
            false => Arc::new(acme_view::build(&acme_hosts, settings, revision, cluster)),
        };
        (plan, acme_hosts)
    }

    /// Has the ingress serve exactly these host names.
    pub(super) fn update(
        &mut self,
        claims: &[HostRoute<'_>],
        policy: &Policy,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        if !features::has(features::Ingress) {
            return;
        }
        let (plan, acme_hosts) = self.plan(claims, policy, cluster);
        let leftovers =
            || cluster.config.run.join("ingress").exists() || !plan.acme.records.is_empty();
        let needed =
            self.supervisor.is_some() || !plan.routes.is_empty() || self.complete && leftovers();
        // A node that finds no peer still serves the apps on its disk.
        if !needed || !(cluster.has_joined() || self.complete) {
            return;
        }
        self.acme_hosts = Some(acme_hosts);
        if self.supervisor.is_some() && self.plan == plan {
            return;
        }
        (self.plan, self.poll_until_us) = (plan.clone(), cluster.clock.now_us() + POLL_FOR_US);
        if let Some(supervisor) = &self.supervisor {
            return supervisor.apply(plan);
        }
        match start_supervisor(plan, cluster, pods) {
            Ok(supervisor) => self.supervisor = supervisor,
            Err(error) => {
                out.add_condition(Condition::IngressFailed { error: format!("{error:#}") })
            }
        }
    }

    /// Takes the supervisor's state and writes its records. Returns true if an update is needed.
    pub(super) fn poll(&mut self, cluster: &Cluster, out: &mut Outbox) -> bool {
        let mut changed = !self.complete && cluster.clock.now_us() >= WARM_UP_US;
        self.complete |= changed;
        let Some((state, writes)) = self.supervisor.as_ref().map(Supervisor::poll) else {
            return changed;
        };
        if let Some(state) = state.filter(|state| *state != self.state) {
            (self.state, changed) = (state, true);
        }
        for (key, body) in writes {
            out.push(Effect::Write { key, body });
        }
        changed
    }
}

impl super::Services {
    /// An app's counters at this node's ingress.
    pub(crate) fn ingress_traffic(&self, (namespace, app): &AppKey) -> Option<HttpTraffic> {
        let Ingress { supervisor, state, .. } = &self.ingress;
        supervisor.as_ref()?.traffic(state, &format!("{namespace}/{app}"))
    }
}

/// The ingress settings and their revision.
pub(super) fn settings(cluster: &Cluster) -> (IngressSettings, u64) {
    let record = cluster.gossip().record(&Key::Ingress.to_string());
    let settings = record.as_ref().and_then(|r| IngressSettings::decode(r.body.as_deref()?).ok());
    let mut settings: IngressSettings = settings.unwrap_or_default();
    settings.ipv6 |= is_ipv6_only(cluster);
    (settings, record.map_or(0, |record| record.rev))
}

/// Whether this machine has no IPv4 address outside the pod network.
fn is_ipv6_only(cluster: &Cluster) -> bool {
    let own = cluster.nodes.get(cluster.name()).filter(|_| cluster.config.address.is_ipv6());
    let is_pods =
        |ip: &std::net::Ipv4Addr| cluster.credentials.info.pods().is_ok_and(|it| it.contains(*ip));
    own.is_some_and(|own| own.addresses.iter().all(is_pods))
}

/// Resolves the default of `tls`.
fn tls_mode(tls: &Tls, host: &str, settings: &IngressSettings, cluster: &Cluster) -> Tls {
    let reachable = !cluster.config.dev || !settings.directory.is_empty();
    match tls {
        // Failed orders count against the limits of the original flock's hosts.
        Tls::Auto | Tls::Acme if crate::node::backups::settings(cluster).is_drill => Tls::Internal,
        Tls::Auto if reachable && sched::spec::Web::is_public(host) => Tls::Acme,
        Tls::Auto => Tls::Internal,
        tls => tls.clone(),
    }
}

fn secret(namespace: &str, name: &str, cluster: &Cluster) -> Result<Secret, MissingSecret> {
    let (key, name) = (Key::Sealed(namespace, name).to_string(), format!("{namespace}/{name}"));
    let record = cluster.signed_record(&key).filter(|record| record.body.is_some());
    let record = record.ok_or_else(|| MissingSecret::NotFound { name: name.clone() })?;
    let record = cluster.assemble(&record);
    let record = record.ok_or_else(|| MissingSecret::Incomplete { name: name.clone() })?;
    Ok(Secret { name, record, pages: cluster.key_pages(&key), holders: cluster.nearest_peers() })
}

fn start_supervisor(
    plan: Plan,
    cluster: &Cluster,
    pods: &LocalPods,
) -> anyhow::Result<Option<Supervisor>> {
    // The supervisor starts the current executable, which in a test is not `quelead`.
    if cfg!(test) {
        return Ok(None);
    }
    let tls = tls::peer(&cluster.config.credentials, cluster.trust.clone())?;
    let secret = cluster.credentials.sealing_secret()?;
    let cgroup = pods.host.ingress_cgroup();
    let started_s = cluster.clock.wall_ms().saturating_sub(cluster.clock.now_us() / 1000) / 1000;
    let name = cluster.config.name.clone();
    let config = Config {
        acme: acme::Manager::new(name, cluster.credentials.sealing_secret()?, started_s)?,
        run: cluster.config.run.clone(),
        cgroup,
        opener: Arc::new(Opener::new(secret, cluster.trust.clone(), tls)),
        secret: cluster.credentials.derive(AUTHORITY),
        flock: cluster.credentials.info.name.clone(),
    };
    Ok(Some(Supervisor::start(config, plan)?))
}

/// The certificate of the flock's internal CA for host names, in PEM.
pub(crate) fn ingress_authority(cluster: &Cluster) -> Result<String, Error> {
    let secret = cluster.credentials.derive(AUTHORITY);
    listeners::authority(&secret, &cluster.credentials.info.name).map_err(Error::IngressAuthority)
}
