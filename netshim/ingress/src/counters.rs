//! Traffic per app and the state of the limits, in a file that the agent and its ingress processes
//! map.
//!
//! The agent assigns slots; the processes only add. The file outlives both.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use limits::Reading;

use crate::gauges::{Gauge, LIMITS};
use crate::sys::Mapping;
use crate::task;

/// Further apps are served but not counted.
const SLOTS_MAX: usize = 4096;
/// Upper bounds of the latency buckets; one more bucket has none.
pub const LATENCY_BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000];
pub const FILE_BYTES: usize = size_of::<Layout>();

/// The file. It only grows at its end, so an older build maps a part of it.
#[repr(C)]
pub(crate) struct Layout {
    slots: [Slot; SLOTS_MAX],
    gauges: [Gauge; LIMITS.len()],
}

/// One app's counters. Different builds share this layout, so new counters must use spare words.
#[derive(Debug)]
#[repr(C)]
pub struct Slot {
    /// A hash of the app's name; 0 when free.
    owner: AtomicU64,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// By status class, 1xx to 5xx.
    pub responses: [AtomicU64; 5],
    /// Time to the response head.
    pub latency: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    pub latency_sum_us: AtomicU64,
    /// Rises while requests wait for a first replica; the agent wakes the app by it.
    pub waits: AtomicU64,
    /// Rises each second while an app that scales to zero has open requests or tunnels.
    pub open_s: AtomicU64,
    _spare: [AtomicU64; 8],
}

/// The mapped file.
#[derive(Debug)]
pub struct Counters(Mapping);

impl Counters {
    /// Maps a file of [`FILE_BYTES`].
    ///
    /// # Errors
    /// That of mmap(2).
    pub fn map(file: &File) -> io::Result<Self> {
        Mapping::new(file).map(Self)
    }

    #[must_use]
    pub fn slot(&self, index: usize) -> Option<&Slot> {
        self.0.get().slots.get(index)
    }

    /// The limits as a process has last written them, which it does every second.
    pub fn limits(&self) -> impl Iterator<Item = Reading> {
        self.gauges().iter().zip(LIMITS).filter_map(|(gauge, limit)| gauge.read(limit))
    }

    /// Forgets the refusals so far, which an earlier agent has reported.
    pub fn reset_limits(&self) {
        self.gauges().iter().for_each(Gauge::reset);
    }

    pub(crate) fn gauges(&self) -> &[Gauge; LIMITS.len()] {
        &self.0.get().gauges
    }

    /// The slot of `owner`, which is not 0. A new owner takes over a slot that is not `in_use`.
    pub fn assign(&self, owner: u64, in_use: impl Fn(u64) -> bool) -> Option<usize> {
        let owners = || self.0.get().slots.iter().map(|slot| slot.owner.load(Relaxed));
        owners().take_while(|other| *other != 0).position(|other| other == owner).or_else(|| {
            let index = owners().position(|other| !in_use(other))?;
            let slot = self.slot(index)?;
            let sums = [&slot.received_bytes, &slot.sent_bytes, &slot.latency_sum_us, &slot.waits];
            let all = slot.responses.iter().chain(&slot.latency).chain(sums).chain([&slot.open_s]);
            all.for_each(|counter| counter.store(0, Relaxed));
            slot.owner.store(owner, Relaxed);
            Some(index)
        })
    }
}

/// A request's handle on the counters of its app.
#[derive(Clone, Copy, Default)]
pub(crate) struct Meter(pub(crate) Option<&'static Slot>);

impl Meter {
    fn add(self, amount: u64, counter: impl FnOnce(&Slot) -> Option<&AtomicU64>) {
        if let Some(counter) = self.0.and_then(counter) {
            counter.fetch_add(amount, Relaxed);
        }
    }

    pub(crate) fn received(self, bytes: u64) {
        self.add(bytes, |slot| Some(&slot.received_bytes));
    }

    pub(crate) fn sent(self, bytes: u64) {
        self.add(bytes, |slot| Some(&slot.sent_bytes));
    }

    pub(crate) fn waiting(self) {
        self.add(1, |slot| Some(&slot.waits));
    }

    /// Counts the app as in use until the result is dropped.
    pub(crate) fn keep_active(self) -> Arc<()> {
        let (meter, guard) = (self, Arc::new(()));
        let weak = Arc::downgrade(&guard);
        task::spawn(async move {
            while weak.strong_count() > 0 {
                meter.add(1, |slot| Some(&slot.open_s));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        guard
    }

    pub(crate) fn response(self, status: u16, latency: Duration) {
        let latency_us = latency.as_micros() as u64;
        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound| bound * 1000 < latency_us);
        self.add(1, |slot| slot.responses.get(usize::from(status / 100).clamp(1, 5) - 1));
        self.add(1, |slot| slot.latency.get(bucket));
        self.add(latency_us, |slot| Some(&slot.latency_sum_us));
    }
}
