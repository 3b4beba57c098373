//! A node's names, routes and rules for the other sites, derived from its gateways' records.

use std::net::Ipv4Addr;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet, Sort as _};
use netshim::names::{RemoteApp, SiteNames};
use netshim::service::{Backend, REMOTE};
use netshim::sites::{ANYCAST, Access, Ports, Table, alias};
use records::PeerSite;
use sched::spec::PeerSelector;

use crate::exports::{EXPORTS_MAX, Export, rules_for};
use crate::link::{Page, SiteRecords};
use crate::{App, Snapshot};

/// The weight of all rules from one site: several for each of its apps. Further apps admit nobody,
/// so that a site cannot stall this one's core threads.
const RULES_WEIGHT_MAX: usize = 128 * EXPORTS_MAX;

/// What a node knows of the other sites.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View {
    pub table: Table,
    pub names: SiteNames,
    /// The nearest site first.
    pub sites: Vec<SiteSummary>,
}

/// The state of one other site.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SiteSummary {
    pub name: String,
    pub number: u8,
    /// The links that are up: the local gateway, the remote one, and their round trip in ms.
    pub links: Vec<(String, String, u32)>,
    pub imports: Vec<Export>,
    /// The namespace and name of each app whose rules name the site.
    pub exports: Vec<(String, String)>,
}

impl SiteSummary {
    /// The shortest round trip; `None` while the site is down.
    #[must_use]
    pub fn rtt_ms(&self) -> Option<u32> {
        self.links.iter().map(|(_, _, rtt_ms)| *rtt_ms).min()
    }
}

impl View {
    /// Reads the records about one site.
    pub(crate) fn add(&mut self, peer: &PeerSite, stored: &SiteRecords<'_>, flock: &Snapshot<'_>) {
        let is_up = |node: &str| stored.up.iter().any(|(gateway, _)| gateway.name == node);
        // The names of a site that is down stay, so that clients are refused at once.
        let pages = stored.pages.iter().filter(|page| stored.up.is_empty() || is_up(&page.writer));
        let pages = pages.filter_map(|page| Page::decode(page.body.as_deref()?).ok());
        // The best copy counts, so one gateway that lags or lies cannot withhold an app.
        let mut imports: BTreeMap<String, Export> = BTreeMap::new();
        for export in pages.flat_map(|page| page.exports).filter_map(|bytes| Export::read(&bytes)) {
            let key = export.key();
            let known = imports.get(&key).map(Export::ready);
            if known.map_or(imports.len() < 2 * EXPORTS_MAX, |ready| ready < export.ready()) {
                imports.insert(key, export);
            }
        }
        let mut weight = 0;
        for import in imports.values_mut() {
            weight += import.rules_weight();
            if weight > RULES_WEIGHT_MAX {
                import.clients.clear();
            }
        }
        let links = stored.links.iter().filter(|(node, _)| is_up(node));
        let links = links.map(|(node, link)| ((*node).to_owned(), link.peer.clone(), link.rtt_ms));
        let mut links: Vec<_> = links.collect();
        links.stable_sort();
        if !stored.up.is_empty() {
            let gateways = stored.up.iter().map(|(gateway, _)| gateway.address);
            self.table.gateways.insert(peer.number, gateways.collect());
        }
        let exports = flock.apps.iter().filter(|app| is_exported(app, &peer.name));
        self.sites.push(SiteSummary {
            name: peer.name.clone(),
            number: peer.number,
            links,
            imports: imports.into_values().collect(),
            exports: exports.map(|app| (app.namespace.clone(), app.name.clone())).collect(),
        });
    }

    /// Derives the names, backends and rules, once all sites are added.
    pub(crate) fn finish(&mut self, flock: &Snapshot<'_>) {
        self.names.local = flock.site.to_owned();
        let mut sites = std::mem::take(&mut self.sites);
        sites.stable_sort_by_key(|site| (site.rtt_ms().unwrap_or(u32::MAX), site.number));
        let local: BTreeMap<(&str, &str), &App> =
            flock.apps.iter().map(|app| ((&*app.namespace, &*app.name), app)).collect();
        self.assign_anycast(&sites, &local);
        let mut ingress = Access::default();
        for (distance, site) in (REMOTE..).zip(&sites) {
            for import in &site.imports {
                let Some(address) = import.address.map(|ip| alias(site.number, ip)) else {
                    continue;
                };
                // An app of the same name is the same app only if its local spec names that site.
                let twin = local.get(&(&*import.namespace, &*import.app));
                let twin = twin.filter(|app| is_exported(app, &site.name));
                if twin.is_some() && !import.ingress_ports.is_empty() {
                    ingress.to.insert(address, vec![import.ingress_ports.clone()]);
                }
                let anycast =
                    self.names.anycast.get(&format!("{}.{}", import.app, import.namespace));
                let shared = twin.and_then(|app| app.address).or(anycast.copied());
                self.import(site, import, address, shared, distance);
            }
        }
        let own = flock.candidates.iter().find(|node| node.name == flock.node);
        self.table.access.extend(own.map(|node| (node.address, Arc::new(ingress))));
        self.grant_access(&sites, flock);
        self.sites = sites;
    }

