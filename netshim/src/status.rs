//! The memory that the agent and the overlay process share: counters and the agent's lease. Neither
//! side needs a system call or a wake-up to use it.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::counters::Counters;
use crate::gauges::Gauge;
use crate::session::WORKERS_MAX;
use crate::sys::StatusMapping;

/// It has only atomics, and begins as zeros. Both sides are of the same build.
#[repr(C)]
pub(crate) struct Layout {
    /// When pods that must not run twice lose their network, on the monotonic clock.
    pub(crate) fence_at_us: AtomicU64,
    /// When the process exits.
    pub(crate) exit_at_us: AtomicU64,
    /// The number of the latest health check that all workers have answered.
    pub(crate) checks: AtomicU64,
    /// The workers' threads.
    pub(crate) threads: AtomicU64,
    /// A send with UDP segmentation offload has failed, where single ones pass. Not 0 means true.
    pub(crate) gso_failed: AtomicU64,
    pub(crate) names: NamesCounters,
    counters: [Counters; 2 * WORKERS_MAX + 1],
}

#[derive(Default)]
pub(crate) struct NamesCounters {
    pub(crate) questions: AtomicU64,
    pub(crate) outside: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) limits: [Gauge; 4],
}

/// Whose counters are meant.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Writer {
    Worker(usize),
    /// A shard of the connection table, under its lock.
    Shard(usize),
    /// The links to other sites, and their table.
    Links,
}

#[derive(Clone)]
pub(crate) struct Status(Arc<StatusMapping>);

impl Status {
    /// Creates the file that holds it.
    pub(crate) fn create() -> io::Result<File> {
        crate::sys::sealed_memory(c"overlay-status", size_of::<Layout>())
    }

    pub(crate) fn map(file: &File) -> io::Result<Self> {
        StatusMapping::new(Some(file)).map(Arc::new).map(Self)
    }

    pub(crate) fn counters(&self, writer: Writer) -> CountersRef {
        let at = match writer {
            Writer::Worker(number) => number % WORKERS_MAX,
            Writer::Shard(number) => WORKERS_MAX + number % WORKERS_MAX,
            Writer::Links => 2 * WORKERS_MAX,
        };
        CountersRef { status: self.clone(), at }
    }
}

/// One that no other process sees.
impl Default for Status {
    fn default() -> Self {
        // This fails only if memory has run out, like any allocation.
        Self(Arc::new(StatusMapping::new(None).expect("out of memory")))
    }
}

impl Deref for Status {
    type Target = Layout;

    fn deref(&self) -> &Layout {
        self.0.get()
    }
}

/// The counters of one [`Writer`].
#[derive(Clone, Default)]
pub(crate) struct CountersRef {
    status: Status,
    at: usize,
}

impl Deref for CountersRef {
    type Target = Counters;

    #[inline]
    fn deref(&self) -> &Counters {
        let [first, ..] = &self.status.counters;
        self.status.counters.get(self.at).unwrap_or(first)
    }
}

impl std::fmt::Debug for CountersRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "counters {}", self.at)
    }
}
