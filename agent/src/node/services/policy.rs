//! Network policy: compiles the apps' `[allow]` rules and their namespaces' defaults for the data
//! thread.

mod index;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use netshim::addr::Prefix4;
use netshim::names::Directory;
use netshim::policy::{AllowList, Rules, Sides};
use records::Key;
use sched::spec::{Allow, IpRange, PeerSelector, Publish, Serve};
use wiring::ports::Conflicts;

use self::index::Index;
use super::ingress;
use crate::node::cluster::AppKey;
use crate::node::tenancy::{backends, signer_deploys_in};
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
    /// Why such a service does not get some of the apps that it selects.
    pub(super) refusals: Conflicts,
    closed_ports: Vec<u16>,
}

/// The parts of an app's spec that the policy depends on, besides its namespace's default.
#[derive(Debug, Default, PartialEq)]
struct Source {
    allow: Allow,
    serve: Serve,
    labels: Vec<(String, String)>,
    publish: Vec<Publish>,
    /// The revision of a service that fronts other apps, whose rights depend on its signer.
    rev: Option<u64>,
}

impl Source {
    fn of(key: &AppKey, cluster: &Cluster) -> Option<Self> {
        let stored = cluster.apps.get(key)?;
        let source = |spec: &sched::Spec| Self {
            allow: spec.allow.clone(),
            serve: spec.serve.clone(),
            labels: spec.labels.clone().into_iter().collect(),
            publish: spec.publish.clone(),
            rev: spec.serve.is_for_others().then_some(stored.rev),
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

    /// The outside clients that an app admits on a port; `None` for all. A proxy on the node hides
    /// their addresses from the apps behind a service, so it applies the rules of all of those too.
    pub(super) fn clients(
        &self,
        app: &AppKey,
        port: u16,
        cluster: &Cluster,
    ) -> Option<Vec<IpRange>> {
        let apps = self.selected.get(app).into_iter().flatten().chain([app]);
        let lists = apps.filter_map(|app| effective(app, cluster).allow.from);
        let lists = lists.map(|from| Vec::from_iter(from.iter().flat_map(|it| it.ranges_on(port))));
        lists.reduce(|one, other| {
            let mut both = Vec::from_iter(one.iter().filter(|it| is_within(it, &other)).copied());
            both.extend(other.iter().filter(|it| is_within(it, &one) && !one.contains(it)));
            both
        })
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
        Rules { pods, apps: self.sides.clone(), closed_ports, ipv6_egress, ..Rules::default() }
    }
}

fn is_within((ip, len): &IpRange, ranges: &[IpRange]) -> bool {
    ranges.iter().any(|outer| outer.1 <= *len && ::ingress::options::contains(&[*outer], *ip))
}

/// The labels that selectors match: an app's own, plus `app` and `namespace`, and `site` unless the
/// app has such a label.
pub(in crate::node) fn labels_of(
    app: &AppKey,
    site: &str,
    cluster: &Cluster,
) -> BTreeMap<String, String> {
    labels_in(app, cluster.sched.spec_of(&app.0, &app.1), site)
}

/// The same for a spec that need not be stored.
pub(in crate::node) fn labels_in(
    (namespace, app): &AppKey,
    spec: Option<&sched::Spec>,
    site: &str,
) -> BTreeMap<String, String> {
    let mut labels = spec.map(|spec| spec.labels.clone()).unwrap_or_default();
    labels.insert("app".into(), spec.and_then(|spec| spec.runs_as()).unwrap_or(app).to_owned());
    labels.insert("namespace".into(), namespace.clone());
    if !site.is_empty() {
        labels.entry(sched::spec::SITE_LABEL.into()).or_insert_with(|| site.to_owned());
    }
    labels
}

pub(super) fn compile(cluster: &Cluster) -> Policy {
    Policy { closed_ports: cluster.storage_ports(), ..compile_selectors(cluster) }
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
    let (selected, refusals) = select_backends(&apps, &index, cluster);
    if open {
        return Policy { apps: numbered, selected, refusals, ..Policy::default() };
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
    let spec_of = |app: &AppKey| cluster.sched.spec_of(&app.0, &app.1);
    // A `forward_auth` that its target refuses must not open that target to the ingress.
    let auth_services = apps.iter().filter_map(spec_of).flat_map(|spec| {
        let auths = spec.webs().filter_map(|web| web.options.forward_auth.as_ref());
        auths.filter_map(|auth| Some(backends::auth_service(auth, spec, cluster).ok()??.0))
    });
    let with_backends = |app| selected.get(&app).cloned().unwrap_or_else(|| vec![app]);
    let auth_services = BTreeSet::from_iter(auth_services.flat_map(with_backends));
    let has_web = |app: &AppKey| {
        auth_services.contains(app) || spec_of(app).is_some_and(|it| it.webs().next().is_some())
    };
    let sides = apps.iter().zip(&rules);
    let sides = sides.map(|(app, allow)| Sides {
        from: side(&app.0, &allow.from, ingress.filter(|_| has_web(app))),
        to: side(&app.0, &allow.to, None),
    });
    let sides = Arc::new(sides.collect());
    Policy { apps: numbered, sides, selected, refusals, ..Policy::default() }
}

/// The backends of each service without pods, and why it may not have others that it selects.
fn select_backends(
    apps: &[AppKey],
    index: &Index<'_>,
    cluster: &Cluster,
) -> (BTreeMap<AppKey, Vec<AppKey>>, Conflicts) {
    let with_spec =
        |at: usize| apps.get(at).and_then(|it| Some((it, cluster.sched.spec_of(&it.0, &it.1)?)));
    let (mut selected, mut refusals) = (BTreeMap::<_, Vec<_>>::new(), Conflicts::new());
    for (app, front) in
        (0..apps.len()).filter_map(with_spec).filter(|it| it.1.serve.is_for_others())
    {
        let named = front.serve.apps.iter().flat_map(|named| index.named(&app.0, named).0);
        let others = BTreeSet::from_iter(named).into_iter().filter_map(|at| with_spec(at as usize));
        let allowed = selected.entry(app.clone()).or_default();
        for (other, spec) in
            others.filter(|(_, it)| it.runs_as().is_none() && !it.serve.is_for_others())
        {
            if backends::may_select(
                front,
                spec,
                signer_deploys_in(front, &other.0, cluster),
                cluster,
            ) {
                allowed.push(other.clone());
            } else {
                let refusal = || vec![backends::refusal("service.apps", front, spec).to_string()];
                refusals.entry(app.clone()).or_insert_with(refusal);
            }
        }
    }
    (selected, refusals)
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
