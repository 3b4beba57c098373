//! Gives memory and disk space back, and stores the crashes of helpers.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pods::logs::Janitor;
use setup::config::NodeConfig;
use tasks::{Next, Run, Schedule, Task};

use super::TICK;

/// A power cut loses slightly more than this of the containers' logs.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a scan is at least this many times its duration.
const PAUSE_FACTOR: u32 = 20;

/// After a burst, glibc keeps the free pages in the middle of its heaps.
pub(super) struct HeapTrimmer;

impl Task for HeapTrimmer {
    fn schedule(&self) -> Schedule {
        Schedule::every("heap-trim", TICK)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            imagefs::trim_heap();
            Ok(Next::Period)
        })
    }
}

pub(super) struct LogRetention {
    janitor: Janitor,
    state: PathBuf,
    run: PathBuf,
}

impl LogRetention {
    pub(super) fn new(config: &NodeConfig) -> Self {
        let (state, run) = (config.state.clone(), config.run.clone());
        Self { janitor: Janitor::new(&state, &run), state, run }
    }
}

impl Task for LogRetention {
    fn schedule(&self) -> Schedule {
        Schedule::every("log-retention", SCAN_INTERVAL)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            crate::crashes::collect(&self.state, &self.run);
            let began = Instant::now();
            self.janitor.scan()?;
            Ok(Next::After(SCAN_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)))
        })
    }
}
