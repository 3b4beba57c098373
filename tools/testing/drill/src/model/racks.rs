//! Rules 6 and 7, for the project on racks: maintenance keeps the budgets, and the spreads hold.

use std::collections::BTreeSet;

use super::{Verdict, require};
use crate::step::{Action, RACKS, rack_of};
use crate::view::{Turn, View};

/// Every app has a replica for each rack, and can spare one.
const NEEDED: usize = RACKS as usize - 1;

/// An app that lacked replicas before the commands need not gain any, but must not lose one.
pub(super) fn check_gate(turn: &Turn, before: &View, now: &View) -> Verdict {
    if matches!(turn.action, Action::Run { .. }) {
        return Ok(());
    }
    for (app, had) in View::count_replicas(&before.pods) {
        let left = [&turn.fewest_replicas, &View::count_replicas(&now.pods)];
        let left = left.iter().map(|it| *it.get(&app).unwrap_or(&0)).min().unwrap_or(0);
        let line = turn.action.line(".");
        let detail = format_args!("during `{line}`, {app} went from {had} replicas to {left}");
        require(left >= had.min(NEEDED), 6, "over-budget", detail)?;
    }
    Ok(())
}

pub(super) fn check_spread(now: &View) -> Verdict {
    let nodes = Vec::from_iter(now.volumes.values().map(|volume| &volume.node));
    let racks = BTreeSet::from_iter(nodes.iter().map(|node| rack_of(node)));
    let detail = format_args!("the database's volumes are on {nodes:?}");
    require(racks.len() == nodes.len(), 7, "volumes-in-one-rack", detail)?;
    let is_whole = now.off.is_empty() && now.nodes.values().all(String::is_empty);
    for app in now.apps.keys().filter(|_| is_whole) {
        let nodes = Vec::from_iter(now.pods_of(app).map(|pod| &pod.node));
        let racks = BTreeSet::from_iter(nodes.iter().map(|node| rack_of(node)));
        let detail = format_args!("all racks are back, but {app} runs on {nodes:?}");
        require(racks.len() == RACKS as usize, 7, "spread-stays-broken", detail)?;
    }
    Ok(())
}
