//! Gives memory and disk space back, and stores the crashes of helpers.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use limits::{Reading, Source};
use pods::logs::Janitor;
use setup::config::NodeConfig;
use tasks::{Next, Run, Schedule, Task};

use super::TICK;
use crate::node::Limits;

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
    reading: Arc<Mutex<Reading>>,
    state: PathBuf,
    run: PathBuf,
}

impl LogRetention {
    pub(super) fn new(config: &NodeConfig, limits: &Limits) -> Self {
        let (state, run) = (config.state.clone(), config.run.clone());
        let janitor = Janitor::new(&state, &run);
        let reading = Arc::new(Mutex::new(janitor.reading()));
        limits.watch(&(reading.clone() as Arc<dyn Source>));
        Self { janitor, reading, state, run }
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
            let scanned = self.janitor.scan();
            *self.reading.lock().unwrap_or_else(PoisonError::into_inner) = self.janitor.reading();
            scanned?;
            Ok(Next::After(SCAN_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)))
        })
    }
}
