//! Network policy: compiles the apps' `[allow]` rules and their namespaces' defaults for the data
//! thread.

mod index;

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

use netshim::addr::Prefix4;
use netshim::names::Directory;
use netshim::policy::{AllowList, Rules, Sides};
use records::Key;
use sched::spec::{Allow, PeerSelector, Serve};

use self::index::Index;
use super::ingress::{self, routes::named_app};
use crate::node::cluster::AppKey;
use crate::node::{Cluster, Network};

/// All selectors, resolved against the apps' labels. It is empty while no app has a selector.
#[derive(Debug, Default)]
pub(super) struct Policy {
    /// Each app's number, and what the policy was compiled from.
    apps: BTreeMap<AppKey, (u32, Source)>,
    /// Rules by app number; empty if no app has any.
    sides: Arc<Vec<Sides>>,
    /// For each service that fronts other apps, those apps.
    pub(super) selected: BTreeMap<AppKey, Vec<AppKey>>,
    closed_ports: Vec<u16>,
}

/// The parts of an app's spec that the policy depends on, besides its namespace's default.
#[derive(Debug, Default, PartialEq)]
struct Source {
    allow: Allow,
    serve: Serve,
    labels: Vec<(String, String)>,
    has_hosts: bool,
    /// The names in its `forward_auth` keys.
    auth_services: Vec<String>,
}

impl Source {
    fn of(key: &AppKey, cluster: &Cluster) -> Option<Self> {
        cluster.apps.get(key)?;
        let source = |spec: &sched::Spec| Self {
            allow: spec.allow.clone(),
            serve: spec.serve.clone(),
            labels: spec.labels.clone().into_iter().collect(),
            has_hosts: spec.publish.iter().any(|publish| publish.web.is_some()),
            auth_services: (spec.publish.iter())
                .filter_map(|it| Some(it.web.as_ref()?.options.forward_auth.as_ref()?.name.clone()))
                .collect(),
        };
        Some(cluster.sched.spec_of(&key.0, &key.1).map(source).unwrap_or_default())
    }
}

pub(in crate::node) struct EffectiveRules {
    pub(in crate::node) allow: Allow,
    /// Whether `from`, and whether `to`, come from the namespace's default.
    pub(super) by_default: [bool; 2],
}

impl Policy {
    /// Whether the policy has to be compiled again because of this app.
    pub(super) fn is_outdated_by(&self, app: &AppKey, cluster: &Cluster) -> bool {
        let source = Source::of(app, cluster);
        if self.apps.is_empty() {
            let has_rules = || effective(app, cluster).allow != Allow::default();
            return source.is_some_and(|source| source.serve.is_for_others() || has_rules());
        }
        self.apps.get(app).map(|(_, source)| source) != source.as_ref()
    }

    /// The rules by pod address.
    pub(super) fn rules(
        &self,
        directory: &Directory,
        cluster: &Cluster,
        network: &Network,
    ) -> Rules {
        let closed_ports = self.closed_ports.clone();
        let machines = || cluster.nodes.values().flat_map(|node| node.addresses6.clone()).collect();
        let ipv6_egress = ingress::settings(cluster).0.ipv6.then(machines);
        if self.sides.is_empty() {
            return Rules { closed_ports, ipv6_egress, ..Rules::default() };
        }
        // The ingress gets its own number. It applies the rules to its external clients itself.
        let ingress = u32::try_from(self.sides.len()).unwrap_or(u32::MAX);
        let gateway = |node: &String| Some(network.ipam().prefix4_of(node)?.gateway());
        let mut pods: HashMap<Ipv4Addr, u32> =
            cluster.nodes.keys().filter_map(gateway).map(|ip| (ip, ingress)).collect();
        for (app, entry) in directory.apps.iter().filter(|(_, entry)| !entry.borrowed) {
            if let Some((number, _)) = self.apps.get(app) {
                pods.extend(entry.pods.iter().map(|pod| (pod.ip, *number)));
            }
        }
        Rules { pods, apps: self.sides.clone(), closed_ports, ipv6_egress }
    }
}

/// The labels that selectors match: an app's own, plus `app` and `namespace`, and `site` unless the
/// app has such a label.
pub(in crate::node) fn labels_of(
    (namespace, app): &AppKey,
    site: &str,
    cluster: &Cluster,
) -> BTreeMap<String, String> {
    let spec = cluster.sched.spec_of(namespace, app);
    let mut labels = spec.map(|spec| spec.labels.clone()).unwrap_or_default();
    labels.insert("app".into(), spec.and_then(|spec| spec.runs_as()).unwrap_or(app).to_owned());
    labels.insert("namespace".into(), namespace.clone());
    if !site.is_empty() {
        labels.entry(sched::spec::SITE_LABEL.into()).or_insert_with(|| site.to_owned());
    }
    labels
}

pub(super) fn compile(cluster: &Cluster) -> Policy {
    Policy { closed_ports: cluster.nfs_ports(), ..compile_selectors(cluster) }
}

