//! The part of `quelea why` about drains, planned absences and cold starts.

use super::SlotWhy;
use crate::app::App;
use crate::budget;
use crate::record::ClaimRecord;
use crate::sched::Sched;
use crate::spec::Spec;
use crate::view::AppKey;

const FORCE: &str = "`quelea node drain --force` ignores that";

impl SlotWhy {
    /// Whether a new pod can start beside the old one, which takes nothing from a budget.
    pub(super) fn can_surge(&self, spec: &Spec) -> bool {
        self.feasible > 0 && spec.surge() > 0
    }
}

impl Sched {
    /// Why an app cannot spare a pod of a drained node.
    pub(super) fn drain_wait(&self, key: &AppKey, app: &App, pod: &ClaimRecord) -> Option<String> {
        let obstacle = budget::obstacle(&self.view, key, app, &pod.node, &|it| it.id == pod.id)?;
        Some(format!("{obstacle}; {FORCE}"))
    }

    /// The state of a pod that can leave its drained node only with its volumes.
    pub(super) fn drained_with_volumes(&self, spec: &Spec, pod: &ClaimRecord) -> SlotWhy {
        let (node, state) = (pod.node.clone(), pod.state.as_str());
        let record = self.record_of(&node);
        let group = spec.owners(pod.slot).next().map(|first| self.group_on(&node, &first));
        let group = group.unwrap_or_default();
        let no_target = || self.new_home_from(&node, group.get(..1).and(Some(&group))?, None).err();
        let (state, fix) = match record {
            Some(it) if !it.waits_for.is_empty() => {
                (format!("{state}, blocks the drain"), format!("{}; {FORCE}", it.waits_for))
            }
            Some(it) if it.is_cleared => {
                (format!("{state}, stops for maintenance"), "wait for its node's return".to_owned())
            }
            _ => match (self.move_obstacle(&node, &group), no_target()) {
                (Some(obstacle), _) => {
                    (format!("{state}, blocks the drain"), format!("{obstacle}; {FORCE}"))
                }
                (None, Some(error)) => (
                    format!("{state}, blocks the drain"),
                    format!(
                        "{error}; `quelea node drain {node} --for 1h` stops it there instead, and \
                         leaves its volumes"
                    ),
                ),
                (None, None) => (
                    format!("{state}, moving with its volumes"),
                    "wait for the volumes to move; `quelea volume ls` shows the progress"
                        .to_owned(),
                ),
            },
        };
        SlotWhy { slot: pod.slot, state, node, fix, ..SlotWhy::default() }
    }

    /// A node that has the volumes of one of an app's replicas, and is down or drained as planned.
    #[must_use]
    pub fn awaited_node(&self, namespace: &str, app: &str) -> Option<&str> {
        let spec = self.spec_of(namespace, app)?;
        (0..spec.replicas).find_map(|slot| self.absent_home(spec, slot))
    }

    pub(super) fn absent_home(&self, spec: &Spec, slot: u32) -> Option<&str> {
        let home = self.view.homes(spec, slot)?.pop_first()?;
        let node = self.view.nodes.get(home)?;
        let record = node.record.as_ref().filter(|record| record.is_away(self.view.wall_ms))?;
        (record.is_vacated || !node.live()).then_some(home)
    }

    /// Why an empty slot waits on purpose.
    pub(super) fn planned_wait(&self, app: &App, spec: &Spec, slot: u32) -> Option<String> {
        if self.view.cold_start_share(app, spec).is_some_and(|share| share < app.slots().end) {
            return Some(
                "all machines have restarted; it waits for the missing ones for up to two minutes"
                    .to_owned(),
            );
        }
        let home = self.absent_home(spec, slot)?;
        Some(match self.view.nodes.get(home)?.live() {
            true => format!(
                "its volumes are on {home}, which is drained for maintenance; `quelea node \
                 uncordon {home}` starts it again"
            ),
            false => away_text(home),
        })
    }
}

/// The advice for a replica whose volumes are on a node that is off as planned.
pub(super) fn away_text(home: &str) -> String {
    format!("its volumes are on {home}, which is away as planned; switch it on")
}
