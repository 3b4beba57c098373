//! What a task tells its driver.

use std::pin::Pin;
use std::time::Duration;

use tokio::sync::watch;

/// Why a run has failed. Operators see its message.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// One run. It has a thread of its own, so it may block; futures that it spawns must not.
pub type Run<'a> = Pin<Box<dyn Future<Output = Result<Next, Error>> + 'a>>;
/// A counter whose changes start a run early. Those during a run start one more.
pub type WakeUp = watch::Receiver<u64>;

/// Work that is repeated while the agent runs. Its first run starts at once, and no two overlap.
pub trait Task: Send {
    /// The driver asks once.
    fn schedule(&self) -> Schedule;

    /// A failure must be an error, because a panic ends the agent of a release build.
    fn run(&mut self) -> Run<'_>;
}

/// When the next run starts, unless a wake-up comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Period,
    After(Duration),
    /// Only after a wake-up.
    WakeUp,
    /// The same, because the task's feature is not in use. The run does not count as a success.
    Off,
}

/// A task's name and times.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// For `quelea status` and the metrics.
    pub name: &'static str,
    /// From the end of a run to the start of the next.
    pub period: Duration,
    pub wake_up: Option<WakeUp>,
    /// From a wake-up to its run, so that a burst of them shares one.
    pub debounce: Duration,
    /// The period doubles with each further failure, up to this.
    pub backoff_max: Duration,
    /// A longer run is reported as stuck. It is not cancelled.
    pub stuck_after: Duration,
}

impl Schedule {
    /// Without a wake-up, for runs that take seconds at most.
    #[must_use]
    pub fn every(name: &'static str, period: Duration) -> Self {
        Self {
            name,
            period,
            wake_up: None,
            debounce: Duration::ZERO,
            backoff_max: period.max(Duration::from_secs(30)),
            stuck_after: Duration::from_secs(120),
        }
    }

    #[must_use]
    pub fn woken_by(self, wake_up: &WakeUp) -> Self {
        Self { wake_up: Some(wake_up.clone()), ..self }
    }

    /// The pause after so many consecutive failures.
    pub(crate) fn backoff(&self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.period.saturating_mul(factor).min(self.backoff_max)
    }
}

/// The source of wake-ups, for any number of tasks.
#[derive(Debug, Default)]
pub struct Trigger(watch::Sender<u64>);

impl Trigger {
    /// Does not block.
    pub fn fire(&self) {
        self.0.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// How often it has fired.
    #[must_use]
    pub fn count(&self) -> u64 {
        *self.0.borrow()
    }

    #[must_use]
    pub fn subscribe(&self) -> WakeUp {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_its_limit() {
        let schedule = Schedule::every("a", Duration::from_secs(5));
        let pauses = [1, 2, 3, 4, u32::MAX].map(|failures| schedule.backoff(failures).as_secs());
        assert_eq!(pauses, [5, 10, 20, 30, 30]);
    }
}