    /// Gives an address to each app that runs only elsewhere. Its namespace must exist here, or
    /// another site could take over `example.com` with an app `example` in a namespace `com`.
    fn assign_anycast(&mut self, sites: &[SiteSummary], local: &BTreeMap<(&str, &str), &App>) {
        let namespaces: BTreeSet<&str> = local.keys().map(|(namespace, _)| *namespace).collect();
        let imports = sites.iter().flat_map(|site| &site.imports);
        let names: BTreeSet<String> = imports
            .filter(|import| namespaces.contains(&*import.namespace))
            .filter(|import| !local.contains_key(&(&*import.namespace, &*import.app)))
            .map(|import| format!("{}.{}", import.app, import.namespace))
            .collect();
        let mut taken = BTreeSet::new();
        for name in names {
            let hash = abi::crc32c(name.as_bytes());
            let probes = (0..).map(|n| alias(ANYCAST, Ipv4Addr::from_bits(hash.wrapping_add(n))));
            let free = probes.into_iter().find(|address| taken.insert(*address));
            self.names.anycast.extend(free.map(|address| (name, address)));
        }
    }

    /// Adds one app of one site, at its own `address` and at the one that its sites share.
    fn import(
        &mut self,
        site: &SiteSummary,
        import: &Export,
        address: Ipv4Addr,
        shared: Option<Ipv4Addr>,
        distance: u8,
    ) {
        let replicas = import.replicas.iter().filter(|_| !site.links.is_empty());
        let replicas: Vec<_> = replicas
            .map(|(slot, ip, ready)| (slot.clone(), alias(site.number, *ip), *ready))
            .collect();
        for address in [address].into_iter().chain(shared) {
            let service = self.table.services.entry(address).or_default();
            service.sticky |= import.sticky;
            let backends = replicas.iter().map(|(_, ip, ready)| Backend::new(*ip, *ready));
            let backends = backends.map(|backend| Backend { distance, ..backend });
            service.backends = service.backends.iter().copied().chain(backends).collect();
        }
        self.table.replicas.extend(replicas.iter().map(|(_, ip, _)| (*ip, address)));
        let name = format!("{}.{}.{}", import.app, import.namespace, site.name);
        self.names.apps.insert(name, RemoteApp { address: Some(address), replicas });
    }

    /// Compiles the rules of the pods on this node.
    fn grant_access(&mut self, sites: &[SiteSummary], flock: &Snapshot<'_>) {
        let here = flock.apps.iter().filter(|app| !app.local_pods.is_empty());
        let mut here: Vec<(&App, Access)> = here.map(|app| (app, Access::default())).collect();
        for site in sites {
            for (app, access) in &mut here {
                let rules = rules_for(&site.name, app.allow.from.as_deref().unwrap_or_default());
                let mut ports: Vec<Ports> = rules.map(|(_, ports)| ports).collect();
                if !ports.is_empty() {
                    ports.extend(Some(app.ingress_ports.clone()).filter(|list| !list.is_empty()));
                    access.from.insert(site.number, ports);
                }
            }
            for import in &site.imports {
                let (Some(address), selectors) = (import.address, import.selectors()) else {
                    continue;
                };
                for (app, access) in &mut here {
                    let ports = usable_ports(app, &site.name, import, &selectors);
                    if !ports.is_empty() {
                        access.to.insert(alias(site.number, address), ports);
                    }
                }
            }
        }
        for (app, access) in here {
            let access = Arc::new(access);
            self.table.access.extend(app.local_pods.iter().map(|ip| (*ip, access.clone())));
        }
    }
}

fn is_exported(app: &App, site: &str) -> bool {
    rules_for(site, app.allow.from.as_deref().unwrap_or_default()).next().is_some()
}

/// The ports of an imported app that both its `from` and the client's `to` allow.
fn usable_ports(
    client: &App,
    site: &str,
    server: &Export,
    from: &[(PeerSelector, &Ports)],
) -> Vec<Ports> {
    let admitting = from.iter().filter(|(rule, _)| rule.admits(&server.namespace, &client.labels));
    let offered: Vec<Ports> = admitting.map(|(_, ports)| (*ports).clone()).collect();
    let Some(to) = client.allow.to.as_deref().filter(|_| !offered.is_empty()) else {
        return offered;
    };
    let labels = [("app", &server.app), ("namespace", &server.namespace)];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.clone())).into();
    let wanted = rules_for(site, to).filter_map(|(conditions, ports)| {
        PeerSelector::Apps(conditions).admits(&client.namespace, &labels).then_some(ports)
    });
    let both = |one: &Ports, other: &Ports| match (one.is_empty(), other.is_empty()) {
        (true, _) => Some(other.clone()),
        (_, true) => Some(one.clone()),
        // An empty list would mean all ports.
        _ => Some(one.iter().copied().filter(|port| other.contains(port)).collect())
            .filter(|common: &Ports| !common.is_empty()),
    };
    let mut usable = Vec::new();
    for wanted in wanted {
        usable.extend(offered.iter().filter_map(|offered| both(offered, &wanted)));
    }
    usable
}
