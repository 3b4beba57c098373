//! Host names of apps: the plan for this machine's ingress.

mod acme_view;
mod status;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use client::opener::Opener;
use identity::tls;
use ingress::routes::Route;
use keeper::{Config, Issuer, Keeper, Plan, Secret, State};
use records::{ConfigObject, IngressSettings, Key};
use sched::spec::defaults::level_of;
use sched::spec::{PeerSelector, Publish, Tls};

use super::super::Node;
use super::super::submit::Refusal;
use super::App;

/// After a change the keeper is polled this often for that long, so that a new certificate
/// spreads at once. Otherwise each turn polls it.
const POLL_US: u64 = 50_000;
const POLL_FOR_US: u64 = 5_000_000;
/// An agent that has just started may lack apps that a running ingress serves; it does not end
/// that process before this time.
const COMPLETE_US: u64 = 10_000_000;
/// What the key of the flock's own authority for host names is derived for.
const AUTHORITY: &str = "ingress authority";

/// The ingress of this machine.
#[derive(Default)]
pub(in crate::node) struct Web {
    keeper: Option<Keeper>,
    plan: Plan,
    state: State,
    /// The ACME hosts that the plan's view is current for; `None` after a change of the flock.
    viewed: Option<acme_view::Hosts>,
    poll_until_us: u64,
    complete: bool,
}

impl Web {
    pub(in crate::node) fn next_deadline(&self, now_us: u64) -> Option<u64> {
        (now_us < self.poll_until_us).then_some((now_us / POLL_US + 1) * POLL_US)
    }
}

impl Node {
    /// Members, keys, labels, settings or certificates have changed.
    pub(in crate::node) fn ingress_changed(&mut self) {
        self.names.ports.web.viewed = None;
        self.names.changed();
    }

    /// The settings and their revision.
    fn ingress_settings(&self) -> (IngressSettings, u64) {
        let record = self.driver.gossip().record(&Key::Ingress.to_string());
        let settings = record.and_then(|r| IngressSettings::decode(r.body.as_deref()?).ok());
        (settings.unwrap_or_default(), record.map_or(0, |record| record.rev))
    }

    /// Resolves the default of `tls`.
    fn tls_of(&self, tls: &Tls, host: &str, settings: &IngressSettings) -> Tls {
        let reachable = !self.config.dev || !settings.directory.is_empty();
        match tls {
            Tls::Auto if reachable && sched::spec::Web::is_public(host) => Tls::Acme,
            Tls::Auto => Tls::Internal,
            tls => tls.clone(),
        }
    }

    /// The plan for these claims, the oldest first: of several apps on one host, that one chooses
    /// the certificate.
    pub(super) fn web_plan(
        &self,
        claims: &[(&Publish, &App, Ipv4Addr)],
    ) -> (Plan, acme_view::Hosts) {
        let (settings, revision) = self.ingress_settings();
        let (mut plan, mut acme_hosts) = (Plan::default(), BTreeMap::new());
        for (publish, app, address) in claims {
            let Some(web) = &publish.web else { continue };
            let route = self.route(publish, web, app, *address);
            for host in &web.hosts {
                let issuer = match self.tls_of(&web.tls, host, &settings) {
                    Tls::None => None,
                    Tls::Acme => Some(Issuer::Acme),
                    Tls::Auto | Tls::Internal => Some(Issuer::Internal),
                    Tls::Secret(name) => Some(Issuer::Secret(self.secret(&app.0, &name))),
                };
                let issuer =
                    issuer.map(|issuer| &*plan.issuers.entry(host.clone()).or_insert(issuer));
                let acme = issuer == Some(&Issuer::Acme);
                if acme {
                    let rev = self.specs.get(*app).map_or(0, |stored| stored.rev);
                    acme_hosts.entry(host.clone()).or_insert_with(|| (publish.nodes.clone(), rev));
                }
                plan.routes.push(Route { hosts: vec![host.clone()], acme, ..route.clone() });
            }
        }
        if !acme_hosts.is_empty()
            && let Some((namespace, name)) = settings.eab_secret.split_once('/')
        {
            plan.eab = Some(self.secret(namespace, name));
        }
        let web = &self.names.ports.web;
        plan.acme = match web.viewed.as_ref() == Some(&acme_hosts) {
            true => web.plan.acme.clone(),
            false => Arc::new(self.acme_view(&acme_hosts, settings, revision)),
        };
        (plan, acme_hosts)
    }

    fn route(&self, publish: &Publish, web: &sched::spec::Web, app: &App, ip: Ipv4Addr) -> Route {
        let range = |named: &PeerSelector| match named {
            PeerSelector::Range(ip, len) => Some((*ip, *len)),
            PeerSelector::On(who, ports) if ports.contains(&publish.to) => match **who {
                PeerSelector::Range(ip, len) => Some((ip, len)),
                _ => None,
            },
            _ => None,
        };
        let (name, to) = (format!("{}/{}", app.0, app.1), SocketAddrV4::new(ip, publish.to));
        Route {
            redirect: web.redirect,
            from: self
                .effective(app)
                .allow
                .from
                .map(|from| from.iter().filter_map(range).collect()),
            client_ca: web.client_ca.as_ref().map(|name| self.client_ca(&app.0, name)),
            body_bytes_max: web.body_bytes_max,
            ..Route::new(Vec::new(), web.path.clone(), name, to)
        }
    }

