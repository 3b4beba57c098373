//! Limits on the rate of requests, and on how many run at once.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::problem::{Problem, Reason};

/// One client may send a burst of this many requests, and then one in each interval.
const BURST_MAX: u32 = 200;
const INTERVAL: Duration = Duration::from_millis(50);
/// Requests that run at once, with those that wait or follow logs: in all, and of one client.
const RUNNING_MAX: usize = 256;
const CLIENT_RUNNING_MAX: usize = 100;
/// Changes that are submitted at once, and uploads that are converted within the small limits.
const CHANGES_MAX: usize = 8;
/// One client's changes and plans that have begun, each in another project.
const CLIENT_CHANGES_MAX: usize = CHANGES_MAX / 2;
/// All bodies in memory, in whole units, so that a small one never waits.
const BODY_UNIT_BYTES: usize = 128 << 10;
const BODY_UNITS_MAX: usize = (64 << 20) / BODY_UNIT_BYTES;
/// The longest wait in each queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients that have sent a request within the last seconds. Further ones are refused.
const CLIENTS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Limits {
    /// By client, the time at which it has its whole burst again.
    rested: Mutex<BTreeMap<String, Instant>>,
    running: Mutex<Vec<Weak<String>>>,
    queues: Mutex<BTreeMap<Queue, Weak<Semaphore>>>,
}

/// Each is served in the order of arrival, and exists only while it is in use.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Client(String),
    ClientInProject(String, String),
    Bodies,
    SmallProcesses,
    ClientLargeProcess(String),
    LargeProcess,
    Project(String),
    Changes,
}

impl Queue {
    fn capacity(&self) -> usize {
        match self {
            Self::Client(_) => CLIENT_CHANGES_MAX,
            Self::Bodies => BODY_UNITS_MAX,
            Self::SmallProcesses | Self::Changes => CHANGES_MAX,
            _ => 1,
        }
    }

    fn refusal(&self) -> Problem {
        too_many(match self {
            Self::Client(client)
            | Self::ClientInProject(client, _)
            | Self::ClientLargeProcess(client) => {
                format!("earlier changes of {client} are still running; try later")
            }
            Self::Project(project) => format!("other changes of {project} are waiting; try later"),
            _ => "the service is busy with other changes; try later".into(),
        })
    }
}

/// A place in a queue, which is free again when it is dropped.
pub(super) type Permit = OwnedSemaphorePermit;

/// Counts as a running request until it is dropped.
pub(super) type Slot = Arc<String>;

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

    async fn wait(&self, queue: Queue, count: usize) -> Result<Permit, Problem> {
        let semaphore = {
            let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
            queues.retain(|_, semaphore| semaphore.strong_count() > 0);
            let known = queues.get(&queue).and_then(Weak::upgrade);
            let semaphore = known.unwrap_or_else(|| Semaphore::new(queue.capacity()).into());
            queues.insert(queue.clone(), Arc::downgrade(&semaphore));
            semaphore
        };
        let count = u32::try_from(count).map_err(|_| queue.refusal())?;
        let permit = timeout(QUEUE_TIMEOUT, semaphore.acquire_many_owned(count)).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| queue.refusal())
    }

    /// Waits for the client's own earlier changes. It comes before any other queue, so that one
    /// client has at most one place in that of a project, and half of the service's.
    pub(super) async fn share(&self, client: &str, project: &str) -> Result<[Permit; 2], Problem> {
        let in_project =
            self.wait(Queue::ClientInProject(client.into(), project.into()), 1).await?;
        Ok([in_project, self.wait(Queue::Client(client.into()), 1).await?])
    }

    /// Waits until there is memory for a body.
    pub(super) async fn body(&self, bytes: usize) -> Result<Permit, Problem> {
        self.wait(Queue::Bodies, bytes / BODY_UNIT_BYTES).await
    }

    pub(super) async fn small_process(&self) -> Result<Permit, Problem> {
        self.wait(Queue::SmallProcesses, 1).await
    }

    /// Clients take turns.
    pub(super) async fn large_process(&self, client: &str) -> Result<[Permit; 2], Problem> {
        let own = self.wait(Queue::ClientLargeProcess(client.into()), 1).await?;
        Ok([own, self.wait(Queue::LargeProcess, 1).await?])
    }

    /// Waits until the project's earlier changes are submitted, and there is room for one more.
    pub(super) async fn turn(&self, project: &str) -> Result<[Permit; 2], Problem> {
        let turn = self.wait(Queue::Project(project.into()), 1).await?;
        Ok([turn, self.wait(Queue::Changes, 1).await?])
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn one_client_has_one_place_in_a_project_and_half_of_the_service() {
        let limits = Limits::default();
        let share = |client, project| limits.share(client, project).now_or_never();
        let held = ["a", "a", "b", "c", "d", "e"].map(|project| share("ann", project));
        assert_eq!(held.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
        assert!(share("bob", "a").is_some());
        drop(held);
        assert!(share("ann", "a").is_some());
    }

    #[tokio::test]
    async fn a_small_body_passes_large_ones_that_wait() {
        let limits = Limits::default();
        let _full = limits.body(64 << 20).await.unwrap();
        let mut large = Box::pin(limits.body(1 << 20));
        assert!((&mut large).now_or_never().is_none());
        assert!(limits.body(100 << 10).now_or_never().is_some());
    }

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
