//! The runs of a cron app: each is a slot, named by the minute that it is due at.

use crate::app::{App, CoordinatorState};
use crate::hash;
use crate::record::ClaimState;
use crate::sched::Sched;
use crate::spec::{Kind, Overlap, schedule};
use crate::turn::Turn;
use crate::view::AppKey;

/// A manually requested run begins within this many minutes, or never.
const MANUAL_RUN_MINUTES: u32 = 10;

/// A clock that goes back by more than this was wrong, and its runs do not count. After a smaller
/// step, no run is repeated.
const CLOCK_STEP_MINUTES_MAX: u32 = 10;

/// What is known of the runs of a cron app: minutes since 1970, 0 for none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Runs {
    /// The last that began.
    pub(crate) last: u32,
    /// The last that was decided on: it began, or was left out.
    pub(crate) decided: u32,
    /// The last that ended.
    pub(crate) done: u32,
    /// The last that failed, was cut off by the next, or was missed.
    pub(crate) failed: u32,
    /// The minute that was checked last.
    looked: u32,
}

impl Turn<'_> {
    /// Begins the runs that are due.
    pub(super) fn begin_runs(
        &mut self,
        key: &AppKey,
        app: &mut App,
        coordination: &mut CoordinatorState,
    ) {
        let Some(spec) = app.wanted().filter(|spec| spec.kind == Kind::Cron).cloned() else {
            app.runs = Runs::default();
            return;
        };
        let now = schedule::minute(self.wall_ms);
        self.learn_runs(key, app, now);
        // Each app's clock lags by its own share of the splay.
        let splay_ms = spec.schedule.as_ref().map_or(0, |schedule| schedule.splay_ms);
        let hash = hash::stable(&[b"splay", key.namespace().as_bytes(), key.app().as_bytes()]);
        let behind_ms = if splay_ms == 0 { 0 } else { hash % splay_ms };
        let late_ms = self.wall_ms.saturating_sub(behind_ms);
        coordination.wake = coordination.wake.min(self.now_us + (60_000 - late_ms % 60_000) * 1000);
        let runs = &mut app.runs;
        if runs.decided == 0 {
            // It is new: its first run is the next one.
            runs.decided = now;
        }
        let Some(schedule) = &spec.schedule else { return };
        // A new run would remove the last one's pod, before the majority has seen it end.
        if self.view.live() * 2 <= self.view.roster() {
            return;
        }
        // A manual run may share its minute with a scheduled one.
        let asked =
            schedule.extra > runs.last && schedule.extra.abs_diff(now) <= MANUAL_RUN_MINUTES;
        if runs.last <= runs.done && asked {
            (runs.last, runs.decided) = (schedule.extra, runs.decided.max(schedule.extra));
            return;
        }
        let now = schedule::minute(late_ms);
        if runs.looked >= now {
            return;
        }
        runs.looked = now;
        let due = schedule.times().ok().and_then(|times| times.last(now));
        let Some(due) = due.filter(|due| *due > runs.decided) else { return };
        let why = if u64::from(now - due) * 60_000 > schedule.catch_up_ms {
            // A new schedule has not missed the times before it was signed.
            if u64::from(due) * 60_000 >= app.generation {
                runs.failed = due;
            }
            "no node could start the run within `catch_up`"
        } else if runs.last > runs.done && schedule.overlap != Overlap::Replace {
            if schedule.overlap == Overlap::Queue {
                runs.looked = 0;
                return;
            }
            "the previous run was still active (`overlap`)"
        } else {
            if runs.last > runs.done {
                runs.failed = runs.failed.max(runs.last);
            }
            (runs.last, runs.decided) = (due, due);
            return;
        };
        runs.decided = due;
        coordination.last_failure =
            format!("the run of {} was skipped: {why}", schedule::text(due));
    }

    /// Learns of runs from claims and other coordinators, and ignores runs in the future.
    fn learn_runs(&self, key: &AppKey, app: &mut App, now: u32) {
        let mut runs = app.runs;
        for minute in
            [&mut runs.last, &mut runs.decided, &mut runs.done, &mut runs.failed, &mut runs.looked]
        {
            if *minute > now + CLOCK_STEP_MINUTES_MAX {
                *minute = 0;
            }
        }
        let claims: Vec<(u32, ClaimState)> = self
            .view
            .claims_of(key)
            .map(|claim| (claim.record.slot, claim.record.state))
            .filter(|(slot, _)| schedule::is_run(*slot))
            .collect();
        for (_, record) in app.rollouts.iter() {
            let sane = |minute: u32| if minute <= now + 1 { minute } else { 0 };
            runs.last = runs.last.max(sane(record.run));
            runs.decided = runs.decided.max(sane(record.decided));
            runs.done = runs.done.max(sane(record.done));
            runs.failed = runs.failed.max(sane(record.failed));
        }
        for &(slot, state) in claims.iter().filter(|(slot, _)| *slot <= now + 1) {
            runs.last = runs.last.max(slot);
            runs.done = runs.done.max(if state.is_over() { slot } else { 0 });
            if state == ClaimState::Broken && !claims.contains(&(slot, ClaimState::Completed)) {
                runs.failed = runs.failed.max(slot);
            }
        }
        runs.decided = runs.decided.max(runs.last);
        app.runs = runs;
    }
}

impl Sched {
    /// What is wrong with the runs of a cron app. A failure lasts until a later run has succeeded.
    #[must_use]
    pub fn run_problem(&self, namespace: &str, app: &str, wall_ms: u64) -> Option<String> {
        let app = self.apps.get(&AppKey::new(namespace, app))?;
        let (schedule, runs) = (app.wanted()?.schedule.as_ref()?, app.rollout()?);
        let now = schedule::minute(wall_ms.saturating_sub(schedule.splay_ms));
        let is_next_due = || schedule.times().is_ok_and(|it| it.last(now) > Some(runs.run));
        let (run, what) = if runs.run > runs.done && is_next_due() {
            (runs.run, "has not ended in time for the next one")
        } else if runs.failed > runs.run {
            (runs.failed, "was missed")
        } else if runs.failed > runs.done {
            (runs.failed, "was cut off or missed")
        } else {
            (Some(runs.failed).filter(|run| *run > 0 && *run == runs.done)?, "has failed")
        };
        Some(format!("the run of {} {what}", schedule::text(run)))
    }
}
