//! `networks` and `network_mode: none`, as `[allow]` rules.
//!
//! Only a pod that its file keeps apart from another one, or from the outside, gets rules. A
//! project with one ordinary network stays open to the rest of the flock.

use compact::{BTreeMap, BTreeSet};

use crate::Flock;
use crate::allow::{self, Cidr, Peer, Rule};
use crate::app::name;
use crate::budget::Budget;
use crate::depends::Parts;
use crate::load::{Project, is_true};
use crate::note::Notes;
use crate::write::Document;
use crate::yaml::{Key, Node};

/// The networks of one pod.
#[derive(Default)]
struct Attachment {
    networks: BTreeSet<String>,
    /// One of them is not `internal`.
    has_gateway: bool,
    /// One of them is shared with other projects.
    is_external: bool,
    /// It is outside the file's networks, as with `network_mode: host`, and may talk to any pod.
    is_unconfined: bool,
}

impl Attachment {
    fn add(&mut self, project: &Project, service: &Node) {
        let mode = service.text_at("network_mode").unwrap_or_default();
        if !mode.is_empty() {
            let is_unconfined = mode != "none" && !mode.starts_with("service:");
            self.is_unconfined |= is_unconfined;
            return;
        }
        let entries = service.get("networks").map(Node::entries).unwrap_or_default();
        let keys = entries.iter().map(|(key, _)| key.name.as_str());
        for key in keys.chain(entries.is_empty().then_some("default")) {
            let declared = project.root.get("networks").and_then(|all| all.get(key));
            let own_name = declared.and_then(|network| network.text_at("name"));
            // Other projects join a network by its name.
            self.is_external |= own_name.is_some()
                || declared.is_some_and(|network| {
                    is_true(network, "external") || network.at_path("external.name").is_some()
                });
            declared.into_iter().for_each(|network| network.consume_at("external"));
            self.has_gateway |= !declared.is_some_and(|network| is_true(network, "internal"));
            self.networks.insert(own_name.unwrap_or_else(|| key.to_owned()));
        }
    }

    fn is_detached(&self) -> bool {
        self.networks.is_empty() && !self.is_unconfined
    }

    fn reaches(&self, other: &Self) -> bool {
        self.is_unconfined || other.is_unconfined || !self.networks.is_disjoint(&other.networks)
    }
}

/// The networks of all pods of a project, by the services that name the pods.
pub(crate) struct Networks<'a> {
    namespace: &'a str,
    flock: &'a Flock,
    budget: &'a Budget,
    pods: BTreeMap<String, Attachment>,
}

impl<'a> Networks<'a> {
    pub(crate) fn new(project: &'a Project, parts: &Parts, flock: &'a Flock) -> Self {
        let mut pods = BTreeMap::<String, Attachment>::new();
        for (key, service) in project.services() {
            let pod = &parts.of[&key.name].pod;
            let has_joined = *pod != key.name
                && service.text_at("network_mode").is_some_and(|mode| mode.contains(':'));
            if !has_joined {
                pods.entry(pod.clone()).or_default().add(project, service);
            }
        }
        Self { namespace: &project.name, flock, budget: &project.budget, pods }
    }

    /// Adds the rules of a pod to its spec, which has its `[[publish]]` entries already.
    pub(crate) fn restrict(&self, pod: &Key, document: &mut Document, notes: &mut Notes) {
        let Some(own) = self.pods.get(&pod.name) else { return };
        let mut note = |key: &str, text: &str| {
            allow::note(notes, self.flock, (self.namespace, &name(&pod.name)), key, &pod.at, text);
        };
        if own.is_detached() {
            document.publish.clear();
            allow::set(document, "from", &[]);
            allow::set(document, "to", &[]);
            note("network_mode: none", "[allow] blocks all traffic, except to the pod's own node");
            return;
        }
        if !self.budget.spend(self.pods.len() * (own.networks.len() + 2) / 4) {
            return;
        }
        let others =
            self.pods.iter().filter(|(name, other)| **name != pod.name && !other.is_detached());
        let (peers, strangers): (Vec<_>, Vec<_>) =
            others.partition(|(_, other)| own.reaches(other));
        let is_internal = !own.has_gateway && !own.is_unconfined;
        if strangers.is_empty() && !is_internal {
            return;
        }
        let peers: Vec<String> = peers.into_iter().map(|(pod, _)| name(pod)).collect();
        let other_projects = Peer::Apps(format!("namespace != {}", self.namespace));
        let mut rules: Vec<Rule> = Peer::named(&peers, None).into_iter().map(Rule::from).collect();
        rules.extend(own.is_external.then(|| other_projects.clone().into()));
        if is_internal {
            allow::set(document, "to", &rules);
            note(
                "networks: internal",
                "[allow] lets the app connect only to the services of its networks",
            );
        }
        let public = document.publish.iter().filter(|entry| entry.get("address").is_none());
        let ports: BTreeSet<u16> = public.filter_map(allow::target).collect();
        if !ports.is_empty() && !own.is_external {
            rules.push(Rule { peer: other_projects, ports });
        }
        if !document.publish.is_empty() {
            rules.push(Peer::Range(Cidr::ALL).into());
        }
        allow::set(document, "from", &rules);
        let text = "[allow] admits only the services of the app's networks, and clients of its \
                    published ports; to admit other projects, add an `external` network";
        note("networks", text);
    }
}
