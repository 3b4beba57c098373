//! Completed jobs, and dependencies (`before`): jobs must have succeeded, other apps must be ready.

use super::Sched;
use crate::app::App;
use crate::coordinator::is_done;
use crate::record::ClaimState;
use crate::spec::{Kind, Spec};
use crate::status::counts;
use crate::view::{AppKey, ClaimView};

impl Sched {
    /// Remembers the completed slots of a job, from its claims and its coordinators' records. The
    /// coordinator writes them into its own, so they outlive the nodes that ran them.
    pub(super) fn learn_completions(&mut self, key: &AppKey) {
        let Some(app) = self.apps.get_mut(key) else { return };
        let is_once = |spec: &Spec| {
            spec.kind == Kind::Job || (spec.kind == Kind::Service && spec.runs_once())
        };
        if !app.wanted().is_some_and(|spec| is_once(spec)) {
            return;
        }
        let claims = self.view.claims_of(key).map(|claim| claim.record);
        let done =
            claims.filter(|r| r.state == ClaimState::Completed && is_done(&self.view, app, r));
        let told = app.rollouts.iter().filter(|(_, it)| it.generation == app.generation);
        let slots = done.map(|r| r.slot).chain(told.flat_map(|(_, it)| it.completed));
        let slots = Vec::from_iter(slots.filter(|slot| app.has_slot(*slot)));
        app.completed.extend(slots);
    }

    /// A pod of this app has become ready or has completed.
    pub(super) fn wake_dependents(&mut self, key: &AppKey, at: u64) {
        for other in self.active.iter().filter(|other| other.namespace() == key.namespace()) {
            let coordination = self.apps.get(other).and_then(|app| app.coordination.as_ref());
            if coordination.is_some_and(|it| !it.waits.is_empty()) {
                self.agenda.schedule(other, at);
            }
        }
    }

    /// What the newest revision of an app waits for before it may begin (`before`).
    pub(super) fn waits_for(&self, key: &AppKey) -> Option<String> {
        let app = self
            .apps
            .get(key)
            .filter(|app| app.coordination.is_some() && app.wanted().is_some())?;
        let newest = app.newest.as_ref().filter(|newest| !newest.spec.before.is_empty())?;
        // A rollout that has begun continues.
        let begun = |c: ClaimView<'_>| c.record.template == newest.template;
        if app.undone || self.view.claims_of(key).any(begun) {
            return None;
        }
        newest.spec.before.iter().find_map(|name| self.lacks(&AppKey::new(key.namespace(), name)))
    }

    /// Whether this node sees the services ready that a pod of this app waited for. The
    /// coordinator may have learned of them first.
    #[must_use]
    pub fn sees_dependencies(&self, namespace: &str, app: &str) -> bool {
        let names = self.spec_of(namespace, app).into_iter().flat_map(|spec| &spec.before);
        names.map(|name| AppKey::new(namespace, name)).all(|key| {
            let known = self.apps.get(&key).filter(|app| app.spec.is_some());
            let serves = |app: &App| app.wanted().is_some_and(|spec| !spec.kind.is_work());
            known.is_some_and(|app| !serves(app) || counts(&self.view, &key, app).available > 0)
                || self.lacks(&key).is_none()
        })
    }

    /// A dependency of this app that is not ready, but has a pod on its way.
    #[must_use]
    pub fn starting_dependency(&self, namespace: &str, app: &str) -> Option<&str> {
        use ClaimState::{Admitted, Exited, Pulling, Running, Starting};

        let is_starting = |name: &&String| {
            let key = AppKey::new(namespace, name);
            let live = || self.view.claims_of(&key).filter(|it| self.view.is_live(&it.record));
            !live().any(|claim| self.view.is_ready(&claim.record))
                && live().any(|it| {
                    matches!(it.record.state, Admitted | Pulling | Starting | Running | Exited)
                })
        };
        self.spec_of(namespace, app)?.before.iter().find(is_starting).map(String::as_str)
    }

    /// Why an app does not yet satisfy its dependents.
    fn lacks(&self, key: &AppKey) -> Option<String> {
        let name = key.app();
        let Some(app) = self.apps.get(key).filter(|app| app.spec.is_some()) else {
            return Some(format!(
                "dependency {name} (`before`) does not exist; deploy it with `quelea run`"
            ));
        };
        let Some(spec) = app.wanted() else {
            return Some(format!("dependency {name} (`before`) is stopped"));
        };
        let claims = self.view.claims_of(key).filter(|claim| {
            claim.record.template == app.template && claim.record.slot < spec.replicas
        });
        let (mut done, mut failed) = (app.completed.clone(), String::new());
        let mut ready = false;
        for claim in claims {
            match claim.record.state {
                ClaimState::Completed => drop(done.insert(claim.record.slot)),
                ClaimState::Broken => failed = format!(": {}", claim.record.said()),
                _ => ready |= self.view.is_ready(&claim.record),
            }
        }
        match spec.kind {
            Kind::Cron => {
                Some(format!("dependency {name} (`before`) is a cron app, which never completes"))
            }
            Kind::Job => {
                let all = spec.replicas as usize;
                (done.len() < all).then(|| {
                    format!("{} of {all} pods of the job {name} have completed{failed}", done.len())
                })
            }
            // An app that only names other backends has no pods.
            Kind::Service | Kind::Daemon => {
                let fine = ready || !done.is_empty() || spec.containers.is_empty();
                (!fine).then(|| format!("dependency {name} (`before`) is not ready yet{failed}"))
            }
        }
    }
}
