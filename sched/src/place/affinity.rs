//! Affinity and anti-affinity between apps: `place.with` and `place.apart`.
//!
//! Anti-affinity is symmetric: a rule of one app also keeps the other app away. Coordinators of
//! related apps are different nodes, so they place in the order of submission ([`predecessors`]);
//! a conflict that arises all the same is resolved by the younger pod ([`is_misplaced`]).

use compact::BTreeSet;

use crate::record::{ClaimRecord, ClaimState};
use crate::spec::{Affinity, Kind, Spec};
use crate::view::{AppKey, ClaimRef, View};

/// One rule, resolved against the pods that exist now.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    /// The label whose values are the domains; `None`: each node is one.
    pub(super) by: Option<String>,
    /// Domains with a pod of the selected apps.
    domains: BTreeSet<String>,
    /// The pod must be in one of them, rather than in none.
    attracts: bool,
    /// The app's own replicas repel each other too.
    pub(super) repels_own: bool,
    /// For `quelea why`.
    pub(super) text: String,
}

impl Rule {
    /// Whether the pods of other apps allow a pod on this node.
    pub(super) fn admits(&self, view: &View, node: &str) -> bool {
        self.domains.contains(domain(view, self.by.as_deref(), node)) == self.attracts
    }
}

/// Nodes without the label form one domain, as they do for spreading.
pub(super) fn domain<'a>(view: &'a View, by: Option<&str>, node: &'a str) -> &'a str {
    by.map_or(node, |label| view.nodes.get(node).map_or("", |n| n.label(label)))
}

/// A rule that applies to an app, and the other apps that it concerns.
struct Relation<'a> {
    affinity: &'a Affinity,
    attracts: bool,
    /// The app whose spec has the rule, if that is another.
    owner: Option<&'a AppKey>,
    others: Vec<&'a AppKey>,
}

fn relations<'a>(view: &'a View, key: &AppKey, spec: &'a Spec) -> Vec<Relation<'a>> {
    let with = spec.place.with.iter().map(|affinity| (affinity, true));
    let own = with.chain(spec.place.apart.iter().map(|affinity| (affinity, false)));
    let own = own.map(|(affinity, attracts)| {
        let mut others = view.catalog.selected_by(&spec.namespace, affinity);
        others.retain(|other| *other != key);
        Relation { affinity, attracts, owner: None, others }
    });
    let mut relations: Vec<Relation<'a>> = own.collect();
    for (other, entry) in view.catalog.may_repel(key).filter(|(other, _)| *other != key) {
        let against = entry.spec.place.apart.iter().filter(|a| a.selects(other.namespace(), spec));
        relations.extend(against.map(|affinity| Relation {
            affinity,
            attracts: false,
            owner: Some(other),
            others: vec![other],
        }));
    }
    relations
}

impl Relation<'_> {
    fn pods<'a>(&'a self, view: &'a View) -> impl Iterator<Item = ClaimRef<'a>> {
        self.others.iter().flat_map(|other| pods(view, other))
    }
}

fn pods<'a>(view: &'a View, key: &AppKey) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
    let claims = view.claims_of(key).map(|claim| claim.record);
    claims.filter(|r| r.holds() && r.state != ClaimState::Stopping && view.is_live(r))
}

/// The rules that apply to an app's next pod.
pub(super) fn rules(view: &View, key: &AppKey, spec: &Spec) -> Vec<Rule> {
    let resolve = |relation: Relation<'_>| {
        let Relation { affinity, attracts, owner, .. } = relation;
        let by = affinity.by.as_deref();
        let nodes = relation.pods(view).map(|r| domain(view, by, &r.node).to_owned());
        let domains: BTreeSet<String> = nodes.collect();
        let selects_own = owner.is_none() && affinity.selects(&spec.namespace, spec);
        // Of apps that all want to be with each other, one has to go first.
        let mutual = |other: &&AppKey| {
            let theirs = view.catalog.get(other).into_iter().flat_map(|e| &e.spec.place.with);
            theirs.into_iter().any(|a| a.selects(other.namespace(), spec))
        };
        let may_lead = selects_own || relation.others.iter().any(mutual);
        if attracts && domains.is_empty() && may_lead {
            return None;
        }
        let text = match (attracts, owner) {
            (true, _) => format!("with {affinity}"),
            (false, None) => format!("apart {affinity}"),
            (false, Some(owner)) => format!("apart rule of {owner}"),
        };
        let repels_own = selects_own && !attracts;
        Some(Rule { by: affinity.by.clone(), domains, attracts, repels_own, text })
    };
    relations(view, key, spec).into_iter().filter_map(resolve).collect()
}

/// Whether other apps' pods keep this app off a node. Admission asks: its view may be newer than
/// the coordinator's.
pub(crate) fn is_repelled(view: &View, key: &AppKey, spec: &Spec, node: &str) -> bool {
    rules(view, key, spec).iter().any(|rule| !rule.attracts && !rule.admits(view, node))
}

/// How many related apps were submitted earlier and still have replicas to place.
pub(crate) fn predecessors(view: &View, key: &AppKey, spec: &Spec) -> usize {
    let order = |key: &AppKey| view.catalog.get(key).map(|entry| entry.generation);
    let earlier = |other: &&AppKey| (order(other), *other) < (order(key), key);
    let placing = |other: &&AppKey| {
        view.catalog.get(other).is_some_and(|entry| {
            let slots: BTreeSet<u32> = pods(view, other).map(|r| r.slot).collect();
            entry.spec.kind == Kind::Service && slots.len() < entry.spec.replicas as usize
        })
    };
    let related = relations(view, key, spec).into_iter().flat_map(|relation| relation.others);
    related.filter(earlier).filter(placing).collect::<BTreeSet<_>>().len()
}

/// Whether a running pod breaks a rule, and is the one that has to move.
pub(crate) fn is_misplaced(view: &View, spec: &Spec, pod: &ClaimRecord) -> bool {
    let key = AppKey::of(pod);
    // Of two pods that could both move, the younger one does.
    let prevails = |other: &ClaimRecord| {
        let movable = view.catalog.get(&AppKey::of(other)).is_some_and(|e| e.spec.is_movable());
        !movable || (other.created_ms, &other.id) < (pod.created_ms, &pod.id)
    };
    relations(view, &key, spec).iter().any(|relation| {
        let by = relation.affinity.by.as_deref();
        let near = |r: &ClaimRef<'_>| domain(view, by, &r.node) == domain(view, by, &pod.node);
        if relation.attracts {
            let mut ready = relation.pods(view).filter(|r| r.ready);
            return !relation.pods(view).any(|r| near(&r)) && ready.any(|r| !r.moving);
        }
        let own = relation.owner.is_none() && relation.affinity.selects(&spec.namespace, spec);
        let siblings = pods(view, &key).filter(|r| own && r.slot != pod.slot);
        relation.pods(view).chain(siblings).filter(near).any(|r| prevails(&r))
    })
}
