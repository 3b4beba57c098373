//! Disruption budgets as a node's view shows them: how many replicas an app needs, and which one it
//! lacks. The [gate](crate::admit) confirms that with the replicas' nodes.

use compact::BTreeSet;

use crate::api::{MemberState, Permit};
use crate::app::App;
use crate::place::{Placement, Tally, fits};
use crate::record::{ClaimRecord, ClaimState};
use crate::sched::Sched;
use crate::spec::Spec;
use crate::view::{AppKey, View};
use crate::volume::Owner;

/// The replicas that may be unavailable during a drain or a move that a coordinator orders.
pub(crate) fn of_moves(spec: &Spec, replicas: u32) -> u32 {
    let stated = spec.disruption.map(|budget| budget.unavailable(replicas));
    stated.map_or(spec.unavailable(), |budget| budget.max(u32::from(replicas == 1)))
}

/// The replicas that must stay available while `node` stops others of its own accord.
pub(crate) fn needed(view: &View, app: &App, node: &str) -> u32 {
    let Some(spec) = app.wanted().filter(|spec| !spec.kind.is_work()) else { return 0 };
    let replicas = app.slots().len() as u32;
    let shares_a_volume = spec.has_disk_volumes()
        || spec.attachments(0).any(|first| spec.attachments(1).any(|second| first == second));
    let mut others = view.nodes.iter().filter(|(name, other)| {
        *name != node && other.state.is_some_and(|state| state != MemberState::Forgotten)
    });
    // No wait helps an app that cannot run anywhere else.
    if replicas <= 1
        || shares_a_volume
        || !others.any(|(_, other)| other.record.as_ref().is_some_and(|it| fits(spec, it).is_ok()))
    {
        return 0;
    }
    let stated = spec.disruption.map(|budget| budget.unavailable(replicas));
    replicas.saturating_sub(stated.unwrap_or(spec.unavailable().max(1)))
}

/// Why nothing on a node can be counted on, as a clause; `None` if it is there to stay.
pub(crate) fn absence(view: &View, name: &str) -> Option<String> {
    let node = view.nodes.get(name);
    let record = node.and_then(|node| node.record.as_deref());
    let state = match node.and_then(|node| node.state) {
        Some(MemberState::Alive | MemberState::Suspect) => match record {
            Some(record) if record.is_vacated => "is drained for maintenance",
            Some(record) if record.is_cleared => "is going down",
            Some(record) if record.in_maintenance() => "is in maintenance mode",
            _ => return None,
        },
        _ if record.is_some_and(|record| record.is_away(view.wall_ms)) => "is away as planned",
        Some(MemberState::Left) => "has left",
        _ => "is dead",
    };
    Some(format!("node {name} {state}"))
}

/// Why an app cannot spare the pods of `node` that `goes` selects.
pub(crate) fn obstacle(
    view: &View,
    key: &AppKey,
    app: &App,
    node: &str,
    goes: &dyn Fn(&ClaimRecord) -> bool,
) -> Option<String> {
    let (needed, slots) = (needed(view, app, node) as usize, app.slots());
    let (mut staying, mut going) = (BTreeSet::new(), BTreeSet::new());
    for pod in view.claims_of(key).map(|claim| claim.record) {
        // A fence hides whether a pod is ready, so its stop counts as a disruption.
        let is_fenced = pod.fenced && pod.state == ClaimState::Running;
        if !(pod.ready || is_fenced && goes(&pod)) || !slots.contains(&pod.slot) {
            continue;
        }
        if goes(&pod) {
            going.insert(pod.slot);
        } else if absence(view, &pod.node).is_none() {
            staying.insert(pod.slot);
        }
    }
    going.retain(|slot| !staying.contains(slot));
    if going.is_empty() || staying.len() >= needed {
        return None;
    }
    let head = format!("app {key} needs {needed} of its {} replicas", slots.len());
    let missing = slots.clone().find(|slot| !staying.contains(slot) && !going.contains(slot));
    let Some(slot) = missing.filter(|_| slots.len() - going.len() >= needed) else {
        let (count, verb) = (going.len(), if going.len() == 1 { "runs" } else { "run" });
        return Some(match needed == slots.len() {
            true => format!("{head}, so its disruption budget lets none stop"),
            false => format!("{head}, and {count} {verb} on node {node}"),
        });
    };
    let pod = view.claims_of(key).find(|claim| claim.record.slot == slot);
    let home = || view.local_homes(app.wanted()?, slot)?.first().map(|node| (*node).to_owned());
    let place = pod.map(|claim| claim.record.node.clone()).or_else(home);
    let cause = match place.as_ref().map(|node| (node, absence(view, node))) {
        Some((_, Some(absence))) => format!("is missing: {absence}"),
        Some((node, None)) => format!("is not ready on node {node}"),
        None => "is not running".to_owned(),
    };
    Some(format!("{head}, and {}.{slot} {cause}", key.app()))
}

/// Whether a pod without volumes is being replaced on another node, or can be.
pub(crate) fn is_replaceable(view: &View, key: &AppKey, spec: &Spec, pod: &ClaimRecord) -> bool {
    if !spec.is_movable() {
        return false;
    }
    let mut claims = view.claims_of(key).map(|claim| claim.record);
    if claims
        .any(|it| it.slot == pod.slot && it.node != pod.node && it.holds() && view.is_live(&it))
    {
        return true;
    }
    let (tally, avoid) =
        (&Tally::new(view, key, spec, &|id| id == pod.id), &|it: &str| it == pod.node);
    Placement { view, key, spec, slot: pod.slot, tally, avoid, moves: false }.pick().is_some()
}

impl Sched {
    /// The answer to [`Input::AskToMove`](crate::Input::AskToMove) for the group that this volume
    /// leads.
    #[must_use]
    pub fn move_permit(&self, first: &Owner) -> Permit<'_> {
        match self.admit.gate.permit(first.hash()) {
            Permit::Granted if self.has_sibling_in_transit(first) => {
                Permit::Refused("another replica of its app is being moved")
            }
            permit => permit,
        }
    }

    /// Why the users of these volumes on `node` would not be permitted to stop now.
    #[must_use]
    pub fn move_obstacle(&self, node: &str, group: &[Owner]) -> Option<String> {
        if node == self.node() && self.admit.gate.is_forced() {
            return None;
        }
        let goes = |pod: &ClaimRecord| pod.node == node && group.iter().any(|it| pod.uses(it));
        let users = self.view.claims_on(node).filter(|pod| goes(pod));
        let keys = BTreeSet::from_iter(users.map(|pod| AppKey::of(&pod)));
        keys.iter().find_map(|key| obstacle(&self.view, key, self.apps.get(key)?, node, &goes))
    }
}
