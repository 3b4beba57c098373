//! Applies the autoscaler's decisions to an app.

use crate::api::Event;
use crate::app::{App, CoordinatorState};
use crate::autoscale::Replicas;
use crate::record::ClaimState;
use crate::turn::Turn;
use crate::view::AppKey;

impl Turn<'_> {
    pub(super) fn autoscale(
        &mut self,
        key: &AppKey,
        app: &mut App,
        coordination: &mut CoordinatorState,
    ) {
        if app.wanted().is_none_or(|spec| spec.scale.is_none()) {
            coordination.autoscaler = None;
            return;
        }
        let claims = self.view.claims_of(key).map(|claim| claim.record);
        let running = claims.filter(|r| r.holds() && r.state != ClaimState::Stopping);
        let running: Vec<_> = running.filter(|r| self.view.is_live(r)).collect();
        if coordination.autoscaler.is_none() {
            // The count that this node remembers may be older than the pods that run.
            let in_use = running.iter().map(|r| r.slot + 1).max().unwrap_or(0);
            app.scale_to(in_use.max(app.slots().end));
        }
        let Some(spec) = app.wanted() else { return };
        let replicas = Replicas {
            current: spec.replicas,
            ready: running.iter().filter(|r| self.view.is_ready(r)).count() as u32,
            updating: app.on_trial() || running.iter().any(|r| !app.is_current(r)),
            floor: spec.scale.as_ref().map_or(0, |scale| scale.floor(&self.view.lost_sites)),
        };
        let autoscaler = coordination.autoscaler.get_or_insert_default();
        let Some(decision) = autoscaler.decide(self.now_us, spec, replicas) else { return };
        // A side that may be cut off does not see all of the load.
        if decision.replicas < replicas.current && self.is_held {
            return;
        }
        app.scale_to(decision.replicas);
        // Until the newest revision has proved itself, they get the one that serves.
        for slot in replicas.current..decision.replicas {
            coordination.slots.entry(slot).or_default().served_before = true;
        }
        let (from, to, reason) = (replicas.current, decision.replicas, decision.reason);
        self.event(Event::Scaled { app: key.to_string(), from, to, reason });
    }
}
