//! What the next update of the services has to do.

use std::collections::VecDeque;

use compact::BTreeSet;

use super::patches::Patchable;
use crate::node::cluster::AppKey;

/// The pods that one update takes from a sweep, and that it handles in one turn. All 100,000 of a
/// large flock would stop the core thread for long enough to make its peers suspect it.
const SWEEP_PODS_MAX: usize = 4_000;

#[derive(Default)]
pub(super) struct Backlog {
    pub(super) is_due: bool,
    /// A change may concern any app.
    pub(super) needs_sweep: bool,
    /// Changed apps besides those in the scheduler's change log.
    pub(super) apps: BTreeSet<AppKey>,
    /// How far that log has been read.
    pub(super) cursor: u64,
    /// The apps that the sweep has yet to reach.
    sweep: VecDeque<AppKey>,
    /// The apps that the running update has yet to handle, in the next turns.
    pub(super) rest: BTreeSet<AppKey>,
    /// When the running update began; it lacks later changes.
    pub(super) taken_us: u64,
    /// The running update covers all apps.
    pub(super) covers_all: bool,
    pub(super) patchable: Patchable,
}

impl Backlog {
    fn is_sweeping(&self) -> bool {
        !self.sweep.is_empty()
    }

    /// Whether another update has to follow, although nothing else may change.
    pub(super) fn has_work(&self) -> bool {
        self.is_sweeping() || self.needs_sweep || !self.apps.is_empty()
    }

    pub(super) fn cancel_sweep(&mut self) {
        (self.needs_sweep, self.sweep) = Default::default();
    }

    /// Returns the apps for this turn; `pods` counts an app's.
    pub(super) fn next_part(&mut self, pods: impl Fn(&AppKey) -> usize) -> BTreeSet<AppKey> {
        let (mut apps, mut work) = (BTreeSet::new(), 0);
        while work < SWEEP_PODS_MAX
            && let Some(app) = self.rest.pop_first()
        {
            work += 1 + pods(&app);
            apps.insert(app);
        }
        apps
    }

    /// Returns the next apps of the sweep; `pods` counts an app's. A new sweep queues behind the
    /// running one, so that constant changes starve no app.
    pub(super) fn continue_sweep<'a>(
        &mut self,
        all: impl Iterator<Item = &'a AppKey>,
        pods: impl Fn(&AppKey) -> usize,
    ) -> Vec<AppKey> {
        if std::mem::take(&mut self.needs_sweep) {
            let mut new: BTreeSet<&AppKey> = all.collect();
            for queued in &self.sweep {
                new.remove(queued);
            }
            let new: Vec<AppKey> = new.into_iter().cloned().collect();
            self.sweep.extend(new);
        }
        let (mut apps, mut work) = (Vec::new(), 0);
        while work < SWEEP_PODS_MAX
            && let Some(app) = self.sweep.pop_front()
        {
            work += 1 + pods(&app);
            apps.push(app);
        }
        if !self.is_sweeping() {
            self.sweep.shrink_to_fit();
        }
        apps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apps(count: usize) -> Vec<AppKey> {
        (0..count).map(|n| ("default".into(), format!("app{n:03}"))).collect()
    }

    #[test]
    fn a_small_flock_is_swept_in_one_update() {
        let (mut backlog, all) = (Backlog { needs_sweep: true, ..Backlog::default() }, apps(100));
        assert_eq!(backlog.continue_sweep(all.iter().chain(&all), |_| 3), all);
        assert!(!backlog.is_sweeping());
        assert_eq!(backlog.continue_sweep(all.iter(), |_| 3), []);
    }

    #[test]
    fn a_large_update_takes_several_turns() {
        let mut backlog = Backlog { rest: apps(10).into_iter().collect(), ..Backlog::default() };
        let parts = [(); 4].map(|()| backlog.next_part(|_| SWEEP_PODS_MAX / 4).len());
        assert_eq!(parts, [4, 4, 2, 0]);
    }

    #[test]
    fn a_large_one_is_swept_in_pieces_even_under_constant_change() {
        let (mut backlog, all) = (Backlog::default(), apps(100));
        for piece in all.chunks(4).chain(all.chunks(4)) {
            backlog.needs_sweep = true;
            assert_eq!(backlog.continue_sweep(all.iter(), |_| SWEEP_PODS_MAX / 4), piece);
        }
    }
}
