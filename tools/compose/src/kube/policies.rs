//! NetworkPolicies and `loadBalancerSourceRanges`, as `[allow]` rules.

use compact::{BTreeMap, BTreeSet};

use super::index::{Index, LabelIndex, Labels, Selector};
use super::{Cx, Object, service, texts};
use crate::allow::{self, Cidr, Peer, Rule};
use crate::budget::Budget;
use crate::note::Weight;
use crate::write::Document;
use crate::yaml::Node;
use crate::{Error, app};

pub(super) const KIND: &str = "NetworkPolicy";
/// The `--force` value that leaves all policies out.
const FORCE: &str = "network-policies";
/// Ports of one rule. A spec lists each port of a range.
const PORTS_MAX: usize = 512;
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
/// The labels that usually hold a workload's name.
const NAME_LABELS: [&str; 4] = ["app.kubernetes.io/name", "app", "k8s-app", "name"];

/// Port numbers by their names.
type NamedPorts = BTreeMap<String, BTreeSet<u16>>;

/// The rules of one app; `None` allows everything.
#[derive(Clone, Default)]
struct Sides {
    from: Option<Vec<Rule>>,
    to: Option<Vec<Rule>>,
}

/// What the selectors of a policy can match.
struct Cluster<'a> {
    index: &'a Index<'a>,
    /// Of each workload, and of all together.
    named_ports: Vec<NamedPorts>,
    all_named_ports: NamedPorts,
    /// For each workload, the ports that an Ingress leads to.
    routed_ports: Vec<BTreeSet<u16>>,
    /// In the order of `namespace_labels`.
    namespaces: Vec<String>,
    namespace_labels: LabelIndex,
}

