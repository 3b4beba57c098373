//! Watches the servers of the pods' network volumes.

use events::Event;
use mounter::Cause;
use pods::worker::Job;
use pods::{Failure, Input};

use super::{LocalPod, LocalPods};
use crate::events::About;
use crate::node::Outbox;

const CHECK_INTERVAL_US: u64 = 10_000_000;
/// The topic of the note about a silent server.
const TOPIC: &str = "storage";

impl LocalPod {
    /// Says which of its servers does not answer.
    pub(in crate::node) fn storage_problem(&self) -> Option<&str> {
        self.notes.get(TOPIC).map(String::as_str)
    }
}

/// Ends a pod whose volume will not work again.
pub(in crate::node) fn mount_broken(
    pods: &mut LocalPods,
    claim: &str,
    error: String,
    out: &mut Outbox,
) {
    let Some(pod) = pods.pods.get(claim) else { return };
    let event = Event::VolumeMountBroken { error };
    let failure = Failure::retryable(&event);
    out.event(About::pod(pod.record()), event);
    pods.step(Input::Broken { claim: claim.to_owned(), failure }, out);
}

impl LocalPods {
    /// Starts the checks that are due.
    pub(in crate::node) fn check_storage(&mut self, now_us: u64, out: &mut Outbox) {
        for (claim, pod) in &mut self.pods {
            let is_due = pod.storage_check_us.is_some_and(|at_us| at_us <= now_us);
            if pod.checkpoint.has_network_volumes && pod.shim.is_some() && is_due {
                let job = Job::CheckStorage { claim: claim.clone(), dir: self.dir.join(claim) };
                // If the queue is full, the next second repeats it.
                pod.storage_check_us = out.submit_job(job).err().map(|_| now_us);
            }
        }
    }

    /// A silent server is a note on the pod. A broken mount needs a new pod, which mounts again.
    pub(in crate::node) fn storage_checked(
        &mut self,
        claim: &str,
        problem: Option<mounter::Error>,
        is_final: bool,
        out: &mut Outbox,
    ) {
        let Some(pod) = self.pods.get_mut(claim) else { return };
        pod.storage_check_us = is_final.then(|| self.clock.now_us() + CHECK_INTERVAL_US);
        let is_stuck = problem.as_ref().is_some_and(|it| it.cause == Cause::Stuck);
        let has_changed = std::mem::replace(&mut pod.is_stuck, is_stuck) != is_stuck && pod.ready;
        match problem {
            Some(error @ mounter::Error { cause: Cause::Broken { .. }, .. }) => {
                mount_broken(self, claim, error.to_string(), out);
            }
            problem => {
                let note = problem.map(|it| it.to_string()).map(|error| match is_stuck {
                    true => Event::VolumeStuck { error },
                    false => Event::VolumeServerUnreachable { error },
                });
                self.note(claim, TOPIC.into(), note, out);
                if has_changed {
                    self.step(Input::Running { claim: claim.to_owned(), ready: true }, out);
                }
            }
        }
    }
}
