//! PodDisruptionBudgets (`policy/v1` and `v1beta1`), as `[disruption]` of the apps they select.

use compact::BTreeMap;
use sched::Spec;
use sched::spec::{Amount, Disruption, Kind, REPLICAS_MAX, units};

use super::index::{Index, Selector};
use super::{Cx, Object, policies};
use crate::note::Weight;
use crate::write::Document;

pub(super) const KIND: &str = "PodDisruptionBudget";

const OLD_NODES: &str = "not applied, because a node runs a release before 0.6; run this file \
    again once all nodes are upgraded, which restarts no pod";
const INVALID: &str = "ignored; set either `minAvailable` or `maxUnavailable`, to a number or a \
    percentage";
const NO_WORKLOAD: &str = "ignored, because its selector matches no workload in the input files";
const NO_SERVICE: &str = "does not apply to DaemonSets and jobs";
const SHARED: &str = "selects several workloads, but apps cannot share a budget: each gets its \
    own, so more pods may stop at once";
const OVERLAP: &str = "several budgets select this workload; the strictest one applies";
const NO_SPARE: &str = "lets no replica stop, so a reboot of its node waits until the pod has \
    moved or the reboot is forced; lower the budget or add a replica";

/// A workload that can have a budget.
struct Target {
    /// Its position among the apps.
    index: usize,
    replicas: u32,
}

/// Runs after autoscalers, which change the number of replicas. Nothing here is an error: earlier
/// releases deployed such files without reading their budgets.
pub(super) fn budgets(cx: &mut Cx<'_>, apps: &mut [(&Object<'_>, Document)]) {
    let mut chosen: Vec<Option<Disruption>> = vec![None; apps.len()];
    let (index, mut kinds) = (cx.index, BTreeMap::new());
    for object in index.of_kind(KIND) {
        object.node.consume();
        let mut note = |weight, of: &str, text| {
            cx.notes.add(weight, KIND, of, &object.node.at, text);
        };
        let Some(stated) = stated(object) else {
            note(Weight::Lacking, &object.name, INVALID);
            continue;
        };
        let (targets, has_others) = targets(index, object, apps, &mut kinds);
        if has_others {
            note(Weight::Differs, &object.name, NO_SERVICE);
        } else if targets.is_empty() {
            note(Weight::Lacking, &object.name, NO_WORKLOAD);
        }
        if !targets.is_empty() && cx.request.flock.lacks_budgets {
            note(Weight::Lacking, &object.name, OLD_NODES);
            continue;
        }
        if targets.len() > 1 {
            note(Weight::Differs, &object.name, SHARED);
        }
        let budget = for_each(stated, &targets);
        for &Target { index, replicas } in &targets {
            let name = &apps[index].0.name;
            if chosen[index].is_some() {
                note(Weight::Differs, name, OVERLAP);
            }
            if replicas > 1 && budget.unavailable(replicas) == 0 {
                note(Weight::Differs, name, NO_SPARE);
            }
            let both = chosen[index].into_iter().chain([budget]);
            chosen[index] = both.min_by_key(|budget| budget.unavailable(replicas));
        }
    }
    for ((_, document), budget) in apps.iter_mut().zip(chosen) {
        let (key, amount) = match budget {
            Some(Disruption::MaxUnavailable(amount)) => ("max_unavailable", amount),
            Some(Disruption::MinAvailable(amount)) => ("min_available", amount),
            None => continue,
        };
        let table = document.table("disruption");
        match amount {
            Amount::Count(count) => table.set(key, u64::from(count.min(REPLICAS_MAX))),
            Amount::Percent(percent) => table.set(key, format!("{percent}%")),
        }
    }
}

/// `None` unless exactly one of the two keys is set, to a valid value.
fn stated(object: &Object<'_>) -> Option<Disruption> {
    let text = |key| object.spec().text_at(key).filter(|text| !text.is_empty());
    match (text("maxUnavailable"), text("minAvailable")) {
        (Some(text), None) => units::amount(&text).ok().map(Disruption::MaxUnavailable),
        (None, Some(text)) => units::amount(&text).ok().map(Disruption::MinAvailable),
        _ => None,
    }
}

/// The services that a budget selects, and whether it selects other workloads too. `kinds` caches
/// the kind and the replicas of each app.
fn targets(
    all: &Index<'_>,
    budget: &Object<'_>,
    apps: &[(&Object<'_>, Document)],
    kinds: &mut BTreeMap<usize, Option<(Kind, u32)>>,
) -> (Vec<Target>, bool) {
    // An empty selector means all pods of the namespace in `policy/v1`, and none before it.
    let is_beta = budget.node.text_at("apiVersion").as_deref() == Some("policy/v1beta1");
    let selector = budget.spec().get("selector").filter(|selector| !selector.is_null());
    let selector = selector.filter(|selector| !(is_beta && policies::is_empty(selector)));
    let (mut targets, mut has_others) = (Vec::new(), false);
    let selected = selector.map(|it| all.select(Some(&budget.namespace), &Selector::new(it)));
    for index in selected.filter(|it| all.budget.spend(8 * it.len())).unwrap_or_default() {
        // An invalid document is reported when all apps are checked.
        let parse = || Spec::parse(&apps[index].1.text(), "").ok().map(|it| (it.kind, it.replicas));
        match *kinds.entry(index).or_insert_with(parse) {
            Some((Kind::Service, replicas)) => targets.push(Target { index, replicas }),
            Some(_) => has_others = true,
            None => {}
        }
    }
    (targets, has_others)
}

/// The budget of each target. A minimum counts the pods of all of them, so one alone could never
/// meet it.
fn for_each(stated: Disruption, targets: &[Target]) -> Disruption {
    match stated {
        Disruption::MinAvailable(Amount::Count(_)) if targets.len() > 1 => {
            let replicas = targets.iter().map(|target| target.replicas).sum();
            Disruption::MaxUnavailable(Amount::Count(stated.unavailable(replicas)))
        }
        _ => stated,
    }
}