pub(super) fn restrict(
    cx: &mut Cx<'_>,
    objects: &[Object<'_>],
    apps: &mut [(&Object<'_>, Document)],
) -> Result<(), Error> {
    let index = cx.index;
    let cluster = Cluster::new(index, objects, apps);
    let mut sides = vec![Sides::default(); apps.len()];
    for policy in index.of_kind(KIND) {
        if cx.request.force.contains(FORCE) {
            policy.node.consume();
            let note = "the policy is left out, so all traffic is allowed; without this `--force` \
                        it becomes [allow] rules";
            cx.notes.change(FORCE, KIND, &policy.name, &policy.node.at, note);
        } else {
            cluster.apply(cx, policy, &mut sides);
        }
        index.budget.check(&policy.node.at)?;
    }
    let ranges = source_ranges(index, apps);
    for (((object, document), sides), ranges) in apps.iter_mut().zip(sides).zip(ranges) {
        let is_open = |rules: &Vec<Rule>| {
            Peer::everyone().into_iter().all(|peer| rules.contains(&peer.into()))
        };
        let [from, to] = [sides.from, sides.to].map(|rules| rules.filter(|rules| !is_open(rules)));
        let from = match ranges.is_empty() {
            true => from,
            false => Some(limited(from, &ranges, document, &index.budget)),
        };
        if let Some(rules) = &from {
            if !document.publish.is_empty()
                && !rules.iter().any(|rule| matches!(rule.peer, Peer::Range(_)))
            {
                document.publish.clear();
                let note = "the app's ports and host names are not published, because its policies \
                            admit no client from outside; add an `ipBlock` rule";
                cx.notes.add(Weight::Lacking, KIND, &object.name, &object.node.at, note);
            }
            allow::set(document, "from", rules);
        }
        if let Some(rules) = &to {
            allow::set(document, "to", rules);
        }
        if from.is_some() || to.is_some() {
            let text = "NetworkPolicies and `loadBalancerSourceRanges` restrict the app's traffic; \
                        a rule for a port covers both TCP and UDP";
            let app = (object.namespace.as_str(), &*app::name(&object.name));
            allow::note(&mut cx.notes, &cx.request.flock, app, "[allow]", &object.node.at, text);
        }
    }
    Ok(())
}

impl<'a> Cluster<'a> {
    fn new(index: &'a Index<'a>, objects: &[Object<'_>], apps: &[(&Object<'_>, Document)]) -> Self {
        let mut namespaces = BTreeMap::<String, Labels>::new();
        for object in objects {
            match object.kind.as_str() {
                "Namespace" => {
                    let labels = texts(object.node.at_path("metadata.labels"));
                    namespaces.insert(app::name(&object.name), labels);
                }
                _ => drop(namespaces.entry(object.namespace.clone()).or_default()),
            }
        }
        let (mut names, mut namespace_labels) = (Vec::new(), LabelIndex::default());
        for (name, mut labels) in namespaces {
            labels.insert(NAMESPACE_NAME.into(), name.clone());
            namespace_labels.push(labels);
            names.push(name);
        }
        let named_ports = Vec::from_iter(index.workloads.iter().map(|it| named_ports(it)));
        let mut all_named_ports = NamedPorts::new();
        for (name, ports) in named_ports.iter().flatten() {
            all_named_ports.entry(name.clone()).or_default().extend(ports.iter().copied());
        }
        let routed = |(_, document): &(_, Document)| {
            let routes = document.publish.iter().filter(|entry| entry.get("host").is_some());
            routes.filter_map(allow::target).collect()
        };
        let routed_ports = apps.iter().map(routed).collect();
        Self {
            index,
            named_ports,
            all_named_ports,
            routed_ports,
            namespaces: names,
            namespace_labels,
        }
    }

    fn apply(&self, cx: &mut Cx<'_>, policy: &Object<'_>, sides: &mut [Sides]) {
        let spec = policy.spec();
        let (selector, budget) = (spec.get("podSelector").map(Selector::new), &self.index.budget);
        let targets = self.index.select(Some(&policy.namespace), &selector.unwrap_or_default());
        if targets.is_empty() {
            policy.node.consume();
            let note = "the policy selects no workload of the input, so it has no effect; pass it \
                        together with its workloads";
            cx.notes.add(Weight::Lacking, KIND, &policy.name, &policy.node.at, note);
            return;
        }
        let types = spec.strings_at("policyTypes");
        let has_type = |name: &str, default: bool| match types.is_empty() {
            true => default,
            false => types.iter().any(|other| other == name),
        };
        if has_type("Ingress", true) {
            for at in &targets {
                sides[*at].from.get_or_insert_default();
            }
            for rule in spec.items_at("ingress") {
                let peers = self.peers(cx, policy, rule.items_at("from"));
                let has_controller = rule.items_at("from").iter().any(is_ingress_controller);
                for at in targets.iter().take_while(|_| budget.spend(2)) {
                    let Some(ports) = ports(cx, policy, rule, &self.named_ports[*at]) else {
                        continue;
                    };
                    let from = sides[*at].from.get_or_insert_default();
                    from.extend(rules(&peers, &ports, 1, budget));
                    // The built-in ingress replaces the controller, and judges clients by address.
                    let mut routed = self.routed_ports[*at].clone();
                    routed.retain(|port| ports.is_empty() || ports.contains(port));
                    if has_controller && !routed.is_empty() {
                        from.push(Rule { peer: Peer::Range(Cidr::ALL), ports: routed });
                    }
                }
            }
        }
        if has_type("Egress", !spec.items_at("egress").is_empty()) {
            let mut all = Vec::new();
            for rule in spec.items_at("egress") {
                let peers = self.peers(cx, policy, rule.items_at("to"));
                if let Some(ports) = ports(cx, policy, rule, &self.all_named_ports) {
                    all.extend(rules(&peers, &ports, 1 + targets.len(), budget));
                }
            }
            targets.iter().for_each(|at| sides[*at].to.get_or_insert_default().extend(all.clone()));
        }
    }

    fn peers(&self, cx: &mut Cx<'_>, policy: &Object<'_>, entries: &[Node]) -> Vec<Peer> {
        if entries.is_empty() {
            return Peer::everyone();
        }
        let mut peers = Vec::new();
        for entry in entries.iter().take_while(|_| self.index.budget.spend(1)) {
            if let Some(block) = entry.get("ipBlock") {
                let holes = block.strings_at("except");
                let holes: Vec<Cidr> = holes.iter().filter_map(|hole| Cidr::parse(hole)).collect();
                // A hole splits a range at most once for each bit.
                self.index.budget.spend(32 * holes.len());
                let range = block.text_at("cidr").and_then(|text| Cidr::parse(&text));
                peers.extend(range.iter().flat_map(|range| range.without(&holes)).map(Peer::Range));
                continue;
            }
            let apps = self.apps(policy, entry);
            let pods = entry.get("podSelector").filter(|selector| !is_empty(selector));
            let names =
                pods.and_then(|selector| NAME_LABELS.iter().find_map(|key| label(selector, key)));
            // Every pod may reach its name server.
            let is_dns = matches!(names.as_deref(), Some("kube-dns" | "coredns"));
            if !apps.is_empty() || is_dns || is_ingress_controller(entry) {
                peers.extend(apps);
                continue;
            }
            let Some(name) = names.map(|name| app::name(&name)).filter(|name| !name.is_empty())
            else {
                let note = "a selector matches nothing in the input, so its traffic is not allowed; \
                            pass the policy together with the workloads and Namespaces that it names";
                cx.notes.add(Weight::Lacking, KIND, &policy.name, &entry.at, note);
                continue;
            };
            let note = "a selector matches no workload of the input; it is taken to mean the app \
                        that its label names";
            cx.notes.add(Weight::Differs, KIND, &policy.name, &entry.at, note);
            match self.namespaces(policy, entry) {
                None => peers.push(Peer::Apps(format!("app == {name} and namespace"))),
                Some(all) => peers.extend(all.iter().flat_map(|namespace| {
                    Peer::named(std::slice::from_ref(&name), foreign(policy, namespace))
                })),
            }
        }
        peers
    }

    /// The namespaces of a peer; `None` for all.
    fn namespaces(&self, policy: &Object<'_>, peer: &Node) -> Option<BTreeSet<String>> {
        let Some(selector) = peer.get("namespaceSelector").filter(|node| !node.is_null()) else {
            return Some([policy.namespace.clone()].into());
        };
        if is_empty(selector) {
            return None;
        }
        let parsed = Selector::new(selector);
        let known = self.namespace_labels.select(None, &parsed, &self.index.budget);
        self.index.budget.spend(4 * known.len());
        // A namespace outside the input is known by its name alone.
        let expressions = selector.items_at("matchExpressions").iter();
        let names = expressions.flat_map(|expression| expression.strings_at("values"));
        let names =
            names.chain([NAMESPACE_NAME, "name"].iter().filter_map(|key| label(selector, key)));
        let is_named = |name: &String| {
            let labels = [NAMESPACE_NAME, "name"].map(|key| (key.to_owned(), name.clone()));
            *name == app::name(name)
                && !name.is_empty()
                && self.index.budget.spend(parsed.steps())
                && parsed.matches(&labels.into())
        };
        Some(
            known
                .into_iter()
                .map(|at| self.namespaces[at].clone())
                .chain(names.filter(is_named))
                .collect(),
        )
    }

    /// The apps that a peer selects.
    fn apps(&self, policy: &Object<'_>, peer: &Node) -> Vec<Peer> {
        let pods = peer.get("podSelector").filter(|selector| !is_empty(selector));
        let namespaces = self.namespaces(policy, peer);
        let Some(selector) = pods.map(Selector::new) else {
            let Some(namespaces) = namespaces else { return vec![Peer::Apps("namespace".into())] };
            return namespaces.iter().map(|it| Peer::Apps(format!("namespace == {it}"))).collect();
        };
        let selected: Vec<usize> = match namespaces {
            None => self.index.select(None, &selector),
            Some(all) => all.iter().flat_map(|it| self.index.select(Some(it), &selector)).collect(),
        };
        self.index.budget.spend(4 * selected.len());
        let mut names = BTreeMap::<&str, Vec<String>>::new();
        for workload in selected.into_iter().map(|at| self.index.workloads[at]) {
            names.entry(&workload.namespace).or_default().push(app::name(&workload.name));
        }
        names
            .iter()
            .flat_map(|(namespace, names)| Peer::named(names, foreign(policy, namespace)))
            .collect()
    }
}

fn foreign<'a>(policy: &Object<'_>, namespace: &'a str) -> Option<&'a str> {
    (namespace != policy.namespace).then_some(namespace)
}

pub(super) fn is_empty(selector: &Node) -> bool {
    texts(selector.get("matchLabels")).is_empty()
        && selector.items_at("matchExpressions").is_empty()
}

fn label(selector: &Node, key: &str) -> Option<String> {
    selector.get("matchLabels")?.get(key)?.scalar()
}

fn is_ingress_controller(peer: &Node) -> bool {
    let labels = ["podSelector.matchLabels", "namespaceSelector.matchLabels"];
    let mut values = labels.iter().flat_map(|path| texts(peer.at_path(path)).into_values());
    values.any(|value| {
        ["ingress", "ingress-nginx", "nginx-ingress", "haproxy-ingress", "traefik"]
            .contains(&&*value)
    })
}

/// `copies` of the result will be made.
fn rules(peers: &[Peer], ports: &BTreeSet<u16>, copies: usize, budget: &Budget) -> Vec<Rule> {
    let name_bytes = |peer: &Peer| if let Peer::Apps(selector) = peer { selector.len() } else { 0 };
    let bytes: usize = peers.iter().map(|peer| 256 + name_bytes(peer) + 16 * ports.len()).sum();
    if !budget.spend_bytes(copies.saturating_mul(bytes)) {
        return Vec::new();
    }
    peers.iter().map(|peer| Rule { peer: peer.clone(), ports: ports.clone() }).collect()
}

/// The ports of a policy's rule: empty for all, `None` if it has only unknown names.
fn ports(
    cx: &mut Cx<'_>,
    policy: &Object<'_>,
    rule: &Node,
    named: &NamedPorts,
) -> Option<BTreeSet<u16>> {
    let (entries, budget) = (rule.items_at("ports"), &cx.index.budget);
    budget.spend(entries.len()).then_some(())?;
    let (mut ports, mut is_any) = (BTreeSet::new(), entries.is_empty());
    for entry in entries {
        let Some(port) = entry.text_at("port") else {
            is_any = true;
            continue;
        };
        let Ok(first) = port.parse::<u16>() else {
            ports.extend(
                named.get(&port).into_iter().flatten().copied().take_while(|_| budget.spend(1)),
            );
            continue;
        };
        let last = entry.integer_at("endPort").unwrap_or(first);
        is_any |= first <= 1 && last == u16::MAX;
        ports.extend((first.max(1)..=last).take(PORTS_MAX + 1).take_while(|_| budget.spend(1)));
    }
    if ports.len() > PORTS_MAX && !is_any {
        let note = format!("a rule has more than {PORTS_MAX} ports, so it cannot be converted");
        cx.notes.change(FORCE, KIND, &policy.name, &rule.at, note);
        is_any = true;
    }
    if is_any { Some(BTreeSet::new()) } else { Some(ports).filter(|ports| !ports.is_empty()) }
}

fn named_ports(workload: &Object<'_>) -> NamedPorts {
    let containers = workload.template().map(|pod| pod.items_at("spec.containers"));
    let mut all = NamedPorts::new();
    for port in containers.unwrap_or_default().iter().flat_map(|node| node.items_at("ports")) {
        if let Some(name) = port.text_at("name") {
            all.entry(name).or_default().extend(port.integer_at::<u16>("containerPort"));
        }
    }
    all
}

/// For each app, the client addresses of the ports that only some may use.
fn source_ranges(
    index: &Index<'_>,
    apps: &[(&Object<'_>, Document)],
) -> Vec<BTreeMap<u16, Vec<Cidr>>> {
    let mut all = vec![BTreeMap::<u16, Vec<Cidr>>::new(); apps.len()];
    for object in index.of_kind("Service") {
        let spec = object.spec();
        if spec.text_at("type").as_deref() != Some("LoadBalancer") {
            continue;
        }
        let ranges = service::source_ranges(object);
        if ranges.is_empty() {
            continue;
        }
        for at in service::selected(index, object) {
            let ports =
                spec.items_at("ports").iter().take_while(|_| index.budget.spend(ranges.len()));
            for port in ports.filter_map(|port| service::target_port(port, &apps[at].1)) {
                all[at]
                    .entry(port)
                    .or_default()
                    .extend(ranges.iter().filter_map(|text| Cidr::parse(text)));
            }
        }
    }
    all
}

/// Narrows the rules for outside clients to the source ranges of each published port.
fn limited(
    rules: Option<Vec<Rule>>,
    ranges: &BTreeMap<u16, Vec<Cidr>>,
    document: &Document,
    budget: &Budget,
) -> Vec<Rule> {
    let published: BTreeSet<u16> = document.publish.iter().filter_map(allow::target).collect();
    let mut done = Vec::new();
    for rule in rules.unwrap_or_else(|| Peer::everyone().into_iter().map(Rule::from).collect()) {
        let Peer::Range(own) = rule.peer else {
            done.push(rule);
            continue;
        };
        if !budget.spend(published.len()) {
            break;
        }
        for port in
            published.iter().filter(|port| rule.ports.is_empty() || rule.ports.contains(port))
        {
            let allowed = ranges.get(port).map_or(&[Cidr::ALL][..], Vec::as_slice).iter();
            if !budget.spend(8 * allowed.len()) {
                return done;
            }
            let allowed = allowed.filter_map(|range| range.intersection(own));
            done.extend(
                allowed.map(|range| Rule { peer: Peer::Range(range), ports: [*port].into() }),
            );
        }
    }
    done
}
