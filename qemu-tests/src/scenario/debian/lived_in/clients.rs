//! Clients of counters. Each request is a write, and its response is the new count.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::super::load;
use crate::pace;

/// A change may show its damage only in the requests that follow it.
const REQUESTS_AFTER: usize = 2;
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Client {
    port: u16,
    path: &'static str,
    /// The count in the latest response.
    count: u64,
    pub(super) answered: usize,
    /// The error of each lost request.
    pub(super) errors: Vec<String>,
    /// Acknowledged writes that a later count has lacked.
    pub(super) writes_lost: u64,
}

impl Client {
    pub(super) fn new(port: u16, path: &'static str) -> Self {
        Self { port, path, count: 0, answered: 0, errors: Vec::new(), writes_lost: 0 }
    }

    pub(super) fn write(&mut self) -> Result<()> {
        let what = format!(":{}{}", self.port, self.path);
        let timeout = load::TIMEOUT.mul_f64(pace::stretch());
        let response = load::get(0, self.port, self.path, timeout).context(what.clone())?;
        let count = response.lines().last().and_then(|line| line.parse().ok());
        self.record(count.with_context(|| format!("{what}: {response:?}"))?);
        Ok(())
    }

    fn record(&mut self, count: u64) {
        self.writes_lost += (self.count + 1).saturating_sub(count);
        self.count = count;
        self.answered += 1;
    }

    fn run(&mut self, done: &AtomicBool) {
        let mut after = 0;
        while after < REQUESTS_AFTER {
            after += usize::from(done.load(Ordering::Relaxed));
            let start = Instant::now();
            if let Err(error) = self.write() {
                self.errors.push(format!("{error:#}"));
            }
            // On a slow machine, requests without a pause would leave no CPU for the change.
            thread::sleep((start.elapsed() * 5).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }
}

/// Makes a change while all clients write.
pub(super) fn under_load<T>(clients: &mut [Client], change: impl FnOnce() -> T) -> T {
    let done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for client in clients {
            scope.spawn(move || client.run(done));
        }
        let result = change();
        done.store(true, Ordering::Relaxed);
        result
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_that_does_not_rise_has_lost_writes() {
        let mut client = Client::new(80, "/");
        // A write whose response was lost, or another client's, leaves a gap.
        [1, 2, 5].into_iter().for_each(|count| client.record(count));
        assert_eq!(client.writes_lost, 0);
        [5, 1].into_iter().for_each(|count| client.record(count));
        assert_eq!(client.writes_lost, 1 + 5);
    }
}