fn compile_selectors(cluster: &Cluster) -> Policy {
    let apps: Vec<AppKey> = cluster.apps.keys().cloned().collect();
    let rules: Vec<Allow> = apps.iter().map(|app| effective(app, cluster).allow).collect();
    let serve = |app: &AppKey| cluster.sched.spec_of(&app.0, &app.1).map(|spec| &spec.serve);
    let for_others = |app: &&AppKey| serve(app).is_some_and(Serve::is_for_others);
    let (open, alone) = (
        rules.iter().all(|allow| *allow == Allow::default()),
        !apps.iter().any(|app| for_others(&app)),
    );
    if open && alone {
        return Policy::default();
    }
    let numbered = apps
        .iter()
        .zip(0..)
        .filter_map(|(app, number)| Some((app.clone(), (number, Source::of(app, cluster)?))));
    let numbered: BTreeMap<_, _> = numbered.collect();
    let site = cluster.site_settings().name;
    let labels: Vec<_> = apps.iter().map(|app| labels_of(app, &site, cluster)).collect();
    let index = Index::new(&labels);
    let selected = apps.iter().filter(for_others).map(|app| {
        let named = serve(app).into_iter().flat_map(|serve| &serve.apps);
        let named = named.flat_map(|named| index.named(&app.0, named).0);
        let named: std::collections::BTreeSet<u32> = named.collect();
        let others = named.into_iter().filter_map(|at| apps.get(usize::try_from(at).ok()?));
        let spec = |other: &AppKey| cluster.sched.spec_of(&other.0, &other.1);
        let others = others.filter(|other| spec(other).is_none_or(|it| it.runs_as().is_none()));
        (app.clone(), others.filter(|other| !for_others(other)).cloned().collect())
    });
    let selected: BTreeMap<AppKey, Vec<AppKey>> = selected.collect();
    if open {
        return Policy { apps: numbered, selected, ..Policy::default() };
    }
    let ingress = u32::try_from(apps.len()).ok();
    // Apps of a namespace often have the same rules, so lists are shared.
    let mut lists: HashMap<(String, String), Arc<AllowList>> = HashMap::new();
    let mut side = |namespace: &'_ str, named: &Option<Vec<PeerSelector>>, web: Option<u32>| {
        let named = named.as_ref()?;
        let mut text: Vec<String> = named.iter().map(ToString::to_string).collect();
        text.extend(web.map(|_| "ingress".to_owned()));
        let list = lists.entry((namespace.to_owned(), text.join("\n")));
        let make = || {
            let mut allowed = allowed(&index, namespace, named, ingress);
            allowed.apps.extend(web);
            Arc::new(allowed)
        };
        Some(list.or_insert_with(make).clone())
    };
    let auth_services = numbered.iter().flat_map(|((namespace, _), (_, source))| {
        source.auth_services.iter().filter_map(|name| named_app(name, namespace, cluster))
    });
    let with_backends = |app| selected.get(&app).cloned().unwrap_or_else(|| vec![app]);
    let auth_services =
        std::collections::BTreeSet::from_iter(auth_services.flat_map(with_backends));
    let has_web = |app: &AppKey| {
        auth_services.contains(app) || numbered.get(app).is_some_and(|(_, source)| source.has_hosts)
    };
    let sides = apps.iter().zip(&rules);
    let sides = sides.map(|(app, allow)| Sides {
        from: side(&app.0, &allow.from, ingress.filter(|_| has_web(app))),
        to: side(&app.0, &allow.to, None),
    });
    let sides = Arc::new(sides.collect());
    Policy { apps: numbered, sides, selected, ..Policy::default() }
}

/// An app's own rules, with its namespace's default for a direction that has none. An unreadable
/// default denies everything.
pub(in crate::node) fn effective((namespace, app): &AppKey, cluster: &Cluster) -> EffectiveRules {
    let own = cluster.sched.spec_of(namespace, app).map(|spec| spec.allow.clone());
    let Allow { from, to } = own.unwrap_or_default();
    let key = Key::Config(namespace, Allow::DEFAULTS).to_string();
    let default = cluster.signed_record(&key).and_then(|record| record.body);
    let default = default.map(|body| {
        let text = std::str::from_utf8(&body).unwrap_or("not text");
        let closed = || Allow { from: Some(Vec::new()), to: Some(Vec::new()) };
        Allow::read(text).unwrap_or_else(|_| closed())
    });
    let default = default.unwrap_or_default();
    let by_default =
        [from.is_none() && default.from.is_some(), to.is_none() && default.to.is_some()];
    EffectiveRules {
        allow: Allow { from: from.or(default.from), to: to.or(default.to) },
        by_default,
    }
}

/// Resolves selectors for an app in the namespace `home`. `nodes` is the number of the nodes
/// themselves, through which IPv6 clients come.
fn allowed(index: &Index<'_>, home: &str, named: &[PeerSelector], nodes: Option<u32>) -> AllowList {
    let mut allowed = AllowList::default();
    for named in named {
        match named {
            PeerSelector::Apps(_) => allowed.apps.extend(index.named(home, named).0),
            PeerSelector::Range(ip, len) => {
                allowed.ranges.extend(Prefix4::new(*ip, *len));
                allowed.apps.extend(nodes.filter(|_| *len == 0));
            }
            PeerSelector::On(who, ports) => {
                let who = self::allowed(index, home, std::slice::from_ref(who), nodes);
                allowed.on_ports.push((ports.clone(), who));
            }
        }
    }
    allowed
}
