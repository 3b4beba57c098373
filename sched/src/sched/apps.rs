//! Handles specs and runs the coordinators.

use std::sync::Arc;

use rand::Rng;

use super::{Sched, winner};
use crate::api::Output;
use crate::app::App;
use crate::autoscale::Load;
use crate::quota::ledger::Restriction;
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::AppKey;

/// Apps remembered. Beyond it new ones are ignored.
const APPS_MAX: usize = 100_000;

impl Sched {
    pub(super) fn app(&mut self, key: &AppKey) -> Option<&mut App> {
        if !self.apps.contains_key(key) {
            if self.apps.len() >= APPS_MAX {
                return None;
            }
            let app = App { winner: winner(&self.view, key), ..App::default() };
            self.apps.insert(key.clone(), Box::new(app));
        }
        self.apps.get_mut(key).map(Box::as_mut)
    }

    pub(super) fn is_coordinator(&self, key: &AppKey) -> bool {
        self.apps.get(key).is_some_and(|a| a.coordination.is_some())
    }

    pub(super) fn spec(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: AppKey,
        generation: u64,
        (spec, fallback, stopped): (Option<Arc<Spec>>, Option<Arc<Spec>>, bool),
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let claims = self.view.claims_of(&key).next().is_some();
        if spec.is_none() {
            self.retire_later(now_us);
        }
        self.learn_completions(&key);
        let Some(app) = self.app(&key) else { return };
        // Two operators may have written one generation at once: the map has decided between them.
        let known = generation == app.generation
            && app.newest.as_ref().map(|newest| &newest.spec) == spec.as_ref()
            && app.stopped == (stopped || spec.is_none());
        if generation < app.generation || known {
            return;
        }
        let fresh =
            app.generation == 0 && app.rollouts.is_empty() && app.terms.is_empty() && !claims;
        app.apply_submission(generation, spec, fallback, stopped);
        app.received_us = now_us;
        self.watch_spreads(now_us, Some(&key));
        self.learn_completions(&key);
        self.catalog(now_us, &key);
        self.update_coordination(now_us, &key, if fresh { 0 } else { now_us });
        self.learn_outcome(now_us, wall_ms, &key, rng, out);
        self.settle_later(now_us, &key);
        let Some(app) = self.apps.get_mut(&key) else { return };
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        if let Some(coordination) = &mut app.coordination {
            turn.reset_failures(coordination);
            coordination.last_failure.clear();
        }
        self.admit.obey(&mut turn, &key, app);
        self.admit.unpark(&mut turn, Some((&key, app)));
        self.daemons_dirty = true;
        self.mark(&key, now_us);
    }

    /// Drops an app's spec, as if none had arrived yet.
    pub(super) fn void(&mut self, key: &AppKey) {
        let Some(app) = self.apps.get_mut(key) else { return };
        app.apply_submission(0, None, None, false);
        app.stopped = false;
        self.step_down(key);
        self.catalog(self.view.now_us, key);
    }

    /// The spec that applies to an app may have changed.
    pub(super) fn catalog(&mut self, now_us: u64, key: &AppKey) {
        self.index_mounts(key);
        let Some((key, app)) = self.apps.get_key_value(key) else { return };
        let (key, spec) = (&key.clone(), app.wanted());
        let known = self.view.catalog.get(key).map(|entry| Arc::as_ptr(&entry.spec));
        if known != spec.map(Arc::as_ptr) {
            self.view.catalog.set(key, app.generation, spec);
            self.review_affinity(now_us);
            self.recount(now_us, key);
        }
    }

    /// Pods or specs changed: some pod here may now break an affinity rule.
    pub(super) fn review_affinity(&mut self, now_us: u64) {
        if self.view.catalog.with_affinity().next().is_some() {
            self.admit.review_later(now_us);
        }
    }

    /// A node reported the load of an app that this node coordinates.
    pub(super) fn load(&mut self, now_us: u64, from: &str, key: &AppKey, load: Load) {
        let Some(app) = self.apps.get_mut(key) else { return };
        let asleep = app.slots().is_empty();
        if let Some(autoscaler) =
            app.coordination.as_mut().and_then(|coordination| coordination.autoscaler.as_mut())
            && self.view.nodes.get(from).is_some_and(|node| node.live())
        {
            autoscaler.report(now_us, from, load);
            if asleep {
                self.mark(key, now_us);
            }
        }
    }

    pub(super) fn coordinate(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &AppKey,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if !self.is_coordinator(key) {
            return;
        }
        self.learn_completions(key);
        let trouble = self.contact.trouble(now_us);
        let held = self.held.clone();
        let dependency = self.waits_for(key);
        let restriction = self.restriction(key);
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        let Some(app) = self.apps.get_mut(key) else { return };
        if let Some(coordination) = &mut app.coordination {
            let newest = dependency.is_none();
            let reason = restriction.as_ref().map(|quota| quota.reason.clone());
            coordination.waits = dependency.or(reason).unwrap_or_default();
            coordination.restriction =
                restriction.map(|q| Restriction { newest: newest && q.newest, ..q });
        }
        if turn.coordinate(key, app, held.as_deref(), trouble.as_deref()) {
            self.active.remove(key);
        } else if !self.active.contains(key) {
            self.active.insert(key.clone());
        }
        if let Some(coordination) = &app.coordination {
            self.agenda.schedule(key, coordination.wake);
        }
        self.catalog(now_us, key);
    }
}
