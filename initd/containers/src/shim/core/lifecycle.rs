//! Runs a container's lifecycle hooks, one after the other.

use super::{Output, ProbeKind, State, Supervisor, us};
use crate::pod::LifecycleHook;

/// The least time from the stop signal to the kill, after `pre_stop` hooks. Kubernetes gives as
/// much.
const SIGNAL_GRACE_US: u64 = 2_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    PostStart,
    PreStop,
}

/// The hook that runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningHook {
    pub(super) stage: Stage,
    index: usize,
    /// When it ends, if it only sleeps.
    pub(super) until_us: Option<u64>,
}

/// By [`Stage`], how long each hook sleeps; `None` for one with an action.
pub(super) type Sleeps = [Vec<Option<u32>>; 2];

pub(super) fn sleeps(hooks: [&[LifecycleHook]; 2]) -> Sleeps {
    hooks.map(|all| all.iter().map(|it| it.action.is_none().then_some(it.sleep_ms)).collect())
}

impl Supervisor {
    /// Starts the hook at this index, or goes on with what follows the stage.
    pub(super) fn run_hook(
        &mut self,
        i: usize,
        (stage, index): (Stage, usize),
        now_us: u64,
        out: &mut Vec<Output>,
    ) {
        let Some(c) = self.containers.get_mut(i) else { return };
        let next = c.sleeps.get(stage as usize).and_then(|all| all.get(index)).copied();
        let until = |sleep: Option<u32>| sleep.map(|ms| now_us + us(ms));
        c.hook = next.map(|sleep| RunningHook { stage, index, until_us: until(sleep) });
        match (next, stage, &mut c.state) {
            (Some(None), ..) => out.push(Output::Hook(i, stage, index)),
            (Some(Some(_)), ..) => {}
            (None, Stage::PostStart, _) => self.begin_probes(i, now_us, out),
            (None, Stage::PreStop, State::Stopping { kill_at_us }) => {
                if index > 0 {
                    *kill_at_us = (*kill_at_us).max(now_us + SIGNAL_GRACE_US);
                }
                c.signalled_us = Some(now_us);
                out.push(Output::Signal(i, c.stop.signal));
            }
            (None, Stage::PreStop, _) => {}
        }
    }

    /// A failed `post_start` hook stops the container. After a failed `pre_stop` hook, the next one
    /// still runs.
    pub(super) fn hook_ended(&mut self, i: usize, ok: bool, now_us: u64, out: &mut Vec<Output>) {
        let Some(hook) = self.containers.get_mut(i).and_then(|c| c.hook.take()) else { return };
        match (ok, hook.stage) {
            (false, Stage::PostStart) => return self.give_up(i, ProbeKind::Hook, now_us, out),
            (false, Stage::PreStop) => {
                out.push(Output::HookFailed { container: i, is_late: false })
            }
            (true, _) => {}
        }
        self.run_hook(i, (hook.stage, hook.index + 1), now_us, out);
    }

    /// Ends a sleep, and `pre_stop` hooks that have used up the grace period.
    pub(super) fn hooks_due(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get(i) else { return };
        let Some(hook) = c.hook else { return };
        if hook.until_us.is_some_and(|at_us| at_us <= now_us) {
            self.hook_ended(i, true, now_us, out);
            self.hooks_due(i, now_us, out);
        } else if matches!(c.state, State::Stopping { kill_at_us } if kill_at_us <= now_us) {
            self.forget_checks(i, out);
            out.push(Output::HookFailed { container: i, is_late: true });
            self.run_hook(i, (Stage::PreStop, usize::MAX), now_us, out);
        }
    }
}

#[cfg(test)]
mod tests;
