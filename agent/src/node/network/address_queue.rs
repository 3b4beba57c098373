//! The admitted pods that wait for an address, in the order of their admission.

use std::collections::VecDeque;

use netshim::ipam::REUSE_AFTER_US;
use sched::{Claim, ClaimRecord};

/// After this wait a pod is no longer overtaken. Many apps that keep reusing their own addresses
/// could otherwise starve it.
const OVERTAKEN_US_MAX: u64 = REUSE_AFTER_US + 5_000_000;

/// The name under which an app's addresses are quarantined.
pub(super) fn app_name(pod: &ClaimRecord) -> String {
    format!("{}/{}", pod.namespace, pod.app)
}

/// Admission bounds it by the node's pod limit.
#[derive(Default)]
pub(crate) struct AddressQueue {
    waiting: VecDeque<Waiter>,
    check_at_us: Option<u64>,
}

struct Waiter {
    claim: Claim,
    app: String,
    since_us: u64,
    is_reported: bool,
}

impl AddressQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, claim: Claim, now_us: u64) {
        if self.waiting.iter().all(|waiter| waiter.claim.id != claim.id) {
            let app = app_name(&claim.record);
            self.waiting.push_back(Waiter { claim, app, since_us: now_us, is_reported: false });
        }
        self.wake();
    }

    pub(crate) fn remove(&mut self, claim: &str) {
        self.waiting.retain(|waiter| waiter.claim.id != claim);
        self.wake();
    }

    pub(crate) fn claims(&self) -> Vec<String> {
        self.waiting.iter().map(|waiter| waiter.claim.id.clone()).collect()
    }

    /// Has the queue checked at once, because the addresses have changed.
    pub(crate) fn wake(&mut self) {
        self.check_at_us = (!self.is_empty()).then_some(0);
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.check_at_us
    }

    /// Removes the first pod that can have an address now. `available_at_us` says when an app can.
    pub(super) fn pop(
        &mut self,
        now_us: u64,
        available_at_us: impl Fn(&str) -> Option<u64>,
    ) -> Option<Claim> {
        self.check_at_us.take_if(|at_us| *at_us <= now_us)?;
        for (place, waiter) in self.waiting.iter().enumerate() {
            let at_us = available_at_us(&waiter.app);
            if at_us.is_some_and(|at_us| at_us <= now_us) {
                let waiter = self.waiting.remove(place)?;
                self.wake();
                return Some(waiter.claim);
            }
            self.check_at_us = self.check_at_us.into_iter().chain(at_us).min();
            if waiter.since_us + OVERTAKEN_US_MAX <= now_us {
                break;
            }
        }
        None
    }

    /// The claims whose wait has not been reported yet. Each is returned once.
    pub(crate) fn unreported(&mut self) -> impl Iterator<Item = &str> {
        self.waiting.iter_mut().filter_map(|waiter| {
            (!std::mem::replace(&mut waiter.is_reported, true)).then_some(&*waiter.claim.id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(app: &str) -> Claim {
        let spec = sched::Spec::parse(&crate::rig::spec(app, ""), "spec").unwrap().into();
        let record = ClaimRecord { app: app.into(), ..ClaimRecord::default() };
        Claim { id: app.into(), spec, record }
    }

    #[test]
    fn a_pod_is_overtaken_only_for_the_time_of_one_quarantine() {
        let end_us = 2 * REUSE_AFTER_US;
        let available_at_us = |app: &str| Some(if app == "/cron" { 0 } else { end_us });
        let mut queue = AddressQueue::default();
        let pop = |queue: &mut AddressQueue, now_us| Some(queue.pop(now_us, available_at_us)?.id);
        queue.push(claim("web"), 0);
        queue.push(claim("cron"), REUSE_AFTER_US);
        assert_eq!(pop(&mut queue, REUSE_AFTER_US).as_deref(), Some("cron"));
        queue.push(claim("cron"), OVERTAKEN_US_MAX);
        assert_eq!(pop(&mut queue, OVERTAKEN_US_MAX), None);
        assert_eq!(queue.next_deadline(), Some(end_us));
        assert_eq!(pop(&mut queue, end_us).as_deref(), Some("web"));
        assert_eq!(pop(&mut queue, end_us).as_deref(), Some("cron"));
        assert_eq!(queue.next_deadline(), None);
    }
}
