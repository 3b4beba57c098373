//! Turns the agent's observations of local pods into claim states.

use super::{Admit, Phase};
use crate::api::{Event, LOCAL_TRIES_MAX, Output, PodObservation, SMALL_FLOCK};
use crate::msg::shorten;
use crate::record::{ClaimRecord, ClaimState, PROVISIONAL_MS};
use crate::turn::{Turn, backoff_ms};

/// First wait before a local retry, milliseconds.
const RETRY_MS: u64 = 500;
/// In a large flock, the steps of a start are published this late.
const STEP_DELAY_US: u64 = 10_000_000;
/// Bytes of a reason kept in a record.
const REASON_MAX: usize = 1_000;
/// It is a note, so that `ps` and nodes of earlier releases show it too.
const AWAITS_ADDRESS_TEXT: &str = "waiting for a pod address: the node's free ones belonged to \
    other apps, and become usable a minute after their pods have ended";

impl Admit {
    /// Handles an observation by the agent.
    pub(crate) fn observed(&mut self, turn: &mut Turn<'_>, id: &str, observed: PodObservation) {
        let Some(local_pod) = self.local_pods.get_mut(id) else {
            if observed != PodObservation::Gone {
                turn.out.push(Output::Stop { claim: id.to_owned(), grace_ms: 0 });
            }
            return;
        };
        let observed = match observed {
            PodObservation::Primary(primary) => {
                if std::mem::replace(&mut local_pod.record.primary, primary) != primary {
                    self.publish(turn, id);
                }
                return;
            }
            PodObservation::AddressNeeded => {
                if local_pod.withheld.take().is_some() {
                    self.publish(turn, id);
                }
                return;
            }
            PodObservation::Memory { used } => return self.uses(turn, id, &used),
            PodObservation::Noted { mut note } => {
                shorten(&mut note, REASON_MAX);
                if local_pod.record.note != note {
                    local_pod.record.note = note;
                    self.publish(turn, id);
                }
                return;
            }
            other => other,
        };
        if matches!(local_pod.phase, Phase::Stopping(_)) {
            if matches!(
                observed,
                PodObservation::Gone | PodObservation::Failed { .. } | PodObservation::Over { .. }
            ) {
                self.remove(turn, id);
            }
            return;
        }
        let before = local_pod.record.clone();
        local_pod.is_leftover &= !matches!(observed, PodObservation::Running { .. });
        local_pod.ready = matches!(observed, PodObservation::Running { ready: true, .. });
        if local_pod.ready && local_pod.record.provisional {
            local_pod.confirm_at.get_or_insert(turn.now_us + PROVISIONAL_MS * 1000);
        }
        let shown = local_pod.ready && self.fence_at.is_none();
        let r = &mut local_pod.record;
        if std::mem::take(&mut r.awaits_address) {
            let wait_s = turn.now_us.saturating_sub(local_pod.since_us).div_ceil(1_000_000);
            r.address_wait_s = u32::try_from(wait_s).unwrap_or(u32::MAX);
            r.note.clear();
        }
        match observed {
            PodObservation::AwaitsAddress => {
                (r.awaits_address, r.note) = (true, AWAITS_ADDRESS_TEXT.to_owned());
            }
            PodObservation::Gone => return self.remove(turn, id),
            PodObservation::Failed { reason, retryable } => {
                return self.failed(turn, id, reason, retryable);
            }
            PodObservation::Over { ok, reason } => {
                (r.state, r.ready) =
                    (if ok { ClaimState::Completed } else { ClaimState::Broken }, false);
                r.reason = reason;
                shorten(&mut r.reason, REASON_MAX);
                r.note.clear();
                local_pod.phase = Phase::Over;
                return self.publish(turn, id);
            }
            PodObservation::Pulling { ip } => {
                (r.state, r.ready, r.ip) = (ClaimState::Pulling, false, ip)
            }
            PodObservation::Starting { ip } => {
                (r.state, r.ready, r.ip) = (ClaimState::Starting, false, ip);
            }
            PodObservation::Running { ip, ready: _ } => {
                if r.state != ClaimState::Running {
                    r.started_ms = turn.wall_ms;
                }
                (r.state, r.ready, r.ip) = (ClaimState::Running, shown, ip);
                r.fenced = self.fence_at.is_some();
            }
            PodObservation::Exited { code, signal, oom, restarts, reason } => {
                (r.state, r.ready, r.restarts) = (ClaimState::Exited, false, restarts);
                r.reason = exit_text(code, signal, oom, &reason);
            }
            // Handled above.
            PodObservation::Noted { .. }
            | PodObservation::AddressNeeded
            | PodObservation::Primary(_)
            | PodObservation::Memory { .. } => {}
        }
        shorten(&mut r.ip, 64);
        shorten(&mut r.reason, REASON_MAX);
        local_pod.phase = Phase::Active;
        if turn.view.roster() > SMALL_FLOCK && is_step_of_start(&before, &local_pod.record) {
            // Every node would check a signature for it, and usually the pod is ready before then.
            local_pod.rewrite_at.get_or_insert(turn.now_us + STEP_DELAY_US);
        } else if local_pod.record != before {
            self.publish(turn, id);
        }
    }

    fn failed(&mut self, turn: &mut Turn<'_>, id: &str, mut reason: String, retryable: bool) {
        shorten(&mut reason, REASON_MAX);
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        local_pod.tries += 1;
        local_pod.record.ready = false;
        local_pod.record.reason = reason.clone();
        local_pod.record.note.clear();
        let again = retryable && local_pod.tries < LOCAL_TRIES_MAX && local_pod.spec.is_some();
        if again {
            let wait = turn.jitter_us(backoff_ms(RETRY_MS, u64::MAX, local_pod.tries));
            local_pod.phase = Phase::RetryAt(turn.now_us + wait);
            local_pod.record.state = ClaimState::Starting;
            // The next try gets another address.
            local_pod.record.ip.clear();
        } else {
            local_pod.phase = Phase::Failed;
            local_pod.record.state = ClaimState::Failed;
            local_pod.record.interrupted = local_pod.is_leftover;
            let pod = local_pod.record.pod_name();
            turn.event(Event::Failed { claim: id.to_owned(), pod, reason });
        }
        self.publish(turn, id);
    }
}

/// Whether a pod has only got further with its first start. No decision of another node needs that.
fn is_step_of_start(before: &ClaimRecord, now: &ClaimRecord) -> bool {
    use ClaimState::{Pulling, Running, Starting};

    let (state, started_ms) = (before.state, before.started_ms);
    matches!((state, now.state), (Pulling, Starting | Running) | (Starting, Running))
        && ClaimRecord { state, started_ms, ..now.clone() } == *before
}

fn exit_text(code: Option<i32>, signal: Option<i32>, oom: bool, reason: &str) -> String {
    // A given reason is complete.
    if !reason.is_empty() {
        return reason.to_owned();
    }
    let mut text = match (code, signal) {
        (_, Some(signal)) => format!("killed by signal {signal}"),
        (Some(code), None) => format!("exited with code {code}"),
        (None, None) => "exited".to_owned(),
    };
    if oom {
        text.push_str(", out of memory");
    }
    text
}
