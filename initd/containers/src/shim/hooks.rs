//! Schedules the hooks that run on the host: one stage at a time for each container.
//!
//! A restart and the pod's `Stopped` event wait for `poststop` hooks, because those release what
//! the next run, or the device's next pod, sets up again.

use std::collections::VecDeque;
use std::os::fd::{AsFd as _, OwnedFd};

use super::core::Input;
use super::shell::{Shell, wall_ns};
use crate::launch::Hooks;
use crate::log::Stream;
use crate::pod::HookStage;
use crate::sys;

/// The hooks of one container and their progress.
#[derive(Default)]
pub(super) struct HookQueue {
    /// Prepared at the first launch, if the container has hooks.
    pub(super) hooks: Option<Hooks>,
    /// The stage that is running, and its runner's pidfd.
    pub(super) runner: Option<(HookStage, OwnedFd)>,
    /// Stages that wait for the runner, with the container's PID: at most poststart and poststop.
    waiting: VecDeque<(HookStage, u32)>,
    /// A launch waits for the queue to empty.
    pub(super) launch_deferred: bool,
}

impl Shell {
    /// Runs the hooks of `poststart` or `poststop`, after any that are still running.
    pub(super) fn queue_hooks(&mut self, i: usize, stage: HookStage, pid: u32) {
        let Some(queue) = self.containers.get_mut(i).map(|c| &mut c.hook_queue) else { return };
        if queue.hooks.as_ref().is_some_and(|hooks| hooks.has(stage)) {
            queue.waiting.push_back((stage, pid));
            self.start_next_stage(i);
        }
    }

    fn start_next_stage(&mut self, i: usize) {
        while let Some(queue) = self.containers.get_mut(i).map(|c| &mut c.hook_queue)
            && let (None, Some(hooks)) = (&queue.runner, &queue.hooks)
            && let Some((stage, pid)) = queue.waiting.pop_front()
        {
            match hooks.spawn_on_host(stage, pid, &self.resources.host_namespaces, None) {
                Ok(pidfd) => queue.runner = Some((stage, pidfd)),
                Err(errno) => {
                    self.log_hook_failure(
                        i,
                        &format!("cannot run {} hooks: {errno}", stage.name()),
                    );
                }
            }
        }
    }

    /// Reaps a runner, then continues with whatever waited for it.
    pub(super) fn hook_runner_ended(&mut self, i: usize) {
        let Some(queue) = self.containers.get_mut(i).map(|c| &mut c.hook_queue) else { return };
        let Some((stage, pidfd)) = queue.runner.take() else { return };
        let _ = sys::reap_pidfd(pidfd.as_fd(), true);
        // A failure of `createRuntime` is reported as a failed launch instead.
        if stage != HookStage::CreateRuntime
            && let Some(text) = queue.hooks.as_ref().and_then(Hooks::take_failure)
        {
            self.log_hook_failure(i, &text);
        }
        self.start_next_stage(i);
        let Some(queue) = self.containers.get_mut(i).map(|c| &mut c.hook_queue) else { return };
        if queue.runner.is_none()
            && std::mem::take(&mut queue.launch_deferred)
            && let Err(failure) = self.launch(i)
        {
            self.note_failure(i, failure);
            self.feed(Input::LaunchFailed(i));
        }
        if std::mem::take(&mut self.stop_deferred) {
            self.finish_stop();
        }
    }

    pub(super) fn hooks_are_running(&self) -> bool {
        self.containers.iter().any(|c| c.hook_queue.runner.is_some())
    }

    fn log_hook_failure(&mut self, i: usize, text: &str) {
        if let Some(log) = self.containers.get_mut(i).and_then(|c| c.log.as_mut()) {
            log.feed(Stream::Stderr, format!("[{text}]\n").as_bytes(), wall_ns());
        }
    }
}