    /// Empty if the config object is missing or holds no certificate: then no client passes.
    fn client_ca(&self, namespace: &str, name: &str) -> Arc<str> {
        let record = self.signed_record(&Key::Config(namespace, name).to_string());
        let object = record.and_then(|r| ConfigObject::from_body(&self.whole(&r)?.body?).ok());
        ingress::x509::chain_pem(&object.map(|object| object.bytes).unwrap_or_default()).into()
    }

    fn secret(&self, namespace: &str, name: &str) -> Result<Secret, String> {
        let (key, name) = (Key::Sealed(namespace, name).to_string(), format!("{namespace}/{name}"));
        let record = self.signed_record(&key).filter(|record| record.body.is_some());
        let record = record.ok_or_else(|| {
            format!("no secret {name} in this flock: make it by `quelea secret set {name}`")
        })?;
        let record = self.whole(&record);
        let record =
            record.ok_or_else(|| format!("the secret {name} is still on its way to this node"))?;
        Ok(Secret { name, record, pages: self.pages(&key), holders: self.nearest() })
    }

    /// Has the ingress answer this and nothing else.
    pub(super) fn serve_web(&mut self, (plan, acme_hosts): (Plan, acme_view::Hosts)) {
        let web = &mut self.names.ports.web;
        let leftovers =
            || self.config.run.join("ingress").exists() || !plan.acme.records.is_empty();
        let needed = web.keeper.is_some() || !plan.routes.is_empty() || web.complete && leftovers();
        // A node that finds no peer still serves the apps on its disk.
        if !needed || !(self.joined || web.complete) {
            return;
        }
        web.viewed = Some(acme_hosts);
        if web.keeper.is_some() && web.plan == plan {
            return;
        }
        (web.plan, web.poll_until_us) = (plan.clone(), self.clock.now_us() + POLL_FOR_US);
        if let Some(keeper) = &web.keeper {
            return keeper.apply(plan);
        }
        match self.keeper(plan) {
            Ok(keeper) => self.names.ports.web.keeper = keeper,
            Err(error) => self.condition(format!("no host names are answered here: {error:#}")),
        }
    }

    fn keeper(&self, plan: Plan) -> anyhow::Result<Option<Keeper>> {
        // A test's program is no `quelead`.
        if cfg!(test) {
            return Ok(None);
        }
        let tls = tls::client(&self.config.credentials, "node")?;
        let secret = self.credentials.sealing_secret()?;
        // Beside the pods: a later agent would take what is among them for one.
        let cgroup = self.cgroup.as_ref().and_then(|cgroup| {
            let shim = cgroup.shim("ingress");
            shim.ancestors().nth(2).map(|node| node.join("ingress"))
        });
        let started_s = self.clock.wall_ms().saturating_sub(self.clock.now_us() / 1000) / 1000;
        let (name, proxy) = (self.config.name.clone(), self.config.registry.settings().proxy);
        let config = Config {
            acme: acme::Manager::new(name, self.credentials.sealing_secret()?, proxy, started_s)?,
            run: self.config.run.clone(),
            cgroup,
            opener: Arc::new(Opener::new(secret, self.trust.clone(), tls)),
            secret: self.credentials.derive(AUTHORITY),
            flock: self.credentials.info.name.clone(),
        };
        Ok(Some(Keeper::start(config, plan)?))
    }

    /// Takes the keeper's state and writes its records.
    pub(super) fn watch_web(&mut self) {
        if !self.names.ports.web.complete && self.clock.now_us() >= COMPLETE_US {
            self.names.ports.web.complete = true;
            self.names.changed();
        }
        let web = &mut self.names.ports.web;
        let Some((state, writes)) = web.keeper.as_ref().map(Keeper::poll) else { return };
        if let Some(state) = state.filter(|state| *state != web.state) {
            web.state = state;
            self.names.changed();
        }
        for (key, body) in writes {
            self.gossip_step(match body {
                Some(body) => gossip::Input::Put { key: &key, body, expect: gossip::Expect::Any },
                None => gossip::Input::Delete { key: &key },
            });
        }
    }

    /// The certificate of the flock's own authority for host names, in PEM.
    pub(crate) fn web_authority(&self) -> Result<String, String> {
        let secret = self.credentials.derive(AUTHORITY);
        keeper::authority(&secret, &self.credentials.info.name).map_err(|error| error.to_string())
    }

    /// Refuses host names while a node cannot read a spec that has them: it would not know the app at all.
    pub(super) fn check_ingress(&self, publish: &Publish) -> Result<(), Refusal> {
        let old = self.nodes.iter().filter(|(_, record)| level_of(&record.labels) == 0);
        let old: Vec<&str> = old.map(|(name, _)| name.as_str()).collect();
        if old.is_empty() {
            return Ok(());
        }
        Err((
            426,
            format!(
                "{} cannot be published: {} cannot read `host` in [[publish]] with an earlier build: `quelea upgrade` first, or `quelea forget` what is gone",
                publish.name(),
                old.join(", ")
            ),
        ))
    }
}
