//! What one site tells another of its apps, and the rules that decide it.

use std::net::Ipv4Addr;

use compact::{BTreeMap, Sort as _};
use netshim::sites::Ports;
use sched::spec::{Expr, PeerSelector, SITE_LABEL};

use crate::{App, Replica};

/// The apps that one site exports to another; further ones are left out, in order of their names.
pub(crate) const EXPORTS_MAX: usize = 1024;
/// The size of one export. An app with more rules than fit is not exported.
pub(crate) const EXPORT_BYTES_MAX: usize = 8192;
/// The exported replicas of one app; ready ones come first.
const REPLICAS_MAX: usize = 64;
/// The rules of one export that are read; each is evaluated for each app with a pod on the node.
const RULES_MAX: usize = 16;

sched::tagged! {
    /// An app as another site sees it. Addresses are those of its own site.
    pub struct Export("exported app", max EXPORT_BYTES_MAX) {
        1 => namespace: String,
        2 => app: String,
        3 => address: Option<Ipv4Addr>,
        4 => replicas: Vec<Replica>,
        /// The conditions on a client's labels, and the ports that they open.
        5 => clients: Vec<(Vec<String>, Ports)>,
        /// The ports that the other site's ingress may use.
        6 => ingress_ports: Vec<u16>,
        7 => sticky: bool,
    }
}

impl Export {
    /// `None` unless a rule of the app names the site.
    pub(crate) fn of(app: &App, site: &str) -> Option<Self> {
        let text = |(conditions, ports): Rule| {
            (conditions.iter().map(ToString::to_string).collect(), ports)
        };
        let clients: Vec<_> = rules_for(site, app.allow.from.as_deref()?).map(text).collect();
        if clients.is_empty() {
            return None;
        }
        let mut replicas = app.replicas.clone();
        replicas.stable_sort_by_key(|(_, ip, ready)| (!ready, *ip));
        replicas.truncate(REPLICAS_MAX);
        Some(Self {
            namespace: app.namespace.clone(),
            app: app.name.clone(),
            address: Some(app.address?),
            replicas,
            clients,
            ingress_ports: app.ingress_ports.clone(),
            sticky: app.sticky,
        })
    }

    /// Decodes an export from another site, and applies the limits.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut export = Self::decode(bytes).ok()?;
        export.replicas.truncate(REPLICAS_MAX);
        export.clients.truncate(RULES_MAX);
        let is_named = [&export.namespace, &export.app].iter().all(|n| identity::name_is_valid(n));
        (is_named && export.address.is_some()).then_some(export)
    }

    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.app)
    }

    pub(crate) fn ready(&self) -> usize {
        self.replicas.iter().filter(|(_, _, ready)| *ready).count()
    }

    /// A measure of the work and memory that its rules cost for each local app.
    pub(crate) fn rules_weight(&self) -> usize {
        let weight = |(conditions, ports): &(Vec<String>, Ports)| {
            8 + 2 * ports.len() + conditions.iter().map(|text| 8 + text.len()).sum::<usize>()
        };
        self.clients.iter().map(weight).sum()
    }

    /// Its rules. One with a condition that this build cannot read admits nobody.
    pub(crate) fn selectors(&self) -> Vec<(PeerSelector, &Ports)> {
        let parsed = self.clients.iter().filter_map(|(conditions, ports)| {
            let conditions = conditions.iter().map(|text| Expr::parse(text).ok());
            Some((PeerSelector::Apps(conditions.collect::<Option<_>>()?), ports))
        });
        parsed.collect()
    }
}

/// The conditions of a rule besides those on the site, and its ports.
pub(crate) type Rule = (Vec<Expr>, Ports);

/// The rules of a list that apply to another site.
pub(crate) fn rules_for(site: &str, list: &[PeerSelector]) -> impl Iterator<Item = Rule> {
    let naming = list.iter().filter(move |rule| rule.named_sites().any(|name| name == site));
    naming.filter_map(move |selector| {
        let (all, ports) = selector.conditions();
        let labels = BTreeMap::from([(SITE_LABEL.to_owned(), site.to_owned())]);
        let (on_site, others): (Vec<Expr>, _) =
            all.iter().cloned().partition(|expr| expr.key == SITE_LABEL);
        on_site.iter().all(|expr| expr.holds(&labels)).then(|| (others, ports.to_vec()))
    })
}
