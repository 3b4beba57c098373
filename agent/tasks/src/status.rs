//! The health of tasks. No IO.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use crate::{Error, Next};

/// So many consecutive failures are no passing trouble.
const FAILING_FROM: u32 = 6;
/// A longer error is truncated, because it becomes part of the node's record.
const ERROR_BYTES_MAX: usize = 300;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// Its first run has not ended.
    #[default]
    Starting,
    Off,
    Ok,
    /// Its last run has failed.
    Retrying,
    /// Its runs keep failing.
    Failing,
    /// Its current run takes too long.
    Stuck,
}

impl State {
    /// The word in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Off => "off",
            Self::Ok => "ok",
            Self::Retrying => "retrying",
            Self::Failing => "failing",
            Self::Stuck => "stuck",
        }
    }

    /// Whether an operator has to look into it.
    #[must_use]
    pub fn is_unhealthy(self) -> bool {
        matches!(self, Self::Failing | Self::Stuck)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Status {
    pub name: &'static str,
    pub state: State,
    /// When its last good run ended.
    pub last_success: Option<SystemTime>,
    /// Failed runs since then.
    pub failures: u32,
    /// Why the last run failed; empty if it did not.
    pub error: String,
}

impl Status {
    pub(crate) fn end_run(&mut self, result: &Result<Next, Error>, now: SystemTime) {
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        self.error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.error.truncate(self.error.floor_char_boundary(ERROR_BYTES_MAX));
        self.state = match result {
            Ok(Next::Off) => State::Off,
            Ok(_) => State::Ok,
            // A slow failure must not resolve the alert that its slowness has raised.
            Err(_) if self.failures >= FAILING_FROM || self.state.is_unhealthy() => State::Failing,
            Err(_) => State::Retrying,
        };
        if self.state == State::Ok {
            self.last_success = Some(now);
        }
    }
}

/// The status of each task of a driver, for other threads.
#[derive(Clone, Debug, Default)]
pub struct Board(Arc<Mutex<Vec<Status>>>);

impl Board {
    fn lock(&self) -> MutexGuard<'_, Vec<Status>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// In the order of their names.
    #[must_use]
    pub fn statuses(&self) -> Vec<Status> {
        self.lock().clone()
    }

    /// Returns the task's previous status.
    pub(crate) fn put(&self, status: Status) -> Option<Status> {
        let mut all = self.lock();
        match all.binary_search_by_key(&status.name, |it| it.name) {
            Ok(index) => Some(std::mem::replace(&mut all[index], status)),
            Err(index) => {
                all.insert(index, status);
                None
            }
        }
    }
}
