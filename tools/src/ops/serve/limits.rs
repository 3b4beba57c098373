//! Limits on the rate of requests, and on how many run at once.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::problem::{Problem, Reason};

/// One client may send a burst of this many requests, and then one in each interval.
const BURST_MAX: u32 = 200;
const INTERVAL: Duration = Duration::from_millis(50);
/// Requests that run at once, with those that wait or follow logs: in all, and of one client.
const RUNNING_MAX: usize = 256;
const CLIENT_RUNNING_MAX: usize = 100;
/// Changes that are read and planned at once. Further ones wait for [`QUEUE_TIMEOUT`].
const CHANGES_MAX: usize = 8;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients that have sent a request within the last seconds. Further ones are refused.
const CLIENTS_MAX: usize = 10_000;

pub(super) struct Limits {
    /// By client, the time at which it has its whole burst again.
    rested: Mutex<BTreeMap<String, Instant>>,
    running: Mutex<Vec<Weak<String>>>,
    changes: Arc<Semaphore>,
    projects: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

/// Counts as a running request until it is dropped.
pub(super) type Slot = Arc<String>;

impl Default for Limits {
    fn default() -> Self {
        let (rested, running, projects) = Default::default();
        Self { rested, running, changes: Arc::new(Semaphore::new(CHANGES_MAX)), projects }
    }
}

fn too_many(message: String) -> Problem {
    Problem::new(Reason::TooManyRequests, message)
}

impl Limits {
    /// Counts a request against its client's rate.
    pub(super) fn admit(&self, client: &str, now: Instant) -> Result<(), Problem> {
        let mut clients = self.rested.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|_, rested| *rested > now);
        let rested = clients.get(client).copied().unwrap_or(now) + INTERVAL;
        let is_full = clients.len() >= CLIENTS_MAX && !clients.contains_key(client);
        if rested > now + BURST_MAX * INTERVAL || is_full {
            let rate = 1000 / INTERVAL.as_millis();
            return Err(too_many(format!("{client} sends more than {rate} requests a second")));
        }
        clients.insert(client.to_owned(), rested);
        Ok(())
    }

    pub(super) fn slot(&self, client: &str) -> Result<Slot, Problem> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|slot| slot.strong_count() > 0);
        let own = running.iter().filter_map(Weak::upgrade).filter(|it| **it == client).count();
        if own >= CLIENT_RUNNING_MAX {
            return Err(too_many(format!("{client} has {own} requests running; end some")));
        }
        if running.len() >= RUNNING_MAX {
            return Err(too_many(format!("the service runs {RUNNING_MAX} requests; try later")));
        }
        let slot = Arc::new(client.to_owned());
        running.push(Arc::downgrade(&slot));
        Ok(slot)
    }

    /// Waits until the project's earlier changes are submitted.
    pub(super) async fn turn(&self, project: &str) -> Result<OwnedMutexGuard<()>, Problem> {
        let lock = {
            let mut projects = self.projects.lock().unwrap_or_else(PoisonError::into_inner);
            projects.retain(|_, lock| lock.strong_count() > 0);
            let lock = projects.get(project).and_then(Weak::upgrade).unwrap_or_default();
            projects.insert(project.to_owned(), Arc::downgrade(&lock));
            lock
        };
        let busy = || too_many(format!("other changes of {project} are waiting; try later"));
        timeout(QUEUE_TIMEOUT, lock.lock_owned()).await.map_err(|_| busy())
    }

    /// Waits until there is room for one more body and plan.
    pub(super) async fn room(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let permit = timeout(QUEUE_TIMEOUT, self.changes.clone().acquire_owned()).await;
        let busy = || too_many("the service is busy with other changes; try later".into());
        permit.ok().and_then(Result::ok).ok_or_else(busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate_whatever_others_send() {
        let (limits, now) = (Limits::default(), Instant::now());
        let admitted = |client, at| (0..1000).filter(|_| limits.admit(client, at).is_ok()).count();
        assert_eq!(admitted("ann", now), 200);
        assert_eq!(admitted("ann", now + Duration::from_secs(1)), 20);
        assert_eq!(admitted("bob", now + Duration::from_secs(1)), 200);
        assert_eq!(admitted("ann", now + Duration::from_secs(3600)), 200);
    }

    #[test]
    fn one_client_cannot_take_all_slots() {
        let limits = Limits::default();
        let take = |client| Vec::from_iter((0..1000).map_while(|_| limits.slot(client).ok()));
        let held = ["ann", "bob", "eve", "joe"].map(take);
        assert_eq!(held.each_ref().map(Vec::len), [100, 100, 56, 0]);
        drop(held);
        assert_eq!(take("joe").len(), 100);
    }
}
